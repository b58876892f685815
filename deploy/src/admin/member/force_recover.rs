//! `flotilla member force-recover`: brings back groups that have lost their majority for good.
//!
//! The command collects the logs' positions from the surviving nodes. PD decides, and stores its
//! decision, so the recovery continues if the command is interrupted.

use crate::admin::hints::Hints;
use crate::admin::nodes;
use crate::admin::pds::{self, Operator};
use crate::admin::questions;
use crate::admin::regions::outlook::Outlook;
use crate::exit::{self, Exit};
use crate::progress::Progress;
use crate::serve;
use clap::Args;
use flotilla_backup::point::Source;
use flotilla_backup::store::{Access, Store};
use flotilla_client::poll::{Polled, poll_until};
use flotilla_net::transport::kinds;
use flotilla_procedures::clusters::Pds;
use flotilla_topology::api::{
    ArchiveStatus, ClusterMap, GroupRecovery, NodeInfo, PdRequest, PdResponse, RecoveryPlan,
    RecoveryRequest, ReplicaLog, Status,
};
use flotilla_topology::units::parse_duration;
use futures::future::try_join_all;
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a lost node's port may take to accept a connection, and then to close it.
const PROBE_DEADLINE: Duration = Duration::from_secs(2);
/// How long the plan waits for an archive's catalog.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(super) struct ForceRecoverArgs {
    /// Names of all nodes that are lost for good.
    #[arg(required = true, value_name = "NAME")]
    lost: Vec<String>,
    /// Confirm that acknowledged writes may be lost.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    /// Start groups that have no surviving replica again, without any of their keys.
    #[arg(long)]
    recreate_empty: bool,
    /// Stop waiting after this long, with exit code 5. The recovery itself continues.
    #[arg(long, value_parser = parse_duration, default_value = "5min")]
    timeout: Duration,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    operator: Operator,
}

pub(super) fn run(args: &ForceRecoverArgs) -> anyhow::Result<ExitCode> {
    let (pds, hints) = args.operator.find(None)?;
    let (map, plan, advice) =
        serve::block_on(recover(args, &pds, &hints)).map_err(|e| hints.complete_error(e))?;
    let lines = hints.complete_all(&describe(args, &map, &plan, advice));
    if args.json {
        let json = serde_json::json!({
            "changed": !plan.groups.is_empty(), "dry_run": !args.yes, "groups": plan.groups,
            "without_survivor": plan.without_survivor, "lines": lines,
        });
        println!("{}", serde_json::to_string_pretty(&json)?);
    } else {
        pds::print_plan(&lines, args.yes);
    }
    if args.yes {
        serve::block_on(wait(&pds, args.timeout))?;
    }
    Ok(if plan.without_survivor.is_empty() { ExitCode::SUCCESS } else { exit::FAILED.into() })
}

async fn ask(pds: &Pds, recovery: RecoveryRequest) -> anyhow::Result<RecoveryPlan> {
    match pds.call(PdRequest::ForceRecover { recovery }).await? {
        PdResponse::Recovery { plan } => Ok(plan),
        _ => anyhow::bail!("unexpected response from PD: check that it runs the same version"),
    }
}

/// Returns the plan, and the advice about other copies and archives.
async fn recover(
    args: &ForceRecoverArgs,
    pds: &Pds,
    hints: &Hints,
) -> anyhow::Result<(ClusterMap, RecoveryPlan, Vec<String>)> {
    let status = pds.status().await?;
    let map = status.map.clone();
    let tls = pds.tls()?;
    let alive = map.nodes.iter().filter(|node| node.alive);
    let asked = alive.map(async |node| {
        match nodes::call(&tls, (&map, node), kinds::REPLICA_LOGS, &()).await {
            Err(_) if args.lost.contains(&node.name) => anyhow::bail!(
                "PD still lists node `{}` as alive: try again once it has been silent for 10 s",
                node.name
            ),
            answer => answer,
        }
    });
    let logs: Vec<Vec<ReplicaLog>> = try_join_all(asked).await?;
    let (lost, recreate_empty) = (args.lost.clone(), args.recreate_empty);
    let request = RecoveryRequest { lost, logs: logs.concat(), recreate_empty, dry_run: true };
    let mut plan = ask(pds, request.clone()).await?;
    let mut advice = other_copies(args, &status, &plan).await;
    if plan.groups.is_empty() {
        return Ok((map, plan, advice));
    }
    let lost = map.nodes.iter().filter(|node| args.lost.contains(&node.name));
    try_join_all(lost.map(|node| check_not_listening(&map, node))).await?;
    if args.yes && !args.json {
        pds::print_plan(&hints.complete_all(&std::mem::take(&mut advice)), true);
    }
    // After the recovery an archive moves on, without the lost writes.
    for archive in status.health.iter().flat_map(|it| &it.archives).filter(|it| !it.export) {
        advice.extend(archive_advice(archive, &plan).await);
    }
    if args.yes {
        plan = RecoveryPlan { more: true, ..RecoveryPlan::default() };
    }
    while plan.more {
        let step = ask(pds, RecoveryRequest { dry_run: false, ..request.clone() }).await?;
        plan = RecoveryPlan { groups: [plan.groups, step.groups].concat(), ..step };
    }
    Ok((map, plan, advice))
}

/// What the other clusters have of the namespaces whose groups have lost their majority.
async fn other_copies(
    args: &ForceRecoverArgs,
    status: &Status,
    plan: &RecoveryPlan,
) -> Vec<String> {
    let mut names = Vec::from_iter(plan.groups.iter().map(|it| it.namespace.clone()));
    for group in status.map.groups.iter().filter(|it| plan.without_survivor.contains(&it.id)) {
        let info = status.map.namespace(group.namespace);
        names.extend(info.map(|it| it.spec.name.clone()));
    }
    let listed = args.operator.listed().filter(|_| !names.is_empty());
    Outlook::ask(status, listed).await.after_recovery(&names, questions::FORCE_RECOVER)
}

/// How to get the lost writes back from an archive. Only its catalog has the exact time.
async fn archive_advice(archive: &ArchiveStatus, plan: &RecoveryPlan) -> Vec<String> {
    let ArchiveStatus { id, location, .. } = archive;
    let names: BTreeSet<&String> = plan.groups.iter().map(|group| &group.namespace).collect();
    let line = |name: &str, time: &str| {
        format!(
            "archive {id} may have the lost writes: after the recovery, and before its --keep has \
             passed, run `flotilla restore --from {location:?} --namespace {name} --at {time} --in-place`"
        )
    };
    let read = async {
        let store = Store::open(location, Access::default()).ok()?;
        let (source, mut lines) = (Source::read(&store).await.ok()?, Vec::new());
        for name in names {
            let point = source.point(&store, std::slice::from_ref(name), None).await.ok();
            let point = point.filter(|point| format!("{:016x}", point.id) == *id);
            lines.extend(point.map(|it| line(name, &flotilla_backup::format_time(it.at_ms))));
        }
        Some(lines).filter(|lines| !lines.is_empty())
    };
    timeout(ARCHIVE_TIMEOUT, read).await.ok().flatten().unwrap_or_else(|| {
        let list = format!("`flotilla backup --list {location:?}`");
        vec![format!("{}; TIME is where {list} ends NAME before the gap", line("NAME", "TIME"))]
    })
}

/// A suspended process answers nothing, but its kernel still accepts connections. It would wake up
/// with its replicas running.
async fn check_not_listening(map: &ClusterMap, node: &NodeInfo) -> anyhow::Result<()> {
    let address = &node.addresses.rpc;
    if map.nodes.iter().any(|other| other.alive && other.addresses.rpc == *address) {
        return Ok(());
    }
    let Ok(Ok(mut stream)) = timeout(PROBE_DEADLINE, TcpStream::connect(address)).await else {
        return Ok(());
    };
    // A proxy accepts too, and closes when it finds nothing behind it.
    if timeout(PROBE_DEADLINE, stream.read(&mut [0])).await.is_ok() {
        return Ok(());
    }
    anyhow::bail!(
        "{address} still accepts connections, so node `{}` may only be paused or cut off: stop it \
         for good, and try again",
        node.name
    )
}

/// Waits until no order of any earlier run is left either.
async fn wait(pds: &Pds, limit: Duration) -> anyhow::Result<()> {
    let (progress, mut total) = (Progress::start("recovering", "groups"), 0);
    poll_until(Instant::now().checked_add(limit), POLL_INTERVAL, async || {
        let left = pds.status().await?.map.recoveries.len() as u64;
        if left == 0 {
            return Ok(Polled::Ready(()));
        }
        total = left.max(total);
        progress.update(total - left, Some(total), "");
        let line = format!(
            "{left} groups have no leader yet: check the logs of their nodes, and run the \
             command again to keep waiting"
        );
        Ok(Polled::Pending(Exit::error(exit::TIMED_OUT, line)))
    })
    .await
}

fn group_line(recovery: &GroupRecovery) -> String {
    let GroupRecovery { group, namespace, slots, node, kept_index, .. } = recovery;
    let name = format!("group {group} (namespace `{namespace}`, slots {slots})");
    if *kept_index == 0 {
        return format!("{name} starts again on `{node}`: ALL of its keys are lost");
    }
    let time = i64::try_from(recovery.last_write_ms).ok().filter(|ms| *ms > 0);
    let time = time.and_then(chrono::DateTime::from_timestamp_millis);
    let time = time.map(|time| format!(", last applied write at {time}")).unwrap_or_default();
    let loss = match recovery.known_lost_entries {
        0 => "later writes, if there were any, are lost".to_owned(),
        count => format!("at least {count} later entries are lost"),
    };
    format!("{name} continues on `{node}` from entry {kept_index}{time}: {loss}")
}

fn describe(
    args: &ForceRecoverArgs,
    map: &ClusterMap,
    plan: &RecoveryPlan,
    advice: Vec<String>,
) -> Vec<String> {
    let unknown = args.lost.iter().filter(|name| map.nodes.iter().all(|node| node.name != **name));
    let unknown = unknown.map(|name| format!("`{name}` is not a node of cluster `{}`", map.name));
    let mut lines: Vec<String> = unknown.chain(plan.groups.iter().map(group_line)).collect();
    lines.extend(plan.without_survivor.iter().map(|group| {
        format!(
            "group {group} has no surviving replica and stays down: bring one of its nodes back, \
             or pass --recreate-empty"
        )
    }));
    if plan.groups.is_empty() {
        if plan.without_survivor.is_empty() {
            let line = "no group has lost its majority with these nodes: nothing changes; \
                        see docs/operate/recovery.md on replacing a node";
            lines.push(line.to_owned());
        }
        return [lines, advice].concat();
    }
    lines.push(
        "each of these groups has ONE replica until PD has copied it to other nodes: add nodes if \
         too few are left, and follow the copies with `flotilla operations --wait`"
            .to_owned(),
    );
    lines.extend(advice);
    if !args.yes {
        lines.push("make sure that the lost nodes cannot start again, and pass --yes".to_owned());
    }
    lines
}
