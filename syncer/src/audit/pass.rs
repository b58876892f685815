//! One audit pass over slots of a group: chooses the next request and records the findings. Pure:
//! the time and the replies are arguments.
//!
//! A slot that is equal in its first sample is done. The others are kept and sampled again while
//! the pass continues; when there are more than [`SUSPECTS_MAX`] of them, no new stripe starts.
//! Reading takes at most 1/[`PACE`] of the time.

use super::rule::{Sides, Suspect, Verdict};
use super::stripe::{SLOTS_MAX, Width};
use crate::wire::audit::Part;
use flotilla_base::backoff::Backoff;
use flotilla_group::inspect::digest::Look;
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
const LOOK_PAUSE: Duration = Duration::from_millis(500);
/// The longest pause between two samples of a slot.
const LOOK_PAUSE_MAX: Duration = Duration::from_secs(8);
/// A slot is undecided after this long and this many samples on one level. It must allow for idle
/// groups, which advance their watermark only every 30 s.
const PATIENCE: Duration = Duration::from_secs(90);
const PATIENCE_LOOKS: u32 = 4;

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
pub struct Question {
    pub cells: Cells,
    /// Index into [`LEVELS`].
    level: usize,
    /// The slots are sampled for the first time in this pass.
    fresh: bool,
}

/// The samples of both sides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    /// The group time of the samples.
    pub at_ms: u64,
    /// Our group.
    pub ours: Vec<Part>,
    /// The groups of the peer that own the slots.
    pub theirs: Vec<Part>,
}

/// The audit's result for one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Found {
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
    Ask(Question),
    /// Nothing before this time.
    Wait(Instant),
    /// Every slot is decided.
    Done,
}

/// A slot that needs another sample.
struct Open {
    level: usize,
    /// The slot has not been sampled on this level yet.
    fresh: bool,
    /// The buckets that have differed in every sample so far.
    cells: BTreeMap<u16, Suspect>,
    /// At least one bucket is hot.
    busy: bool,
    /// The number of samples on this level.
    looks: u32,
    /// The pause before the next sample, which grows while nothing changes.
    backoff: Backoff,
    due: Instant,
    began: Instant,
}

impl Open {
    fn new(level: usize, now: Instant) -> Open {
        let (cells, backoff) = (BTreeMap::new(), Backoff::new(LOOK_PAUSE, LOOK_PAUSE_MAX));
        Open { level, fresh: true, cells, busy: false, looks: 0, backoff, due: now, began: now }
    }
}

/// The state of one pass.
pub struct Pass {
    clusters: (ClusterId, ClusterId),
    /// The slots that no stripe has reached yet.
    left: VecDeque<SlotRange>,
    width: Width,
    open: BTreeMap<Slot, Open>,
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
        let room = self.open.values().map(|open| open.cells.len()).sum::<usize>() < SUSPECTS_MAX;
        let may = |open: &Open| !open.fresh || room;
        let first = self.open.iter().find(|(_, open)| open.due <= now && may(open));
        if let Some((slot, open)) = first {
            return Next::Ask(self.again(*slot, open.level, now));
        }
        match self.left.front().filter(|_| room) {
            Some(range) => {
                let last = range.last.0.min(range.first.0.saturating_add(self.width.slots() - 1));
                let slots = SlotRange { first: range.first, last: Slot(last) };
                Next::Ask(Question { cells: Cells::slots(slots), level: 0, fresh: true })
            }
            // Wait for the first slot that may be sampled. Slots held by the limit wait until those
            // are decided.
            None => {
                let waiting = self.open.values().filter(|open| may(open));
                Next::Wait(waiting.map(|open| open.due).min().unwrap_or(now + LOOK_PAUSE))
            }
        }
    }

    /// A request from `first` to the last slot on its level that is due and fits.
    fn again(&self, first: Slot, level: usize, now: Instant) -> Question {
        let most = if level == 0 { self.width.slots() } else { LEVELS[level].slots };
        let end = Slot(first.0.saturating_add(most - 1));
        let due = self.open.range(first..=end).rev();
        let mut due = due.filter(|(_, open)| open.level == level && open.due <= now);
        let slots = SlotRange { first, last: due.next().map_or(first, |(slot, _)| *slot) };
        let cells = Cells { slots, buckets: LEVELS[level].buckets, seed: self.seed };
        Question { cells, level, fresh: false }
    }

    /// Processes the samples for a request, and returns the slots that they decide. The error says
    /// why the samples are unusable.
    pub fn answered(
        &mut self,
        question: &Question,
        seen: &Seen,
        took: Duration,
        now: Instant,
    ) -> Result<Vec<(Slot, Found)>, String> {
        self.ready = now + took * (PACE - 1);
        let slots = question.cells.slots;
        let mut decided = Vec::new();
        for slot in (slots.first.0..=slots.last.0).map(Slot) {
            if !question.fresh && self.open.get(&slot).is_none_or(|o| o.level != question.level) {
                continue;
            }
            let sides = self.sides(slot, seen)?;
            if let Some(reason) = sides.unfit() {
                return Err(reason);
            }
            let mut open = self.open.remove(&slot).unwrap_or_else(|| Open::new(0, now));
            match look(&mut open, slot, &sides, now) {
                Some(found) => decided.push((slot, found)),
                None => drop(self.open.insert(slot, open)),
            }
        }
        if question.fresh {
            self.walked(slots, seen);
        }
        Ok(decided)
    }

    /// Moves past a stripe, and sizes the next one by this one's row count.
    fn walked(&mut self, slots: SlotRange, seen: &Seen) {
        if let Some(range) = self.left.pop_front()
            && slots.last < range.last
        {
            let first = Slot(slots.last.0 + 1);
            self.left.push_front(SlotRange { first, last: range.last });
        }
        let rows = |parts: &[Part]| {
            let cells = parts.iter().flat_map(|part| part.look.cells.values());
            cells.map(|cell| cell.rows).fold(0, u64::saturating_add)
        };
        self.width = self.width.after(rows(&seen.ours).max(rows(&seen.theirs)));
    }

    fn sides<'s>(&self, slot: Slot, seen: &'s Seen) -> Result<Sides<'s>, String> {
        let of = |parts: &'s [Part], cluster| {
            let owner = parts.iter().find(|part| part.slots.contains(slot));
            let owner = owner.map(|part| (cluster, &part.look));
            owner.ok_or_else(|| format!("slot {slot} has no group in cluster {cluster}"))
        };
        let (own, peer) = self.clusters;
        let (ours, theirs) = (of(&seen.ours, own)?, of(&seen.theirs, peer)?);
        Ok(Sides { at_ms: seen.at_ms, ours, theirs })
    }
}

/// Processes another sample of a slot. Returns the result once the slot is decided.
fn look(open: &mut Open, slot: Slot, sides: &Sides<'_>, now: Instant) -> Option<Found> {
    let of = |look: &Look, bucket| look.cells.get(&(slot, bucket)).copied().unwrap_or_default();
    let held = |bucket| -> [Cell; 2] { [of(sides.ours.1, bucket), of(sides.theirs.1, bucket)] };
    let level = &LEVELS[open.level];
    let mut news = open.fresh;
    open.looks += 1;
    if open.fresh {
        open.began = now; // time spent queued does not count
    }
    if std::mem::replace(&mut open.fresh, false) {
        let all = (slot, 0)..=(slot, u16::MAX);
        let buckets = |look: &Look| {
            look.cells.range(all.clone()).map(|((_, bucket), _)| *bucket).collect::<BTreeSet<_>>()
        };
        for bucket in buckets(sides.ours.1).union(&buckets(sides.theirs.1)) {
            let suspect = Suspect::of(held(*bucket), sides);
            open.cells.extend(suspect.map(|suspect| (*bucket, suspect)));
        }
    } else {
        let mut different = false;
        open.cells.retain(|bucket, suspect| match suspect.look(held(*bucket), sides) {
            Verdict::Equal => false,
            Verdict::Different => {
                different = true;
                true
            }
            Verdict::Same => true,
            Verdict::Changed => {
                news = true;
                open.busy |= suspect.changes >= level.changes;
                suspect.changes < level.changes
            }
        });
        if different {
            return Some(Found::Different);
        }
    }
    if open.cells.is_empty() {
        if !open.busy {
            return Some(Found::Equal);
        }
        if open.level + 1 == LEVELS.len() {
            return Some(Found::Undecided);
        }
        *open = Open::new(open.level + 1, now);
        return None;
    }
    if open.looks >= PATIENCE_LOOKS && now.duration_since(open.began) > PATIENCE {
        return Some(Found::Undecided);
    }
    if news {
        open.backoff.reset();
    }
    open.due = now + open.backoff.next_pause();
    None
}
