//! `flotilla namespace split`, and how `namespace list` and `status` show a split.

mod all_clusters;
mod plan;

use crate::admin::backup::access;
use crate::admin::hints::Hints;
use crate::admin::pds::{self, Operator};
use crate::progress::Progress;
use crate::serve::{self, Stop};
use clap::Args;
use flotilla_backup::cluster::Cluster;
use flotilla_split::{Event, Finished, Splitter};
use flotilla_topology::api::{ClusterMap, NamespaceInfo, SplitProgress, SplitRequest};
use flotilla_topology::policy::SplitPhase;
use flotilla_topology::units::{counted, format_size, parse_duration};
use serde_json::json;
use std::cell::RefCell;
use std::process::ExitCode;
use std::time::{Duration, Instant};

#[derive(Debug, Args)]
pub struct SplitArgs {
    /// Name of the namespace.
    #[arg(value_parser = access::namespace)]
    name: String,
    /// The new number of partitions: a multiple of the current one, up to 1024.
    #[arg(long, value_name = "N", required_unless_present = "cancel")]
    partitions: Option<u32>,
    /// Confirm the split.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    /// Split even if commands have recently used keys of several slots together, or an archive
    /// lags.
    #[arg(long)]
    force: bool,
    /// Delete the new groups of an unfinished split. Needs no --yes.
    #[arg(long)]
    cancel: bool,
    /// Split it in every cluster of the state file, one after the other. A home moves to a standby
    /// while its cluster is split, and then returns.
    #[arg(long, conflicts_with_all = ["cluster", "pd_rpc"])]
    all_clusters: bool,
    /// With --all-clusters, exit with 6 before each copy and name its cluster, so that you can split
    /// that cluster from a machine in its region.
    #[arg(long, requires = "all_clusters")]
    no_copy: bool,
    /// With --all-clusters, also move the other databases that have a home, so that a Sentinel
    /// client finds them all in one region.
    #[arg(long, requires = "all_clusters")]
    with_databases: bool,
    /// Give up after waiting this long for a link, a peer or a switchover. The copy has no limit.
    #[arg(long, value_parser = parse_duration, default_value = "600s")]
    timeout: Duration,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    operator: Operator,
}

/// Runs `flotilla namespace split`.
pub fn run(args: &SplitArgs) -> anyhow::Result<ExitCode> {
    if args.all_clusters {
        return all_clusters::run(args);
    }
    let (pds, hints) = args.operator.find(None)?;
    let done = serve::block_on(async {
        let cluster = access::connect(&pds).await?;
        let (request, dry_run) = match args.partitions.filter(|_| !args.cancel) {
            Some(partitions) if args.yes => return split(args, &cluster, partitions, &hints).await,
            Some(partitions) => (SplitRequest::Start { partitions, force: args.force }, true),
            None => (SplitRequest::Cancel, args.operator.dry_run),
        };
        let plan = cluster.plan_split(&args.name, request, dry_run).await.map_err(access::exit)?;
        let lines = hints.complete_all(&plan.lines);
        if args.json {
            println!("{:#}", json!({ "changed": plan.changed, "dry_run": dry_run, "plan": lines }));
        } else {
            pds::print_plan(&lines, !dry_run);
            let current = cluster.map().namespace_named(&args.name).map(|it| it.spec.partitions);
            if dry_run && !args.operator.dry_run && current != args.partitions {
                println!("pass --yes to split it");
            }
        }
        Ok(())
    });
    done.map(|()| ExitCode::SUCCESS).map_err(|error| hints.complete_error(error))
}

async fn split(
    args: &SplitArgs,
    cluster: &Cluster,
    partitions: u32,
    hints: &Hints,
) -> anyhow::Result<()> {
    let (name, began, mut stop) = (&args.name, Instant::now(), Stop::listen()?);
    let finished = copy(args, cluster, partitions, hints, &mut stop).await?;
    if args.json {
        let report = json!({
            "changed": finished.changed, "dry_run": false,
            "plan": hints.complete_all(&finished.plan), "partitions": partitions,
            "bytes": finished.bytes, "duration_ms": began.elapsed().as_millis() as u64,
            "pause_ms": finished.pause.map(|pause| pause.as_millis() as u64),
        });
        println!("{report:#}");
    } else {
        println!("{}", summary(name, partitions, &finished, began.elapsed()));
    }
    Ok(())
}

/// Splits the namespace in one cluster, and shows the progress.
async fn copy(
    args: &SplitArgs,
    cluster: &Cluster,
    partitions: u32,
    hints: &Hints,
    stop: &mut Stop,
) -> anyhow::Result<Finished> {
    let bar: RefCell<Option<Progress>> = RefCell::default();
    let notify = |event: Event<'_>| match event {
        Event::Started(_) if args.json || args.all_clusters => {}
        Event::Started(lines) => pds::print_plan(&hints.complete_all(lines), true),
        Event::Copied { progress, bytes } => {
            let mut bar = bar.borrow_mut();
            let bar = bar.get_or_insert_with(|| Progress::start("copying", "percent"));
            bar.update(progress.percent.into(), Some(100), &detail(progress, bytes));
        }
        Event::Delayed(why) => {
            drop(bar.take());
            eprintln!("{}", hints.complete(why));
        }
    };
    let splitter = Splitter::new(cluster, &args.name, partitions, args.force)
        .wait_limit(args.timeout)
        .all_clusters(args.all_clusters);
    let finished = tokio::select! {
        finished = splitter.run(&notify) => Some(finished),
        _ = stop.asked() => None,
    };
    drop(bar.take());
    let Some(finished) = finished else {
        stop.leave(splitter.interrupt()).await;
        return Err(access::interrupted(&splitter.advice()));
    };
    finished.map_err(access::exit)
}

fn summary(name: &str, partitions: u32, finished: &Finished, took: Duration) -> String {
    let result = format!("`{name}` has {}", counted(partitions as usize, "partition"));
    match finished.pause {
        Some(pause) => format!(
            "{result}: copied {} in {:.1} s, and paused clients for {} ms",
            format_size(finished.bytes),
            took.as_secs_f64(),
            pause.as_millis()
        ),
        None => format!("{result}, and every group serves"),
    }
}

fn detail(progress: SplitProgress, bytes: u64) -> String {
    let size = format_size(bytes);
    match progress.eta_seconds {
        _ if progress.percent == 100 => format!("{size}, catching up with new writes"),
        Some(seconds @ 0..120) => format!("{size}, ETA {seconds} s"),
        Some(seconds) => format!("{size}, ETA {} min", seconds.div_ceil(60)),
        None => size,
    }
}

/// The split of a namespace in a few words, if it has one.
pub fn in_words(map: &ClusterMap, namespace: &NamespaceInfo) -> Option<String> {
    let (staging, split) = map.split_of(namespace.id)?;
    let groups = counted(staging.spec.partitions as usize, "group");
    Some(match split.phase {
        SplitPhase::Copying => format!("splitting into {groups}"),
        SplitPhase::Pausing => format!("paused for its split into {groups}"),
        SplitPhase::Swapped => format!("keeps {groups} from before its split"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::namespace::status_lines;
    use flotilla_topology::api::NamespaceSpec;
    use flotilla_topology::ids::{ClusterId, NamespaceId};
    use flotilla_topology::policy::Split;

    #[test]
    fn staging_is_shown_as_the_split_of_its_target() {
        let mut map = ClusterMap::new(ClusterId(1), "east");
        for (id, name, partitions) in [(1, "jobs", 1), (2, "staging", 4)] {
            let spec = NamespaceSpec { name: name.into(), partitions, replicas: 3, synced: false };
            let (id, options) = (NamespaceId(id), Default::default());
            map.namespaces.push(NamespaceInfo { id, spec, switched: false, options });
        }
        map.namespaces[1].options.split = Some(Split::new(NamespaceId(1)));
        let line = "namespace jobs: 1 group of 3 replicas, not synced, splitting into 4 groups";
        assert_eq!(status_lines(&map), [line]);
    }
}
