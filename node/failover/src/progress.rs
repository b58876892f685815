//! How far each cluster had come, as one voter remembers it (rule 8).
//!
//! A group's clock rises with its log, and the group records each cold start as a gap in which it
//! issued no timestamp. A remembered clock inside a gap is therefore from a history that the group
//! has lost. Unlike a comparison of log positions, this does not depend on the order of requests,
//! and still holds once the new history has grown longer than the lost one.
//!
//! A split, or creating the namespace again, replaces its groups by a *generation* with higher ids.
//! A voter remembers one generation, and compares the groups of any other with its last position.
//! The ids alone do not decide, because they go back in a wipe or a forced failover.
//!
//! A voter forgets a position when the cluster rejoins in a new incarnation, the group is created
//! again, or a forced failover gives it an epoch that the voter has not seen there. After a cold
//! start a home holds its writes so that its lease rests on claims with the new gap.
//!
//! A copy from a time when the namespace was manual needs no lease until it hears a voter. If all
//! clusters have dropped the namespace since, its old epoch can close the new home: wipe such
//! disks.
//!
//! No reply waits for positions to be stored, and voters do not exchange them. A PD stores none of
//! its own cluster, with which it may be restored.
//!
//! A standby is *intact* if it has heard from the home since its last cold start. With
//! `--wait-regions 1`, the possible loss is not checked if every survivor is intact, and the home
//! was not alone and had fenced no cluster. Positions are no substitute, since a voter may be as
//! outdated as the standby.

use flotilla_topology::ids::{ClusterId, GroupId};
use flotilla_topology::stamp::Hlc;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// A lease request names this many of a group's latest cold starts.
pub const GAPS_MAX: usize = 16;
/// The most groups of one namespace and cluster that a voter remembers.
const GROUPS_MAX: usize = 4_096;
/// How often a witness stores the positions. That also shows a bad disk before a takeover needs it.
pub const WITNESS_STORE_MS: u64 = 1_000;
/// The same for a PD. Each write adds to etcd's history, and its cluster's links see a loss too.
pub const PD_STORE_MS: u64 = 30_000;

/// What a group's leader says about its history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The incarnation of its cluster.
    pub incarnation: u32,
    /// The timestamp of its last committed entry.
    pub clock: Hlc,
    /// The epoch of its assignment if its cluster is the home, or else 0.
    pub epoch: u64,
    /// Its cold starts as open intervals, oldest first.
    pub gaps: Vec<(Hlc, Hlc)>,
    /// The group itself would go on despite what it lost up to this time.
    pub trusted_at: Hlc,
}

impl Progress {
    /// When the group's last cold start ended.
    pub fn started(&self) -> Hlc {
        self.gaps.last().map_or(Hlc::ZERO, |(_, before)| *before)
    }

    /// The cold starts that went back behind a position. With a wall clock that was restored too,
    /// such a gap ends before the position, but is new to it.
    fn losses(&self, known: Position) -> impl Iterator<Item = (Hlc, Hlc)> {
        let from = known.started.min(known.clock);
        self.gaps
            .iter()
            .copied()
            .filter(move |(after, before)| *after < known.clock && from < *before)
    }

    /// Whether the group has lost entries up to a position. That is accepted only of a group that
    /// was created again, or that a failover has made the home since: an older copy also trusts
    /// itself when it learns of a takeover or a fence from its lost history.
    pub fn has_lost(&self, known: Position) -> bool {
        let is_accepted = |(after, before)| {
            before <= self.trusted_at && (after == Hlc::ZERO || self.epoch > known.epoch)
        };
        !self.losses(known).all(is_accepted)
    }

    /// Whether the group was created, or made the home by a failover, after this position.
    fn overrules(&self, known: Position) -> bool {
        let is_new = self.losses(known).any(|(after, _)| after == Hlc::ZERO);
        self.trusted_at > known.clock
            && (is_new || self.epoch > known.epoch)
            && !self.has_lost(known)
    }
}

/// How a leader's report compares with what a voter remembers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Continuity {
    /// The request was delayed, or the leader has not recorded its cold start yet.
    Outdated,
    /// The group has gone back behind this position.
    Lost(Position),
    /// The group has all that the voter remembers.
    Kept,
}

/// What a voter remembers of a group's last [`Progress`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    clock: Hlc,
    started: Hlc,
    /// The greatest one so far.
    epoch: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct CopyPositions {
    /// The policy's `since` and the cluster's incarnation. Each starts the record afresh.
    era: (u64, u32),
    groups: BTreeMap<GroupId, Position>,
}

impl CopyPositions {
    fn has_groups_after(&self, generation: &Range<GroupId>) -> bool {
        self.groups.last_key_value().is_some_and(|(id, _)| *id >= generation.end)
    }

    /// The last position of the groups outside a generation. Only a cold start that spans it counts
    /// as a loss, and a group that they have replaced has recorded none.
    fn last_outside(&self, generation: &Range<GroupId>) -> Option<Position> {
        let lower = self.groups.range(..generation.start);
        let others = lower.chain(self.groups.range(generation.end..)).map(|(_, known)| known);
        let clock = others.clone().map(|known| known.clock).max()?;
        Some(Position { clock, started: clock, epoch: others.map(|known| known.epoch).max()? })
    }

    /// Compares a group with the `last` position of another generation.
    fn compare_generations(
        &self,
        (group, generation): (GroupId, &Range<GroupId>),
        progress: &Progress,
        last: Position,
    ) -> Continuity {
        // Release 0.4.0 stores the positions of all generations.
        let is_current = self.groups.get(&group).is_some_and(|known| known.clock > last.clock);
        let is_lower = self.has_groups_after(generation);
        if is_current || progress.overrules(last) {
            Continuity::Kept
        } else if (is_lower || progress.incarnation < self.era.1) && progress.has_lost(last) {
            Continuity::Lost(last)
        } else if is_lower || progress.clock <= last.clock {
            Continuity::Outdated
        } else {
            Continuity::Kept
        }
    }
}

/// The positions of all groups, by namespace and cluster. A voter stores them at intervals, and no
/// reply waits for that.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Positions(BTreeMap<String, BTreeMap<ClusterId, CopyPositions>>);

impl Positions {
    /// Compares a report with the remembered position, and advances that unless it was lost.
    pub(crate) fn advance(
        &mut self,
        (namespace, since): (&str, u64),
        (cluster, group): (ClusterId, GroupId),
        generation: &Range<GroupId>,
        progress: &Progress,
    ) -> Continuity {
        let copy = self.0.entry(namespace.to_owned()).or_default().entry(cluster).or_default();
        let era = (since, progress.incarnation);
        if era > copy.era {
            *copy = CopyPositions { era, groups: BTreeMap::new() };
        }
        let mut epoch = progress.epoch;
        if let Some(last) = copy.last_outside(generation) {
            match copy.compare_generations((group, generation), progress, last) {
                Continuity::Kept => copy.groups.retain(|id, _| generation.contains(id)),
                refused => return refused,
            }
            epoch = epoch.max(last.epoch);
        }
        if copy.groups.len() >= GROUPS_MAX && !copy.groups.contains_key(&group) {
            return Continuity::Kept;
        }
        let known = copy.groups.entry(group).or_default();
        if progress.has_lost(*known) {
            return Continuity::Lost(*known);
        }
        if progress.clock < known.clock && progress.losses(*known).next().is_none() {
            return Continuity::Outdated;
        }
        let epoch = known.epoch.max(epoch);
        *known = Position { clock: progress.clock, started: progress.started(), epoch };
        Continuity::Kept
    }

    /// Whether a cluster is known to have replaced a generation by a higher one.
    pub(crate) fn is_replaced(
        &self,
        (namespace, since): (&str, u64),
        cluster: ClusterId,
        generation: &Range<GroupId>,
    ) -> bool {
        let copy = self.0.get(namespace).and_then(|copies| copies.get(&cluster));
        copy.is_some_and(|it| it.era.0 >= since && it.has_groups_after(generation))
    }

    /// Leaves out a cluster.
    pub(crate) fn without(mut self, cluster: ClusterId) -> Positions {
        self.0.values_mut().for_each(|copies| drop(copies.remove(&cluster)));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::Continuity::*;
    use super::*;

    fn at(clock: u64, gaps: &[(u64, u64)]) -> Progress {
        let gaps = gaps.iter().map(|(after, before)| (Hlc(*after), Hlc(*before))).collect();
        Progress { incarnation: 2, clock: Hlc(clock), epoch: 3, gaps, trusted_at: Hlc::ZERO }
    }

    /// What a voter finds that has seen the group at 50, after a cold start.
    fn compare(progress: Progress) -> (Continuity, Positions) {
        let mut all = Positions::default();
        let ids = GroupId(4)..GroupId(5);
        let mut report = |it| all.advance(("jobs", 257), (ClusterId(1), ids.start), &ids, &it);
        assert_eq!(report(at(50, &[(5, 9)])), Kept);
        (report(progress), all)
    }

    const LOST: Continuity = Lost(Position { clock: Hlc(50), started: Hlc(9), epoch: 3 });

    #[test]
    fn only_a_cold_start_from_behind_the_position_is_a_loss() {
        assert_eq!(compare(at(40, &[(5, 9)])).0, Outdated, "a delayed request");
        assert_eq!(compare(at(900, &[(5, 9), (50, 80)])).0, Kept);
        assert_eq!(compare(at(900, &[(5, 9), (40, 60), (70, 80)])).0, LOST);
        assert_eq!(compare(at(51, &[(5, 9), (20, 21)])).0, LOST, "its wall clock went back too");
    }

    #[test]
    fn a_loss_ends_with_a_rejoin_a_new_group_or_a_new_failover() {
        let (older, trusted_at) = (|| at(900, &[(40, 60)]), Hlc(70));
        assert_eq!(compare(Progress { incarnation: 1, ..older() }).0, LOST);
        assert_eq!(compare(Progress { trusted_at, ..older() }).0, LOST);
        assert_eq!(compare(Progress { epoch: 4, ..older() }).0, LOST);
        assert_eq!(compare(Progress { epoch: 4, trusted_at, ..older() }).0, Kept);
        assert_eq!(compare(Progress { incarnation: 3, ..older() }).0, Kept);
        assert_eq!(compare(Progress { trusted_at, ..at(900, &[(0, 60)]) }).0, Kept);
    }

    #[test]
    fn stored_positions_have_this_form() {
        let all = compare(at(51, &[(5, 9)])).1;
        let stored =
            r#"{"jobs":{"1":{"era":[257,2],"groups":{"4":{"clock":51,"started":9,"epoch":3}}}}}"#;
        assert_eq!(serde_json::to_string(&all).unwrap(), stored);
        assert_eq!(serde_json::from_str::<Positions>(stored).unwrap(), all);
    }
}
