//! Sets of entries, as ranges of IDs for each cluster that writes to a stream.

use super::id::StreamId;
use flotilla_topology::ids::ClusterId;

/// The entries of one cluster with the IDs from `first` to `last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Run {
    pub(super) cluster: ClusterId,
    pub(super) first: StreamId,
    pub(super) last: StreamId,
}

/// Runs that are sorted, and neither empty nor overlapping.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Runs(Vec<Run>);

impl FromIterator<Run> for Runs {
    fn from_iter<I: IntoIterator<Item = Run>>(runs: I) -> Runs {
        let mut runs: Vec<Run> = runs.into_iter().filter(|run| run.first <= run.last).collect();
        runs.sort_unstable();
        runs.dedup_by(|next, kept| {
            let overlaps = next.cluster == kept.cluster && next.first <= kept.last;
            if overlaps {
                kept.last = kept.last.max(next.last);
            }
            overlaps
        });
        Runs(runs)
    }
}

impl Runs {
    pub(super) fn all(&self) -> &[Run] {
        &self.0
    }

    pub(super) fn union(&self, other: &[Run]) -> Runs {
        self.0.iter().chain(other).copied().collect()
    }

    pub(super) fn intersection(&self, other: &Runs) -> Runs {
        let mut common = Vec::new();
        for run in &self.0 {
            let from =
                other.0.partition_point(|it| (it.cluster, it.last) < (run.cluster, run.first));
            let to =
                other.0.partition_point(|it| (it.cluster, it.first) <= (run.cluster, run.last));
            common.extend(other.0[from..to].iter().copied().map(|it| Run {
                first: it.first.max(run.first),
                last: it.last.min(run.last),
                ..it
            }));
        }
        common.into_iter().collect()
    }

    fn of(&self, cluster: ClusterId) -> impl Iterator<Item = Run> {
        self.0.iter().copied().filter(move |run| run.cluster == cluster)
    }

    /// The last run of a cluster that starts at or before an ID.
    pub(super) fn reaching(&self, cluster: ClusterId, id: StreamId) -> Option<Run> {
        let after = self.0.partition_point(|run| (run.cluster, run.first) <= (cluster, id));
        self.0[..after].last().copied().filter(|run| run.cluster == cluster)
    }

    pub(super) fn contains(&self, cluster: ClusterId, id: StreamId) -> bool {
        self.reaching(cluster, id).is_some_and(|run| id <= run.last)
    }

    /// The IDs of a cluster that are in no run, in order.
    pub(super) fn gaps(&self, cluster: ClusterId) -> Vec<Run> {
        let (mut gaps, mut from) = (Vec::new(), Some(StreamId::ZERO));
        for run in self.of(cluster) {
            let gap = from.zip(run.first.previous()).filter(|(first, last)| first <= last);
            gaps.extend(gap.map(|(first, last)| Run { cluster, first, last }));
            from = run.last.next();
        }
        gaps.extend(from.map(|first| Run { cluster, first, last: StreamId::MAX }));
        gaps
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn id(seq: u64) -> StreamId {
        StreamId { ms: 0, seq }
    }

    fn runs() -> impl Strategy<Value = Runs> {
        let run = (1..3_u8, 0..12_u64, 0..12_u64).prop_map(|(cluster, first, last)| Run {
            cluster: ClusterId(cluster),
            first: id(first),
            last: id(last),
        });
        proptest::collection::vec(run, 0..6).prop_map(|runs| runs.into_iter().collect::<Runs>())
    }

    proptest! {
        #[test]
        fn the_union_of_runs_obeys_the_merge_laws(a in runs(), b in runs(), c in runs()) {
            prop_assert_eq!(a.union(b.all()), b.union(a.all()));
            prop_assert_eq!(a.union(b.all()).union(c.all()), a.union(b.union(c.all()).all()));
            prop_assert_eq!(a.union(a.all()), a);
        }

        #[test]
        fn runs_behave_as_sets(a in runs(), b in runs(), cluster in 1..3_u8, seq in 0..13_u64) {
            let has = |runs: &Runs| runs.contains(ClusterId(cluster), id(seq));
            prop_assert_eq!(has(&a.union(b.all())), has(&a) || has(&b));
            prop_assert_eq!(has(&a.intersection(&b)), has(&a) && has(&b));
            prop_assert_eq!(has(&Runs(a.gaps(ClusterId(cluster)))), !has(&a));
        }
    }
}
