//! Decides which key ranges to compact because of their garbage. Does no I/O.
//!
//! A range is a candidate if garbage is a large part of it. Deleted bytes then *pay* for the
//! compaction: each may cause a few bytes to be rewritten, which bounds the added write
//! amplification. Compactions that only make scans faster, or that free little, come out of an
//! allowance that only an idle node has.
//!
//! A deleted byte causes at most 2 bytes to be compacted on a busy node, 4 on an idle one, 16 below
//! the disk reserve, and 32 while a namespace is above its size limit. RocksDB's deletion-triggered
//! compaction is not used: it marks files whatever the load, so a queue would compact level 0 after
//! every flush instead of every eighth.

use crate::garbage::{Entry, Garbage, SECTION_BYTES, range_of};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

/// An idle node ignores less garbage than this.
const IDLE_MIN: Garbage = Garbage { bytes: 256 << 10, tombstones: 1024 };
/// A busy node ignores less than this many write buffers of garbage.
const BUSY_MIN_BUFFERS: u64 = 2;
/// A tombstone counts as an average row, but at least as this much, for the scans that it slows.
const TOMBSTONE_BYTES_MIN: u64 = 256;
/// Every compaction passes through the base level, which holds this many write buffers.
const BASE_LEVEL_BUFFERS: u64 = 8;
/// Ranges with less than this many write buffers between them share files, and are joined.
const JOIN_BUFFERS: u64 = 2;
/// A slice covers about this many write buffers of the last level. Free space and dropped tablets
/// are checked between slices.
const SLICE_BUFFERS: u64 = 64;

/// The state of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Load {
    Busy,
    Idle,
    /// Writes are refused for lack of space.
    DiskFull,
    /// Writes to a namespace are refused until it has shrunk by a twentieth.
    OverSizeLimit,
}

impl Load {
    /// Bytes that may be compacted for each byte of garbage.
    fn ratio(self) -> u64 {
        match self {
            Load::Busy => 2,
            Load::Idle => 4,
            Load::DiskFull => 16,
            Load::OverSizeLimit => 32,
        }
    }
}

/// An SST file of the `data` column family.
#[derive(Debug, Clone)]
pub(crate) struct File {
    pub(crate) first: Vec<u8>,
    pub(crate) last: Vec<u8>,
    pub(crate) level: i32,
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

impl File {
    fn overlaps(&self, range: &Range<Vec<u8>>) -> bool {
        self.first < range.end && self.last >= range.start
    }
}

/// The compactions that were decided on.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Ranges to compact, one at a time; both ends are inclusive.
    pub(crate) slices: VecDeque<Range<Vec<u8>>>,
    /// The ledger entries that they cover.
    pub(crate) entries: Vec<Entry>,
    /// Bytes that all compactions are expected to drop, and to write.
    pub(crate) garbage_bytes: u64,
    pub(crate) output_bytes: u64,
    /// Bytes to take from the allowance.
    pub(crate) unpaid_bytes: u64,
}

impl Plan {
    /// The free space that one compaction needs, if it reads at most `input_bytes_max`.
    pub(crate) fn space_needed(&self, input_bytes_max: u64) -> u64 {
        let input = self.output_bytes.saturating_add(self.garbage_bytes).max(1);
        (self.output_bytes as f64 * (input_bytes_max as f64 / input as f64).min(1.0)) as u64
    }
}

/// What a decision depends on.
pub(crate) struct Planner<'a> {
    pub(crate) files: &'a [File],
    /// Bytes that the files hold within a range.
    pub(crate) size_of: &'a dyn Fn(&Range<Vec<u8>>) -> u64,
    pub(crate) load: Load,
    pub(crate) allowance_bytes: u64,
    pub(crate) write_buffer_bytes: u64,
}

struct Candidate {
    range: Range<Vec<u8>>,
    garbage: Garbage,
    /// Indexes of the files that overlap the range.
    files: Vec<usize>,
}

impl Planner<'_> {
    /// Plans for ledger entries in key order; `None` if no compaction is worthwhile.
    pub(crate) fn plan(&self, entries: &[Entry]) -> Option<Plan> {
        let (least, allowance) = match self.load {
            Load::Busy => {
                let bytes = BUSY_MIN_BUFFERS * self.write_buffer_bytes;
                (Garbage { bytes, tombstones: u64::MAX }, 0)
            }
            Load::Idle | Load::DiskFull | Load::OverSizeLimit => (IDLE_MIN, self.allowance_bytes),
        };
        let unpaid = |cost: u64, garbage: Garbage| {
            cost.saturating_sub(garbage.bytes.saturating_mul(self.load.ratio()))
        };
        let mut candidates = self.candidates(entries);
        candidates.sort_by_cached_key(|one| unpaid(self.bytes_of(&one.files), one.garbage));
        // Candidates share files, so several may pay for a compaction that none pays for alone.
        let mut cost = self.stored_bytes().min(BASE_LEVEL_BUFFERS * self.write_buffer_bytes);
        let (mut garbage, mut counted, mut best) = (Garbage::default(), BTreeSet::new(), None);
        for (count, candidate) in (1..).zip(&candidates) {
            cost += self.bytes_of(candidate.files.iter().filter(|file| counted.insert(**file)));
            garbage = garbage.plus(candidate.garbage);
            if garbage.reaches(least) && unpaid(cost, garbage) <= allowance {
                best = Some((count, cost, garbage));
            }
        }
        let (count, cost, garbage) = best?;
        let ranges = self.join(candidates.into_iter().take(count).map(|one| one.range).collect());
        let is_covered = |(prefix, _): &&Entry| {
            let entry = range_of(prefix);
            ranges.iter().any(|range| range.start <= entry.start && entry.end <= range.end)
        };
        Some(Plan {
            entries: entries.iter().filter(is_covered).cloned().collect(),
            slices: ranges.iter().flat_map(|range| self.slices(range)).collect(),
            garbage_bytes: garbage.bytes,
            output_bytes: cost.saturating_sub(garbage.bytes),
            unpaid_bytes: unpaid(cost, garbage),
        })
    }

    fn stored_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    fn bytes_of<'i>(&self, files: impl IntoIterator<Item = &'i usize>) -> u64 {
        files.into_iter().map(|file| self.files[*file].bytes).sum()
    }

    fn candidates(&self, entries: &[Entry]) -> Vec<Candidate> {
        let rows: u64 = self.files.iter().map(|file| file.entries).sum();
        let tombstone_bytes = (self.stored_bytes() / rows.max(1)).max(TOMBSTONE_BYTES_MIN);
        let (mut candidates, mut section) = (Vec::new(), None);
        for (prefix, garbage) in entries {
            let range = range_of(prefix);
            let weight = garbage.bytes.max(garbage.tombstones.saturating_mul(tombstone_bytes));
            if weight.saturating_mul(self.load.ratio()) < (self.size_of)(&range) {
                continue;
            }
            let mut garbage = *garbage;
            if prefix.len() <= SECTION_BYTES {
                section = Some(prefix);
            } else if section.is_some_and(|section| prefix.starts_with(section)) {
                // A slot remains a candidate in case its section is too costly, but must not pay
                // a second time.
                garbage.bytes = 0;
            }
            let files = (0..self.files.len()).filter(|file| self.files[*file].overlaps(&range));
            candidates.push(Candidate { files: files.collect(), range, garbage });
        }
        candidates
    }

    fn join(&self, mut ranges: Vec<Range<Vec<u8>>>) -> Vec<Range<Vec<u8>>> {
        ranges.sort_by(|one, other| one.start.cmp(&other.start));
        let are_close = |between: Range<Vec<u8>>| {
            between.is_empty() || (self.size_of)(&between) < JOIN_BUFFERS * self.write_buffer_bytes
        };
        let mut joined: Vec<Range<Vec<u8>>> = Vec::new();
        for range in ranges {
            match joined.last_mut() {
                Some(last) if are_close(last.end.clone()..range.start.clone()) => {
                    last.end = range.end.max(last.end.clone());
                }
                _ => joined.push(range),
            }
        }
        joined
    }

    /// Splits a range between files of the last level, so that none is rewritten twice.
    fn slices(&self, range: &Range<Vec<u8>>) -> Vec<Range<Vec<u8>>> {
        let level = self.files.iter().map(|file| file.level).max().filter(|level| *level > 0);
        let mut files: Vec<&File> = self.files.iter().collect();
        files.retain(|file| Some(file.level) == level && range.contains(&file.last));
        files.sort_by_key(|file| &file.last);
        let (mut slices, mut start, mut bytes) = (Vec::new(), range.start.clone(), 0);
        for file in files {
            bytes += file.bytes;
            if bytes >= SLICE_BUFFERS * self.write_buffer_bytes {
                let next = [&file.last[..], &[0]].concat();
                slices.push(std::mem::replace(&mut start, next)..file.last.clone());
                bytes = 0;
            }
        }
        slices.push(start..range.end.clone());
        slices
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn prefix(tablet: u8, rest: &[u8]) -> Vec<u8> {
        [&[0, 0, 0, tablet, 0x20], rest].concat()
    }

    /// Plans for three tablets of 200 MiB, with one file for each slot and buffers of 1 MiB.
    fn plan(load: Load, allowance: u64, entries: &[(Vec<u8>, u64, u64)]) -> Option<Plan> {
        let file = |tablet, slot| File {
            first: prefix(tablet, &[0, slot, 1]),
            last: prefix(tablet, &[0, slot, 9]),
            level: 6,
            bytes: MIB,
            entries: 10_000,
        };
        let files: Vec<File> =
            (1..4).flat_map(|tablet| (0..200).map(move |slot| file(tablet, slot))).collect();
        let size_of = |range: &Range<Vec<u8>>| {
            files.iter().filter(|file| file.overlaps(range)).map(|file| file.bytes).sum()
        };
        let entry = |(prefix, mib, tombstones): &(Vec<u8>, u64, u64)| {
            (prefix.clone(), Garbage { bytes: mib * MIB, tombstones: *tombstones })
        };
        let (allowance_bytes, write_buffer_bytes) = (allowance * MIB, MIB);
        Planner { files: &files, size_of: &size_of, load, allowance_bytes, write_buffer_bytes }
            .plan(&entries.iter().map(entry).collect::<Vec<_>>())
    }

    #[test]
    fn the_share_of_garbage_that_is_tolerated_depends_on_the_load() {
        for (load, ignored, compacted) in
            [(Load::Busy, 99, 105), (Load::Idle, 49, 53), (Load::DiskFull, 12, 14)]
        {
            assert!(plan(load, 1000, &[(prefix(2, &[]), ignored, 0)]).is_none(), "{load:?}");
            let planned = plan(load, 0, &[(prefix(2, &[]), compacted, 0)]).unwrap();
            assert_eq!(planned.unpaid_bytes, 0, "{load:?}");
        }
    }

    #[test]
    fn tombstones_alone_are_compacted_only_when_idle_and_within_the_allowance() {
        let churn = [(prefix(2, &[]), 0, 5_000_000)];
        assert!(plan(Load::Busy, 1000, &churn).is_none());
        assert!(plan(Load::Idle, 200, &churn).is_none());
        assert_eq!(plan(Load::Idle, 1000, &churn).unwrap().unpaid_bytes, 208 * MIB);
    }

    #[test]
    fn one_emptied_key_is_compacted_without_its_section() {
        let slot = prefix(2, &[0, 7]);
        // The section is not a candidate in the first case, and too costly in the second.
        for in_section in [50_000, 5_000_000] {
            let entries = [(prefix(2, &[]), 0, in_section), (slot.clone(), 0, 50_000)];
            let planned = plan(Load::Idle, 20, &entries).unwrap();
            assert_eq!(planned.slices, [range_of(&slot)]);
            assert_eq!(planned.entries.len(), 1);
        }
    }

    #[test]
    fn neighbours_are_joined_and_slices_cover_each_file_once() {
        let emptied = |tablets: [u8; 2]| {
            let entries = tablets.map(|tablet| (prefix(tablet, &[]), 200, 0));
            Vec::from(plan(Load::Busy, 0, &entries).unwrap().slices)
        };
        let joined = emptied([1, 2]);
        assert_eq!(joined.len(), 400_usize.div_ceil(64));
        assert!(joined.is_sorted_by(|one, next| next.start == [&one.end[..], &[0]].concat()));
        let untouched = prefix(2, &[0, 100]);
        assert!(!emptied([1, 3]).iter().any(|slice| slice.contains(&untouched)));
    }
}
