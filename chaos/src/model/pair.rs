//! The writes to one pair of keys, the regions that are known to hold them, and the states that
//! they allow.

use super::choice::Change;
use super::comparison::Exemption;
use super::value::{State, after};
use std::collections::{BTreeMap, BTreeSet};

/// A region's index in its namespace.
pub(super) type Region = usize;

static EMPTY: State = [None, None];

/// A write that was not refused.
#[derive(Debug, Clone)]
pub(super) struct Write {
    pub change: Change,
    /// Where its client sent it.
    pub region: Region,
    pub sent_ms: u64,
    /// Otherwise it is in flight, or its outcome is unknown.
    pub is_acknowledged: bool,
    /// The regions whose intact copy or cut-off file has it, each with the time of the evidence.
    pub copies: BTreeMap<Region, u64>,
    /// It has outlasted a recovery, so every region or a cut-off file has it.
    pub is_secured: bool,
    /// Tombstones that this write has made, or that hide it, may have been collected although a
    /// region lacked them.
    pub may_be_collected: bool,
    /// The state after this write and all before it.
    pub state: State,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Pair {
    pub writes: Vec<Write>,
}

/// What the comparison knows of a pair, besides its writes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Circumstances {
    pub regions: usize,
    /// The keys that `cut-off apply` has named as skipped.
    pub skipped: [bool; 2],
}

impl Pair {
    /// The state after so many writes.
    pub fn state(&self, writes: usize) -> &State {
        writes.checked_sub(1).map_or(&EMPTY, |last| &self.writes[last].state)
    }

    /// Adds a write whose outcome is not known yet.
    pub fn send(&mut self, change: Change, region: Region, sent_ms: u64) {
        let state = after(&change.ops, self.state(self.writes.len()));
        self.writes.push(Write {
            change,
            region,
            sent_ms,
            is_acknowledged: false,
            copies: BTreeMap::new(),
            is_secured: false,
            may_be_collected: false,
            state,
        });
    }

    pub fn is_open(&self) -> bool {
        self.writes.last().is_some_and(|write| !write.is_acknowledged)
    }

    /// How many writes, from the first on, a region is known to hold.
    fn held_by(&self, region: Region) -> usize {
        self.writes.iter().take_while(|write| write.copies.contains_key(&region)).count()
    }

    pub fn is_missing_in(&self, region: Region) -> bool {
        self.writes.get(self.held_by(region)).is_some_and(|write| write.is_acknowledged)
    }

    /// How many writes a region must have applied to show `seen`. A state can recur, such as that
    /// of no keys, so this is the lowest number that is possible.
    pub fn progress(&self, region: Region, seen: &State) -> Option<usize> {
        (self.held_by(region)..=self.writes.len()).find(|writes| self.state(*writes) == seen)
    }

    /// Whether a region may show all writes although it lacks one: a later write from another region
    /// hides it, and links keep no order between origins.
    pub fn may_lack_hidden_write(&self, region: Region) -> bool {
        let all = || self.writes.iter().enumerate();
        all().filter(|(_, it)| it.region != region && !it.is_secured).any(|(index, write)| {
            let mut later = self.writes[index + 1..].iter();
            let others = all().filter(|(other, _)| *other != index);
            let without =
                || others.fold(EMPTY.clone(), |state, (_, it)| after(&it.change.ops, &state));
            later.any(|it| ![region, write.region].contains(&it.region))
                && without() == *self.state(self.writes.len())
        })
    }

    /// The states that result if any of the `optional` writes are left out.
    fn outcomes(&self, optional: impl Fn(&Write) -> bool) -> BTreeSet<State> {
        self.writes.iter().fold(BTreeSet::from([EMPTY.clone()]), |before, write| {
            let mut states =
                BTreeSet::from_iter(before.iter().map(|it| after(&write.change.ops, it)));
            if !write.is_acknowledged || optional(write) {
                states.extend(before);
            }
            states
        })
    }

    /// The exemption that each key needs, or `None` if no exemption explains `seen`.
    pub fn explain(&self, seen: &State, known: Circumstances) -> Option<[Option<Exemption>; 2]> {
        let exact = self.outcomes(|_| false);
        if exact.contains(seen) {
            return Some([None, None]);
        }
        let mut needed = [None, None];
        for key in 0..2 {
            let allows = |states: &BTreeSet<State>| states.iter().any(|it| it[key] == seen[key]);
            if !allows(&exact) {
                let explains = |case: &Exemption| {
                    allows(&self.outcomes(|write| write.is_optional(*case, key, known)))
                };
                needed[key] = Some(Exemption::ALL.into_iter().find(explains)?);
            }
        }
        if needed == [None, None] {
            // Only one key has a write whose outcome is unknown.
            needed[known.skipped.iter().position(|it| *it)?] = Some(Exemption::Skipped);
        }
        Some(needed)
    }
}

impl Write {
    /// A destroyed write is optional in every case, because cases can meet in one key.
    fn is_optional(&self, case: Exemption, key: usize, known: Circumstances) -> bool {
        let is_everywhere = self.copies.len() == known.regions;
        (self.copies.is_empty() && !self.is_secured)
            || match case {
                Exemption::Destroyed => false,
                Exemption::Skipped => known.skipped[key] && !is_everywhere,
                Exemption::CollectedDelete => self.may_be_collected && !is_everywhere,
            }
    }
}
