//! Moves homes away from a lost cluster. Its writes after the safe time may be cut off.
//!
//! The assignment comes first and the fence second. The target cannot open before the fence, and
//! its map then records which cluster an interrupted run still has to fence.

mod plan;

pub use plan::Consent;
pub(crate) use plan::{Plan, plan};

use crate::clusters::{Clusters, POLL_INTERVAL, Snapshot, counts, name_at};
use crate::rejoin::notices::notify_all;
use crate::report::Report;
use crate::switchover::Move;
use crate::voter::Voter;
use flotilla_base::clock::wall_ms;
use flotilla_base::time::format_time;
use flotilla_client::exit;
use flotilla_client::leader::NodeClients;
use flotilla_group::sync::home::notice::Notice;
use flotilla_topology::api::{Home, HomeState, LinkOp, PdRequest};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::{Action, Defect};
use std::time::{Duration, Instant};

/// How long a refusal is rechecked. A link shows the loss of its peer after about three seconds.
const OBSTACLE_WAIT: Duration = Duration::from_secs(6);
/// How long a home whose PD answers must have seemed lost. An election is over sooner.
const CONFIRM_WAIT: Duration = Duration::from_secs(4);
/// How long a reachable old home is given to stop accepting writes.
const CLOSE_WAIT: Duration = Duration::from_secs(3);

/// Moves the named namespaces to `target`, or else all whose home is lost.
pub async fn run(
    clusters: &Clusters,
    target: ClusterId,
    named: &[String],
    consent: &Consent,
    deadline: Instant,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (began, began_ms) = (Instant::now(), wall_ms());
    let mut seems_lost = None;
    let (snapshot, plan) = loop {
        let snapshot = clusters.around(target).await?;
        match plan(&snapshot, target, &snapshot.select(named)?, consent, began_ms) {
            Ok(plan) => {
                let answers = plan.lost.iter().any(|id| snapshot.statuses.contains_key(id));
                let since = *seems_lost.get_or_insert_with(Instant::now);
                if consent.force || !answers || since.elapsed() >= CONFIRM_WAIT {
                    break (snapshot, plan);
                }
            }
            Err(why) if began.elapsed() >= OBSTACLE_WAIT => anyhow::bail!("refused: {why}"),
            Err(_) => seems_lost = None,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    describe(&snapshot, target, &plan, report);
    describe_waits(clusters, target, &plan, report).await;
    if !report.dry_run {
        execute(clusters, &snapshot, target, &plan, deadline, report).await?;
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
        let is_incomplete = is_incomplete(snapshot, target, namespace);
        if is_incomplete {
            report.say(format!("`{namespace}` goes on without the keys that `{to}` has lost"));
        }
        let is_cut_off = |id: &ClusterId| plan.lost.contains(id) || !counts(own, *id);
        let awaited = plan.lost.first().copied().filter(|_| !is_done);
        let Some(old) = failed_over_from.filter(is_cut_off).or(awaited) else { continue };
        let (time, old) =
            (snapshot.regions().safe_time_ms(target, old, namespace), name_at(own, old));
        let time = time.filter(|_| !is_incomplete);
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
    let survivors = || snapshot.statuses.values().filter(|it| !plan.lost.contains(&it.map.cluster));
    report.changed |= survivors().any(|it| plan.lost.iter().any(|lost| counts(it, *lost)));
    report.fenced =
        plan.lost.iter().filter(|_| report.changed).map(|id| name_at(own, *id)).collect();
    for name in report.fenced.clone() {
        report.say(format!(
            "`{name}` is fenced in all other clusters, for all namespaces; keep clients away from \
             it, and run {} once it has recovered",
            Action::Failback(name.clone())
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

/// States whether the old homes were waiting for another region. The target's voter may have missed
/// that they stopped, so this promises nothing.
async fn describe_waits(clusters: &Clusters, target: ClusterId, plan: &Plan, report: &mut Report) {
    let Ok(voter) = Voter::of(clusters, target) else { return };
    let Some(status) = voter.status_now().await else { return };
    let moving = plan.moves.iter().filter(|it| it.moved.from.as_ref() != Some(&it.moved.to));
    for known in
        moving.filter_map(|it| status.namespace(it.namespace())).filter(|it| it.wait_regions > 0)
    {
        let (namespace, home) = (&known.namespace, &known.home);
        report.say(match known.alone {
            true => format!(
                "warning: `{home}` had stopped waiting for another region: the writes to \
                 `{namespace}` that it acknowledged alone are cut off"
            ),
            false => format!(
                "no voter in reach knows that `{home}` acknowledged a write to `{namespace}` alone"
            ),
        });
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
    for Move { moved, home, failed_over_from, is_done } in &plan.moves {
        let (name, home, failed_over_from) = (moved.namespace.clone(), *home, *failed_over_from);
        // The plan moves a home to a loading copy only if the operator has forced that.
        let is_loading = snapshot.regions().condition(target, &name).has(Defect::Loading);
        if is_loading && moved.from.as_ref() != Some(&moved.to) {
            let (lines, _) = clusters.pds(target)?.end_loading(&name, false).await?;
            report.say(lines.join("; "));
        }
        if !is_done {
            clusters.call(target, PdRequest::SetHome { name, home, failed_over_from }).await?;
        }
        homes.push((moved.namespace.clone(), home));
    }
    // This includes a cluster that an earlier run has fenced, and that may be back.
    for old in plan.lost.iter().filter(|id| !snapshot.silent.contains_key(id)) {
        let name = clusters.name(*old);
        if !homes.is_empty()
            && homes.iter().all(|(it, _)| snapshot.regions().has_last_keys((target, *old), it))
        {
            continue; // an incomplete home is closed
        }
        let closed = tokio::time::timeout(CLOSE_WAIT, close(clusters, *old, &homes));
        report.say(match closed.await {
            Ok(Ok(())) => format!("`{name}` has stopped accepting writes"),
            Ok(Err(error)) => {
                format!("`{name}` may still accept writes: {}", exit::in_a_line(&error))
            }
            Err(_) => format!("`{name}` may still accept writes: it has not responded"),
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
    // The plan has refused an incomplete target, unless the operator forced it.
    for (namespace, _) in homes.iter().filter(|(it, _)| is_incomplete(snapshot, target, it)) {
        let (nodes, own) = (NodeClients::new(clusters.tls(target)?), &snapshot.statuses[&target]);
        notify_all(&nodes, own, namespace, &Notice::AcceptLoss).await?;
    }
    clusters.wait_until_open(target, &homes, deadline, report).await?;
    let own = &snapshot.statuses[&target];
    let has_standby = own.map.peers.iter().any(|it| it.counts() && !plan.lost.contains(&it.id));
    let is_strict = |name| own.facts.failover.get(name).is_some_and(|policy| policy.strict);
    report.say(match !has_standby && homes.iter().any(|(name, _)| is_strict(name)) {
        true => {
            "the new home accepts writes, but in a strict namespace only once a standby is back"
        }
        false => "the new home accepts writes",
    });
    Ok(())
}

fn is_incomplete(snapshot: &Snapshot, cluster: ClusterId, namespace: &str) -> bool {
    snapshot.regions().condition(cluster, namespace).has(Defect::Incomplete)
}

/// Gives a cluster that the links do not reach the assignments, and waits until it refuses writes.
async fn close(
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
