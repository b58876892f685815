//! The model of one namespace: which pair is written next, what the clients were told, and what
//! the accidents have destroyed. Times are milliseconds since 1970, and come as arguments.

use super::choice::Chooser;
use super::comparison::{Comparison, EQUALS_MODEL};
use super::pair::{Circumstances, Pair, Region};
use super::value::State;
use crate::checkers::Violation;
use crate::checkers::exactly_once::Outcome;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

const PAIRS_MAX: usize = 8000;
/// The writes to one pair. An exempt key has at most two to this power of outcomes.
pub(super) const WRITES_MAX: usize = 10;
/// Concurrent writes with a home. Each makes `cut-off apply` skip a key.
pub(super) const CONFLICTS_MAX: usize = 2;
/// The most phases for which a pair rests.
const REST_MAX: u32 = 4;
/// The pairs that are written again and again.
const BUSY_MAX: usize = 8;
/// The phase in which a retired pair wakes up.
const NEVER: u32 = u32::MAX;

/// Who may write a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// One region, which may change.
    Home,
    /// Every region.
    NoHome,
}

/// The port that a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Port {
    /// It writes in its own region, or refuses.
    Plain,
    /// It reads in its own region, which also holds each write that it acknowledges.
    Forwarding,
}

pub(super) struct Model {
    prefix: String,
    regions: Vec<String>,
    mode: Mode,
    chooser: Chooser,
    pub pairs: Vec<Pair>,
    /// For each pair, the phase from which it may be written.
    wakes: Vec<u32>,
    busy: Vec<usize>,
    phase: u32,
    /// The pairs that were written in this phase.
    written: BTreeSet<usize>,
    /// The pairs with a concurrent write, in a namespace with a home.
    conflicts: BTreeSet<usize>,
    /// What a region stored in these times is gone.
    losses: Vec<(Region, RangeInclusive<u64>)>,
}

impl Model {
    pub fn new(seed: u64, prefix: &str, regions: Vec<String>, mode: Mode, now_ms: u64) -> Model {
        Model {
            prefix: prefix.to_owned(),
            regions,
            mode,
            chooser: Chooser::new(SmallRng::seed_from_u64(seed), now_ms),
            pairs: Vec::new(),
            wakes: Vec::new(),
            busy: Vec::new(),
            phase: 0,
            written: BTreeSet::new(),
            conflicts: BTreeSet::new(),
            losses: Vec::new(),
        }
    }

    pub fn keys(&self, pair: usize) -> [String; 2] {
        ["a", "b"].map(|key| format!("{{{}:{pair}}}:{key}", self.prefix))
    }

    pub fn add_pair(&mut self) -> usize {
        self.pairs.push(Pair::default());
        self.wakes.push(self.phase);
        self.pairs.len() - 1
    }

    fn is_awake(&self, pair: usize) -> bool {
        let history = &self.pairs[pair];
        self.wakes[pair] <= self.phase && !history.is_open() && history.writes.len() < WRITES_MAX
    }

    /// Whether every region has shown every write of a pair.
    pub fn is_everywhere(&self, pair: usize) -> bool {
        self.pairs[pair].writes.iter().all(|it| it.copies.len() == self.regions.len())
    }

    /// The pair to write next: a busy one, one that has rested, or a new one.
    pub fn pick(&mut self) -> Option<usize> {
        let mut pool = match self.chooser.rng.random_range(0..10) {
            0 => Vec::new(),
            1..4 if !self.busy.is_empty() => self.busy.clone(),
            _ => Vec::from_iter(0..self.pairs.len()),
        };
        pool.retain(|pair| self.is_awake(*pair));
        pool.choose(&mut self.chooser.rng).copied().or_else(|| match self.pairs.last() {
            Some(last) if last.writes.is_empty() => Some(self.pairs.len() - 1),
            _ => (self.pairs.len() < PAIRS_MAX).then(|| self.add_pair()),
        })
    }

    /// Records what a region showed at some time of `during`. Returns how many writes that takes.
    pub fn observe(
        &mut self,
        (pair, region): (usize, Region),
        seen: &State,
        during: RangeInclusive<u64>,
    ) -> Option<usize> {
        let progress = self.pairs[pair].progress(region, seen)?;
        // A rewind to an older copy brings an earlier state back, which proves no destroyed write.
        let may_be_rewound = self.mode == Mode::Home
            && !self.losses.is_empty()
            && (0..progress).any(|writes| self.pairs[pair].state(writes) == seen);
        if self.is_intact(region, &during) {
            let writes = self.pairs[pair].writes[..progress].iter_mut();
            for write in writes.take_while(|it| !(may_be_rewound && it.copies.is_empty())) {
                write.copies.entry(region).or_insert(*during.end());
            }
        }
        Some(progress)
    }

    fn is_intact(&self, region: Region, during: &RangeInclusive<u64>) -> bool {
        self.losses.iter().all(|(loser, lost)| {
            *loser != region || during.end() < lost.start() || lost.end() < during.start()
        })
    }

    /// Chooses a write for a region that shows the first `progress` writes of a pair, if there may
    /// be one. Its outcome is unknown until [`Model::finish`].
    pub fn begin(
        &mut self,
        (pair, region): (usize, Region),
        (progress, port): (usize, Port),
        now_ms: u64,
    ) -> Option<Vec<Vec<String>>> {
        if !self.is_awake(pair) {
            return None;
        }
        let history = &self.pairs[pair];
        let (state, number) = (history.state(progress), history.writes.len());
        let change = match self.mode {
            Mode::NoHome if history.may_lack_hidden_write(region) => return None,
            _ if progress == number => self.chooser.change(state, number, now_ms),
            Mode::NoHome if history.writes[progress..].iter().all(|it| it.change.merges) => {
                self.chooser.addition(state, number).filter(|it| it.merges)?
            }
            Mode::Home if port == Port::Plain && self.conflicts.len() < CONFLICTS_MAX => {
                let change = self.chooser.addition(state, number)?;
                self.conflicts.insert(pair).then_some(change)?
            }
            Mode::NoHome | Mode::Home => return None,
        };
        let keys = self.keys(pair);
        let commands = change.ops.iter().map(|op| op.command(&keys)).collect();
        self.pairs[pair].send(change, region, now_ms);
        Some(commands)
    }

    /// Records the outcome of the pair's last write.
    pub fn finish(&mut self, pair: usize, outcome: Outcome, now_ms: u64) {
        let mut write = self.pairs[pair].writes.pop().expect("a write has begun");
        match outcome {
            Outcome::Refused => {
                self.conflicts.remove(&pair);
                return;
            }
            Outcome::Acknowledged(_) => {
                write.is_acknowledged = true;
                if self.is_intact(write.region, &(write.sent_ms..=now_ms)) {
                    write.copies.insert(write.region, now_ms);
                }
            }
            Outcome::Unknown | Outcome::Unexpected => {}
        }
        self.pairs[pair].writes.push(write);
        self.written.insert(pair);
        self.schedule(pair);
    }

    /// A pair that was written stays busy, rests for some phases, or is retired.
    fn schedule(&mut self, pair: usize) {
        self.busy.retain(|it| *it != pair);
        let rng = &mut self.chooser.rng;
        match rng.random_range(0..10) {
            _ if self.conflicts.contains(&pair) => self.wakes[pair] = NEVER,
            0..5 => self.busy.push(pair),
            5..9 => self.wakes[pair] = self.phase + rng.random_range(1..=REST_MAX),
            _ => self.wakes[pair] = NEVER,
        }
        if self.busy.len() > BUSY_MAX {
            self.busy.remove(0);
        }
    }

    /// Retires some of the pairs that the phase has written.
    pub fn end_phase(&mut self) {
        for pair in std::mem::take(&mut self.written) {
            if self.chooser.rng.random_ratio(1, 8) {
                self.wakes[pair] = NEVER;
            }
        }
        self.phase += 1;
    }

    /// The pairs that were written in this phase, and whose last write only this region holds.
    pub fn unreplicated(&self, region: Region) -> usize {
        let last = self.written.iter().filter_map(|pair| self.pairs[*pair].writes.last());
        last.filter(|write| write.copies.keys().eq([&region])).count()
    }

    /// The pairs with an acknowledged write that a region has not shown yet. If there are more than
    /// `most`, the ones of this phase come first.
    pub fn missing_in(&mut self, region: Region, most: usize) -> Vec<usize> {
        let missing = (0..self.pairs.len()).filter(|pair| self.pairs[*pair].is_missing_in(region));
        let (recent, older): (Vec<_>, Vec<_>) = missing.partition(|it| self.written.contains(it));
        let (rng, most) = (&mut self.chooser.rng, most.min(self.pairs.len()));
        let mut chosen = recent.into_iter().sample(rng, most);
        chosen.extend(older.into_iter().sample(rng, most - chosen.len()));
        chosen
    }

    /// What a region stored in this time is gone, with any cut-off file that it kept.
    pub fn lose(&mut self, region: Region, lost: RangeInclusive<u64>) {
        for write in self.pairs.iter_mut().flat_map(|pair| &mut pair.writes) {
            let is_lost = write.copies.get(&region).is_some_and(|at| lost.contains(at));
            if is_lost {
                write.copies.remove(&region);
            }
        }
        self.suspect_removals(|origin, sent_ms| origin == region && lost.contains(&sent_ms));
        self.losses.push((region, lost));
    }

    /// Each write up to this time that has an intact copy is now in every region, or in a cut-off
    /// file that is kept. No later accident excuses its loss.
    pub fn secure(&mut self, until_ms: u64) {
        for write in self.pairs.iter_mut().flat_map(|pair| &mut pair.writes) {
            write.is_secured |= write.copies.values().any(|at| *at <= until_ms);
        }
    }

    /// A region has fenced one that has fenced it too.
    pub fn fence_each_other(&mut self, region: Region) {
        self.suspect_removals(|origin, _| origin == region);
    }

    fn suspect_removals(&mut self, is_meant: impl Fn(Region, u64) -> bool) {
        for pair in self.pairs.iter_mut().filter(|_| self.mode == Mode::NoHome) {
            // A removal takes with it the earlier writes that only its region had.
            let writes = pair.writes.iter_mut().rev();
            let writes = writes.filter(|it| !it.is_secured && is_meant(it.region, it.sent_ms));
            for write in writes.skip_while(|it| !it.change.removes()) {
                write.may_be_collected = true;
            }
        }
    }

    /// `seen` has the state of every pair for each region, and `skipped` the keys that
    /// `cut-off apply` has named.
    pub fn compare(&self, seen: &[Vec<State>], skipped: &BTreeSet<String>) -> Comparison {
        let mut result = Comparison::default();
        for (number, pair) in self.pairs.iter().enumerate() {
            let ops = || pair.writes.iter().flat_map(|write| &write.change.ops);
            result.keys += (0..2).filter(|key| ops().any(|op| op.touches(*key))).count() as u64;
            result.unknown += u64::from(pair.is_open());
            result.writes += pair.writes.len() as u64 - u64::from(pair.is_open());
            let skipped = self.keys(number).map(|key| skipped.contains(&key));
            let known = Circumstances { regions: self.regions.len(), skipped };
            let states = Vec::from_iter(seen.iter().map(|region| &region[number]));
            let agree = states.iter().all(|state| *state == states[0]);
            match pair.explain(states[0], known).filter(|_| agree) {
                Some(cases) => {
                    cases
                        .into_iter()
                        .flatten()
                        .for_each(|it| *result.exempt.entry(it).or_default() += 1);
                }
                None => result.violations.push(self.violation(number, &states, skipped)),
            }
        }
        result
    }

    fn violation(&self, number: usize, states: &[&State], skipped: [bool; 2]) -> Violation {
        let (pair, keys) = (&self.pairs[number], self.keys(number));
        let expected = pair.state(pair.writes.len());
        let mut lines = vec![format!("{keys:?} should be {expected:?} (skipped: {skipped:?})")];
        for (region, state) in self.regions.iter().zip(states) {
            lines.push(format!("{region} has {state:?}"));
        }
        for write in &pair.writes {
            let commands = write.change.ops.iter().map(|op| op.command(&keys).join(" "));
            let outcome = if write.is_acknowledged { "acknowledged" } else { "unknown" };
            let holders = Vec::from_iter(write.copies.keys().map(|it| &self.regions[*it]));
            lines.push(format!(
                "at {:.3} s, {outcome} in {}, held by {holders:?}: {}",
                write.sent_ms.saturating_sub(self.chooser.began_ms) as f64 / 1000.0,
                self.regions[write.region],
                Vec::from_iter(commands).join("; ")
            ));
        }
        Violation { invariant: EQUALS_MODEL, what: lines.join("\n      ") }
    }
}
