//! Finds the clusters that take part in a rebuild.

use crate::admin::restore::connect_to;
use crate::exit::Exit;
use anyhow::Context;
use flotilla_backup::cluster::Cluster;
use flotilla_backup::manifest::Manifest;
use flotilla_procedures::clusters::{Clusters, POLL_INTERVAL};
use flotilla_procedures::report::Report as Steps;
use std::time::{Duration, Instant};

/// How long the members of new clusters may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Connects to the cluster that was backed up, or to one that has fenced it, and to its peers.
pub(super) async fn connect(listed: &Clusters, backup: &Manifest) -> anyhow::Result<Vec<Cluster>> {
    if backup.standalone.is_some() {
        return Err(Exit::usage("this is the backup of a standalone node: use --users instead"));
    }
    let (origin, all) = (listed.find(&backup.cluster_name)?, listed.ask_all().await);
    let is_fenced = |id| all.statuses.values().any(|it| it.has_fenced(id));
    let successor =
        all.statuses.values().find(|it| it.has_fenced(origin) && !is_fenced(it.map.cluster));
    let first = successor.map_or(origin, |it| it.map.cluster);
    let needs = |name: &str| {
        format!("deploy or fence `{name}`; if it was lost meanwhile, follow `flotilla status`")
    };
    let own = connect_to(listed, first).await.with_context(|| needs(&listed.name(first)))?;
    let (map, mut clusters) = (own.map(), vec![own]);
    for peer in &map.peers {
        if peer.counts() {
            clusters.push(connect_to(listed, peer.id).await.with_context(|| needs(&peer.name))?);
        } else {
            eprintln!(
                "warning: `{}` is fenced and takes no part: once it has rejoined, repeat the \
                 command to end the rebuild there",
                peer.name
            );
        }
    }
    Ok(clusters)
}

/// Waits until the clusters have no problems but those of homes, which a surviving witness causes
/// until the rebuild. The number of running nodes limits the replicas of new namespaces.
pub(super) async fn await_started(clusters: &[Cluster], steps: &Steps) {
    let (deadline, mut is_reported) = (Instant::now() + START_TIMEOUT, false);
    for cluster in clusters {
        while let Some(problem) = local_problem(cluster).await {
            let line = format!("`{}`: {problem}", cluster.map().name);
            if Instant::now() >= deadline {
                eprintln!("warning: going on despite a problem in {line}");
                break;
            } else if !std::mem::replace(&mut is_reported, true) {
                steps.print(&format!("waiting for {line}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn local_problem(cluster: &Cluster) -> Option<String> {
    cluster.refresh().await;
    let Some(status) = cluster.recent_status() else { return Some("no PD answers".to_owned()) };
    status.blocking_problem()
}
