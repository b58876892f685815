//! The slots that a whole pass has left, and the checkpoints from which another syncer continues
//! it. Pure: the time is an argument.
//!
//! A checkpoint carries over only that slots were equal. Those that differed, were undecided or
//! awaited another sample are compared again, so a resumed pass reports them too.

use super::pass::{SlotVerdict, ranges, rotated};
use flotilla_group::sync::audit::AuditCheckpoint;
use flotilla_topology::ids::Origin;
use flotilla_topology::slot::{Slot, SlotRange};
use std::collections::BTreeSet;

/// A pass that has not advanced for this long starts over. Its results are stale, and a slot that
/// always fails must not keep the others from being compared again.
const CHECKPOINT_AGE_MS_MAX: u64 = 3_600_000;
/// A request covers one range, and under load the slots that are left are scattered. Beyond this
/// many gaps between them, a resumed pass compares the smallest gaps again.
const GAPS_MAX: usize = 64;

/// The progress of one pass over all slots of a group.
pub struct Progress {
    /// This cluster and the peer.
    clusters: (Origin, Origin),
    slots: SlotRange,
    /// The slots that have not been found equal.
    left: BTreeSet<Slot>,
    /// The size of `left` at the last checkpoint, or at the start.
    saved_left: usize,
    /// The group may hold a checkpoint of this pass.
    is_stored: bool,
}

fn each(slots: SlotRange) -> impl Iterator<Item = Slot> {
    (slots.first.0..=slots.last.0).map(Slot)
}

impl Progress {
    /// Continues from a recent checkpoint of the same incarnations, or else starts a new pass.
    pub fn resume(
        clusters: (Origin, Origin),
        slots: SlotRange,
        stored: &[AuditCheckpoint],
        now_ms: u64,
    ) -> Progress {
        let usable = stored.iter().filter(|it| {
            (it.own, it.peer) == clusters && it.saved_ms.abs_diff(now_ms) <= CHECKPOINT_AGE_MS_MAX
        });
        let left = usable.flat_map(|it| &it.left).filter_map(|range| range.common(&slots));
        let mut left: BTreeSet<Slot> = left.flat_map(each).collect();
        let is_stored = !left.is_empty();
        if !is_stored {
            left.extend(each(slots));
        }
        let (saved_left, parts) = (left.len(), ranges(left.iter().copied()));
        let mut gaps: Vec<_> = parts.windows(2).map(|it| it[0].last.0 + 1..it[1].first.0).collect();
        gaps.sort_by_key(|gap| gap.end - gap.start);
        left.extend(gaps.into_iter().rev().skip(GAPS_MAX).flatten().map(Slot));
        Progress { clusters, slots, saved_left, left, is_stored }
    }

    /// The numbers of slots that have been found equal, and of the others.
    pub fn counts(&self) -> (u64, u64) {
        let left = self.left.len() as u64;
        (each(self.slots).count() as u64 - left, left)
    }

    /// The slots that are left, from `start` on and then from the beginning.
    pub fn left_from(&self, start: Slot) -> Vec<SlotRange> {
        let order = rotated(self.slots, start).into_iter().flat_map(each);
        ranges(order.filter(|slot| self.left.contains(slot)))
    }

    /// Records the results of a sample.
    pub fn decided(&mut self, decided: &[(Slot, SlotVerdict)]) {
        for (slot, _) in decided.iter().filter(|(_, found)| *found == SlotVerdict::Equal) {
            self.left.remove(slot);
        }
    }

    /// A checkpoint to store, if the pass has advanced since the last one.
    pub fn checkpoint(&mut self, saved_ms: u64) -> Option<AuditCheckpoint> {
        if self.left.len() >= self.saved_left {
            return None;
        }
        (self.saved_left, self.is_stored) = (self.left.len(), true);
        let (own, peer) = self.clusters;
        Some(AuditCheckpoint { own, peer, saved_ms, left: ranges(self.left.iter().copied()) })
    }

    /// The checkpoint that marks the pass as complete, unless none was stored.
    pub fn end(self, saved_ms: u64) -> Option<AuditCheckpoint> {
        let (own, peer) = self.clusters;
        self.is_stored.then_some(AuditCheckpoint { own, peer, saved_ms, left: Vec::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use SlotVerdict::{Different, Equal, Undecided};
    use flotilla_topology::ids::{ClusterId, Incarnation};

    fn range(first: u16, last: u16) -> SlotRange {
        SlotRange { first: Slot(first), last: Slot(last) }
    }

    fn resume((own, peer): (u32, u32), stored: &[AuditCheckpoint], now_ms: u64) -> Progress {
        let origin =
            |id, number| Origin { cluster: ClusterId(id), incarnation: Incarnation(number) };
        Progress::resume((origin(1, own), origin(2, peer)), range(10, 19), stored, now_ms)
    }

    fn interrupted() -> [AuditCheckpoint; 1] {
        let mut progress = resume((1, 1), &[], 0);
        let found = [(10, Equal), (11, Different), (12, Undecided), (14, Equal), (15, Equal)];
        progress.decided(&found.map(|(slot, found)| (Slot(slot), found)));
        [progress.checkpoint(0).unwrap()]
    }

    #[test]
    fn a_resumed_pass_skips_only_the_slots_that_were_equal() {
        let mut progress = resume((1, 1), &interrupted(), 5000);
        assert_eq!(progress.counts(), (3, 7));
        assert_eq!(progress.left_from(Slot(18)), [range(18, 19), range(11, 13), range(16, 17)]);
        assert_eq!(progress.checkpoint(6000), None, "a stalled pass renews no checkpoint");
    }

    #[test]
    fn scattered_slots_are_resumed_in_few_ranges() {
        let mut stored = interrupted();
        stored[0].left = (0..1000).map(|n| range(2 * n, 2 * n)).collect();
        stored[0].left.push(range(9000, 9999));
        let progress =
            Progress::resume((stored[0].own, stored[0].peer), SlotRange::ALL, &stored, 0);
        let left = progress.left_from(Slot(0));
        assert_eq!(left[GAPS_MAX..], [range(9000, 9999)]);
        assert!((0..1000).all(|n| left.iter().any(|range| range.contains(Slot(2 * n)))));
    }

    #[test]
    fn a_pass_starts_over_after_its_end_a_rejoin_or_a_long_stall() {
        let stored = interrupted();
        let ended = [resume((1, 1), &stored, 0).end(0).unwrap()];
        for progress in [
            resume((1, 1), &ended, 0),
            resume((2, 1), &stored, 0),
            resume((1, 2), &stored, 0),
            resume((1, 1), &stored, CHECKPOINT_AGE_MS_MAX + 1),
        ] {
            assert_eq!(progress.counts(), (0, 10));
            assert_eq!(progress.end(0), None, "a short pass writes nothing");
        }
    }
}
