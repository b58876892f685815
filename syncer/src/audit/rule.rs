//! The rule that decides whether a difference in one cell is real. The proof is in the `audit`
//! module's documentation.

use flotilla_group::inspect::digest::DigestSample;
use flotilla_group::inspect::digest::look::Cell;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeSet;

/// The samples of the two groups that own one slot.
pub struct Sides<'a> {
    /// The group time of both samples.
    pub at_ms: u64,
    /// This cluster and its sample.
    pub ours: (ClusterId, &'a DigestSample),
    /// The peer and its sample.
    pub theirs: (ClusterId, &'a DigestSample),
}

impl Sides<'_> {
    /// Why these samples allow no conclusion, if so.
    pub fn unfit(&self) -> Option<String> {
        for (cluster, sample) in [self.ours, self.theirs] {
            if let Some(reason) = &sample.unsettled {
                return Some(format!("cluster {cluster}: {reason}"));
            }
        }
        if clusters(self.ours) != clusters(self.theirs) {
            return Some("the two sides do not track the same clusters yet".to_owned());
        }
        None
    }

    fn clock(&self) -> Hlc {
        self.ours.1.clock.max(self.theirs.1.clock)
    }

    /// Whether both sides have every cluster's writes with timestamps up to `clock`.
    fn covers(&self, clock: Hlc) -> bool {
        let all = clusters(self.ours);
        let has = |(me, sample): (ClusterId, &DigestSample)| {
            all.iter().filter(|cluster| **cluster != me).all(|cluster| {
                let known = sample.vector.iter().find(|(known, _)| known == cluster);
                known.is_some_and(|(_, closed)| closed.hlc >= clock)
            })
        };
        self.at_ms > clock.ms() && has(self.ours) && has(self.theirs)
    }
}

/// All clusters that a side tracks, including itself.
fn clusters((me, sample): (ClusterId, &DigestSample)) -> BTreeSet<ClusterId> {
    sample.live.iter().copied().chain([me]).collect()
}

/// The conclusion from one sample of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CellVerdict {
    /// Both sides show the same.
    Equal,
    /// The sides differ, and in-flight writes cannot explain it.
    Different,
    /// One side was written since the previous sample.
    Changed,
    /// Nothing has changed, but one side may still lack what the other had in the first sample.
    Same,
}

/// A cell that differed in the last sample.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suspect {
    /// The digests of the two sides.
    held: [Cell; 2],
    /// The greater clock of the first sample with these digests.
    since: Hlc,
    /// The greater clock of the covering sample, once there is one.
    covered: Option<Hlc>,
    /// The number of samples that differed from their predecessor.
    pub changes: u32,
}

impl Suspect {
    /// Starts from a cell's first sample. Returns `None` if both sides are equal.
    pub fn of(held: [Cell; 2], sides: &Sides<'_>) -> Option<Suspect> {
        let suspect = Suspect { held, since: sides.clock(), covered: None, changes: 0 };
        (!shows_equal(&held)).then_some(suspect)
    }

    /// Processes the next sample, which must have started after the previous one ended.
    pub fn sample(&mut self, held: [Cell; 2], sides: &Sides<'_>) -> CellVerdict {
        if shows_equal(&held) {
            return CellVerdict::Equal;
        }
        let rows = |held: &[Cell; 2]| held.map(|cell| (cell.state, cell.rows));
        if rows(&held) != rows(&self.held) {
            let changes = self.changes + 1;
            *self = Suspect { held, since: sides.clock(), covered: None, changes };
            return CellVerdict::Changed;
        }
        match self.covered {
            Some(clock) if sides.at_ms > clock.ms() => return CellVerdict::Different,
            Some(_) => {}
            None => self.covered = sides.covers(self.since).then(|| sides.clock()),
        }
        CellVerdict::Same
    }
}

fn shows_equal([ours, theirs]: &[Cell; 2]) -> bool {
    (ours.sum, ours.keys) == (theirs.sum, theirs.keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::stamp::Stamp;

    const IDS: [ClusterId; 3] = [ClusterId(1), ClusterId(2), ClusterId(3)];

    /// A sample from one of three clusters, with the watermarks `has_ms` of the others.
    fn sample(me: usize, clock_ms: u64, has_ms: [u64; 3]) -> DigestSample {
        let others = || (0..3).filter(move |other| *other != me);
        let closed = |of: usize| Stamp { hlc: Hlc::from_ms(has_ms[of]), cluster: IDS[of] };
        DigestSample {
            clock: Hlc::from_ms(clock_ms),
            live: others().map(|other| IDS[other]).collect(),
            vector: others().map(|other| (IDS[other], closed(other))).collect(),
            ..DigestSample::default()
        }
    }

    fn cell(sum: u128, state: u64) -> Cell {
        Cell { sum, keys: 1, state, rows: 1 }
    }

    /// The conclusion from a sample at `at_ms`, in which both clocks are at `at_ms` and both sides
    /// have the watermarks `has_ms`.
    fn say(suspect: &mut Suspect, held: [Cell; 2], at_ms: u64, has_ms: [u64; 3]) -> CellVerdict {
        let (ours, theirs) = (sample(0, at_ms, has_ms), sample(1, at_ms, has_ms));
        let sides = Sides { at_ms, ours: (IDS[0], &ours), theirs: (IDS[1], &theirs) };
        assert_eq!(sides.unfit(), None);
        suspect.sample(held, &sides)
    }

    fn first(held: [Cell; 2]) -> Suspect {
        let (ours, theirs) = (sample(0, 1000, [0; 3]), sample(1, 1010, [0; 3]));
        let sides = Sides { at_ms: 1000, ours: (IDS[0], &ours), theirs: (IDS[1], &theirs) };
        Suspect::of(held, &sides).expect("they differ")
    }

    const APART: [Cell; 2] =
        [Cell { sum: 1, keys: 1, state: 1, rows: 1 }, Cell { sum: 0, keys: 0, state: 0, rows: 0 }];

    #[test]
    fn a_difference_is_reported_after_the_covering_sample() {
        let mut suspect = first(APART);
        assert_eq!(say(&mut suspect, APART, 2000, [1009; 3]), CellVerdict::Same);
        assert_eq!(
            say(&mut suspect, APART, 3000, [1010; 3]),
            CellVerdict::Same,
            "it covers the first"
        );
        assert_eq!(say(&mut suspect, APART, 4000, [1010; 3]), CellVerdict::Different);
    }

    /// One side was read before it received a delete that the other side had already collected, so
    /// the covering sample shows a false difference.
    #[test]
    fn the_covering_sample_alone_proves_no_difference() {
        let mut suspect = first(APART);
        assert_eq!(say(&mut suspect, APART, 2000, [1500; 3]), CellVerdict::Same);
        assert_eq!(say(&mut suspect, [APART[1]; 2], 3000, [2500; 3]), CellVerdict::Equal);
    }

    /// A third cluster's write may have reached only one of the two sides.
    #[test]
    fn every_cluster_counts_for_both_sides() {
        for lacks in [[0, 5000, 5000], [5000, 0, 5000], [5000, 5000, 0]] {
            let mut suspect = first(APART);
            for n in 2..20 {
                assert_eq!(
                    say(&mut suspect, APART, n * 1000, lacks),
                    CellVerdict::Same,
                    "{lacks:?}"
                );
            }
        }
    }

    /// If the peer's clock is ahead of ours, new writes may get timestamps below it.
    #[test]
    fn a_sample_counts_only_if_its_time_is_past_the_earlier_clocks() {
        let mut suspect = first(APART);
        assert_eq!(say(&mut suspect, APART, 1010, [9000; 3]), CellVerdict::Same);
        assert_eq!(
            say(&mut suspect, APART, 1011, [9000; 3]),
            CellVerdict::Same,
            "it covers the first"
        );
        assert_eq!(
            say(&mut suspect, APART, 1011, [9000; 3]),
            CellVerdict::Same,
            "no later than that"
        );
        assert_eq!(say(&mut suspect, APART, 1012, [9000; 3]), CellVerdict::Different);
    }

    #[test]
    fn any_write_restarts_the_comparison_even_a_hidden_one() {
        let mut suspect = first(APART);
        assert_eq!(say(&mut suspect, APART, 2000, [1010; 3]), CellVerdict::Same);
        let hidden = [cell(1, 2), APART[1]];
        assert_eq!(say(&mut suspect, hidden, 3000, [2010; 3]), CellVerdict::Changed);
        assert_eq!(say(&mut suspect, hidden, 4000, [2999; 3]), CellVerdict::Same, "not covered");
        assert_eq!(say(&mut suspect, hidden, 5000, [3000; 3]), CellVerdict::Same);
        assert_eq!(say(&mut suspect, hidden, 6000, [3000; 3]), CellVerdict::Different);
        assert_eq!((suspect.changes, suspect.since), (1, Hlc::from_ms(3000)));
        assert_eq!(say(&mut suspect, [cell(1, 2), cell(1, 9)], 7000, [0; 3]), CellVerdict::Equal);
    }
}
