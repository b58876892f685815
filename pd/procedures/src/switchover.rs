//! Moves homes without loss, and assigns the first one.
//!
//! The new assignment goes to the PD of the target alone, and reaches the other clusters through
//! the links. The old home therefore keeps accepting writes until the target has adopted it, and
//! the pause is about one trip from the old home to the new one.
//!
//! The command only sends the assignment to the target's PD and watches the result, so no heartbeat
//! or poll delays a write.

use crate::clusters::{Clusters, POLL_INTERVAL, Snapshot, counts, link_fault, name_at};
use crate::questions;
use crate::report::{Moved, Report};
use flotilla_client::poll::{Polled, poll_until};
use flotilla_topology::api::{Home, HomeState, PdRequest, Status};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::Action;
use std::time::{Duration, Instant};

/// How long an obstacle may last before the command refuses. Reports are a second or two old.
const OBSTACLE_WAIT: Duration = Duration::from_secs(3);

/// What the operator accepts in a switchover.
#[derive(Debug, Clone, Copy)]
pub struct Checks {
    /// The greatest lag of a link. Writes pause for as long.
    pub max_lag: Duration,
    /// Switch although a link is down or the target is unhealthy.
    pub force: bool,
}

/// What a switchover does with one namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    pub(super) moved: Moved,
    pub(super) home: Home,
    pub(super) failed_over_from: Option<ClusterId>,
    /// The target accepts writes already.
    pub(super) is_done: bool,
}

impl Move {
    /// The name of the namespace.
    pub fn namespace(&self) -> &str {
        &self.moved.namespace
    }
}

/// Plans the move of the selected namespaces to `target`. Fails if an obstacle lasts.
pub async fn prepare(
    clusters: &Clusters,
    target: ClusterId,
    checks: Checks,
    select: impl Fn(&Snapshot) -> anyhow::Result<Vec<String>>,
    report: &Report,
) -> anyhow::Result<Vec<Move>> {
    let timeout = if report.dry_run { Duration::ZERO } else { OBSTACLE_WAIT };
    poll_until(Instant::now() + timeout, POLL_INTERVAL, async || {
        let snapshot = clusters.around(target).await?;
        Ok(match plan(&snapshot, target, &select(&snapshot)?, checks) {
            Ok(moves) => Polled::Ready(moves),
            Err(reason) => Polled::Pending(anyhow::anyhow!("refused: {reason}")),
        })
    })
    .await
}

/// Sends the assignments to the target, and waits until it accepts writes.
pub async fn execute(
    clusters: &Clusters,
    target: ClusterId,
    moves: Vec<Move>,
    deadline: Instant,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut awaited = Vec::new();
    for Move { moved, home, failed_over_from, is_done } in moves {
        let Moved { namespace, from, to, epoch } = &moved;
        report.say(match from {
            _ if is_done && report.sets_policy => format!("`{to}` stays the home of `{namespace}`"),
            _ if is_done => format!("`{to}` is the home of `{namespace}` already: nothing changes"),
            Some(from) if from == to => format!("`{namespace}` is on its way to `{to}`: resuming"),
            Some(from) => format!("`{namespace}` moves from `{from}` to `{to}` (epoch {epoch})"),
            None => format!("`{namespace}` gets the home `{to}`: other clusters refuse writes"),
        });
        report.changed |= !is_done;
        if !is_done && !report.dry_run {
            let name = namespace.clone();
            clusters.call(target, PdRequest::SetHome { name, home, failed_over_from }).await?;
            awaited.push((namespace.clone(), home));
        }
        report.namespaces.push(moved);
    }
    if !awaited.is_empty() {
        clusters.wait_until_open(target, &awaited, deadline, report).await?;
        report.say("the new home accepts writes, and has every earlier one");
    }
    Ok(())
}

/// What to do with each namespace, or why nothing may be done now.
pub(super) fn plan(
    snapshot: &Snapshot,
    target: ClusterId,
    namespaces: &[String],
    checks: Checks,
) -> Result<Vec<Move>, String> {
    let own = &snapshot.statuses[&target];
    let mut moves = Vec::new();
    for namespace in namespaces {
        let known = snapshot.home(namespace);
        let home = match known {
            Some(known) if known.home.cluster == target => known.home,
            known => Home { epoch: known.map_or(1, |it| it.home.epoch + 1), cluster: target },
        };
        if known.is_none_or(|known| known.home != home) {
            check_possible(snapshot, own, namespace)?;
            if !checks.force && !is_stuck(snapshot, namespace) {
                check_links(snapshot, own, namespace, checks.max_lag)?;
                check_health(own)?;
            }
        }
        let now = own.home(namespace).map(|now| (now.home, now.state));
        moves.push(Move {
            moved: Moved {
                namespace: namespace.clone(),
                from: known.map(|known| known.name.clone()),
                to: own.map.name.clone(),
                epoch: home.epoch,
            },
            home,
            failed_over_from: known.and_then(|it| it.failed_over_from).filter(|it| *it != target),
            is_done: now == Some((home, HomeState::Open)),
        });
    }
    Ok(moves)
}

/// Whether the home waits for another cluster. Writes have stopped then, so an abort needs no check.
fn is_stuck(snapshot: &Snapshot, namespace: &str) -> bool {
    let home = snapshot.home(namespace).and_then(|it| snapshot.statuses.get(&it.home.cluster));
    home.and_then(|status| status.home(namespace)).is_some_and(|it| !it.waits_for.is_empty())
}

/// What no flag overrides: the switchover could not finish, or would lose writes.
fn check_possible(snapshot: &Snapshot, own: &Status, namespace: &str) -> Result<(), String> {
    let (target, name) = (own.map.cluster, &own.map.name);
    for status in snapshot.statuses.values() {
        let (at, mut all) = (&status.map.name, status.map.namespaces.iter());
        match all.find(|info| info.spec.name == namespace) {
            None => return Err(format!("there is no namespace `{namespace}` in `{at}`")),
            Some(info) if !info.spec.synced => {
                let sync = Action::Sync(namespace.to_owned(), at.clone());
                return Err(format!("namespace `{namespace}` is not synced in `{at}`: run {sync}"));
            }
            Some(_) => {}
        }
    }
    if let Some(defect) =
        snapshot.regions().condition(target, namespace).obstacle(questions::SWITCHOVER)
    {
        return Err(format!("`{name}` {defect}: see `flotilla status`"));
    }
    match snapshot.home(namespace) {
        Some(home) if !counts(own, home.home.cluster) && home.home.cluster != target => {
            Err(format!(
                "`{}`, the home of `{namespace}`, is fenced, so its last writes would be lost: \
                 see `flotilla status`",
                home.name
            ))
        }
        _ => Ok(()),
    }
}

fn check_links(
    snapshot: &Snapshot,
    own: &Status,
    namespace: &str,
    max_lag: Duration,
) -> Result<(), String> {
    if let Some((id, why)) = snapshot.silent.iter().next() {
        return Err(format!("the PD of `{}` is unreachable ({why})", name_at(own, *id)));
    }
    for from in snapshot.statuses.values() {
        let groups = from.groups_of(namespace);
        for to in from.map.peers.iter().filter(|peer| peer.counts()) {
            if let Some(fault) = link_fault(from, to.id, namespace) {
                return Err(fault);
            }
            let links =
                from.links.iter().filter(|it| it.peer == to.id && groups.contains(&it.group));
            let lag = links.map(|link| link.lag_seconds).fold(0.0, f64::max);
            if lag > max_lag.as_secs_f64() {
                return Err(format!(
                    "the link {} -> {} lags by {lag:.1} s, which is above --max-lag",
                    from.map.name, to.name
                ));
            }
        }
    }
    Ok(())
}

fn check_health(own: &Status) -> Result<(), String> {
    match own.blocking_problem() {
        Some(problem) => Err(format!("`{}` is unhealthy: {problem}", own.map.name)),
        None => Ok(()),
    }
}
