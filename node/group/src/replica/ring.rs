//! A bounded queue of what recent log entries produced, ordered by log index.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Bytes in one ring, beside its newest entry.
const RING_BYTES_MAX: usize = 32 << 20;
/// Bytes in all rings of the process, above which each keeps only [`RING_BYTES_MIN`].
const ALL_BYTES_MAX: usize = 256 << 20;
const RING_BYTES_MIN: usize = 1 << 20;
/// How long an entry is kept: much longer than an election takes.
const AGE_MAX: Duration = Duration::from_secs(30);

static ALL_BYTES: AtomicUsize = AtomicUsize::new(0);

/// What one log entry produced.
#[derive(Debug)]
pub(super) struct Slot<T> {
    pub(super) index: u64,
    pub(super) items: Vec<T>,
    pub(super) bytes: usize,
    added: Instant,
}

#[derive(Debug)]
pub(super) struct Ring<T> {
    /// The ring has everything that entries after this index produced.
    complete_after: u64,
    /// It also has everything that was produced after this time.
    complete_since: Instant,
    slots: VecDeque<Slot<T>>,
    bytes: usize,
}

impl<T> Ring<T> {
    /// A ring that is complete from the entry after `complete_after` on.
    pub(super) fn after(complete_after: u64) -> Ring<T> {
        Ring { complete_after, complete_since: Instant::now(), slots: VecDeque::new(), bytes: 0 }
    }

    pub(super) fn push(&mut self, index: u64, items: Vec<T>, bytes: usize, now: Instant) {
        let bytes = bytes + size_of::<Slot<T>>() + items.capacity() * size_of::<T>();
        let crowded = ALL_BYTES.fetch_add(bytes, Ordering::Relaxed) > ALL_BYTES_MAX;
        let max = if crowded { RING_BYTES_MIN } else { RING_BYTES_MAX };
        while self.bytes > max {
            self.pop();
        }
        self.bytes += bytes;
        self.slots.push_back(Slot { index, items, bytes, added: now });
    }

    /// Drops what is older than [`AGE_MAX`].
    pub(super) fn trim(&mut self, now: Instant) {
        while self.slots.front().is_some_and(|slot| now > slot.added + AGE_MAX) {
            self.pop();
        }
        self.slots.shrink_to(self.slots.len() * 2);
    }

    fn pop(&mut self) {
        if let Some(slot) = self.slots.pop_front() {
            self.note_gap(slot.index, slot.added);
            self.bytes -= slot.bytes;
            ALL_BYTES.fetch_sub(slot.bytes, Ordering::Relaxed);
        }
    }

    /// Records that the ring lacks items of the entry at `index`, which was applied at `time`.
    pub(super) fn note_gap(&mut self, index: u64, time: Instant) {
        self.complete_after = self.complete_after.max(index);
        self.complete_since = self.complete_since.max(time);
    }

    /// The items that were added from this time on, and are still there.
    pub(super) fn added_since(&self, time: Instant) -> impl Iterator<Item = &T> {
        let first = self.slots.partition_point(|slot| slot.added < time);
        self.slots.range(first..).flat_map(|slot| &slot.items)
    }

    /// Whether [`Ring::added_since`] misses nothing.
    pub(super) fn is_complete_since(&self, time: Instant) -> bool {
        self.complete_since < time
    }

    /// The entries after `from`, up to and including `to`. `None` if some may be missing.
    pub(super) fn between(&self, from: u64, to: u64) -> Option<impl Iterator<Item = &Slot<T>>> {
        let first = self.slots.partition_point(|slot| slot.index <= from);
        let slots = self.slots.range(first..).take_while(move |slot| slot.index <= to);
        (from >= self.complete_after).then_some(slots)
    }
}

impl<T> Drop for Ring<T> {
    fn drop(&mut self) {
        ALL_BYTES.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn indexes(ring: &Ring<()>, from: u64, to: u64) -> Option<Vec<u64>> {
        ring.between(from, to).map(|slots| slots.map(|slot| slot.index).collect())
    }

    #[test]
    fn eviction_by_size_or_age_is_a_gap_only_for_readers_that_lack_the_entry() {
        let (mut ring, start) = (Ring::after(2), Instant::now());
        ring.push(5, vec![], RING_BYTES_MAX / 2, start);
        ring.push(9, vec![], RING_BYTES_MAX / 2, start);
        assert_eq!(indexes(&ring, 1, 9), None);
        assert_eq!(indexes(&ring, 2, 8), Some(vec![5]));
        ring.push(12, vec![], 1, start + AGE_MAX);
        assert_eq!(indexes(&ring, 4, 20), None);
        assert_eq!(indexes(&ring, 5, 20), Some(vec![9, 12]));
        ring.trim(start + AGE_MAX + Duration::from_secs(1));
        assert_eq!(indexes(&ring, 8, 20), None);
        assert_eq!(indexes(&ring, 9, 20), Some(vec![12]));
    }
}
