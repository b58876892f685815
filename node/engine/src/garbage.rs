//! Estimates of the garbage in RocksDB: deleted or shrunken rows that compaction has yet to drop.
//!
//! RocksDB compacts in response to the bytes written, so it keeps up with overwrites and with
//! deletes that are balanced by inserts. It does not notice when the data shrinks, because a small
//! tombstone or value can hide a large one. The [`Ledger`] therefore tracks, per key prefix, by how
//! much the live data has shrunk and how many tombstones were written. A wrong estimate costs space
//! or a needless compaction, never data.

use crate::tablet::{TabletId, prefix_end};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

/// The prefix length of a *section*: the rows of one kind in one tablet.
pub(crate) const SECTION_BYTES: usize = TabletId::BYTES + 1;
/// The prefix length of one slot in a section. Slots are tracked too, so that one large key can be
/// compacted without the rest of its section.
pub(crate) const SLOT_BYTES: usize = SECTION_BYTES + 2;
/// With this many entries in the ledger, no more slots are added.
const ENTRIES_MAX: usize = 16_384;
/// A stored entry: a section's prefix and two numbers.
const RECORD_BYTES: usize = SECTION_BYTES + 16;
/// Less garbage than this under one prefix is ignored.
const NOTABLE: Garbage = Garbage { bytes: 16 << 10, tombstones: 256 };
/// Rows above this size are sampled less often, so that probes read about this much each.
const SAMPLED_ROW_BYTES: f64 = 16_384.0;

/// An amount of garbage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Garbage {
    /// How far the live data has shrunk from its peak.
    pub(crate) bytes: u64,
    pub(crate) tombstones: u64,
}

impl Garbage {
    /// Whether either number reaches that of `least`.
    pub(crate) fn reaches(self, least: Garbage) -> bool {
        self.bytes >= least.bytes || self.tombstones >= least.tombstones
    }

    pub(crate) fn plus(self, other: Garbage) -> Garbage {
        Garbage {
            bytes: self.bytes.saturating_add(other.bytes),
            tombstones: self.tombstones.saturating_add(other.tombstones),
        }
    }

    fn minus(self, other: Garbage) -> Garbage {
        Garbage {
            bytes: self.bytes.saturating_sub(other.bytes),
            tombstones: self.tombstones.saturating_sub(other.tombstones),
        }
    }
}

/// A prefix of full keys (a tablet, a section or a slot) and the garbage under it.
pub(crate) type Entry = (Vec<u8>, Garbage);

/// The full keys that start with `prefix`.
pub(crate) fn range_of(prefix: &[u8]) -> Range<Vec<u8>> {
    prefix.to_vec()..prefix_end(prefix).unwrap_or_else(|| prefix.to_vec())
}

/// Garbage by key prefix. What a slot has is also counted in its section.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Ledger(BTreeMap<Vec<u8>, Garbage>);

impl Ledger {
    /// Records tombstones, and that live data has shrunk by `bytes` (or grown, if negative).
    pub(crate) fn add(&mut self, prefix: &[u8], bytes: i64, tombstones: u64) {
        let add = |garbage: Garbage| Garbage {
            bytes: garbage.bytes.saturating_add_signed(bytes),
            tombstones: garbage.tombstones.saturating_add(tombstones),
        };
        if let Some(garbage) = self.0.get_mut(prefix) {
            *garbage = add(*garbage);
        } else if prefix.len() <= SECTION_BYTES || self.0.len() < ENTRIES_MAX {
            self.0.insert(prefix.to_vec(), add(Garbage::default()));
        }
    }

    /// Forgets everything under a prefix.
    pub(crate) fn forget(&mut self, prefix: &[u8]) {
        self.0.retain(|other, _| !other.starts_with(prefix));
    }

    /// Subtracts entries that have been compacted. Garbage that was added meanwhile stays.
    pub(crate) fn subtract(&mut self, compacted: &[Entry]) {
        let mut parent: Option<&[u8]> = None;
        for (prefix, garbage) in compacted {
            let mut subtract = |prefix: &[u8]| {
                if let Some(left) = self.0.get_mut(prefix) {
                    *left = left.minus(*garbage);
                }
            };
            subtract(prefix);
            if prefix.len() <= SECTION_BYTES {
                parent = Some(prefix);
            } else if parent.is_none_or(|parent| !prefix.starts_with(parent)) {
                subtract(&prefix[..SECTION_BYTES]);
            }
        }
        self.0.retain(|_, garbage| *garbage != Garbage::default());
    }

    /// The entries that are worth considering, in key order. Makes room if the ledger is full.
    pub(crate) fn notable(&mut self) -> Vec<Entry> {
        let notable = self.0.iter().filter(|(_, garbage)| garbage.reaches(NOTABLE));
        let notable = notable.map(|(prefix, garbage)| (prefix.clone(), *garbage)).collect();
        if self.0.len() >= ENTRIES_MAX {
            self.0.retain(|prefix, _| prefix.len() <= SECTION_BYTES);
        }
        notable
    }

    /// All garbage.
    pub(crate) fn total(&self) -> Garbage {
        let whole = self.0.iter().filter(|(prefix, _)| prefix.len() <= SECTION_BYTES);
        whole.fold(Garbage::default(), |total, (_, garbage)| total.plus(*garbage))
    }

    /// The notable sections as fixed-size records, to be kept across restarts.
    pub(crate) fn to_records(&self) -> Vec<u8> {
        let mut records = Vec::new();
        for (prefix, garbage) in &self.0 {
            if prefix.len() == SECTION_BYTES && garbage.reaches(NOTABLE) {
                records.extend_from_slice(prefix);
                records.extend([garbage.bytes, garbage.tombstones].map(u64::to_be_bytes).concat());
            }
        }
        records
    }

    /// The inverse of [`Ledger::to_records`]. Any bytes are valid records.
    pub(crate) fn from_records(records: &[u8]) -> Ledger {
        let entry = |record: &[u8; RECORD_BYTES]| {
            let number = |at: usize| u64::from_be_bytes(std::array::from_fn(|i| record[at + i]));
            let (bytes, tombstones) = (number(SECTION_BYTES), number(SECTION_BYTES + 8));
            (record[..SECTION_BYTES].to_vec(), Garbage { bytes, tombstones })
        };
        Ledger(records.as_chunks().0.iter().map(entry).collect())
    }
}

/// A token bucket for *probes*: reads of the row that a write is about to replace.
#[derive(Debug)]
pub(crate) struct Probes {
    per_second: f64,
    tokens: f64,
    at: Instant,
}

impl Probes {
    /// The bucket holds the tokens of this many seconds.
    const SECONDS: f64 = 2.0;
    /// A batch spends at most this share of the tokens, so every row has a chance to be sampled.
    const SHARE: f64 = 0.25;

    pub(crate) fn new(per_second: f64, now: Instant) -> Probes {
        Probes { per_second, tokens: per_second * Self::SECONDS, at: now }
    }

    /// A sample of a batch of `rows` rows. `phase` is random, from 0 to 1.
    pub(crate) fn sample(&mut self, rows: usize, now: Instant, phase: f64) -> Sample {
        let earned = now.saturating_duration_since(self.at).as_secs_f64() * self.per_second;
        self.tokens = (self.tokens + earned).min(self.per_second * Self::SECONDS);
        self.at = self.at.max(now);
        let probes = (self.tokens * Self::SHARE).min(rows as f64);
        self.tokens -= probes;
        Sample { chance: probes / rows.max(1) as f64, phase, read_bytes: 0 }
    }
}

/// A systematic sample of one batch.
pub(crate) struct Sample {
    chance: f64,
    phase: f64,
    /// Bytes that probes have read since `chance` was last halved.
    read_bytes: usize,
}

impl Sample {
    /// Each time probes have read this much, the rest of the batch is sampled half as densely. A
    /// batch of n probes thus reads at most about log2(n) times this, or as many larger values.
    const HALVING_BYTES: usize = 8 << 20;

    /// The most rows that are picked among the next `rows`.
    pub(crate) fn picks_max(&self, rows: usize) -> usize {
        (self.phase + self.chance * rows as f64) as usize
    }

    /// Records what the probe of a picked row has read. Later picks get larger weights to match.
    pub(crate) fn note_read(&mut self, bytes: usize) {
        self.read_bytes += bytes;
        if self.read_bytes >= Self::HALVING_BYTES {
            self.read_bytes = 0;
            self.chance /= 2.0;
        }
    }

    /// If the next row is in the sample, how many rows it stands for. `bytes` is its new size.
    pub(crate) fn pick(&mut self, bytes: usize) -> Option<f64> {
        let chance = self.chance * (SAMPLED_ROW_BYTES / bytes as f64).min(1.0);
        self.phase += chance;
        if self.phase < 1.0 {
            return None;
        }
        self.phase -= 1.0;
        Some(1.0 / chance)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::time::Duration;

    const SECTION: &[u8] = &[0, 0, 0, 1, 0x20];
    const SLOT: &[u8] = &[0, 0, 0, 1, 0x20, 0, 7];

    #[test]
    fn growth_cancels_shrinkage_but_earns_no_credit() {
        let mut ledger = Ledger::default();
        for (bytes, total) in [(-500, 0), (300, 300), (-100, 200), (-900, 0)] {
            ledger.add(SECTION, bytes, 0);
            assert_eq!(ledger.total().bytes, total);
        }
    }

    #[test]
    fn a_compacted_slot_leaves_its_section_once_and_later_garbage_stays() {
        for (skip, left) in [(0, 5), (1, 705)] {
            let mut ledger = Ledger::default();
            ledger.add(SECTION, 0, 1000);
            ledger.add(SLOT, 0, 300);
            let planned = ledger.notable();
            ledger.add(SECTION, 0, 5);
            ledger.subtract(&planned[skip..]);
            assert_eq!((ledger.total().tombstones, ledger.0.len()), (left, 1));
        }
    }

    #[test]
    fn slots_cannot_fill_the_memory() {
        let mut ledger = Ledger::default();
        (0..=u16::MAX).for_each(|slot| ledger.add(&[SECTION, &slot.to_be_bytes()].concat(), 0, 1));
        ledger.add(SECTION, 0, 9);
        assert_eq!(ledger.0.len(), ENTRIES_MAX + 1);
        ledger.notable();
        assert_eq!((ledger.0.len(), ledger.total().tombstones), (1, 9));
    }

    #[test]
    fn probes_are_rate_limited_and_their_weights_add_up() {
        let start = Instant::now();
        let (mut probes, mut weights) = (Probes::new(100.0, start), Vec::new());
        for batch in 0..1000_u32 {
            let now = start + Duration::from_millis(10) * batch;
            let mut sample = probes.sample(1000, now, (f64::from(batch) * 0.618).fract());
            weights.extend((0..1000).filter_map(|_| sample.pick(0)));
        }
        assert!((1000..1300).contains(&weights.len()), "{} probes in 10 s", weights.len());
        assert!((0.9e6..1.1e6).contains(&weights.iter().sum::<f64>()));
    }

    #[test]
    fn few_large_values_are_read_and_their_weights_still_add_up() {
        let now = Instant::now();
        let mut sample = Probes::new(1000.0, now).sample(500, now, 0.5);
        assert_eq!(sample.picks_max(500), 500);
        let (mut read_mib, mut estimate_mib) = (0, 0.0_f64);
        for _ in 0..500 {
            if let Some(weight) = sample.pick(0) {
                sample.note_read(1 << 20);
                read_mib += 1;
                estimate_mib += weight;
            }
        }
        assert!(read_mib <= 50, "{read_mib} MiB were read");
        assert!((450.0..550.0).contains(&estimate_mib), "{estimate_mib} MiB");
    }

    proptest! {
        #[test]
        fn any_records_load_and_what_is_stored_again_is_stable(
            records in proptest::collection::vec(any::<u8>(), 0..200)
        ) {
            let stored = Ledger::from_records(&records).to_records();
            prop_assert_eq!(Ledger::from_records(&stored).to_records(), stored);
        }
    }
}
