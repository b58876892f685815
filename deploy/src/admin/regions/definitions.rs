//! `flotilla definitions`: compares the function libraries, indexes and users of clusters, and
//! resolves their conflicts. The PDs do the work.

use crate::admin::pds;
use crate::exit::{self, Exit};
use crate::serve;
use anyhow::Context;
use clap::{Args, Subcommand};
use flotilla_definitions::messages::{PdQuery, Scope, decode, encode};
use flotilla_definitions::report::{Comparison, Difference};
use flotilla_net::transport::{Class, Client, Expect, RpcError, RpcRefused, kinds};
use flotilla_procedures::clusters::Clusters;
use flotilla_topology::ids::{ClusterId, Role};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use serde::de::DeserializeOwned;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// The time for a PD to compare or copy.
const DEADLINE: Duration = Duration::from_secs(60);
/// How long a switchover waits for the comparison.
const SWITCHOVER_DEADLINE: Duration = Duration::from_secs(5);

/// Arguments of `flotilla definitions`.
#[derive(Debug, Args)]
pub struct DefinitionsArgs {
    #[command(subcommand)]
    command: Command,
    /// State file that lists the PDs and certificates of all clusters. Defaults to FLOTILLA_STATE.
    #[arg(long, value_name = "FILE", global = true)]
    state: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the function libraries, indexes and users that differ between clusters, as each sees
    /// them. Exits with 1 if there are any, and otherwise with 6 if some could not be compared.
    Diff,
    /// Resolve conflicts: make the other clusters take one cluster's version, or delete what it
    /// lacks.
    ///
    /// All peers of that cluster must be reachable or fenced. Exits with 1 if a name is not in
    /// conflict.
    Copy {
        /// Only the definitions with these names. Default: all that are in conflict.
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Name or id of the cluster whose definitions are kept.
        #[arg(long, value_name = "CLUSTER")]
        from: String,
        /// Print what would happen without changing anything.
        #[arg(long)]
        dry_run: bool,
    },
}

/// Runs `flotilla definitions`.
pub fn run(args: DefinitionsArgs) -> anyhow::Result<ExitCode> {
    let clusters = pds::clusters(args.state.as_ref())?;
    match args.command {
        Command::Diff => serve::block_on(diff(&clusters)),
        Command::Copy { names, from, dry_run } => {
            serve::block_on(copy(&clusters, clusters.find(&from)?, &names, dry_run))
        }
    }
}

/// Asks all PDs of a cluster at once. Only the leader answers.
async fn ask<T: DeserializeOwned>(
    clusters: &Clusters,
    cluster: ClusterId,
    query: &PdQuery,
    deadline: Duration,
) -> anyhow::Result<T> {
    let pds = clusters.pds(cluster)?;
    let tls = &pds.tls()?;
    let call = |address: String| async move {
        let pd = Client::new(address, tls, Expect { cluster, role: Role::Pd, name: None });
        pd.call(Class::Bulk, kinds::PD_DEFINITIONS, encode(query), deadline).await
    };
    let mut answers: FuturesUnordered<_> = pds.addresses.into_iter().map(call).collect();
    let (mut code, mut reasons) = (exit::CANNOT_CONNECT, Vec::new());
    while let Some(answer) = answers.next().await {
        reasons.push(match answer {
            Ok(answer) => return decode(&answer).map_err(anyhow::Error::msg),
            Err(RpcError::Refused(refused)) => {
                code = exit::FAILED;
                let is_old = refused.code == RpcRefused::UNKNOWN_KIND;
                if is_old { "it runs an older release".to_owned() } else { refused.message }
            }
            Err(error) => error.to_string(),
        });
    }
    Err(Exit::error(
        code,
        format!("the PD of `{}`: {}", clusters.name(cluster), reasons.join("; ")),
    ))
}

async fn diff(clusters: &Clusters) -> anyhow::Result<ExitCode> {
    let (mut differs, mut failures) = (false, Vec::new());
    // One after the other, so that each sees what the previous one has just taken.
    for cluster in &clusters.listed {
        match ask::<Vec<Comparison>>(clusters, cluster.id, &PdQuery::Compare, DEADLINE).await {
            Err(error) => failures.push(exit::in_a_line(&error)),
            Ok(comparisons) => {
                for it in comparisons {
                    failures.extend(it.incomplete_line());
                    if let Some(line) = it.events_line() {
                        eprintln!("note: {line}");
                    }
                    differs |= !it.differences.is_empty();
                    for difference in &it.differences {
                        println!(
                            "{} beside {}: {difference}: {}",
                            it.cluster, it.peer, difference.cause
                        );
                    }
                }
            }
        }
    }
    failures.iter().for_each(|line| eprintln!("flotilla: {line}"));
    if differs || !failures.is_empty() {
        return Ok(ExitCode::from(if differs { exit::FAILED } else { exit::MOVING }));
    }
    println!("the function libraries, indexes and users of linked clusters are equal");
    Ok(ExitCode::SUCCESS)
}

async fn copy(
    clusters: &Clusters,
    from: ClusterId,
    names: &[String],
    dry_run: bool,
) -> anyhow::Result<ExitCode> {
    let source = clusters.status(from).await?.cluster.map;
    let peers = Vec::from_iter(source.peers.iter().filter(|peer| peer.counts()));
    let query = |dry_run| PdQuery::Copy { from, names: names.to_vec(), dry_run };
    let (plan, act) = (query(true), query(false));
    let planned = peers.iter().map(|it| ask::<Vec<Difference>>(clusters, it.id, &plan, DEADLINE));
    let planned: anyhow::Result<Vec<_>> = join_all(planned).await.into_iter().collect();
    let planned = planned.context("nothing was copied")?;
    let is_planned = |name: &&String| planned.iter().flatten().any(|it| it.name == **name);
    if let Some(name) = names.iter().find(|name| !is_planned(name)) {
        anyhow::bail!("nothing named `{name}` is in conflict: see `flotilla definitions diff`");
    } else if planned.iter().all(Vec::is_empty) {
        println!("nothing is in conflict with `{}`: nothing changes", source.name);
    }
    for (peer, planned) in peers.iter().zip(planned) {
        let copied = if dry_run { planned } else { ask(clusters, peer.id, &act, DEADLINE).await? };
        for difference in copied {
            let deletes = difference.only_in.as_ref() == Some(&peer.name);
            println!("`{}` {} {difference}", peer.name, if deletes { "deletes" } else { "takes" });
        }
    }
    if dry_run {
        crate::dry_run::conclude();
    }
    Ok(ExitCode::SUCCESS)
}

/// Has the new home of these namespaces take the latest definitions, if they follow the data.
/// Returns a warning for whatever still differs.
pub async fn before_switchover(
    clusters: &Clusters,
    target: ClusterId,
    namespaces: &[String],
) -> Vec<String> {
    let asked = ask::<Vec<Comparison>>(clusters, target, &PdQuery::Compare, SWITCHOVER_DEADLINE);
    let comparisons = match asked.await {
        Ok(comparisons) => comparisons,
        Err(error) => {
            let reason = exit::in_a_line(&error);
            return vec![format!(
                "function libraries, indexes and users were not compared: {reason}"
            )];
        }
    };
    let mut lines = Vec::new();
    for mut comparison in comparisons {
        comparison.differences.retain(|difference| match &difference.scope {
            Scope::Users => true,
            Scope::Namespace(name, _) => namespaces.contains(name),
        });
        lines.extend(comparison.lines().into_iter().map(|(_, line)| line));
        comparison.events.retain(|name, _| namespaces.contains(name));
        lines.extend(comparison.events_line());
        lines.extend(comparison.incomplete_line());
    }
    lines
}
