//! An in-memory index that makes random draws from a large set or hash uniform.
//!
//! These types store no ranks, because that would slow every write. Instead, one scan cuts the
//! names into buckets of equal size. A draw picks a bucket and a position below twice that size,
//! reads the bucket, and starts again if the position is beyond its end (rejection sampling). Every
//! element thus has the same chance for as long as no bucket has doubled, whatever was added or
//! removed since the scan.
//!
//! The index holds only bucket boundaries, and elements are always read from the rows. An outdated
//! index can therefore bias a draw, but never return an element that does not exist. It is built
//! again when a draw finds an overfull bucket, when the size of the key has changed by an eighth,
//! and after a number of draws that pays for the scan.
//!
//! A draw reads about 80 rows. The indexes of a group take at most about 5 MiB on a replica, and as
//! much again on its leader. With more large keys in use than fit, each draw pays for a scan step.

use super::{Key, Txn};
use bytes::Bytes;
use flotilla_model::keys::behind;
use flotilla_model::keys::order::Span;
use std::collections::HashMap;
use std::io;

/// The elements per bucket, unless the boundaries would take too much memory.
const BUCKET_ELEMENTS_MIN: u64 = 32;
/// The memory for the boundaries of one key. Beyond it, neighbouring buckets are joined.
const BOUNDARY_BYTES_MAX: usize = 512 << 10;
/// The memory for each of the two generations of a cache.
const GENERATION_BYTES_MAX: usize = 2 << 20;
/// The elements that one command scans to build an index: a few milliseconds.
const STEP_ELEMENTS_MAX: usize = 16 << 10;
/// The bytes that it scans at most.
const STEP_BYTES_MAX: usize = 16 << 20;
/// An index is rebuilt after one draw per this many elements.
const ELEMENTS_PER_DRAW: u64 = 16;
/// A try succeeds about every second time, so this many failures mean that the index is outdated.
const TRIES_MAX: usize = 48;

type Field = (Bytes, Bytes);

/// Returns a random number below its argument.
pub(crate) type Below<'a> = &'a mut dyn FnMut(u64) -> u64;

/// Name ranges that held `size` elements each when they were scanned.
#[derive(Debug)]
struct Buckets {
    /// The lower bound of each bucket; the first is empty.
    starts: Vec<Bytes>,
    size: u64,
    /// The elements that the scan saw.
    elements: u64,
    /// The memory that `starts` takes.
    bytes: usize,
}

fn memory(name: &Bytes) -> usize {
    size_of::<Bytes>() + name.len()
}

impl Buckets {
    fn new() -> Buckets {
        Buckets { starts: vec![Bytes::new()], size: BUCKET_ELEMENTS_MIN, elements: 0, bytes: 0 }
    }

    /// Adds the element that follows `previous`.
    fn push(&mut self, previous: &[u8], name: &[u8]) {
        if self.elements > 0 && self.elements.is_multiple_of(self.size) {
            let common = previous.iter().zip(name).take_while(|(a, b)| a == b).count();
            let start = Bytes::copy_from_slice(&name[..name.len().min(common + 1)]);
            self.bytes += memory(&start);
            self.starts.push(start);
        }
        self.elements += 1;
        while self.bytes > BOUNDARY_BYTES_MAX {
            self.starts = std::mem::take(&mut self.starts).into_iter().step_by(2).collect();
            self.bytes = self.starts.iter().map(memory).sum();
            self.size *= 2;
        }
    }

    /// Draws an element, or returns `None` if the buckets no longer fit the key.
    fn draw(&self, txn: &Txn<'_>, key: &Key, below: Below<'_>) -> io::Result<Option<Field>> {
        let capacity = 2 * self.size;
        for _ in 0..TRIES_MAX {
            let (bucket, wanted) = (below(self.starts.len() as u64) as usize, below(capacity));
            let (start, end) = (self.starts[bucket].clone(), self.starts.get(bucket + 1).cloned());
            let mut drawn = None;
            for (position, field) in (0..).zip(txn.fields_in(key, Span { start, end })) {
                let field = field?;
                if position == capacity {
                    return Ok(None);
                }
                if position == wanted {
                    drawn = Some(field);
                }
            }
            if drawn.is_some() {
                return Ok(drawn);
            }
        }
        Ok(None)
    }
}

/// The index of one key.
#[derive(Debug, Default)]
pub(crate) struct SampleIndex {
    ready: Option<Buckets>,
    /// The draws from `ready`.
    draws: u64,
    /// The buckets of an unfinished scan, and the last name that it saw.
    building: Option<(Buckets, Bytes)>,
}

impl SampleIndex {
    /// Draws one of a key's `count` elements, or returns `None` if no index is ready yet. It scans
    /// one more step if that is needed and `may_scan` is set, and then clears the flag.
    pub(crate) fn draw(
        &mut self,
        txn: &Txn<'_>,
        (key, count): (&Key, u64),
        may_scan: &mut bool,
        below: Below<'_>,
    ) -> io::Result<Option<Field>> {
        loop {
            if !self.is_fresh(count) && std::mem::take(may_scan) {
                self.scan(txn, key)?;
            }
            let Some(ready) = &self.ready else { return Ok(None) };
            if let Some(drawn) = ready.draw(txn, key, below)? {
                self.draws += 1;
                return Ok(Some(drawn));
            }
            self.ready = None;
        }
    }

    fn is_fresh(&self, count: u64) -> bool {
        let fits = |ready: &Buckets| ready.elements.abs_diff(count) <= count / 8;
        self.ready.as_ref().is_some_and(fits) && self.draws <= count / ELEMENTS_PER_DRAW
    }

    /// A failed read keeps the progress. It is routine: a replica first tries each read without a
    /// snapshot, where every scan fails.
    fn scan(&mut self, txn: &Txn<'_>, key: &Key) -> io::Result<()> {
        let (mut buckets, mut last, start) = match self.building.take() {
            Some((buckets, last)) => (buckets, last.clone(), behind(&last)),
            None => (Buckets::new(), Bytes::new(), Bytes::new()),
        };
        let mut bytes = 0;
        for (seen, field) in txn.fields_in(key, Span { start, end: None }).enumerate() {
            if seen == STEP_ELEMENTS_MAX || bytes >= STEP_BYTES_MAX || field.is_err() {
                // A copy, because the name shares its buffer with stored rows.
                let last = Bytes::copy_from_slice(&last);
                self.building = (buckets.elements > 0).then_some((buckets, last));
                return field.map(drop);
            }
            let (name, value) = field?;
            bytes += name.len() + value.len();
            buckets.push(&last, &name);
            last = name;
        }
        (self.ready, self.draws) = (Some(buckets), 0);
        Ok(())
    }

    fn bytes(&self) -> usize {
        let building = self.building.as_ref().map(|(buckets, last)| buckets.bytes + last.len());
        let ready = self.ready.as_ref().map(|buckets| buckets.bytes);
        size_of::<SampleIndex>() + building.unwrap_or(0) + ready.unwrap_or(0)
    }
}

/// The indexes of the keys that were sampled last.
#[derive(Debug, Default)]
pub(crate) struct SampleIndexes {
    young: HashMap<Bytes, SampleIndex>,
    young_bytes: usize,
    old: HashMap<Bytes, SampleIndex>,
}

impl SampleIndexes {
    /// Runs `act` with the index of a key, which is empty if the key was not sampled recently.
    pub(crate) fn with<T>(&mut self, key: &[u8], act: impl FnOnce(&mut SampleIndex) -> T) -> T {
        let young = self.young.remove_entry(key);
        self.young_bytes -= young.as_ref().map_or(0, |(_, index)| key.len() + index.bytes());
        let known = young.or_else(|| self.old.remove_entry(key));
        let (key, mut index) =
            known.unwrap_or_else(|| (Bytes::copy_from_slice(key), SampleIndex::default()));
        let result = act(&mut index);
        if self.young_bytes >= GENERATION_BYTES_MAX {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
        self.young_bytes += key.len() + index.bytes();
        self.young.insert(key, index);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_joined_to_stay_within_their_memory() {
        let name = |number: u64| format!("{}{number:08}", "x".repeat(1000)).into_bytes();
        let mut buckets = Buckets::new();
        for number in 1..=40_000 {
            buckets.push(&name(number - 1), &name(number));
        }
        assert!(buckets.bytes <= BOUNDARY_BYTES_MAX && buckets.size > BUCKET_ELEMENTS_MIN);
        for (bucket, start) in (0..).zip(&buckets.starts).skip(1) {
            let last_before = bucket * buckets.size;
            assert!(name(last_before)[..] < start[..] && start[..] <= name(last_before + 1)[..]);
        }
    }

    #[test]
    fn the_cache_keeps_the_latest_keys_within_its_memory() {
        let mut cache = SampleIndexes::default();
        let key = |number: u8| vec![number; 100 << 10];
        for number in 0..100 {
            cache.with(&key(number), |index| index.draws = 7);
        }
        assert!(
            cache.young.len() + cache.old.len() <= 2 * (GENERATION_BYTES_MAX / (100 << 10) + 1)
        );
        assert_eq!(cache.with(&key(99), |index| index.draws), 7);
        assert_eq!(cache.with(&key(0), |index| index.draws), 0);
    }
}
