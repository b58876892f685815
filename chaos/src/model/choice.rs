//! Chooses the next write to a pair of keys, as a pure function of the seed and the pair's state.
//!
//! Every value, element and long expiry is unique in its namespace, so that a wrong one shows where
//! it came from, and `cut-off apply` links no unrelated keys.

use super::value::{Action, Contents, Expiry, Op, State, Type};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

/// Long expiries begin this long after the first write, and are a second apart.
const LONG_TTL_MS: u64 = 30 * 24 * 3600 * 1000;
pub(super) const SHORT_TTL_MS: u64 = 700;
/// Strings are also counters and floats. A HyperLogLog is rare, because it takes 12 KiB.
const TYPES: [(Type, u32); 7] = [
    (Type::String, 8),
    (Type::Hash, 6),
    (Type::Set, 4),
    (Type::SortedSet, 4),
    (Type::List, 5),
    (Type::Stream, 2),
    (Type::HyperLogLog, 1),
];

/// One command, or the commands of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Change {
    pub ops: Vec<Op>,
    /// Whether concurrent changes of this kind merge as if they had run one after the other, even
    /// across a fence.
    pub merges: bool,
}

impl Change {
    /// Whether any of its commands may leave a tombstone.
    pub fn removes(&self) -> bool {
        self.ops.iter().any(|op| op.action.removes())
    }
}

pub(super) struct Chooser {
    pub rng: SmallRng,
    /// The last unique number.
    serial: u64,
    pub began_ms: u64,
}

impl Chooser {
    pub fn new(rng: SmallRng, began_ms: u64) -> Chooser {
        Chooser { rng, serial: 0, began_ms }
    }

    /// Any change. `number` counts the writes of the pair.
    pub fn change(&mut self, state: &State, number: usize, now_ms: u64) -> Change {
        let Some((key, contents)) = self.existing(state) else {
            return change(0, self.creation(number));
        };
        let actions = match self.rng.random_range(0..100) {
            0..22 => return self.addition_to(key, contents, number),
            22..30 => vec![self.overwrite(contents, number)],
            30..44 => vec![self.removal(contents)],
            44..56 => vec![self.movement(contents, state[1 - key].as_ref())],
            56..64 => vec![Action::Delete],
            64..76 => [self.emptying(contents), self.creation(number)].concat(),
            76..98 => vec![self.expiry_change(contents, None)],
            _ => vec![self.expiry_change(contents, Some(Expiry::Soon(now_ms + SHORT_TTL_MS)))],
        };
        change(key, actions)
    }

    /// An addition or an increment, if a key exists.
    pub fn addition(&mut self, state: &State, number: usize) -> Option<Change> {
        let (key, contents) = self.existing(state)?;
        Some(self.addition_to(key, contents, number))
    }

    fn existing<'a>(&mut self, state: &'a State) -> Option<(usize, &'a Contents)> {
        let first = self.rng.random_range(0..2);
        [first, 1 - first].into_iter().find_map(|key| Some((key, state[key].as_ref()?)))
    }

    fn unique(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn text(&mut self) -> String {
        format!("v{}", self.unique())
    }

    fn long_expiry(&mut self) -> Expiry {
        Expiry::At(self.began_ms + LONG_TTL_MS + self.unique() * 1000)
    }

    fn any_name(&mut self, contents: &Contents) -> String {
        contents.items.choose(&mut self.rng).map(|item| item.name.clone()).unwrap_or_default()
    }

    fn creation(&mut self, number: usize) -> Vec<Action> {
        let ty = TYPES.choose_weighted(&mut self.rng, |it| it.1).expect("positive weights").0;
        let expiry = self.rng.random_bool(0.5).then(|| self.long_expiry());
        let mut actions = match ty {
            Type::String if self.rng.random_ratio(1, 3) => {
                return vec![Action::Set(self.text(), Some(expiry.unwrap_or(Expiry::Never)))];
            }
            Type::String => vec![self.increment(ty, String::new(), "0")],
            Type::HyperLogLog => vec![self.new_element(ty, number)],
            _ => (0..self.rng.random_range(1..=3)).map(|_| self.new_element(ty, number)).collect(),
        };
        if let Action::Put(Type::Hash, name, _) = &actions[0]
            && self.rng.random()
        {
            actions.push(Action::ExpireField(name.clone(), self.long_expiry()));
        }
        actions.extend(expiry.map(Action::Expire));
        actions
    }

    fn new_element(&mut self, ty: Type, number: usize) -> Action {
        let (name, value) = match ty {
            Type::String => (String::new(), self.text()),
            // These few members have different registers, so their count is exact.
            Type::HyperLogLog => (format!("m{number}"), String::new()),
            Type::Hash if self.rng.random() => (self.text(), self.text()),
            Type::Hash | Type::SortedSet => (self.text(), self.unique().to_string()),
            Type::Set | Type::List => (self.text(), String::new()),
            Type::Stream => (format!("{}-1", self.unique()), self.text()),
        };
        Action::Put(ty, name, value)
    }

    /// Only an integer gets an integer increment.
    fn increment(&mut self, ty: Type, name: String, value: &str) -> Action {
        let is_integer = value.parse::<i64>().is_ok() && self.rng.random_ratio(2, 3);
        let fraction = if is_integer { 0 } else { self.rng.random_range(1..4) };
        Action::Increment(ty, name, 4 * self.unique() + fraction)
    }

    fn addition_to(&mut self, key: usize, contents: &Contents, number: usize) -> Change {
        let Contents { ty, ref items, .. } = *contents;
        let is_number = |value: &str| ty != Type::HyperLogLog && value.parse::<f64>().is_ok();
        let action = match items.choose(&mut self.rng).filter(|item| is_number(&item.value)) {
            Some(item) if ty == Type::String || self.rng.random() => {
                self.increment(ty, item.name.clone(), &item.value)
            }
            _ if ty == Type::List && self.rng.random() => Action::PushFront(self.text()),
            _ => self.new_element(ty, number),
        };
        // Concurrent pushes interleave, and of two appends only the later one stays.
        let merges = ty != Type::List && !matches!(action, Action::Put(Type::String, ..));
        Change { merges, ..change(key, vec![action]) }
    }

    fn overwrite(&mut self, contents: &Contents, number: usize) -> Action {
        match contents.ty {
            ty @ (Type::Hash | Type::SortedSet) if self.rng.random_ratio(3, 4) => {
                Action::Put(ty, self.any_name(contents), self.unique().to_string())
            }
            ty @ (Type::Set | Type::List) if self.rng.random() => self.new_element(ty, number),
            _ => {
                let value = if self.rng.random() { self.text() } else { self.unique().to_string() };
                let expiries = [None, Some(Expiry::Never), Some(self.long_expiry())];
                Action::Set(value, expiries[self.rng.random_range(0..expiries.len())])
            }
        }
    }

    fn removal(&mut self, contents: &Contents) -> Action {
        match contents.ty {
            // A cut-off file has no empty streams.
            Type::Stream if contents.items.len() == 1 => Action::Delete,
            ty @ (Type::List | Type::SortedSet) if self.rng.random() => Action::Pop(ty),
            ty => Action::Remove(ty, self.any_name(contents)),
        }
    }

    fn movement(&mut self, contents: &Contents, target: Option<&Contents>) -> Action {
        let fits = target.is_none_or(|it| it.ty == contents.ty) && self.rng.random_ratio(4, 5);
        match contents.ty {
            Type::List if fits => Action::MoveFirst,
            Type::Set if fits => Action::MoveMember(self.any_name(contents)),
            _ => Action::Rename,
        }
    }

    /// Deletes the key, or removes its elements one by one.
    fn emptying(&mut self, contents: &Contents) -> Vec<Action> {
        if contents.ty == Type::Stream || self.rng.random() {
            return vec![Action::Delete];
        }
        contents.items.iter().map(|item| Action::Remove(contents.ty, item.name.clone())).collect()
    }

    /// Sets the `given` expiry. Otherwise sets a long one, or mostly removes one that exists.
    fn expiry_change(&mut self, contents: &Contents, given: Option<Expiry>) -> Action {
        let is_field = contents.ty == Type::Hash && self.rng.random();
        let field = contents.items.choose(&mut self.rng).filter(|_| is_field);
        let old = field.map_or(contents.expires_ms, |it| it.expires_ms);
        let expiry = match given {
            Some(expiry) => expiry,
            None if old.is_some() && self.rng.random_ratio(3, 4) => Expiry::Never,
            None => self.long_expiry(),
        };
        field.map_or(Action::Expire(expiry), |it| Action::ExpireField(it.name.clone(), expiry))
    }
}

fn change(key: usize, actions: Vec<Action>) -> Change {
    Change { ops: actions.into_iter().map(|action| Op { key, action }).collect(), merges: false }
}
