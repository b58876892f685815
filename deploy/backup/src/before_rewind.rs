//! Makes an ordinary backup from the checkpoints that a cluster's nodes took before a rewind.

use crate::base;
use crate::cluster::{self, Cluster};
use crate::error::{Error, Result};
use crate::manifest::{BeforeRewind, Namespace, Snapshot};
use crate::progress::Report;
use crate::snapshots::{Reader, kept};
use crate::store::Store;
use flotilla_base::time::format_time;
use flotilla_topology::api::{GroupInfo, RewindCheckpoint, RewindStart};
use flotilla_topology::ids::{Incarnation, LogId};
use std::time::{Duration, Instant};

/// How long a PD or node that has just started may take to report a checkpoint.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
const REPORT_PAUSE: Duration = Duration::from_millis(250);

/// The checkpoint of a rewind, with only these namespaces if any are named.
pub async fn find(
    cluster: &Cluster,
    rewind: Incarnation,
    names: &[String],
) -> Result<RewindCheckpoint> {
    cluster::select(&cluster.map(), names)?;
    let mut found = await_report(cluster, rewind).await?;
    let is_listed = |name: &&String| found.namespaces.iter().any(|it| it.name == **name);
    if let Some(name) = names.iter().find(|name| !is_listed(name)) {
        return Err(Error::Usage(format!("rewind {rewind} did not include namespace `{name}`")));
    }
    found.namespaces.retain(|it| names.is_empty() || names.contains(&it.name));
    if found.namespaces.is_empty() {
        let why = format!("the checkpoint of rewind {rewind} lists no namespace that exists");
        return Err(Error::Refused(why));
    }
    Ok(found)
}

async fn await_report(cluster: &Cluster, rewind: Incarnation) -> Result<RewindCheckpoint> {
    let began = Instant::now();
    loop {
        let all = cluster.recent_status().map(|it| it.facts.rewind_checkpoints).unwrap_or_default();
        if let Some(found) = all.iter().find(|it| it.incarnation == rewind) {
            return Ok(found.clone());
        }
        let map = cluster.map();
        if rewind > map.incarnation || began.elapsed() >= REPORT_TIMEOUT {
            let mut why =
                format!("no node of `{}` reports a checkpoint of rewind {rewind}", map.name);
            why.extend(all.iter().map(|it| {
                format!(
                    "; there is one of rewind {} at {}",
                    it.incarnation,
                    format_time(it.begun_ms)
                )
            }));
            let down = map.nodes.iter().filter(|node| !node.alive);
            why.extend(down.map(|node| format!("; node {} is down", node.name)));
            return Err(Error::Refused(why));
        }
        tokio::time::sleep(REPORT_PAUSE).await;
        cluster.confirm().await?;
    }
}

/// Copies a checkpoint to `store`. `id` is a random number.
///
/// If no node provides some group, no manifest is written, so the command can be repeated. If the
/// cluster allows incomplete copies, such groups are left empty, and their errors are returned.
pub async fn take(
    cluster: &Cluster,
    checkpoint: &RewindCheckpoint,
    (store, id): (&Store, u64),
    report: Report<'_>,
) -> Result<Vec<Error>> {
    let former = cluster.recent_status().map(|it| it.facts.former_groups).unwrap_or_default();
    let incarnation = checkpoint.incarnation;
    let map = cluster.map().before_rewind(incarnation, &former);
    let names = Vec::from_iter(checkpoint.namespaces.iter().map(|it| it.name.clone()));
    let chosen = cluster::select(&map, &names)?;
    let groups = Vec::from_iter(chosen.iter().flat_map(|info| cluster::groups_of(&map, info)));
    let start = RewindStart::new(incarnation, checkpoint.begun_ms);
    let copy =
        async |info: &GroupInfo, reader: Reader<'_>| base::copy((store, id), info, reader).await;
    let mut copied = kept::copy_all(cluster, (id, &groups), start, report, copy).await?;

    let (mut namespaces, mut errors) = (Vec::new(), Vec::new());
    for info in chosen {
        let (mut snapshots, mut missing_groups) = (Vec::new(), Vec::new());
        for group in cluster::groups_of(&map, info) {
            let copied = copied.remove(&group.id).expect("every group has a result");
            snapshots.push(copied.unwrap_or_else(|error| {
                errors.push(error.within(&format!("in namespace `{}`, ", info.spec.name), ""));
                missing_groups.push(group.id);
                empty(group, checkpoint.begun_ms)
            }));
        }
        namespaces.push(Namespace {
            history: None,
            // Earlier releases warn of this.
            stale_since_ms: Some(0),
            before_rewind: Some(BeforeRewind { incarnation, missing_groups }),
            ..base::describe(&map, info, &cluster.policies(), snapshots)
        });
    }
    match errors.first().cloned() {
        Some(first) if errors.len() == groups.len() => Err(first),
        Some(first) if !cluster.allows_incomplete => Err(first.within(
            &format!("no backup was written, because it would lack {} groups: ", errors.len()),
            ". Repeat the command once all nodes run, or save the rest with --allow-incomplete",
        )),
        _ => base::finish(cluster, &map, namespaces, (store, id)).await.map(|_| errors),
    }
}

fn empty(info: &GroupInfo, time_ms: u64) -> Snapshot {
    let (group, slots) = (info.id, info.slots);
    Snapshot { group, slots, position: LogId::default(), time_ms, rows: 0, files: Vec::new() }
}
