//! Finds replicas that lag, are stuck, or do not run.
//!
//! Lag is measured in time, because a number of entries means nothing without their size and rate.
//! When a replica is behind, PD notes the group's highest applied index as its target, and times
//! how long it takes to get there. This needs only applied indexes, so it works for every release.
//!
//! A replica that kept up may fall [`LAG_MAX_MS`] behind before that is a problem. One that has
//! just started, or whose node was silent, is a problem until it has shown that it is caught up.

use super::NodeHealth;
use crate::state::State;
use crate::state::durable::GroupRecord;
use crate::state::problems::{Problems, named_groups};
use flotilla_topology::api::ReplicaInfo;
use flotilla_topology::ids::{GroupId, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};

/// A replica that takes longer to reach its target is lagging.
const LAG_MAX_MS: u64 = 5_000;
/// A replica that reaches its target within this has caught up: two heartbeats, with some jitter.
const CAUGHT_UP_MS: u64 = 1_250;
/// After a longer gap between heartbeats, a replica may have missed any amount.
const GAP_MAX_MS: u64 = 2_500;
/// A lagging replica that applies nothing for this long is reported as stuck.
const STUCK_MS: u64 = 5_000;

/// How one replica keeps up with its group.
#[derive(Debug, Clone, Copy)]
pub(super) struct Progress {
    pub(super) applied: u64,
    /// When it last applied an entry or lacked none.
    moved_ms: u64,
    /// An index that another replica had applied, and when that was noted.
    target: Option<(u64, u64)>,
    lagging: bool,
    /// It met its last target promptly. This is stricter than `!lagging`, and has no hysteresis.
    prompt: bool,
    /// How long it took to reach its last target, or has taken for this one; 0 if that was prompt.
    pub(super) lag_ms: u64,
    /// The entries that it lacked when it began to catch up from the log, and when that was.
    first_gap: Option<(u64, u64)>,
    /// The time left at the mean rate at which that gap has closed.
    pub(super) eta_seconds: Option<f64>,
}

impl Progress {
    fn unproven(now_ms: u64) -> Progress {
        Progress {
            applied: 0,
            moved_ms: now_ms,
            target: None,
            lagging: true,
            prompt: false,
            lag_ms: 0,
            first_gap: None,
            eta_seconds: None,
        }
    }

    /// The estimate starts over after a pause, so that a snapshot's jump does not count.
    fn estimate(&mut self, lacks: u64, now_ms: u64) {
        let reads_log = self.lagging && self.applied > 0 && now_ms - self.moved_ms <= STUCK_MS;
        let first_gap = self.first_gap.filter(|(first, _)| reads_log && lacks < *first);
        self.eta_seconds = first_gap.map(|(first, since_ms)| {
            (now_ms - since_ms) as f64 / 1000.0 * lacks as f64 / (first - lacks) as f64
        });
        self.first_gap = first_gap.or(Some((lacks, now_ms)));
    }

    /// Takes a heartbeat. `highest` is the group's highest applied index, if it has a leader.
    fn observe(&mut self, applied: u64, highest: Option<u64>, now_ms: u64) {
        let behind = highest.filter(|highest| applied < *highest);
        self.estimate(behind.map_or(0, |highest| highest - applied), now_ms);
        if applied != self.applied || behind.is_none() {
            (self.applied, self.moved_ms) = (applied, now_ms);
        }
        self.lag_ms = match (behind, self.target) {
            (Some(_), Some((index, since_ms))) if applied < index => {
                self.lag_ms.max(now_ms - since_ms)
            }
            (Some(_), Some((_, since_ms))) if now_ms - since_ms > CAUGHT_UP_MS => now_ms - since_ms,
            _ => 0,
        };
        match (behind, self.target) {
            (None, _) if highest.is_none() => {}
            (None, _) => (self.target, self.lagging, self.prompt) = (None, false, true),
            (Some(_), Some((index, since_ms))) if applied < index => {
                self.prompt = false;
                self.lagging |= now_ms - since_ms > LAG_MAX_MS;
            }
            (Some(highest), reached) => {
                if let Some((_, since_ms)) = reached {
                    self.prompt = now_ms - since_ms <= CAUGHT_UP_MS;
                    self.lagging &= !self.prompt;
                }
                self.target = Some((highest, now_ms));
            }
        }
    }
}

/// The state of a replica that the map places on a live node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    NotRunning,
    /// It refuses entries for lack of disk space, which `disks` reports.
    Stopped,
    /// It applies nothing until a snapshot has arrived.
    Receiving,
    Stuck,
    Lagging,
    /// Its group has a leader, but this replica does not hear from it.
    CutOff,
    /// No problem of its own, but a quorum cannot rely on it at this moment.
    Unready,
    Ready,
}

impl State {
    /// The highest index applied on a live node, for each group that is not leaderless.
    fn highest_applied(&self) -> BTreeMap<GroupId, u64> {
        let leaderless = self.leaderless();
        self.highest_in(self.durable.groups.keys().copied().filter(|id| !leaderless.contains(id)))
    }

    pub(super) fn highest_in(
        &self,
        groups: impl Iterator<Item = GroupId>,
    ) -> BTreeMap<GroupId, u64> {
        let mut highest: BTreeMap<GroupId, u64> = groups.map(|id| (id, 0)).collect();
        for (_, replica) in self.live_replicas() {
            highest.entry(replica.group).and_modify(|it| *it = replica.applied.index.max(*it));
        }
        highest
    }

    pub(super) fn progress_after_heartbeat(
        &self,
        node: &str,
        before: Option<&NodeHealth>,
    ) -> BTreeMap<ReplicaId, Progress> {
        // Only a leader's heartbeat proves that the highest index is the group's.
        let (now_ms, highest) = (self.live.now_ms, self.highest_in(self.leaders().into_keys()));
        let before = before.filter(|before| now_ms - before.heard_ms <= GAP_MAX_MS);
        let replicas = self.live.nodes.get(node).into_iter().flat_map(|node| node.replicas.iter());
        let observed = replicas.map(|replica| {
            let known = before.and_then(|before| before.progress.get(&replica.replica));
            let mut progress = known.copied().unwrap_or(Progress::unproven(now_ms));
            progress.observe(replica.applied.index, highest.get(&replica.group).copied(), now_ms);
            (replica.replica, progress)
        });
        observed.collect()
    }

    /// A replica's condition, and how many entries it lacks of the group's `highest` applied index.
    fn condition(
        &self,
        group: GroupId,
        replica: &ReplicaInfo,
        highest: Option<u64>,
    ) -> (Condition, u64) {
        let node = self.live.reports.nodes.get(&replica.node);
        let Some(progress) = node.and_then(|node| node.progress.get(&replica.id)) else {
            return (Condition::NotRunning, 0);
        };
        if self.is_stopped(group, &replica.node) {
            return (Condition::Stopped, 0);
        }
        let Some(highest) = highest else { return (Condition::Unready, 0) };
        let lacks = highest.saturating_sub(progress.applied);
        let report = self.report_of(&replica.node);
        let lists = |groups: &[GroupId]| groups.binary_search(&group).is_ok();
        let condition = if report.is_some_and(|report| lists(&report.leaderless)) {
            Condition::CutOff
        } else if lacks > 0 && progress.lagging {
            match self.snapshot_to(group, &replica.node) {
                Some(_) => Condition::Receiving,
                None if self.live.now_ms - progress.moved_ms > STUCK_MS => Condition::Stuck,
                None => Condition::Lagging,
            }
        } else if (lacks > 0 && !progress.prompt)
            || report.is_some_and(|report| report.stopping || lists(&report.stalled))
        {
            Condition::Unready
        } else {
            Condition::Ready
        };
        (condition, lacks)
    }

    pub(in crate::state) fn unready_replicas(&self) -> Vec<ReplicaId> {
        let highest = self.highest_applied();
        let mut unready = Vec::new();
        for group in self.durable.groups.values() {
            for replica in group.replicas.iter().chain(&group.former) {
                let (condition, _) =
                    self.condition(group.id, replica, highest.get(&group.id).copied());
                if condition != Condition::Ready || !self.live.shown.nodes.contains(&replica.node) {
                    unready.push(replica.id);
                }
            }
        }
        unready
    }

    /// Groups with a replica on a live node that lags, or waits for a snapshot. Only the current
    /// leader has the log that it needs.
    pub(in crate::state) fn catching_up_groups(&self) -> BTreeSet<GroupId> {
        let highest = self.highest_applied();
        let lags = |group: GroupId, replica: &ReplicaInfo| {
            let (condition, _) = self.condition(group, replica, highest.get(&group).copied());
            matches!(condition, Condition::Receiving | Condition::Stuck | Condition::Lagging)
                && self.live.shown.nodes.contains(&replica.node)
        };
        let groups = self.durable.groups.values();
        let groups = groups.filter(|group| group.replicas.iter().any(|it| lags(group.id, it)));
        groups.map(|group| group.id).collect()
    }

    /// The number of groups with a replica that is down, not running, stopped, or lagging.
    pub fn under_replicated(&self) -> usize {
        let highest = self.highest_applied();
        let is_missing = |group: GroupId, replica: &ReplicaInfo| {
            let (condition, _) = self.condition(group, replica, highest.get(&group).copied());
            condition < Condition::Unready || !self.live.shown.nodes.contains(&replica.node)
        };
        let groups = self.durable.groups.values();
        let lacks_one = |group: &&GroupRecord| {
            // While a move adds a replica, the one that it removes still counts.
            let kept =
                group.replicas.iter().filter(|it| !self.map.placement.joining.contains(&it.id));
            let leaving = self.schedule().move_of(group.id).into_iter().flat_map(|it| &it.remove);
            let wanted =
                self.durable.namespaces.get(&group.namespace).map(|it| it.info.spec.replicas);
            kept.chain(leaving).any(|replica| is_missing(group.id, replica))
                || wanted.is_some_and(|wanted| group.replicas.len() < usize::from(wanted))
        };
        groups.filter(|it| !self.is_starting_child(it)).filter(lacks_one).count()
    }

    /// One line for each live node and each condition that its replicas are in.
    pub(in crate::state) fn replica_problems(&self, lines: &mut Problems) {
        let highest = self.highest_applied();
        let mut found: BTreeMap<(bool, &String, Condition), (Vec<_>, u64)> = BTreeMap::new();
        let groups = self.durable.groups.values().filter(|it| !self.is_starting_child(it));
        for group in groups {
            let is_staging = self.is_in_staging(group.id);
            for replica in
                group.replicas.iter().filter(|it| self.live.shown.nodes.contains(&it.node))
            {
                // No quorum relies on it yet, and its operation shows the progress.
                if self.map.placement.joining.contains(&replica.id) {
                    continue;
                }
                let (condition, lacks) =
                    self.condition(group.id, replica, highest.get(&group.id).copied());
                let (replicas, entries) =
                    found.entry((is_staging, &replica.node, condition)).or_default();
                replicas.push((group.id, replica));
                *entries += lacks;
            }
        }
        for ((are_staging, node, condition), (replicas, entries)) in found {
            let groups = named_groups(&Vec::from_iter(replicas.iter().map(|it| it.0)));
            lines.push_of_groups(are_staging, match condition {
                Condition::NotRunning => format!(
                    "node `{node}` is not running its replicas of {groups}: wait if it has just \
                     started; otherwise check its log"
                ),
                Condition::Receiving => format!(
                    "node `{node}` is receiving {groups}: {}; stop no other node until it has \
                     caught up",
                    self.copies_progress(&replicas)
                ),
                Condition::Stuck => format!(
                    "node `{node}` is {entries} entries behind in {groups} and is not advancing: \
                     it waits for a snapshot or is stuck; check its log and the leader's, and \
                     stop no other node"
                ),
                Condition::Lagging => format!(
                    "node `{node}` is {entries} entries behind in {groups} and is catching up: \
                     {}; stop no other node until it has caught up",
                    self.copies_progress(&replicas)
                ),
                Condition::CutOff => format!(
                    "node `{node}` does not hear from the leader of {groups}: wait if it has just \
                     started; otherwise check the network between the nodes"
                ),
                Condition::Stopped | Condition::Unready | Condition::Ready => continue,
            });
        }
    }
}
