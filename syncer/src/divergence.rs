//! Checks that two clusters still share their histories, before any data is sent between them.
//!
//! A cluster that was wiped or restored from an older copy reuses log positions that its peers have
//! already passed, so they would skip its new writes. It may also hold keys whose tombstones they
//! have collected, which a full sync would bring back. Before it opens a stream or starts a full
//! sync, the sender therefore compares its group's history with the receiving groups' watermarks,
//! and theirs with its own (see `rollback_detection` in the group crate). Only a rejoin ends a
//! divergence, and nothing about it is stored: every attempt checks again.
//!
//! Earlier releases report no history. With them only the cursors are checked.

use crate::inbound::with_owners;
use crate::link::LinkError;
use crate::link::accept::AskedHistories;
use crate::link::dial::Link;
use crate::link::stream::Wire;
use crate::local::leaders::{Leaders, MapWatch};
use crate::route::Route;
use crate::wire::{HISTORY_VERSION, Message};
use flotilla_group::sync::rollback_detection::{History, HistoryRequest, Lost};
use flotilla_net::transport::kinds;
use flotilla_topology::api::LinkReason;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId};
use flotilla_topology::refusal::RefusalKind;
use flotilla_topology::regions::Action;
use flotilla_topology::slot::SlotRange;
use futures::future::try_join_all;
use std::time::Duration;
use tokio::time::timeout;

/// The deadline of one request to a leader.
const ASK_DEADLINE: Duration = Duration::from_secs(2);
/// How long a local group may take to answer, including an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the peer may be silent. It says nothing while its groups have no leaders.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a link may carry nothing until one of its clusters has rejoined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diverged {
    pub reason: LinkReason,
    /// A short description of the mismatch.
    pub evidence: String,
}

impl Diverged {
    /// The receiver has writes that this cluster has lost.
    pub fn at_sender(evidence: String) -> Diverged {
        Diverged { reason: LinkReason::SenderRolledBack, evidence }
    }

    /// The receiver has lost something.
    pub fn at_receiver(evidence: String) -> Diverged {
        Diverged { reason: LinkReason::ReceiverRolledBack, evidence }
    }

    /// The line for operators. The remedy comes first, because long lines are shortened.
    pub fn detail(&self, route: &Route) -> String {
        let (own, peer) = (&route.own_name, &route.peer_name);
        let (name, what) = match self.reason {
            LinkReason::ReceiverRolledBack => (peer, "was wiped or restored from an older copy"),
            LinkReason::SenderFenced => (own, "has been fenced"),
            _ => (own, "was wiped or restored from an older copy"),
        };
        format!("`{name}` {what}: run {} ({})", Action::Rejoin(name.to_string()), self.evidence)
    }
}

/// Why no data may be sent now.
#[derive(Debug)]
pub enum Blocked {
    Diverged(Diverged),
    /// The receiver refuses the group, for this reason.
    Refused(String),
    /// The check could not be completed.
    Failed(String),
}

impl From<LinkError> for Blocked {
    fn from(error: LinkError) -> Blocked {
        Blocked::Failed(error.to_string())
    }
}

/// The history of a local group; none if its leader runs an earlier release. Without a `peer`, a
/// parked group is not woken, and the answer may be out of date by a lease.
pub async fn local(
    leaders: &Leaders,
    group: GroupId,
    peer: Option<ClusterId>,
) -> Result<Option<History>, String> {
    let payload = HistoryRequest { group, peer }.encode();
    let asked = leaders.ask_until_answered(group, kinds::LINK_HISTORY, payload, ASK_DEADLINE);
    match timeout(LEADER_TIMEOUT, asked).await {
        Ok(Ok(history)) => Ok(Some(history)),
        Ok(Err(reason)) if RefusalKind::of(&reason) == Some(RefusalKind::NodeTooOld) => Ok(None),
        Ok(Err(reason)) => Err(reason),
        Err(_) => Err(format!("no leader of local group {group} answers")),
    }
}

/// Compares the histories of a route's group and of the groups that receive it.
pub async fn check(link: &Link, route: &Route, leaders: &Leaders) -> Result<(), Blocked> {
    if link.version < HISTORY_VERSION {
        return Ok(());
    }
    // Watermarks are always read before the history that they are compared with.
    let before = local(leaders, route.group, Some(route.peer)).await.map_err(Blocked::Failed)?;
    let Some(before) = before else { return Ok(()) };
    let theirs = remote(link, route).await?;
    let ours = local(leaders, route.group, Some(route.peer)).await.map_err(Blocked::Failed)?;
    let Some(ours) = ours else { return Ok(()) };
    // Nodes and syncers restart one by one, and a check holds only for the incarnations that ship.
    if ours.origin != route.origin
        || theirs.iter().any(|one| one.origin.incarnation != link.incarnation)
    {
        return Err(Blocked::Failed("a cluster is changing its incarnation".into()));
    }
    compare(&History { heard: before.heard, ..ours }, &theirs)
        .map_or(Ok(()), |diverged| Err(Blocked::Diverged(diverged)))
}

/// Checks that a cursor, which the receiver has just reported, lies within the group's log.
pub async fn check_cursor(route: &Route, leaders: &Leaders, cursor: LogId) -> Result<(), Blocked> {
    match local(leaders, route.group, Some(route.peer)).await.map_err(Blocked::Failed)? {
        Some(History { applied, .. }) if applied.index < cursor.index => {
            let evidence = format!("the receiver is at {cursor}, but our log ends at {applied}");
            Err(Blocked::Diverged(Diverged::at_sender(evidence)))
        }
        _ => Ok(()),
    }
}

fn compare(ours: &History, theirs: &[History]) -> Option<Diverged> {
    if let Some(lost) = theirs.iter().find_map(|one| ours.lost(&one.heard)) {
        return Some(Diverged::at_sender(evidence("the receiver", ours, lost)));
    }
    let barred = theirs.iter().map(|one| one.barred).max().unwrap_or(Incarnation(0));
    if ours.origin.incarnation <= barred {
        let evidence = format!("the receiver refuses incarnations up to {barred}");
        return Some(Diverged { reason: LinkReason::SenderFenced, evidence });
    }
    let lost = |one: &History| Some(evidence("this cluster", one, one.lost(&ours.heard)?));
    theirs.iter().find_map(lost).map(Diverged::at_receiver)
}

fn evidence(witness: &str, of: &History, lost: Lost) -> String {
    let group = of.group;
    match lost {
        Lost::Writes(hlc) => {
            format!("{witness} has entries up to timestamp {hlc} that its group {group} has lost")
        }
        Lost::Incarnation(later) => format!("{witness} knows its later incarnation {later}"),
        Lost::Group(later) => format!("{witness} knows a later group {later} in place of {group}"),
    }
}

async fn remote(link: &Link, route: &Route) -> Result<Vec<History>, Blocked> {
    let opened = link.connection.open_bi().await;
    let (send, receive) = opened.map_err(|error| Blocked::Failed(error.to_string()))?;
    let mut wire = Wire::start(send, receive, |_| {});
    wire.send(Message::AskHistories { namespace: route.namespace.clone(), slots: route.slots });
    let began = std::time::Instant::now();
    match wire.next_unless_silent(PEER_TIMEOUT).await {
        Ok(Message::Histories(all)) => Ok(all),
        Ok(Message::Refused { reason }) => Err(Blocked::Refused(reason)),
        Ok(other) => Err(Blocked::Failed(format!("unexpected reply to a check: {other:?}"))),
        Err(error) => {
            if began.elapsed() >= PEER_TIMEOUT {
                link.served.timed_out();
            }
            Err(error.into())
        }
    }
}

/// Answers a peer's request, unless it gives up first. Groups of an earlier release are left out.
pub async fn serve(asked: AskedHistories, leaders: Leaders, map: MapWatch) {
    let AskedHistories { by, namespace, slots, mut wire } = asked;
    let all = with_owners(&map, &namespace, slots, |groups| histories(&leaders, groups, by));
    let all = tokio::select! {
        all = all => all,
        _ = wire.next() => return,
    };
    wire.close_with(all.map_or_else(|reason| Message::Refused { reason }, Message::Histories));
}

async fn histories(
    leaders: &Leaders,
    groups: Vec<(GroupId, SlotRange)>,
    peer: ClusterId,
) -> Vec<History> {
    loop {
        let each = groups.iter().map(|(group, _)| local(leaders, *group, Some(peer)));
        match try_join_all(each).await {
            Ok(all) => return all.into_iter().flatten().collect(),
            Err(_) => tokio::time::sleep(crate::local::RETRY_LAST).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::sync::full::import_request::SourceWatermark;
    use flotilla_group::sync::rollback_detection::Gap;
    use flotilla_topology::ids::Origin;
    use flotilla_topology::stamp::{Hlc, Stamp};

    /// Group 1 of a cluster that started cold at 500, and has the other cluster up to `heard`.
    fn history(cluster: u8, kept: u64, heard: u64) -> History {
        let origin = |id| Origin { cluster: ClusterId(id), incarnation: Incarnation(1) };
        let (group, slots) = (GroupId(1), SlotRange::ALL);
        let closed = Stamp { hlc: Hlc(heard), cluster: ClusterId(3 - cluster) };
        History {
            origin: origin(cluster),
            group,
            slots,
            applied: LogId::default(),
            latest: Hlc(900),
            gaps: vec![Gap { after: Hlc(kept), before: Hlc(500) }],
            heard: vec![SourceWatermark { origin: origin(3 - cluster), group, slots, closed }],
            barred: Incarnation(0),
        }
    }

    #[test]
    fn both_directions_blame_the_cluster_that_lost_its_history() {
        let reason = |ours: &History, theirs: &[History]| Some(compare(ours, theirs)?.reason);
        let (east, west) = (history(1, 400, 300), history(2, 300, 400));
        assert_eq!(reason(&east, std::slice::from_ref(&west)), None, "both only restarted");
        let restored = history(2, 200, 150);
        let behind = history(1, 400, 100);
        let blamed = reason(&restored, &[behind, east.clone()]);
        assert_eq!(blamed, Some(LinkReason::SenderRolledBack), "one receiving group is enough");
        assert_eq!(reason(&east, &[restored]), Some(LinkReason::ReceiverRolledBack));
        let fencing = History { barred: Incarnation(1), ..east };
        assert_eq!(reason(&west, &[fencing]), Some(LinkReason::SenderFenced));
    }
}
