//! Moves homes away from a lost cluster. Its writes after the safe time may be cut off.
//!
//! The assignment comes first and the fence second. The target cannot open before the fence, and
//! its map then records which cluster an interrupted run still has to fence.

use super::clusters::{Clusters, POLL_INTERVAL, Snapshot, counts, groups_of, link_fault, name_at};
use super::switchover::{Move, check_target};
use super::{Common, Moved, Report};
use crate::{exit, serve};
use clap::Args;
use flotilla_base::time::format_time;
use flotilla_topology::api::{ClusterStatus, Home, HomeState, LinkOp, PdRequest};
use flotilla_topology::ids::ClusterId;
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long a refusal is rechecked. A link shows the loss of its peer after about three seconds.
const OBSTACLE_WAIT: Duration = Duration::from_secs(6);
/// How long a reachable old home is given to stop accepting writes.
const CLOSE_WAIT: Duration = Duration::from_secs(3);

/// Arguments of `flotilla failover`.
#[derive(Debug, Args)]
pub struct FailoverArgs {
    /// Name or id of the new home.
    #[arg(long, value_name = "CLUSTER")]
    to: String,
    /// Move only this namespace; may be repeated. Default: all whose home is lost. The fence
    /// always covers the whole cluster.
    #[arg(long, value_name = "NAME")]
    namespace: Vec<String>,
    /// Fence the home even though it seems to be working.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) moves: Vec<Move>,
    /// The clusters to fence.
    pub(super) lost: BTreeSet<ClusterId>,
}

/// Runs `flotilla failover`.
pub fn run(args: FailoverArgs) -> anyhow::Result<ExitCode> {
    let FailoverArgs { to, namespace, force, common } = args;
    let clusters = Clusters::load(common.state.as_ref())?;
    let (target, mut report) = (clusters.find(&to)?, Report::new(&common));
    let began = Instant::now();
    serve::block_on(async {
        let (snapshot, plan) = loop {
            let snapshot = clusters.around(target).await?;
            let namespaces = snapshot.select(&namespace)?;
            match plan(&snapshot, target, &namespaces, force) {
                Ok(plan) => break (snapshot, plan),
                Err(why) if began.elapsed() >= OBSTACLE_WAIT => anyhow::bail!("refused: {why}"),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        describe(&snapshot, target, &plan, &mut report);
        if report.changed && !report.dry_run {
            execute(&clusters, &snapshot, target, &plan, began + common.timeout, &mut report)
                .await?;
        }
        Ok(())
    })?;
    report.finish()
}

/// Whether a cluster cannot serve a namespace, or cannot exchange its writes with the target.
fn is_lost(snapshot: &Snapshot, own: &ClusterStatus, cluster: ClusterId, namespace: &str) -> bool {
    let is_broken = |status: &ClusterStatus| {
        let leaderless = status.health.iter().flat_map(|health| &health.leaderless);
        let groups = groups_of(status, namespace);
        leaderless.into_iter().any(|group| groups.contains(group))
            || link_fault(status, own.map.cluster, namespace).is_some()
    };
    !counts(own, cluster)
        || link_fault(own, cluster, namespace).is_some()
        || snapshot.statuses.get(&cluster).is_some_and(is_broken)
}

pub(super) fn plan(
    snapshot: &Snapshot,
    target: ClusterId,
    namespaces: &[String],
    force: bool,
) -> Result<Plan, String> {
    let own = &snapshot.statuses[&target];
    let (mut plan, mut working) = (Plan::default(), None);
    for namespace in namespaces {
        let Some(known) = snapshot.home(namespace) else { continue };
        let (old, now) = (known.home.cluster, own.home(namespace));
        let is_done = now.is_some_and(|it| (it.home, it.state) == (known.home, HomeState::Open));
        let (home, failed_over_from) = if old == target {
            // An interrupted failover, or a switchover that a lost cluster has not confirmed.
            let awaited = now.into_iter().flat_map(|now| now.waits_for.iter().copied());
            let former = known.failed_over_from.filter(|_| !is_done);
            let is_gone = |id: &ClusterId| is_lost(snapshot, own, *id, namespace);
            plan.lost
                .extend(awaited.filter(is_gone).chain(former.filter(|id| force || is_gone(id))));
            (known.home, known.failed_over_from)
        } else if force || is_lost(snapshot, own, old, namespace) {
            plan.lost.insert(old);
            (Home { epoch: known.home.epoch + 1, cluster: target }, Some(old))
        } else {
            working = Some((namespace, &known.name));
            continue;
        };
        if groups_of(own, namespace).is_empty() {
            return Err(format!("there is no namespace `{namespace}` in `{}`", own.map.name));
        }
        let (from, to) = (Some(known.name.clone()), own.map.name.clone());
        let moved = Moved { namespace: namespace.clone(), from, to, epoch: home.epoch };
        plan.moves.push(Move { moved, home, failed_over_from, is_done });
    }
    let has_failed_over = plan.moves.iter().any(|it| !it.is_done || it.failed_over_from.is_some());
    if let Some((namespace, home)) = working.filter(|_| !has_failed_over) {
        return Err(format!(
            "`{home}`, the home of `{namespace}`, is working and linked: `flotilla switchover --to \
             {}` loses nothing; pass --force to fence it anyway",
            own.map.name
        ));
    }
    check_survivors(snapshot, own, &plan).map(|()| plan)
}

/// The new home opens only once every cluster that it has not fenced has fenced the lost ones too.
fn check_survivors(snapshot: &Snapshot, own: &ClusterStatus, plan: &Plan) -> Result<(), String> {
    let mut survivors = Snapshot::default();
    let statuses = snapshot.statuses.iter().filter(|(id, _)| !plan.lost.contains(id));
    survivors.statuses.extend(statuses.map(|(id, status)| (*id, status.clone())));
    for pending in plan.moves.iter().filter(|it| !it.is_done) {
        check_target(&survivors, own, &pending.moved.namespace)?;
        if let Some((id, why)) = snapshot.silent.iter().find(|(id, _)| !plan.lost.contains(id)) {
            let name = name_at(own, *id);
            return Err(format!(
                "the PD of `{name}` is unreachable ({why}): if that cluster is lost too, run \
                 `flotilla link fence {name}` in each surviving cluster first"
            ));
        }
    }
    Ok(())
}

/// States what the failover will do, and up to when the target has every write.
pub(super) fn describe(snapshot: &Snapshot, target: ClusterId, plan: &Plan, report: &mut Report) {
    let own = &snapshot.statuses[&target];
    let (to, mut times) = (&own.map.name, Vec::new());
    for Move { moved, failed_over_from, is_done, .. } in &plan.moves {
        let namespace = &moved.namespace;
        report.namespaces.push(moved.clone());
        report.changed |= !is_done;
        report.say(match is_done {
            true => format!("`{to}` is the home of `{namespace}` already: nothing changes"),
            false => format!("`{namespace}` moves to `{to}` (epoch {})", moved.epoch),
        });
        let is_cut_off = |id: &ClusterId| plan.lost.contains(id) || !counts(own, *id);
        let awaited = plan.lost.first().copied().filter(|_| !is_done);
        let Some(old) = failed_over_from.filter(is_cut_off).or(awaited) else { continue };
        let id = own.map.namespaces.iter().find(|it| it.spec.name == *namespace).map(|it| it.id);
        let (time, old) = (own.received_from(old, id), name_at(own, old));
        times.push(time);
        report.say(match time.map(format_time) {
            Some(time) => format!(
                "safe time of `{namespace}`: {time}; `{to}` has every write that `{old}` \
                 acknowledged before that, and may lack later ones"
            ),
            None => format!(
                "safe time of `{namespace}`: not known; `{to}` may lack any write of `{old}`"
            ),
        });
    }
    // `None` sorts first, so one unknown time makes the whole unknown.
    report.safe_time_ms = times.into_iter().min().flatten();
    report.safe_time = report.safe_time_ms.map(format_time);
    report.fenced = plan.lost.iter().map(|id| name_at(own, *id)).collect();
    for name in report.fenced.clone() {
        report.say(format!(
            "`{name}` is fenced in all other clusters, for all namespaces; keep clients away from \
             it, and run `flotilla failback` once it has recovered"
        ));
    }
    let is_moved = |name: &str| plan.moves.iter().any(|it| it.moved.namespace == name);
    for left in own.homes().iter().filter(|it| plan.lost.contains(&it.home.cluster)) {
        if !is_moved(&left.namespace) {
            let (namespace, home) = (&left.namespace, &left.name);
            report.say(format!("`{namespace}` stays at `{home}`, and is read-only elsewhere"));
        }
    }
}

async fn execute(
    clusters: &Clusters,
    snapshot: &Snapshot,
    target: ClusterId,
    plan: &Plan,
    deadline: Instant,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut homes = Vec::new();
    for Move { moved, home, failed_over_from, .. } in plan.moves.iter().filter(|it| !it.is_done) {
        let (name, home, failed_over_from) = (moved.namespace.clone(), *home, *failed_over_from);
        clusters.call(target, PdRequest::SetHome { name, home, failed_over_from }).await?;
        homes.push((moved.namespace.clone(), home));
    }
    for old in plan.lost.iter().filter_map(|id| snapshot.statuses.get(id)) {
        let name = &old.map.name;
        let closed = tokio::time::timeout(CLOSE_WAIT, close(clusters, old.map.cluster, &homes));
        report.say(match closed.await {
            Ok(Ok(())) => format!("`{name}` has stopped accepting writes"),
            Ok(Err(error)) => {
                format!("`{name}` may still accept writes: {}", exit::in_a_line(&error))
            }
            Err(_) => format!("`{name}` may still accept writes: its groups have not responded"),
        });
    }
    for survivor in snapshot.statuses.values().filter(|it| !plan.lost.contains(&it.map.cluster)) {
        for lost in plan.lost.iter().filter(|id| counts(survivor, **id)) {
            let (peer, op) = (lost.to_string(), LinkOp::Fence);
            clusters
                .call(survivor.map.cluster, PdRequest::Link { peer, op, dry_run: false })
                .await?;
        }
    }
    clusters.wait_until_open(target, &homes, deadline).await?;
    report.say("the new home accepts writes");
    Ok(())
}

/// Gives a cluster that the links do not reach the assignments, and waits until it refuses writes.
pub(super) async fn close(
    clusters: &Clusters,
    cluster: ClusterId,
    homes: &[(String, Home)],
) -> anyhow::Result<()> {
    for (name, home) in homes.iter().cloned() {
        clusters.call(cluster, PdRequest::SetHome { name, home, failed_over_from: None }).await?;
    }
    loop {
        let status = clusters.status(cluster).await?;
        let is_closed = |(name, _): &(String, Home)| {
            let state = status.home(name).map(|home| home.state);
            matches!(state, Some(HomeState::ReadOnly | HomeState::Loading))
        };
        if homes.iter().all(is_closed) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
