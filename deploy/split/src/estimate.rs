//! Estimates how far the copy has come. No I/O, and no decision depends on it.
//!
//! PD knows only the compressed size of a group. Rows of one kind are in the order of their slots,
//! though, so the slots that are done show how much of that kind is left.

use flotilla_group::messages::split::{CopyCheckpoint, Destination, split_destination};
use flotilla_model::entry::RowOp;
use flotilla_model::keys;
use flotilla_topology::api::SplitProgress;
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::Slot;
use std::collections::BTreeMap;
use std::time::Duration;

/// Fewer slots say too little about the others.
const SAMPLE_SLOTS_MIN: u16 = 8;

#[derive(Default)]
struct Share {
    stored: u64,
    last_slot: u16,
    copied: u64,
    left: u64,
    /// The current row kind, with the first slot that was seen of it and the bytes before that.
    sample: Option<(u8, u16, u64)>,
}

/// The copied and the remaining bytes of all parents.
#[derive(Default)]
pub(super) struct Estimate {
    parents: BTreeMap<GroupId, Share>,
    /// What earlier runs have copied.
    resumed: u64,
}

impl Estimate {
    /// Adds a parent with `stored` bytes on disk.
    pub(super) fn add(&mut self, parent: GroupId, last: Slot, stored: u64, at: &CopyCheckpoint) {
        self.parents.insert(parent, Share { stored, last_slot: last.0, ..Share::default() });
        self.resumed += at.bytes;
        self.advance(parent, at);
    }

    pub(super) fn advance(&mut self, parent: GroupId, at: &CopyCheckpoint) {
        let share = self.parents.entry(parent).or_default();
        (share.copied, share.left) = (at.bytes, 0);
        let Some(key) = &at.next_row else { return };
        share.left = share.stored.saturating_sub(at.bytes).max(1);
        if let Some(kind @ (keys::HEAD | keys::ELEMENT | keys::CHUNK)) = key.first().copied()
            && let Ok(Destination::Slot(Slot(slot))) =
                split_destination(&RowOp::Delete { key: key.clone() })
        {
            share.sample.take_if(|sample| sample.0 != kind);
            let (_, first, before) = *share.sample.get_or_insert((kind, slot, at.bytes));
            if slot >= first + SAMPLE_SLOTS_MIN {
                let per_slot = (at.bytes - before) / u64::from(slot - first);
                let slots = u64::from(share.last_slot.saturating_sub(slot));
                share.left = share.left.max(per_slot * slots);
            }
        }
    }

    pub(super) fn copied(&self) -> u64 {
        self.parents.values().map(|it| it.copied).sum()
    }

    /// The progress after this run has copied for so long.
    pub(super) fn progress(&self, elapsed: Duration) -> SplitProgress {
        let (copied, left) = (self.copied(), self.parents.values().map(|it| it.left).sum::<u64>());
        let percent = (copied * 100).checked_div(copied + left).unwrap_or(100) as u8;
        let eta_ms =
            (elapsed.as_millis() * u128::from(left)).checked_div(u128::from(copied - self.resumed));
        SplitProgress { percent, eta_seconds: eta_ms.map(|ms| ms.div_ceil(1000) as u64) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_correct_the_compressed_size_and_earlier_runs_do_not_count_as_speed() {
        let at = |slot: Option<u16>, bytes| {
            let next_row = slot.map(|slot| keys::head(Slot(slot), b"k"));
            CopyCheckpoint { log: Default::default(), next_row, bytes }
        };
        let mut estimate = Estimate::default();
        estimate.add(GroupId(1), Slot(1000), 2000, &at(Some(100), 1000));
        for (checkpoint, percent, eta_seconds) in [
            (at(Some(100), 1000), 50, None),
            (at(Some(400), 4000), 40, Some(20)),
            (at(None, 9000), 100, Some(0)),
        ] {
            estimate.advance(GroupId(1), &checkpoint);
            let progress = estimate.progress(Duration::from_secs(10));
            assert_eq!(progress, SplitProgress { percent, eta_seconds });
        }
    }
}
