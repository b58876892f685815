//! The writes to one pair of keys, the regions that are known to hold them, and the states that
//! they allow.

use super::choice::Change;
use super::comparison::Exemption;
use super::value::{Action, Expiry, Op, State, Type, after};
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
        let held = self.held_by(region);
        let progress = (held..=self.writes.len()).find(|writes| self.state(*writes) == seen)?;
        // The count of a HyperLogLog does not say which of several regions' additions it includes.
        let is_count = seen.iter().flatten().any(|it| it.ty == Type::HyperLogLog);
        let additions = self.writes[held..].iter().filter(|it| it.change.merges);
        let origins = BTreeSet::from_iter(additions.map(|it| it.region));
        let is_part = held < progress && progress < self.writes.len();
        (!(is_count && is_part && origins.len() > 1)).then_some(progress)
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

    /// The states that result if any of the `optional` writes are left out, or any tombstones of the
    /// `collected` ones.
    fn outcomes(
        &self,
        optional: impl Fn(&Write) -> bool,
        collected: impl Fn(&Write) -> bool,
    ) -> BTreeSet<State> {
        let writes = self.writes.iter().enumerate();
        writes.fold(BTreeSet::from([EMPTY.clone()]), |before, (index, write)| {
            let mut states = write.change.ops.iter().fold(before.clone(), |states, op| {
                let mut forms = vec![vec![op.clone()]];
                if collected(write) {
                    forms.extend(self.without_tombstone(index, op));
                }
                let whole = states.iter().flat_map(|it| forms.iter().map(|ops| after(ops, it)));
                let over = states.iter().filter(|_| collected(write));
                whole.chain(over.filter_map(|it| op.over_target(it))).collect()
            });
            if !write.is_acknowledged || optional(write) {
                states.extend(before);
            }
            states
        })
    }

    /// What may be left of a command of the write `index` if its tombstone is lost. The increments
    /// that a `SET` had replaced then add to its value, and the expiry that it had removed applies.
    fn without_tombstone(&self, index: usize, op: &Op) -> Vec<Vec<Op>> {
        let Action::Set(value, expiry) = &op.action else {
            return Vec::from_iter(op.action.removes().then(Vec::new));
        };
        let counts =
            |it: &&Op| it.key == op.key && matches!(it.action, Action::Increment(Type::String, ..));
        let earlier = self.writes[..index].iter().flat_map(|it| &it.change.ops);
        let earlier = Vec::from_iter(earlier.filter(counts).cloned());
        let runs = (1..=earlier.len()).flat_map(|length| earlier.windows(length));
        let mut sets = vec![op.clone()];
        if *expiry == Some(Expiry::Never) {
            sets.push(Op { key: op.key, action: Action::Set(value.clone(), None) });
        }
        let runs = runs.chain([&[][..]]);
        runs.flat_map(|run| sets.iter().map(|set| [std::slice::from_ref(set), run].concat()))
            .collect()
    }

    /// The exemption that each key needs, or `None` if no exemption explains `seen`.
    pub fn explain(&self, seen: &State, known: Circumstances) -> Option<[Option<Exemption>; 2]> {
        let exact = self.outcomes(|_| false, |_| false);
        if exact.contains(seen) {
            return Some([None, None]);
        }
        let mut needed = [None, None];
        for key in 0..2 {
            let allows = |states: &BTreeSet<State>| states.iter().any(|it| it[key] == seen[key]);
            if !allows(&exact) {
                let explains = |case: &Exemption| {
                    let collected =
                        |it: &Write| *case == Exemption::CollectedDelete && it.is_suspect(known);
                    allows(&self.outcomes(|it| it.is_optional(*case, key, known), collected))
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
                Exemption::CollectedDelete => self.is_suspect(known),
            }
    }

    /// Whether its tombstones may have been collected before every region had them.
    fn is_suspect(&self, known: Circumstances) -> bool {
        self.may_be_collected && self.copies.len() < known.regions
    }
}
