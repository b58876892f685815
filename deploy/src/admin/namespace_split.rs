//! `flotilla namespace split`, and how `namespace list` and `status` show a split.

use crate::admin::backup::access;
use crate::admin::hints::Hints;
use crate::admin::pds::{self, Operator};
use crate::admin::status::counted;
use crate::progress::Progress;
use crate::serve::{self, Stop};
use clap::Args;
use flotilla_backup::cluster::Cluster;
use flotilla_backup::split::{Event, Finished, Splitter};
use flotilla_topology::api::{ClusterMap, NamespaceInfo, SplitProgress, SplitRequest};
use flotilla_topology::policy::SplitPhase;
use flotilla_topology::units::format_size;
use serde_json::json;
use std::cell::RefCell;
use std::process::ExitCode;
use std::time::Instant;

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
    /// Split even if commands have recently used keys of several slots together.
    #[arg(long)]
    force: bool,
    /// Delete the new groups of an unfinished split. Needs no --yes.
    #[arg(long)]
    cancel: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    operator: Operator,
}

/// Runs `flotilla namespace split`.
pub fn run(args: &SplitArgs) -> anyhow::Result<ExitCode> {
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
    let bar: RefCell<Option<Progress>> = RefCell::default();
    let notify = |event: Event<'_>| match event {
        Event::Started(_) if args.json => {}
        Event::Started(lines) => pds::print_plan(&hints.complete_all(lines), true),
        Event::Copied { progress, bytes } => {
            let mut bar = bar.borrow_mut();
            let bar = bar.get_or_insert_with(|| Progress::start("copying", "percent"));
            bar.update(progress.percent.into(), Some(100), &detail(progress, bytes));
        }
        Event::Delayed(why) => {
            drop(bar.take());
            eprintln!("{why}");
        }
    };
    let splitter = Splitter::new(cluster, name, partitions, args.force);
    let finished = tokio::select! {
        finished = splitter.run(&notify) => Some(finished),
        _ = stop.asked() => None,
    };
    drop(bar.take());
    let Some(finished) = finished else {
        stop.leave(splitter.interrupt()).await;
        return Err(access::interrupted(&splitter.advice()));
    };
    let Finished { changed, plan, bytes, pause, .. } = finished.map_err(access::exit)?;
    let (took, pause_ms) = (began.elapsed(), pause.map(|pause| pause.as_millis() as u64));
    let result = format!("`{name}` has {}", counted(partitions as usize, "partition"));
    if args.json {
        let report = json!({
            "changed": changed, "dry_run": false, "plan": hints.complete_all(&plan),
            "partitions": partitions, "bytes": bytes, "duration_ms": took.as_millis() as u64,
            "pause_ms": pause_ms,
        });
        println!("{report:#}");
    } else if let Some(pause_ms) = pause_ms {
        let (size, seconds) = (format_size(bytes), took.as_secs_f64());
        println!("{result}: copied {size} in {seconds:.1} s, and paused clients for {pause_ms} ms");
    } else {
        println!("{result}, and every group serves");
    }
    Ok(())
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
