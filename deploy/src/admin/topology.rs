//! `flotilla topology`: validates a topology file, and renders the deployment that it describes.

mod certificates;
mod configs;
mod inventory;
mod render;
mod site;
#[cfg(test)]
mod tests;
mod witnesses;

use crate::exit::{self, Exit};
use clap::{Args, Subcommand};
use flotilla_pd::{GROUPS_MAX, NODES_MAX, SYNCERS_MAX};
use flotilla_topology::check::{Check, Comparison};
use flotilla_topology::ids::Role;
use flotilla_topology::plan::Deployment;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// What `flotilla topology` takes.
#[derive(Debug, Args)]
pub struct TopologyArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Validate a topology file. Prints its mode and the reason for it, its clusters and links, the
    /// effect of each possible failure, and a comparison of setups. Exit code 1 if the file is
    /// invalid or a requirement is not met.
    Check {
        /// Path of the TOML topology file.
        file: PathBuf,
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Write every configuration file, the certificates, an Ansible inventory and Prometheus
    /// targets for the hosts of a topology file. Safe to repeat: it keeps the CA and valid
    /// certificates. Exit code 1 if the file is invalid.
    Render(render::RenderArgs),
}

/// Runs `flotilla topology`.
pub fn run(args: TopologyArgs) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::Check { file, json } => {
            let text = read(&file)?;
            let check = check(&text);
            report(&check, check.ok.then(|| Comparison::of(&text)), &file, json)
        }
        Command::Render(args) => render::run(&args),
    }
}

/// Reads a topology file, and warns of its ambiguous units and of what its clusters cannot have.
fn read(file: &Path) -> anyhow::Result<String> {
    let text = flotilla_base::config::read_text(file).map_err(Exit::usage)?;
    let mut warnings = crate::ambiguous::in_file(&text);
    if let Ok(deployment) = Deployment::parse(&text) {
        warnings.extend(configs::unmet_partitions(&deployment));
        warnings.extend(excess_groups(&deployment));
        warnings.extend(excess_members(&deployment));
    }
    warnings.iter().for_each(|line| eprintln!("warning: {line}"));
    Ok(text)
}

/// A warning if the declared namespaces cannot all be created.
fn excess_groups(deployment: &Deployment) -> Option<String> {
    let groups: usize =
        deployment.namespaces.iter().map(|it| it.partitions.unwrap_or(1) as usize).sum();
    (groups > GROUPS_MAX).then(|| {
        format!(
            "the namespaces have at least {groups} partitions, but a cluster holds {GROUPS_MAX} \
             groups: use fewer"
        )
    })
}

/// A warning for each cluster with more nodes or syncers than PD registers.
fn excess_members(deployment: &Deployment) -> Vec<String> {
    let mut warnings = Vec::new();
    for (role, word, most) in
        [(Role::Node, "nodes", NODES_MAX), (Role::Syncer, "syncers", SYNCERS_MAX)]
    {
        let mut counts = BTreeMap::<_, usize>::new();
        for host in &deployment.hosts.all {
            *counts.entry(host.cluster).or_default() +=
                host.processes.iter().filter(|it| it.role == role).count();
        }
        let excess = counts.into_iter().filter(|(_, count)| *count > most);
        warnings.extend(excess.map(|(cluster, count)| {
            format!("cluster {cluster} has {count} {word}, but can have at most {most}: use fewer")
        }));
    }
    warnings
}

/// Checks the text of a topology file, including the settings of its hosts.
pub fn check(text: &str) -> Check {
    let problems = Deployment::parse(text).map_or(Vec::new(), |it| configs::problems(&it));
    if problems.is_empty() { Check::of(text) } else { Check { ok: false, problems, plan: None } }
}

/// What `--json` prints.
#[derive(Serialize)]
struct Checked<'a> {
    #[serde(flatten)]
    check: &'a Check,
    #[serde(flatten)]
    comparison: Option<Comparison>,
}

fn report(
    check: &Check,
    comparison: Option<Comparison>,
    file: &Path,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let shown = file.display().to_string();
    if json {
        println!("{}", serde_json::to_string_pretty(&Checked { check, comparison })?);
    } else {
        print!("{}{}", check.text(&shown), comparison.unwrap_or_default());
    }
    Ok(if check.ok { ExitCode::SUCCESS } else { ExitCode::from(exit::FAILED) })
}
