//! The known gaps of one row range: disjoint sub-ranges without rows.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;

/// Bounds on the number of gaps; see [`GapSet::limit`].
const GAPS_MIN: usize = 64;
const GAPS_MAX: usize = 4096;
/// Crossing a gap costs a scan about as much as this many iterator steps.
const STEPS_PER_GAP: u64 = 4;
/// Adjacent gaps are coalesced after this many additions, or a quarter of the set if that is more.
const COALESCE_AFTER: usize = 8;

#[derive(Debug, Clone)]
struct Gap {
    end: Bytes,
    /// The gap is empty in snapshots whose watermark is at least this.
    since: u64,
}

/// A part of a range that a scan has to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) range: Range<Bytes>,
    /// Whether the range has any known gaps.
    pub(crate) tracked: bool,
    /// Whether a gap comes right before it, in scan order.
    pub(crate) follows_gap: bool,
    /// Whether a gap comes right after it.
    pub(crate) precedes_gap: bool,
}

/// Gaps by their start.
#[derive(Debug, Default)]
pub(super) struct GapSet {
    gaps: BTreeMap<Bytes, Gap>,
    /// Iterator steps that scans spent in these gaps before they were known.
    steps: u64,
    /// Gaps added since the set was last coalesced, and the write number at that time.
    added: usize,
    coalesced_at: u64,
}

impl GapSet {
    pub(super) fn len(&self) -> usize {
        self.gaps.len()
    }

    /// Removes `hole` from the gaps.
    pub(super) fn cut(&mut self, hole: &Range<Bytes>) {
        while let Some((start, gap)) = self.gaps.range::<Bytes, _>(..&hole.end).next_back()
            && gap.end > hole.start
        {
            let (start, gap) = (start.clone(), gap.clone());
            match start < hole.start {
                true => self.gaps.insert(start, Gap { end: hole.start.clone(), since: gap.since }),
                false => self.gaps.remove(&start),
            };
            if gap.end > hole.end {
                self.gaps.insert(hole.end.clone(), gap);
            }
        }
        self.limit();
    }

    /// Adds the parts of `empty` that are not gaps yet, which cost a scan `steps`. Existing gaps
    /// keep their `since` for now, so that concurrent readers of older snapshots can use them.
    pub(super) fn add(&mut self, mut empty: Range<Bytes>, since: u64, steps: u64) {
        self.steps += steps;
        while let Some(Piece { range, .. }) = self.next_piece(u64::MAX, &mut empty, false) {
            self.gaps.insert(range.start, Gap { end: range.end, since });
            self.added += 1;
        }
        if self.added >= COALESCE_AFTER.max(self.len() / 4) && since > self.coalesced_at {
            self.coalesce(self.coalesced_at);
            (self.added, self.coalesced_at) = (0, since);
        }
        self.limit();
    }

    /// Joins adjacent gaps that have been known since the write number `until` or longer.
    fn coalesce(&mut self, until: u64) {
        let mut joined: Vec<(Bytes, Gap)> = Vec::with_capacity(self.len());
        for (start, gap) in std::mem::take(&mut self.gaps) {
            match joined.last_mut() {
                Some((_, last)) if last.end == start && last.since.max(gap.since) <= until => {
                    *last = Gap { end: gap.end, since: last.since.max(gap.since) };
                }
                _ => joined.push((start, gap)),
            }
        }
        self.gaps = joined.into_iter().collect();
    }

    /// A collection that is refilled splits its gaps until they cost more than they save. Only the
    /// first and the last are kept then, which is where queues have their tombstones.
    fn limit(&mut self) {
        let most = (self.steps / STEPS_PER_GAP).clamp(GAPS_MIN as u64, GAPS_MAX as u64) as usize;
        if self.len() <= most {
            return;
        }
        self.coalesce(u64::MAX);
        if self.len() > most / 4 * 3 {
            self.gaps = self.gaps.pop_first().into_iter().chain(self.gaps.pop_last()).collect();
        }
    }

    /// Removes the gaps at one end of `left` that hold for the watermark `note`. Returns whether
    /// there were any.
    pub(super) fn trim(&self, note: u64, left: &mut Range<Bytes>, from_end: bool) -> bool {
        let mut trimmed = false;
        while !left.is_empty() {
            let edge = match from_end {
                true => self.gaps.range::<Bytes, _>(..&left.end).next_back(),
                false => self.gaps.range::<Bytes, _>(..=&left.start).next_back(),
            };
            match edge.filter(|(_, gap)| gap.since <= note) {
                Some((start, gap)) if from_end && gap.end >= left.end => left.end = start.clone(),
                Some((_, gap)) if !from_end && gap.end > left.start => left.start = gap.end.clone(),
                _ => break,
            }
            trimmed = true;
        }
        trimmed
    }

    /// Takes the next piece out of `left`, in scan order.
    pub(super) fn next_piece(
        &self,
        note: u64,
        left: &mut Range<Bytes>,
        reverse: bool,
    ) -> Option<Piece> {
        let follows_gap = self.trim(note, left, reverse);
        if left.is_empty() {
            return None;
        }
        let holds = |(_, gap): &(&Bytes, &Gap)| gap.since <= note;
        let border = if reverse {
            let before = self.gaps.range::<Bytes, _>(..&left.end).rev();
            before.take_while(|(_, gap)| gap.end > left.start).find(holds).map(|(_, gap)| &gap.end)
        } else {
            self.gaps.range::<Bytes, _>(&left.start..&left.end).find(holds).map(|(start, _)| start)
        };
        let range = if reverse {
            let start = border.unwrap_or(&left.start).clone();
            start.clone()..std::mem::replace(&mut left.end, start)
        } else {
            let end = border.unwrap_or(&left.end).clone();
            std::mem::replace(&mut left.start, end.clone())..end
        };
        let tracked = !self.gaps.is_empty();
        Some(Piece { range, tracked, follows_gap, precedes_gap: border.is_some() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key(number: u16) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    /// The numbers below `end` that a scan has to read, in ascending order.
    fn to_read(gaps: &GapSet, note: u64, end: u16, reverse: bool) -> Vec<u16> {
        let mut left = key(0)..key(end);
        let pieces: Vec<Piece> =
            std::iter::from_fn(|| gaps.next_piece(note, &mut left, reverse)).collect();
        assert!(pieces.is_sorted_by(|one, next| (one.range.start < next.range.start) != reverse));
        let is_read = |number: &u16| pieces.iter().any(|one| one.range.contains(&key(*number)));
        (0..end).filter(is_read).collect()
    }

    proptest! {
        #[test]
        fn pieces_are_exactly_what_is_not_a_gap(
            steps in proptest::collection::vec((any::<bool>(), 0..40_u16, 1..6_u16), 1..80)
        ) {
            let (mut gaps, mut since) = (GapSet::default(), [None; 40]);
            for (number, (add, start, len)) in (1..).zip(steps) {
                let end = (start + len).min(40);
                let changed = &mut since[start.into()..end.into()];
                if add {
                    gaps.add(key(start)..key(end), number, 0);
                    changed.iter_mut().for_each(|since| *since = since.or(Some(number)));
                } else {
                    gaps.cut(&(key(start)..key(end)));
                    changed.fill(None);
                }
                let unknown = |note| -> Vec<u16> {
                    let is_unknown = |at: &u16| since[usize::from(*at)].is_none_or(|at| at > note);
                    (0..40).filter(is_unknown).collect()
                };
                for reverse in [false, true] {
                    prop_assert_eq!(to_read(&gaps, number, 40, reverse), unknown(number));
                    let older = to_read(&gaps, number / 2, 40, reverse);
                    prop_assert!(unknown(number / 2).iter().all(|at| older.contains(at)));
                }
            }
        }
    }

    #[test]
    fn a_reader_that_is_a_few_writes_behind_keeps_the_older_gaps() {
        let mut gaps = GapSet::default();
        for number in 0..1000 {
            gaps.add(key(number)..key(number + 1), number.into(), 1);
            let note = u64::from(number).saturating_sub(3);
            assert!(to_read(&gaps, note, number + 1, false).len() <= 3, "at {number}");
            assert!(gaps.len() <= 3 * COALESCE_AFTER);
        }
    }

    #[test]
    fn refilling_a_range_leaves_only_the_gaps_at_its_ends() {
        let mut gaps = GapSet::default();
        gaps.add(key(0)..key(60_000), 1, u64::from(u32::MAX));
        for number in (10_000..40_000).step_by(2) {
            gaps.cut(&(key(number)..key(number + 1)));
            assert!(gaps.len() <= GAPS_MAX);
        }
        let mut left = key(0)..key(60_000);
        assert!(gaps.trim(1, &mut left, false) && gaps.trim(1, &mut left, true));
        assert_eq!(left, key(10_000)..key(39_999));
    }
}
