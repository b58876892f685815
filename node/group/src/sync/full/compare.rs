//! Digest comparison for full sync: finds the rows that one cluster must send to another.
//!
//! A state digest covers everything that a CRDT join reads, visible or not, including element and
//! key tombstones, type registers and per-cluster counter totals. If two groups have the same
//! digest for a row range, joining them changes nothing there, so none of its rows are sent. If
//! they differ only in what one has already garbage-collected, the rows are sent needlessly but
//! change nothing. Element counts and GC horizons are local to each cluster and are not covered.
//!
//! The source computes a digest per row range ([`states`]), and the target finds the ranges whose
//! digests differ ([`differing`]). The source lists the keys of those ranges ([`key_states`]), and
//! the target picks the ones it needs ([`wanted_of`]). A row range (`RowRange`) is a slot, or part
//! of a slot with many rows, so a large slot or key does not make any step larger.

use bytes::Bytes;
use flotilla_eval::Mix;
use flotilla_model::full_state::{Resume, RowRange, Unit, Units};
use flotilla_model::view::Rows;
use flotilla_model::{Effect, Head, encode_element, encode_head};
use flotilla_topology::slot::{Slot, SlotRange};
use std::io;

/// Seed of state digests.
const SEED: u64 = 0x5374_6174;
/// Seed of the hashes that identify keys.
const KEY_SEED: u64 = 0x4B65_7973;
/// Maximum number of its own rows that a target scans for one comparison, whatever the request
/// says.
const SCAN_ROWS_MAX: u64 = 1 << 17;

/// Limits on how much the source scans in one step.
#[derive(Debug, Clone, Copy)]
pub struct Step {
    /// Maximum number of slots.
    pub slots: u16,
    /// Maximum number of rows in one range. A larger slot is split into several ranges.
    pub stretch_rows: u64,
    /// Maximum number of rows in total.
    pub rows: u64,
    /// Maximum size of those rows. The last row may exceed it.
    pub bytes: usize,
}

impl Step {
    /// The default, which takes some tens of milliseconds of CPU time.
    pub const USUAL: Step =
        Step { slots: 2048, stretch_rows: 4096, rows: 32 << 10, bytes: 32 << 20 };
}

/// The hash that identifies a key in comparisons.
pub fn key_hash(key: &[u8]) -> u64 {
    let mut mix = Mix::new(KEY_SEED);
    mix.bytes(key);
    mix.finish()
}

/// A row's contribution to a state digest, and its size.
fn row_digest(effect: &Effect) -> (u64, usize) {
    let mut mix = Mix::new(SEED);
    mix.bytes(effect.key());
    let value = match effect {
        Effect::Head { head, .. } => encode_head(&Head { forgotten: 0, ..head.clone() }),
        Effect::Element { ty, name, element, .. } => {
            mix.number(u64::from(ty.number()));
            mix.bytes(name);
            encode_element(element)
        }
    };
    mix.bytes(&value);
    (mix.finish(), effect.key().len() + value.len())
}

/// The slot, key and digest of each row in these slots, in order.
pub fn row_digests(
    rows: &dyn Rows,
    slots: SlotRange,
) -> impl Iterator<Item = io::Result<(Slot, Bytes, u64)>> + '_ {
    let units = Units::new(rows, slots, &Resume::at(slots), 0);
    units.map(|unit| unit.map(|Unit { slot, key, effect, .. }| (slot, key, row_digest(&effect).0)))
}

/// The state digest of a row range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeDigest {
    /// The row range.
    pub stretch: RowRange,
    /// The sum of the digests of its rows.
    pub sum: u64,
    /// The number of rows.
    pub rows: u64,
}

/// The state digests that one step has computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct States {
    /// One digest for each row range, in order.
    pub states: Vec<RangeDigest>,
    /// The slot, or rest of a slot, at which the next step starts. `None` after the last step.
    pub next: Option<RowRange>,
}

/// Accumulates row digests into one digest for each row range.
struct RangeDigester {
    digests: Vec<RangeDigest>,
    now: RangeDigest,
    /// Whether empty ranges are reported too.
    all: bool,
    /// The rows of this step, and their size.
    rows: u64,
    bytes: usize,
}

impl RangeDigester {
    fn new(first: RowRange, all: bool) -> RangeDigester {
        RangeDigester {
            digests: Vec::new(),
            now: RangeDigest { stretch: first, sum: 0, rows: 0 },
            all,
            rows: 0,
            bytes: 0,
        }
    }

    fn begin(&mut self, stretch: RowRange) {
        let ended = std::mem::replace(&mut self.now, RangeDigest { stretch, sum: 0, rows: 0 });
        if ended.rows > 0 || self.all {
            self.digests.push(ended);
        }
    }

    fn advance_to(&mut self, slot: Slot) {
        while self.now.stretch.slot < slot {
            self.begin(RowRange::of_slot(Slot(self.now.stretch.slot.0 + 1)));
        }
    }

    /// Adds rows until the step is full, and returns whether it is. The current range then has the
    /// rows that are left.
    fn fill(&mut self, units: Units<'_>, step: &Step) -> io::Result<bool> {
        for unit in units {
            let unit = unit?;
            let (digest, size) = row_digest(&unit.effect);
            self.advance_to(unit.slot);
            self.now.sum = self.now.sum.wrapping_add(digest);
            self.now.rows += 1;
            (self.rows, self.bytes) = (self.rows + 1, self.bytes + size);
            let full = self.rows >= step.rows || self.bytes >= step.bytes;
            if full || self.now.rows >= step.stretch_rows {
                self.split(unit.next);
            }
            if full {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Ends the current range at `place`, and starts another for its rest.
    fn split(&mut self, place: Resume) {
        let slot = self.now.stretch.slot;
        let to = self.now.stretch.to.replace(place.clone());
        self.begin(RowRange { slot, from: Some(place), to });
    }

    fn end(mut self, last: Slot) -> Vec<RangeDigest> {
        self.advance_to(last);
        self.begin(RowRange::of_slot(last)); // flushes the last range
        self.digests
    }
}

/// Computes one step's state digests of `slots`, starting at `from` in the first slot. Empty ranges
/// are included only if `all` is set.
pub fn states(
    rows: &dyn Rows,
    slots: SlotRange,
    from: Option<Resume>,
    all: bool,
    step: &Step,
) -> io::Result<States> {
    let last = Slot(slots.last.0.min(slots.first.0.saturating_add(step.slots - 1)));
    let within = SlotRange { first: slots.first, last };
    let first = RowRange { slot: slots.first, from, to: None };
    let begin = first.begin();
    let mut digester = RangeDigester::new(first, all);
    if digester.fill(Units::new(rows, within, &begin, 0), step)? {
        return Ok(States { states: digester.digests, next: Some(digester.now.stretch) });
    }
    let next = (last < slots.last).then(|| RowRange::of_slot(Slot(last.0 + 1)));
    Ok(States { states: digester.end(last), next })
}

/// Computes one step's state digests of these ranges, including empty ones. Also returns the ranges
/// that are left.
pub fn states_of(
    rows: &dyn Rows,
    ranges: &[RowRange],
    step: &Step,
) -> io::Result<(Vec<RangeDigest>, Vec<RowRange>)> {
    let mut ranges = ranges.iter().cloned();
    let Some(first) = ranges.next() else { return Ok((Vec::new(), Vec::new())) };
    let mut digester = RangeDigester::new(first, true);
    while !digester.fill(Units::of(rows, &digester.now.stretch, 0), step)? {
        let Some(next) = ranges.next() else {
            digester.digests.push(digester.now);
            return Ok((digester.digests, Vec::new()));
        };
        digester.begin(next);
    }
    Ok((digester.digests, std::iter::once(digester.now.stretch).chain(ranges).collect()))
}

/// A row range whose digest differs at the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Different {
    /// The index of the range in the source's list.
    pub at: usize,
    /// The range is empty at the target, so its keys need not be compared.
    pub empty: bool,
}

/// The ranges among `theirs` whose digest differs from the local one.
pub fn differing(rows: &dyn Rows, theirs: &[RangeDigest]) -> io::Result<Vec<Different>> {
    let mut different = Vec::new();
    let mut left = SCAN_ROWS_MAX;
    for (at, state) in theirs.iter().enumerate() {
        // One row more than the source has is enough to prove a difference.
        let most = state.rows.saturating_add(1);
        if most > left {
            different.push(Different { at, empty: false });
            continue;
        }
        let (mut sum, mut count) = (0u64, 0);
        for unit in Units::of(rows, &state.stretch, 0).take(most as usize) {
            sum = sum.wrapping_add(row_digest(&unit?.effect).0);
            count += 1;
        }
        left -= count;
        if (sum, count) != (state.sum, state.rows) {
            different.push(Different { at, empty: count == 0 });
        }
    }
    Ok(different)
}

/// The state digest of a key's rows within one row range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyState {
    /// The hash of the key.
    pub key: u64,
    /// The sum of the digests of its rows.
    pub sum: u64,
}

/// The state digests of the keys in a row range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeKeys {
    /// The row range.
    pub stretch: RowRange,
    /// Ordered by key hash.
    pub keys: Vec<KeyState>,
}

/// The state digests of the keys in a row range, ordered by key hash. Each scanned row is
/// subtracted from the budget `left`. Returns `None` if the budget runs out.
pub fn key_states(
    rows: &dyn Rows,
    stretch: &RowRange,
    left: &mut u64,
) -> io::Result<Option<Vec<KeyState>>> {
    let mut states: Vec<KeyState> = Vec::new();
    let mut last: Option<Bytes> = None;
    for unit in Units::of(rows, stretch, 0) {
        let unit = unit?;
        let Some(rest) = left.checked_sub(1) else { return Ok(None) };
        *left = rest;
        let (digest, _) = row_digest(&unit.effect);
        match states.last_mut().filter(|_| last.as_ref() == Some(&unit.key)) {
            Some(state) => state.sum = state.sum.wrapping_add(digest),
            None => states.push(KeyState { key: key_hash(&unit.key), sum: digest }),
        }
        last = Some(unit.key);
    }
    states.sort_unstable();
    Ok(Some(states))
}

/// The rows of a range that the source must send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    /// The row range.
    pub stretch: RowRange,
    /// The sorted hashes of the wanted keys, or `None` for all keys.
    pub keys: Option<Vec<u64>>,
}

impl Wanted {
    /// Requests the whole range.
    pub fn all(stretch: RowRange) -> Wanted {
        Wanted { stretch, keys: None }
    }

    /// Whether the rows of this key are wanted.
    pub fn has(&self, key: &[u8]) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.binary_search(&key_hash(key)).is_ok())
    }
}

/// The rows that a target needs, given the source's key digests. Ranges without a difference are
/// omitted.
pub fn wanted_of(rows: &dyn Rows, theirs: &[RangeKeys]) -> io::Result<Vec<Wanted>> {
    let mut wanted = Vec::new();
    let mut left = SCAN_ROWS_MAX;
    for RangeKeys { stretch, keys } in theirs {
        let Some(ours) = key_states(rows, stretch, &mut left)? else {
            wanted.push(Wanted::all(stretch.clone()));
            continue;
        };
        let differs = |state: &&KeyState| ours.binary_search(state).is_err();
        let keys: Vec<u64> = keys.iter().filter(differs).map(|state| state.key).collect();
        if !keys.is_empty() {
            wanted.push(Wanted { stretch: stretch.clone(), keys: Some(keys) });
        }
    }
    Ok(wanted)
}

#[cfg(test)]
mod tests;
