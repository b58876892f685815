//! How far each cluster had come, as one voter remembers it (rule 8).
//!
//! A group's clock rises with its log, and the group records each cold start as a gap in which it
//! issued no timestamp. A remembered clock inside a gap is therefore from a history that the group
//! has lost. Unlike a comparison of log positions, this does not depend on the order of requests,
//! and still holds once the new history has grown longer than the lost one.

use flotilla_topology::ids::{ClusterId, GroupId};
use flotilla_topology::stamp::Hlc;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A lease request names this many of a group's latest cold starts.
pub const GAPS_MAX: usize = 16;
/// The most groups of one namespace and cluster that a voter remembers.
const GROUPS_MAX: usize = 4_096;
/// A voter has seen a group stop if its clock was at most this far from the remembered one. It
/// covers an idle group's ticks, the interval between requests, and that between a witness's writes.
pub const UNSEEN_MS_MAX: u64 = 3_000;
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
    /// Its cold starts as open intervals, oldest first. Those whose loss a rewind has repaired, or
    /// an operator has accepted, are left out.
    pub gaps: Vec<(Hlc, Hlc)>,
}

impl Progress {
    /// Whether the group has lost an entry that it once committed with this timestamp.
    pub fn has_lost(&self, clock: Hlc) -> bool {
        self.gaps.iter().any(|(after, before)| *after < clock && clock < *before)
    }
}

/// How a leader's report compares with what a voter remembers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Continuity {
    /// The request was delayed, or the leader has not recorded its cold start yet.
    Outdated,
    /// The group has lost the entry with this timestamp.
    Lost(Hlc),
    /// The group has lost nothing that it committed after this time.
    Since(Hlc),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Position {
    clock: Hlc,
    /// The end of the last cold start whose beginning the voter did not see.
    since: Hlc,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct CopyPositions {
    /// The policy's `since` and the cluster's incarnation. Each starts the record afresh.
    era: (u64, u32),
    groups: BTreeMap<GroupId, Position>,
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
        progress: &Progress,
    ) -> Continuity {
        let copy = self.0.entry(namespace.to_owned()).or_default().entry(cluster).or_default();
        let era = (since, progress.incarnation);
        if era > copy.era {
            *copy = CopyPositions { era, groups: BTreeMap::new() };
        }
        if copy.groups.len() >= GROUPS_MAX && !copy.groups.contains_key(&group) {
            return Continuity::Since(progress.clock);
        }
        let known = copy.groups.entry(group).or_default();
        if progress.has_lost(known.clock) {
            return Continuity::Lost(known.clock);
        }
        if progress.clock < known.clock {
            return Continuity::Outdated;
        }
        let unseen = progress.gaps.iter().filter(|it| it.0.ms() > known.clock.ms() + UNSEEN_MS_MAX);
        known.since = unseen.map(|(_, before)| *before).fold(known.since, Hlc::max);
        known.clock = progress.clock;
        Continuity::Since(known.since)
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

    fn at(seconds: u64) -> Hlc {
        Hlc::from_ms(seconds * 1000)
    }

    fn report(
        all: &mut Positions,
        incarnation: u32,
        clock: u64,
        gaps: &[(u64, u64)],
    ) -> Continuity {
        let gaps = gaps.iter().map(|(after, before)| (at(*after), at(*before))).collect();
        let progress = Progress { incarnation, clock: at(clock), gaps };
        all.advance(("jobs", 257), (ClusterId(1), GroupId(4)), &progress)
    }

    #[test]
    fn a_loss_shows_until_the_cluster_has_rejoined_or_the_gap_is_accepted() {
        let all = &mut Positions::default();
        assert_eq!(report(all, 2, 50, &[]), Since(at(0)));
        assert_eq!(report(all, 2, 40, &[]), Outdated, "a delayed request is no loss");
        assert_eq!(report(all, 2, 900, &[(40, 60), (70, 80)]), Lost(at(50)));
        assert_eq!(report(all, 1, 901, &[(40, 60)]), Lost(at(50)), "from before a rejoin");
        assert_eq!(report(&mut all.clone(), 2, 902, &[]), Since(at(0)));
        assert_eq!(report(all, 3, 902, &[(40, 60)]), Since(at(60)));
    }

    #[test]
    fn a_voter_vouches_only_across_cold_starts_that_it_saw_begin() {
        let all = &mut Positions::default();
        report(all, 1, 50, &[]);
        assert_eq!(report(all, 1, 200, &[(50, 100)]), Since(at(0)));
        assert_eq!(report(all, 1, 400, &[(50, 100), (210, 300)]), Since(at(300)));
    }

    #[test]
    fn stored_positions_have_this_form() {
        let (mut all, clock) = (Positions::default(), Hlc(9));
        let progress = Progress { incarnation: 2, clock, gaps: Vec::new() };
        all.advance(("jobs", 257), (ClusterId(1), GroupId(4)), &progress);
        let stored = r#"{"jobs":{"1":{"era":[257,2],"groups":{"4":{"clock":9,"since":0}}}}}"#;
        assert_eq!(serde_json::to_string(&all).unwrap(), stored);
        assert_eq!(serde_json::from_str::<Positions>(stored).unwrap(), all);
    }
}
