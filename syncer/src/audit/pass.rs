//! One audit pass over slots of a group: chooses the next request and records the findings. Pure:
//! the time and the replies are arguments.
//!
//! A slot that is equal in its first sample is done. The others are kept and sampled again while
//! the pass continues; when there are more than [`SUSPECTS_MAX`] of them, no new stripe starts.
//! Reading takes at most 1/[`PACE`] of the time.
//!
//! A slot that keeps changing for 4 samples is split into 64 buckets, and then into 4096.

use super::rule::{CellVerdict, Sides, Suspect};
use super::stripe::{SLOTS_MAX, Width};
use crate::wire::audit::Part;
use flotilla_base::backoff::Backoff;
use flotilla_group::inspect::digest::DigestSample;
use flotilla_group::inspect::digest::look::{BUCKETS_MAX, Cell, Cells};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::{Slot, SlotRange};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

/// After each sample, the pass pauses for `PACE - 1` times as long as the sample took.
const PACE: u32 = 10;
/// The approximate limit on cells that await another sample. Above it, no new cells are started.
const SUSPECTS_MAX: usize = 8192;
/// The pause between two samples of a slot that is changing. It doubles while nothing changes.
const SAMPLE_PAUSE: Duration = Duration::from_millis(500);
/// The longest pause between two samples of a slot.
const SAMPLE_PAUSE_MAX: Duration = Duration::from_secs(8);
/// A slot is undecided after this long and this many samples on one level. It must allow for idle
/// groups, which advance their watermark only every 30 s.
const UNDECIDED_AFTER: Duration = Duration::from_secs(90);
const UNDECIDED_AFTER_SAMPLES: u32 = 4;

/// A granularity at which slots are compared.
pub struct Level {
    /// The number of key buckets per slot.
    pub buckets: u16,
    /// The most slots in one request.
    pub slots: u16,
    /// A cell that has changed in this many samples is hot: it is split, or left undecided.
    pub changes: u32,
}

/// From slots as a whole to buckets of a few keys.
pub const LEVELS: [Level; 3] = [
    Level { buckets: 1, slots: SLOTS_MAX, changes: 3 },
    Level { buckets: 64, slots: 64, changes: 4 },
    Level { buckets: BUCKETS_MAX, slots: 1, changes: 6 },
];

/// A sample request for both sides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    pub cells: Cells,
    /// Index into [`LEVELS`].
    level: usize,
    /// The slots are sampled for the first time in this pass.
    fresh: bool,
}

/// The samples of both sides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SamplePair {
    /// The group time of the samples.
    pub at_ms: u64,
    /// Our group.
    pub ours: Vec<Part>,
    /// The groups of the peer that own the slots.
    pub theirs: Vec<Part>,
}

/// The audit's result for one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SlotVerdict {
    /// Both sides hold the same.
    Equal,
    /// The sides differ, and in-flight writes cannot explain it.
    Different,
    /// The slot is written too often to decide, or one side has not received the other's writes.
    Undecided,
}

/// What to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// Ask both sides.
    Ask(Request),
    /// Nothing before this time.
    Wait(Instant),
    /// Every slot is decided.
    Done,
}

/// A slot that needs another sample.
struct PendingSlot {
    level: usize,
    /// The slot has not been sampled on this level yet.
    fresh: bool,
    /// The buckets that have differed in every sample so far.
    cells: BTreeMap<u16, Suspect>,
    /// At least one bucket is hot.
    busy: bool,
    /// The number of samples on this level.
    samples: u32,
    /// The pause before the next sample, which grows while nothing changes.
    backoff: Backoff,
    due: Instant,
    began: Instant,
}

impl PendingSlot {
    fn new(level: usize, now: Instant) -> PendingSlot {
        let (cells, backoff) = (BTreeMap::new(), Backoff::new(SAMPLE_PAUSE, SAMPLE_PAUSE_MAX));
        PendingSlot {
            level,
            fresh: true,
            cells,
            busy: false,
            samples: 0,
            backoff,
            due: now,
            began: now,
        }
    }
}

/// The state of one pass.
pub struct Pass {
    clusters: (ClusterId, ClusterId),
    /// The slots that no stripe has reached yet.
    left: VecDeque<SlotRange>,
    width: Width,
    open: BTreeMap<Slot, PendingSlot>,
    seed: u64,
    ready: Instant,
}

impl Pass {
    /// A pass that compares `slots` between clusters `own` and `peer`. The seed determines which
    /// keys share a bucket.
    pub fn new(
        (own, peer): (ClusterId, ClusterId),
        slots: impl IntoIterator<Item = SlotRange>,
        seed: u64,
        now: Instant,
    ) -> Pass {
        Pass {
            clusters: (own, peer),
            left: slots.into_iter().collect(),
            width: Width::default(),
            open: BTreeMap::new(),
            seed,
            ready: now,
        }
    }

    /// What to do now.
    pub fn next(&self, now: Instant) -> Next {
        if self.left.is_empty() && self.open.is_empty() {
            return Next::Done;
        }
        if now < self.ready {
            return Next::Wait(self.ready);
        }
        let below_limit =
            self.open.values().map(|open| open.cells.len()).sum::<usize>() < SUSPECTS_MAX;
        let may = |open: &PendingSlot| !open.fresh || below_limit;
        let first = self.open.iter().find(|(_, open)| open.due <= now && may(open));
        if let Some((slot, open)) = first {
            return Next::Ask(self.again(*slot, open.level, now));
        }
        match self.left.front().filter(|_| below_limit) {
            Some(range) => {
                let last = range.last.0.min(range.first.0.saturating_add(self.width.slots() - 1));
                let slots = SlotRange { first: range.first, last: Slot(last) };
                Next::Ask(Request { cells: Cells::slots(slots), level: 0, fresh: true })
            }
            // Wait for the first slot that may be sampled. Slots held by the limit wait until those
            // are decided.
            None => {
                let waiting = self.open.values().filter(|open| may(open));
                Next::Wait(waiting.map(|open| open.due).min().unwrap_or(now + SAMPLE_PAUSE))
            }
        }
    }

    /// A request from `first` to the last slot on its level that is due and fits.
    fn again(&self, first: Slot, level: usize, now: Instant) -> Request {
        let most = self.width.slots().min(LEVELS[level].slots);
        let end = Slot(first.0.saturating_add(most - 1));
        let due = self.open.range(first..=end).rev();
        let mut due = due.filter(|(_, open)| open.level == level && open.due <= now);
        let slots = SlotRange { first, last: due.next().map_or(first, |(slot, _)| *slot) };
        let cells = Cells { slots, buckets: LEVELS[level].buckets, seed: self.seed };
        Request { cells, level, fresh: false }
    }

    /// Processes the samples for a request, and returns the slots that they decide. The error says
    /// why the samples are unusable.
    pub fn answered(
        &mut self,
        request: &Request,
        pair: &SamplePair,
        took: Duration,
        now: Instant,
    ) -> Result<Vec<(Slot, SlotVerdict)>, String> {
        self.ready = now + took * (PACE - 1);
        let slots = request.cells.slots;
        let (mut decided, mut last_samples) = (Vec::new(), None);
        for slot in (slots.first.0..=slots.last.0).map(Slot) {
            if !request.fresh && self.open.get(&slot).is_none_or(|o| o.level != request.level) {
                continue;
            }
            let sides = self.sides(slot, pair)?;
            // Thousands of slots share their samples.
            let samples = Some([sides.ours.1, sides.theirs.1].map(std::ptr::from_ref));
            if std::mem::replace(&mut last_samples, samples) != samples
                && let Some(reason) = sides.unfit()
            {
                return Err(reason);
            }
            let mut open = self.open.remove(&slot).unwrap_or_else(|| PendingSlot::new(0, now));
            match sample(&mut open, slot, &sides, now) {
                Some(found) => decided.push((slot, found)),
                None => drop(self.open.insert(slot, open)),
            }
        }
        if request.fresh {
            self.walked(slots);
        }
        self.resize(slots, pair, took);
        Ok(decided)
    }

    /// Records that a request got no sample. The next one is narrower.
    pub fn failed(&mut self) {
        self.width = self.width.after_failure();
    }

    /// The first slot that no stripe has reached yet.
    pub fn position(&self) -> Option<Slot> {
        self.left.front().map(|range| range.first)
    }

    /// Moves past a stripe.
    fn walked(&mut self, slots: SlotRange) {
        if let Some(range) = self.left.pop_front()
            && slots.last < range.last
        {
            let first = Slot(slots.last.0 + 1);
            self.left.push_front(SlotRange { first, last: range.last });
        }
    }

    /// Sizes the next request by the rows and the duration of this one.
    fn resize(&mut self, slots: SlotRange, pair: &SamplePair, took: Duration) {
        let rows = |parts: &[Part]| {
            let cells = parts.iter().flat_map(|part| part.sample.cells.values());
            cells.map(|cell| cell.rows).fold(0, u64::saturating_add)
        };
        let rows = rows(&pair.ours).max(rows(&pair.theirs));
        self.width = self.width.after(slots.last.0 - slots.first.0 + 1, rows, took);
    }

    fn sides<'s>(&self, slot: Slot, pair: &'s SamplePair) -> Result<Sides<'s>, String> {
        let of = |parts: &'s [Part], cluster| {
            let owner = parts.iter().find(|part| part.slots.contains(slot));
            let owner = owner.map(|part| (cluster, &part.sample));
            owner.ok_or_else(|| format!("slot {slot} has no group in cluster {cluster}"))
        };
        let (own, peer) = self.clusters;
        let (ours, theirs) = (of(&pair.ours, own)?, of(&pair.theirs, peer)?);
        Ok(Sides { at_ms: pair.at_ms, ours, theirs })
    }
}

/// All of `slots`, from `start` to the end and then from the beginning. A start outside of them
/// means the beginning.
pub fn rotated(slots: SlotRange, start: Slot) -> Vec<SlotRange> {
    if start == slots.first || !slots.contains(start) {
        return vec![slots];
    }
    vec![SlotRange { first: start, ..slots }, SlotRange { last: Slot(start.0 - 1), ..slots }]
}

/// Joins consecutive slots into ranges, and keeps their order.
pub fn ranges(slots: impl IntoIterator<Item = Slot>) -> Vec<SlotRange> {
    let mut ranges: Vec<SlotRange> = Vec::new();
    for slot in slots {
        match ranges.last_mut() {
            Some(range) if range.last.0 + 1 == slot.0 => range.last = slot,
            _ => ranges.push(SlotRange { first: slot, last: slot }),
        }
    }
    ranges
}

/// Processes another sample of a slot. Returns the result once the slot is decided.
fn sample(
    open: &mut PendingSlot,
    slot: Slot,
    sides: &Sides<'_>,
    now: Instant,
) -> Option<SlotVerdict> {
    let of = |sample: &DigestSample, bucket| {
        sample.cells.get(&(slot, bucket)).copied().unwrap_or_default()
    };
    let held = |bucket| -> [Cell; 2] { [of(sides.ours.1, bucket), of(sides.theirs.1, bucket)] };
    let level = &LEVELS[open.level];
    let mut changed = open.fresh;
    open.samples += 1;
    if open.fresh {
        open.began = now; // time spent queued does not count
    }
    if std::mem::replace(&mut open.fresh, false) {
        let all = (slot, 0)..=(slot, u16::MAX);
        let buckets = |sample: &DigestSample| {
            sample.cells.range(all.clone()).map(|((_, bucket), _)| *bucket).collect::<BTreeSet<_>>()
        };
        for bucket in buckets(sides.ours.1).union(&buckets(sides.theirs.1)) {
            let suspect = Suspect::of(held(*bucket), sides);
            open.cells.extend(suspect.map(|suspect| (*bucket, suspect)));
        }
    } else {
        let mut different = false;
        open.cells.retain(|bucket, suspect| match suspect.sample(held(*bucket), sides) {
            CellVerdict::Equal => false,
            CellVerdict::Different => {
                different = true;
                true
            }
            CellVerdict::Same => true,
            CellVerdict::Changed => {
                changed = true;
                open.busy |= suspect.changes >= level.changes;
                suspect.changes < level.changes
            }
        });
        if different {
            return Some(SlotVerdict::Different);
        }
    }
    if open.cells.is_empty() {
        if !open.busy {
            return Some(SlotVerdict::Equal);
        }
        if open.level + 1 == LEVELS.len() {
            return Some(SlotVerdict::Undecided);
        }
        *open = PendingSlot::new(open.level + 1, now);
        return None;
    }
    if open.samples >= UNDECIDED_AFTER_SAMPLES && now.duration_since(open.began) > UNDECIDED_AFTER {
        return Some(SlotVerdict::Undecided);
    }
    if changed {
        open.backoff.reset();
    }
    open.due = now + open.backoff.next_pause();
    None
}
