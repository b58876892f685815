//! Holds on a group's log, for replicas and peer clusters that are behind but make progress.
//!
//! A snapshot or a full sync of a large group takes hours, and its receiver then needs all entries
//! written meanwhile. Any fixed budget would make it start over for ever. So a receiver that is
//! behind holds the log after its position for as long as it progresses, during the transfer and
//! during the catch-up from the log. The ordinary limits apply again when:
//! * it has not progressed for [`STALLED_AFTER`];
//! * the disk has no more headroom, because local writes must never be refused for a hold;
//! * the index of the held entries would take too much memory.
//!
//! A receiver that stops while it is current gets no hold. Only the leader knows the progress of
//! replicas. The positions of peers are replicated, and a full sync renews its position while it
//! runs, so every replica holds the log for peers, and a new leader can still serve them.
//!
//! If the ordinary limits then cut the receiver off, the node logs a warning and counts it in
//! `flotilla_log_holds_given_up_total`.

mod outrun;

use crate::process::backlog::{Backlog, Kept};
use crate::router::RoutingTable;
use flotilla_group::replica::Group;
use flotilla_topology::api::{Outrun, OutrunCause, Transfer, TransferKind};
use flotilla_topology::ids::{ClusterId, GroupId, ReplicaId, Role};
use flotilla_topology::stamp::Hlc;
use outrun::Outruns;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::{Duration, Instant};

/// A hold ends after this long without progress. It covers an election, a new assignment of the
/// syncer, and the installation of a snapshot.
const STALLED_AFTER: Duration = Duration::from_secs(60);
/// The headroom above scarce disk space that holds must leave, at least.
const HEADROOM_BYTES_MIN: u64 = 256 << 20;
/// A purge can take this many rounds of a second to free space, because it waits for a flush and
/// for slow replicas. The headroom also fits the writes of that time, in the log and in the store.
const RELEASE_ROUNDS: usize = 60;
/// The memory of one entry in the log's index.
const INDEX_BYTES_PER_ENTRY: u64 = 50;
/// The index of all held entries may take one part in this many of the node's memory.
const INDEX_MEMORY_PARTS: u64 = 10;

/// A reader that needs a group's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Receiver {
    Replica(ReplicaId),
    Peer(ClusterId),
}

impl fmt::Display for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Receiver::Replica(id) => write!(f, "replica {id}"),
            Receiver::Peer(id) => write!(f, "cluster {id}"),
        }
    }
}

/// What changes while a transfer progresses, although its position does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Activity {
    Snapshot(Instant),
    FullSync(Hlc),
}

/// One observation of a receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Position {
    /// It needs the entries after this index.
    index: u64,
    activity: Option<Activity>,
    /// It is below its [mark](Marks).
    behind: bool,
}

/// The indexes below which a replica and a peer count as behind.
#[derive(Debug, Clone, Copy)]
pub struct Marks {
    pub replica: u64,
    pub peer: u64,
}

/// One observation of a group's log, and of the receivers that it can still serve.
pub struct Sample {
    last_index: u64,
    /// The bytes that this process has applied.
    bytes: u64,
    receivers: Vec<(Receiver, Position)>,
    /// The replicas whose position this one does not know, as around an election.
    unknown: Vec<Receiver>,
}

/// Observes a group. Syncers are left out: they need no entry that their peers do not.
pub fn sample(routes: &RoutingTable, group: &Group, marks: Marks) -> Sample {
    let (applied, purged) = (group.applied(), group.raft.purged().index);
    let mut receivers = Vec::new();
    let status = group.raft.status();
    let members = status.membership.members.keys().copied();
    let unknown = members.filter(|id| !group.leads() || status.matched(*id) == 0);
    let unknown = unknown.map(Receiver::Replica).collect();
    if group.leads() {
        let snapshots = group.raft.snapshots(&status);
        let is_node =
            |id| status.membership.members.get(id).is_some_and(|it| it.role == Role::Node);
        let others = status.replication.iter().filter(|(id, _)| **id != group.replica);
        for (id, matched) in others.filter(|(id, _)| is_node(*id)) {
            let (index, activity) = match snapshots.get(id).map(|it| (it.index, it.advanced)) {
                Some((index, Some(at))) => (index, Some(Activity::Snapshot(at))),
                Some((_, None)) => continue, // it does not answer
                None => (matched.index, None),
            };
            let behind = index < marks.replica;
            receivers.push((Receiver::Replica(*id), Position { index, activity, behind }));
        }
    }
    if let Some(map) = routes.map().filter(|_| routes.is_syncing(group)) {
        let own = group.context.origin.cluster;
        // If the read fails, the purge reports that and removes nothing.
        for acked in group.link_floors().unwrap_or_default() {
            if map.peer(acked.peer).is_some_and(|peer| peer.counts()) {
                let pin = acked.vector.iter().find(|(cluster, _)| *cluster == own);
                let activity = pin.map(|(_, stamp)| Activity::FullSync(stamp.hlc));
                let (index, behind) = (acked.position.index, acked.position.index < marks.peer);
                receivers.push((Receiver::Peer(acked.peer), Position { index, activity, behind }));
            }
        }
    }
    receivers.retain(|(_, position)| position.index >= purged);
    Sample { last_index: applied.log_id.index, bytes: applied.bytes, receivers, unknown }
}

/// Why a hold was given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    Stalled,
    Disk,
    Memory,
}

impl Reason {
    /// The metric's label, and the text for the log.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Reason::Stalled => ("stalled", "it has stopped making progress"),
            Reason::Disk => ("disk", "free disk space is running low"),
            Reason::Memory => ("memory", "the index of its entries needs a larger `memory`"),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hold {
    None,
    /// It last progressed at this time.
    Renewed(Instant),
    GivenUp(Reason),
}

#[derive(Default)]
struct GroupHolds {
    last_index: u64,
    bytes: u64,
    receivers: BTreeMap<Receiver, (Position, Hold)>,
    outruns: Outruns,
}

impl GroupHolds {
    fn held_after(&self) -> Option<u64> {
        let held = self.receivers.values().filter(|(_, hold)| matches!(hold, Hold::Renewed(_)));
        held.map(|(position, _)| position.index).min()
    }

    fn held_entries(&self) -> u64 {
        self.held_after().map_or(0, |index| self.last_index.saturating_sub(index))
    }

    /// Ends the holds of the receivers at or before the index `upto`.
    fn give_up(&mut self, upto: u64, reason: Reason) {
        for (position, hold) in self.receivers.values_mut() {
            if position.index <= upto && matches!(hold, Hold::Renewed(_)) {
                *hold = Hold::GivenUp(reason);
            }
        }
    }
}

/// The holds on all logs of a node. Each round calls [`Holds::observe`] for every group, and then
/// [`Holds::limit`].
pub struct Holds {
    groups: BTreeMap<GroupId, GroupHolds>,
    entries_max: u64,
    /// The bytes that all groups have applied in this round, and in each of the last ones.
    written: u64,
    written_before: VecDeque<u64>,
}

impl Holds {
    /// For a node whose `memory` is this many bytes.
    pub fn new(memory_bytes: u64) -> Holds {
        let entries_max = memory_bytes / INDEX_MEMORY_PARTS / INDEX_BYTES_PER_ENTRY;
        Holds { groups: BTreeMap::new(), entries_max, written: 0, written_before: VecDeque::new() }
    }

    /// Whether a group need not be observed in this round: its log neither grows nor is held.
    pub fn is_idle(&self, group: GroupId, last_index: u64) -> bool {
        let known = self.groups.get(&group);
        known.is_some_and(|it| {
            it.last_index == last_index
                && it.held_after().is_none()
                && it.outruns.all().next().is_none()
        })
    }

    /// Grants, renews and ends the holds on a group's log.
    pub fn observe(&mut self, group: GroupId, sample: Sample, now: Instant) {
        let before = self.groups.remove(&group).unwrap_or_default();
        self.written += sample.bytes.saturating_sub(before.bytes);
        let receivers = sample.receivers.into_iter().map(|(receiver, position)| {
            let hold = next_hold(before.receivers.get(&receiver).copied(), position, now);
            (receiver, (position, hold))
        });
        let (last_index, bytes) = (sample.last_index, sample.bytes);
        // This replica may lead again in a moment, and no other has held the log.
        let kept = sample.unknown.iter().filter_map(|receiver| {
            let (position, hold) = *before.receivers.get(receiver)?;
            let lasts = matches!(hold, Hold::Renewed(at) if now < at + STALLED_AFTER);
            lasts.then_some((*receiver, (position, hold)))
        });
        let (receivers, mut outruns) = (kept.chain(receivers).collect(), before.outruns);
        outruns.observe(&receivers, last_index, now);
        self.groups.insert(group, GroupHolds { last_index, bytes, receivers, outruns });
    }

    /// The receivers that writes outrun, in the groups that this node leads.
    pub fn outrun(&self, routes: &RoutingTable) -> Vec<Outrun> {
        let describe = |id: GroupId, (receiver, cause)| {
            let group = routes.group(id).filter(|group| group.leads())?;
            let (kind, to) = match receiver {
                Receiver::Replica(replica) => {
                    let members = group.raft.status().membership;
                    (TransferKind::Snapshot, members.members.get(&replica)?.name.clone())
                }
                Receiver::Peer(peer) => {
                    let map = routes.map()?;
                    let peer = map.peer(peer).filter(|it| it.counts())?;
                    (TransferKind::FullSync, peer.name.clone())
                }
            };
            Some(Outrun::new(Transfer::new(kind, id, to), routes.node.clone(), cause))
        };
        let all = self.groups.iter().flat_map(|(id, it)| it.outruns.all().map(|one| (*id, one)));
        all.filter_map(|(id, one)| describe(id, one)).collect()
    }

    /// Gives up the holds that the node cannot afford, and returns what the others keep. `backlogs`
    /// has the node's groups. For `spare_bytes`, see `Disk::spare_bytes`.
    pub fn limit(&mut self, spare_bytes: u64, backlogs: &BTreeMap<GroupId, Backlog>) -> Kept {
        self.groups.retain(|group, _| backlogs.contains_key(group));
        self.written_before.push_front(std::mem::take(&mut self.written));
        self.written_before.truncate(RELEASE_ROUNDS);
        if spare_bytes < HEADROOM_BYTES_MIN + 2 * self.written_before.iter().sum::<u64>() {
            // Groups share log files, so any hold may be the one that keeps a file.
            self.groups.values_mut().for_each(|group| group.give_up(u64::MAX, Reason::Disk));
        }
        while self.groups.values().map(GroupHolds::held_entries).sum::<u64>() > self.entries_max
            && let Some(largest) = self.groups.values_mut().max_by_key(|it| it.held_entries())
            && let Some(oldest) = largest.held_after()
        {
            largest.give_up(oldest, Reason::Memory);
        }
        let mut kept = Kept::default();
        for (id, group) in &self.groups {
            if let (Some(from), Some(backlog)) = (group.held_after(), backlogs.get(id)) {
                kept.add(from, group.bytes, backlog);
            }
        }
        kept
    }

    /// The index after which a group's log is held; `u64::MAX` if it is not.
    pub fn held_after(&self, group: GroupId) -> u64 {
        self.groups.get(&group).and_then(GroupHolds::held_after).unwrap_or(u64::MAX)
    }

    /// Reports each receiver that has lost its hold, and that a purge up to `upto` cuts off.
    pub fn warn_of_purge(&mut self, group: GroupId, upto: u64) {
        let Some(GroupHolds { receivers, outruns, .. }) = self.groups.get_mut(&group) else {
            return;
        };
        for (receiver, (position, hold)) in receivers {
            let Hold::GivenUp(reason) = *hold else { continue };
            if position.index < upto {
                let (label, why) = reason.words();
                tracing::warn!(
                    %group, %receiver, needs_after = position.index, upto, why,
                    "giving up the log that a receiver needs: it will get a new snapshot or full sync"
                );
                metrics::counter!("flotilla_log_holds_given_up_total", "reason" => label)
                    .increment(1);
                *hold = Hold::None;
                match reason {
                    Reason::Stalled => {}
                    Reason::Disk => outruns.cut_off(*receiver, OutrunCause::Disk),
                    Reason::Memory => outruns.cut_off(*receiver, OutrunCause::Memory),
                }
            }
        }
    }
}

fn next_hold(before: Option<(Position, Hold)>, position: Position, now: Instant) -> Hold {
    let needs_hold = position.behind || position.activity.is_some();
    // After a restart or an election, a receiver that is behind gets the time to show progress.
    let Some((last, hold)) = before else {
        return if needs_hold { Hold::Renewed(now) } else { Hold::None };
    };
    let progressed = position.index > last.index || position.activity != last.activity;
    match hold {
        _ if progressed && needs_hold => Hold::Renewed(now),
        _ if progressed => Hold::None,
        Hold::Renewed(at) if now >= at + STALLED_AFTER => Hold::GivenUp(Reason::Stalled),
        unchanged => unchanged,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const NONE: u64 = u64::MAX;

    /// A node with two groups, each with one peer, that may hold 1,000 entries.
    struct Node {
        holds: Holds,
        now: Instant,
        bytes: u64,
        spare_bytes: u64,
    }

    impl Node {
        fn new() -> Node {
            Node { holds: Holds::new(500_000), now: Instant::now(), bytes: 0, spare_bytes: GIB }
        }

        /// One round, in which the logs end at 1,000. Returns after which index each is held.
        fn round(&mut self, seconds: u64, positions: &[Position]) -> Vec<u64> {
            self.now += Duration::from_secs(seconds);
            let mut backlogs = BTreeMap::new();
            for (id, position) in (1..).map(GroupId).zip(positions) {
                let receivers = vec![(Receiver::Peer(ClusterId(2)), *position)];
                let sample =
                    Sample { last_index: 1000, bytes: self.bytes, receivers, unknown: Vec::new() };
                self.holds.observe(id, sample, self.now);
                backlogs.insert(id, Backlog::default());
            }
            self.holds.limit(self.spare_bytes, &backlogs);
            backlogs.keys().map(|id| self.holds.held_after(*id)).collect()
        }

        fn hold(&self) -> Hold {
            self.holds.groups[&GroupId(1)].receivers[&Receiver::Peer(ClusterId(2))].1
        }
    }

    fn at(index: u64, behind: bool) -> Position {
        Position { index, activity: None, behind }
    }

    fn syncing(index: u64, renewal: u64) -> Position {
        Position { activity: Some(Activity::FullSync(Hlc(renewal))), ..at(index, false) }
    }

    #[test]
    fn a_hold_lasts_from_the_transfer_until_the_receiver_has_caught_up() {
        let mut node = Node::new();
        for renewal in 0..100 {
            assert_eq!(node.round(50, &[syncing(100, renewal)]), [100]);
        }
        assert_eq!(node.round(50, &[syncing(100, 99)]), [100], "the catch-up has not begun");
        assert_eq!(node.round(5, &[at(300, true)]), [300]);
        assert_eq!(node.round(59, &[at(300, true)]), [300]);
        assert_eq!(node.round(1, &[at(990, false)]), [NONE]);
        assert_eq!(node.round(1, &[at(990, true)]), [NONE], "it stopped while it was current");
        assert_eq!(node.round(1, &[at(991, true)]), [991], "it is back");
    }

    #[test]
    fn a_stalled_receiver_loses_its_hold_and_is_reported_once_it_is_cut_off() {
        let mut node = Node::new();
        assert_eq!(node.round(1, &[syncing(100, 0)]), [100]);
        assert_eq!(node.round(60, &[syncing(100, 0)]), [NONE]);
        node.holds.warn_of_purge(GroupId(1), 100);
        assert_eq!(node.hold(), Hold::GivenUp(Reason::Stalled));
        node.holds.warn_of_purge(GroupId(1), 101);
        assert_eq!(node.hold(), Hold::None);
    }

    #[test]
    fn a_hold_outlasts_a_short_loss_of_the_leadership() {
        let (mut node, replica) = (Node::new(), Receiver::Replica(ReplicaId(4)));
        let mut held_at = |seconds, receivers| {
            let sample = Sample { last_index: 1000, bytes: 0, receivers, unknown: vec![replica] };
            node.holds.observe(GroupId(1), sample, node.now + Duration::from_secs(seconds));
            node.holds.held_after(GroupId(1))
        };
        assert_eq!(held_at(0, vec![(replica, at(100, true))]), 100);
        assert_eq!(held_at(59, Vec::new()), 100);
        assert_eq!(held_at(59, vec![(replica, at(200, true))]), 200);
        assert_eq!(held_at(119, Vec::new()), NONE);
    }

    #[test]
    fn holds_leave_more_disk_headroom_under_faster_writes() {
        let mut node = Node::new();
        assert_eq!(node.round(1, &[at(100, true)]), [100]);
        node.bytes = GIB / 2;
        assert_eq!(node.round(1, &[at(101, true)]), [NONE]);
        assert_eq!(node.hold(), Hold::GivenUp(Reason::Disk));
        node.spare_bytes = 2 * GIB;
        assert_eq!(node.round(1, &[at(102, true)]), [102]);
    }

    #[test]
    fn the_longest_hold_ends_when_the_index_outgrows_its_memory() {
        let mut node = Node::new();
        assert_eq!(node.round(1, &[at(100, true), at(800, true)]), [NONE, 800]);
        assert_eq!(node.hold(), Hold::GivenUp(Reason::Memory));
        assert_eq!(node.round(1, &[at(200, true), at(800, true)]), [200, 800]);
    }

    #[test]
    fn a_hold_that_outgrows_its_memory_does_not_end_a_shorter_one_on_the_same_log() {
        let (mut holds, group) = (Holds::new(250_000), GroupId(1));
        let receivers = vec![
            (Receiver::Peer(ClusterId(2)), at(100, true)),
            (Receiver::Peer(ClusterId(3)), at(800, true)),
        ];
        holds.observe(
            group,
            Sample { last_index: 1000, bytes: 0, receivers, unknown: Vec::new() },
            Instant::now(),
        );
        holds.limit(GIB, &BTreeMap::from([(group, Backlog::default())]));
        assert_eq!(holds.held_after(group), 800);
    }
}
