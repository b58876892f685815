//! `flotilla config check`: validates any of Flotilla's files, and shows the values in effect.

mod certificates;
mod clusters;

use crate::exit::{self, Exit};
use crate::serve::report::{Report, node, pd, syncer, witness};
use crate::serve::witness::WitnessConfig;
use clap::{Args, Subcommand, ValueEnum};
use flotilla_base::config::{ConfigError, Source, absolute, read_text};
use flotilla_topology::ids::Role;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Arguments of `flotilla config`.
#[derive(Debug, Args)]
pub struct ConfigArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Validate a node, PD, syncer, witness, topology or state file and the certificates that it
    /// names. Prints the values in effect, without passwords. Exit code 1 if the file is invalid.
    Check {
        /// Path of the file. Relative paths in a server's file start at the working directory.
        file: PathBuf,
        /// The kind of file. Default: detected from its keys.
        #[arg(long)]
        kind: Option<Kind>,
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Node,
    Pd,
    Syncer,
    Witness,
    Topology,
    State,
}

/// What `--json` prints.
#[derive(Serialize)]
struct Checked {
    file: String,
    kind: Option<Kind>,
    ok: bool,
    #[serde(flatten)]
    report: Report,
}

/// Runs `flotilla config`.
pub fn run(args: ConfigArgs) -> anyhow::Result<ExitCode> {
    let Command::Check { file, kind, json } = args.command;
    let text = read_text(&file).map_err(Exit::usage)?;
    let kind = kind.map_or_else(|| detect(&file, &text), Ok);
    let report = match &kind {
        Ok(kind) => check_quietly(*kind, &file, &text),
        Err(error) => Err(ConfigError::Invalid(vec![error.clone()])),
    };
    let mut report = report.unwrap_or_else(|error| Report::invalid(&error));
    report.warnings.extend(crate::ambiguous::in_file(&text));
    let (file, ok) = (absolute(&file).display().to_string(), report.problems.is_empty());
    let checked = Checked { file, kind: kind.ok(), ok, report };
    if json {
        println!("{}", serde_json::to_string_pretty(&checked)?);
    } else {
        println!("{}{}", checked.report.text(), checked.verdict());
    }
    Ok(if ok { ExitCode::SUCCESS } else { ExitCode::from(exit::FAILED) })
}

impl Checked {
    fn verdict(&self) -> String {
        let name = self.kind.and_then(|kind| kind.to_possible_value());
        let kind = name.as_ref().map_or("configuration", |name| name.get_name());
        format!("{} is {} valid {kind} file", self.file, if self.ok { "a" } else { "not a" })
    }
}

/// The report on the file of a server, or why it has none. A witness has the role of a PD.
pub(super) fn server_report(file: &Path) -> Result<(Role, Report), String> {
    let text = read_text(file).map_err(|error| error.to_string())?;
    let named = |why: &dyn std::fmt::Display| format!("{}: {why}", file.display());
    if !text.trim_start().starts_with('{') {
        flotilla_base::config::read_toml::<toml::Table>(file).map_err(|error| named(&error))?;
    }
    let (kind, role) = match detect(file, &text).ok() {
        Some(kind @ Kind::Node) => (kind, Role::Node),
        Some(kind @ Kind::Syncer) => (kind, Role::Syncer),
        Some(kind @ (Kind::Pd | Kind::Witness)) => (kind, Role::Pd),
        _ => return Err(named(&"it is not the file of a node, PD, syncer or witness")),
    };
    Ok((role, check_quietly(kind, file, &text).map_err(|error| named(&error))?))
}

/// The report has the warnings that loading logs.
fn check_quietly(kind: Kind, file: &Path, text: &str) -> Result<Report, ConfigError> {
    let quiet = tracing::subscriber::NoSubscriber::new();
    tracing::subscriber::with_default(quiet, || check(kind, file, text))
}

fn check(kind: Kind, file: &Path, text: &str) -> Result<Report, ConfigError> {
    let mut report = match kind {
        Kind::Topology => return Ok(clusters::topology(text)),
        Kind::State => return clusters::state(file),
        Kind::Node => {
            let settings = flotilla_node::Settings::load(file)?;
            node(&settings).with(|report| certificates::node(report, &settings))
        }
        Kind::Pd => {
            let settings = flotilla_pd::Settings::load(file)?;
            pd(&settings).with(|report| certificates::pd(report, &settings.config))
        }
        Kind::Syncer => {
            let settings = flotilla_syncer::Settings::load(file)?;
            syncer(&settings).with(|report| certificates::syncer(report, &settings.config))
        }
        Kind::Witness => {
            let config = WitnessConfig::load(file)?;
            let owner = (config.id, Role::Pd, Some(config.name.as_str()));
            witness(&config).with(|report| report.certificate(&config.tls, owner))
        }
    };
    let source = Source::read(file)?;
    let levels = source.log_levels()?;
    report.problems.extend(levels.as_deref().and_then(|it| crate::logging::configured(it).err()));
    report.set("log", levels.as_deref().unwrap_or("info"));
    report.add_missing("", &source.parse()?);
    Ok(report)
}

fn detect(file: &Path, text: &str) -> Result<Kind, String> {
    if text.trim_start().starts_with('{') {
        return Ok(Kind::State);
    }
    let table = flotilla_base::config::read_toml(file).map_err(|error| error.to_string())?;
    kind_of(&table).ok_or_else(|| {
        "its keys are not those of a node, PD, syncer, witness or topology file: pass --kind"
            .to_owned()
    })
}

/// Several keys mark each kind, so that a misspelt or missing one does not hide it.
fn kind_of(table: &toml::Table) -> Option<Kind> {
    let has = |keys: &[&str]| keys.iter().any(|key| table.contains_key(*key));
    let listens = |key| table.get("listen").is_some_and(|listen| listen.get(key).is_some());
    let lists = |key| table.get(key).is_some_and(|it| it.is_array() || it.is_table());
    if listens("resp") || listens("cluster_resp") {
        Some(Kind::Node)
    } else if listens("link") || has(&["audit_every"]) {
        Some(Kind::Syncer)
    } else if lists("datacenter") || lists("cluster") || has(&["mode", "wants", "rtt", "regions"]) {
        Some(Kind::Topology)
    } else if has(&["cluster_name", "store", "bootstrap", "topology"]) {
        Some(Kind::Pd)
    } else if has(&["id"]) {
        Some(Kind::Witness)
    } else {
        has(&["limits", "storage", "raft", "requirepass", "threads"]).then_some(Kind::Node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_example_is_recognised() {
        for (name, kind) in [
            ("node.toml", Kind::Node),
            ("pd.toml", Kind::Pd),
            ("syncer.toml", Kind::Syncer),
            ("witness.toml", Kind::Witness),
            ("topology.toml", Kind::Topology),
            ("clusters.json", Kind::State),
        ] {
            let file = Path::new("examples").join(name);
            assert_eq!(detect(&file, &read_text(&file).unwrap()), Ok(kind));
        }
        assert_eq!(kind_of(&"name = 'a'".parse().unwrap()), None);
    }
}
