//! What a client sees of a pair of keys, and what each command does to that in Redis.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Type {
    /// Also a counter or a float.
    String,
    HyperLogLog,
    Hash,
    Set,
    SortedSet,
    List,
    Stream,
}

/// An element. A string is one without a name, and so is the count of a HyperLogLog.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Item {
    /// A field, a member, a list's element or a stream ID.
    pub name: String,
    /// Empty in a set or a list.
    pub value: String,
    pub expires_ms: Option<u64>,
}

/// A key that exists.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Contents {
    pub ty: Type,
    /// Sorted by name, except in a list.
    pub items: Vec<Item>,
    pub expires_ms: Option<u64>,
}

pub(super) type State = [Option<Contents>; 2];

impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let until = |at: Option<u64>| at.map_or(String::new(), |at| format!(" until {at}"));
        let items = self.items.iter().map(|Item { name, value, expires_ms }| {
            let equals = if name.is_empty() || value.is_empty() { "" } else { "=" };
            format!("{name}{equals}{value}{}", until(*expires_ms))
        });
        write!(f, "{:?} [{}]{}", self.ty, Vec::from_iter(items).join(", "), until(self.expires_ms))
    }
}

/// The new expiry of a key or a hash field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    Never,
    /// Long after the run.
    At(u64),
    /// Before the comparison, so the model takes it for a removal.
    Soon(u64),
}

/// What a command does to its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    /// Without an expiry, this is `KEEPTTL`.
    Set(String, Option<Expiry>),
    /// Writes an element's name and value. A list and a HyperLogLog always get a new element.
    Put(Type, String, String),
    PushFront(String),
    /// Adds so many quarters, which floats sum exactly, to an element or a string.
    Increment(Type, String, u64),
    Remove(Type, String),
    /// Removes the first element of a list, or the lowest of a sorted set.
    Pop(Type),
    /// Moves the first element of a list to the end of the other key.
    MoveFirst,
    /// Moves a member of a set to the other key.
    MoveMember(String),
    /// To the other key.
    Rename,
    Delete,
    Expire(Expiry),
    ExpireField(String, Expiry),
}

/// One command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Op {
    /// 0 or 1.
    pub key: usize,
    pub action: Action,
}

impl Op {
    pub fn command(&self, keys: &[String; 2]) -> Vec<String> {
        use {Action as A, Expiry as E, Type as T};
        let (key, other) = (&keys[self.key], &keys[1 - self.key]);
        let line = match &self.action {
            A::Set(value, None) => format!("SET {key} {value} KEEPTTL"),
            A::Set(value, Some(E::Never)) => format!("SET {key} {value}"),
            A::Set(value, Some(E::At(at) | E::Soon(at))) => format!("SET {key} {value} PXAT {at}"),
            A::Put(T::String, _, value) => format!("APPEND {key} {value}"),
            A::Put(T::HyperLogLog, name, _) => format!("PFADD {key} {name}"),
            A::Put(T::Hash, name, value) => format!("HSET {key} {name} {value}"),
            A::Put(T::Set, name, _) => format!("SADD {key} {name}"),
            A::Put(T::SortedSet, name, score) => format!("ZADD {key} {score} {name}"),
            A::Put(T::List, name, _) => format!("RPUSH {key} {name}"),
            A::Put(T::Stream, id, value) => format!("XADD {key} {id} field {value}"),
            A::PushFront(name) => format!("LPUSH {key} {name}"),
            A::Increment(ty, name, quarters) => {
                let (amount, float) =
                    (amount(*quarters), if quarters % 4 == 0 { "" } else { "FLOAT" });
                match ty {
                    T::Hash => format!("HINCRBY{float} {key} {name} {amount}"),
                    T::SortedSet => format!("ZINCRBY {key} {amount} {name}"),
                    _ => format!("INCRBY{float} {key} {amount}"),
                }
            }
            A::Remove(T::Hash, name) => format!("HDEL {key} {name}"),
            A::Remove(T::Set, name) => format!("SREM {key} {name}"),
            A::Remove(T::SortedSet, name) => format!("ZREM {key} {name}"),
            A::Remove(T::List, name) => format!("LREM {key} 1 {name}"),
            A::Remove(T::Stream, id) => format!("XDEL {key} {id}"),
            A::Remove(T::String | T::HyperLogLog, _) => format!("GETDEL {key}"),
            A::Pop(T::SortedSet) => format!("ZPOPMIN {key}"),
            A::Pop(_) => format!("LPOP {key}"),
            A::MoveFirst => format!("LMOVE {key} {other} LEFT RIGHT"),
            A::MoveMember(name) => format!("SMOVE {key} {other} {name}"),
            A::Rename => format!("RENAME {key} {other}"),
            A::Delete => format!("DEL {key}"),
            A::Expire(E::Never) => format!("PERSIST {key}"),
            A::Expire(E::At(at) | E::Soon(at)) => format!("PEXPIREAT {key} {at}"),
            A::ExpireField(name, E::Never) => format!("HPERSIST {key} FIELDS 1 {name}"),
            A::ExpireField(name, E::At(at) | E::Soon(at)) => {
                format!("HPEXPIREAT {key} {at} FIELDS 1 {name}")
            }
        };
        line.split(' ').map(str::to_owned).collect()
    }

    /// Whether the command can name this key of the pair.
    pub fn touches(&self, key: usize) -> bool {
        key == self.key
            || matches!(self.action, Action::MoveFirst | Action::MoveMember(_) | Action::Rename)
    }

    /// The state after a `RENAME` whose target has lost its tombstone, and so keeps its elements.
    pub fn over_target(&self, before: &State) -> Option<State> {
        let old = before[1 - self.key].as_ref().filter(|_| self.action == Action::Rename)?;
        let mut state = after(std::slice::from_ref(self), before);
        let target = existing(&mut state[1 - self.key], old.ty)?;
        for item in &old.items {
            if target.position(&item.name).is_none() {
                target.entry(&item.name).clone_from(item);
            }
        }
        target.expires_ms = target.expires_ms.or(old.expires_ms);
        Some(state)
    }

    /// A command that Redis would refuse, as for a wrong type, changes nothing.
    pub fn apply(&self, state: &mut State) {
        let [first, second] = state;
        let (key, other) = if self.key == 0 { (first, second) } else { (second, first) };
        self.action.apply(key, other);
        // Only a stream exists without elements.
        for key in state {
            key.take_if(|it| it.items.is_empty() && it.ty != Type::Stream);
        }
    }
}

impl Action {
    /// Whether it may leave a tombstone: of a key, an element or an expiry.
    pub fn removes(&self) -> bool {
        !matches!(
            self,
            Action::Put(..)
                | Action::PushFront(_)
                | Action::Increment(..)
                | Action::Expire(Expiry::At(_))
                | Action::ExpireField(_, Expiry::At(_))
        )
    }

    /// Returns `None` if it has no effect.
    fn apply(&self, key: &mut Option<Contents>, other: &mut Option<Contents>) -> Option<()> {
        match self {
            Action::Set(value, expiry) => {
                let expires_ms = key.take().and_then(|it| it.expires_ms);
                let contents = open(key, Type::String)?;
                contents.entry("").value.clone_from(value);
                contents.expires_ms = expires_ms;
                Action::Expire((*expiry)?).apply(key, other)?;
            }
            Action::Put(Type::String, _, value) => {
                open(key, Type::String)?.entry("").value += value
            }
            Action::Put(Type::HyperLogLog, ..) => {
                open(key, Type::HyperLogLog)?.entry("").add(1.0)?
            }
            Action::Put(ty, name, value) => {
                let item = open(key, *ty)?.entry(name);
                (item.value, item.expires_ms) = (value.clone(), None);
            }
            Action::PushFront(name) => open(key, Type::List)?.items.insert(0, Item::named(name)),
            Action::Increment(ty, name, quarters) => {
                open(key, *ty)?.entry(name).add(amount(*quarters))?;
            }
            Action::Remove(ty, name) => drop(existing(key, *ty)?.remove(name)?),
            Action::Pop(ty) => {
                let contents = existing(key, *ty)?;
                let score = |item: &&Item| (item.value.parse::<f64>().unwrap_or(0.0) * 4.0) as i64;
                let name = contents.items.iter().min_by_key(score)?.name.clone();
                contents.remove(&name);
            }
            Action::MoveFirst => {
                let name = existing(key, Type::List)?.items.first()?.name.clone();
                move_item(existing(key, Type::List)?, other, &name)?;
            }
            Action::MoveMember(name) => move_item(existing(key, Type::Set)?, other, name)?,
            Action::Rename => *other = Some(key.take()?),
            Action::Delete | Action::Expire(Expiry::Soon(_)) => *key = None,
            Action::Expire(Expiry::Never) => key.as_mut()?.expires_ms = None,
            Action::Expire(Expiry::At(at)) => key.as_mut()?.expires_ms = Some(*at),
            Action::ExpireField(name, expiry) => {
                let hash = existing(key, Type::Hash)?;
                let index = hash.position(name)?;
                match expiry {
                    Expiry::Never => hash.items[index].expires_ms = None,
                    Expiry::At(at) => hash.items[index].expires_ms = Some(*at),
                    Expiry::Soon(_) => drop(hash.items.remove(index)),
                }
            }
        }
        Some(())
    }
}

fn amount(quarters: u64) -> f64 {
    quarters as f64 / 4.0
}

fn existing(key: &mut Option<Contents>, ty: Type) -> Option<&mut Contents> {
    key.as_mut().filter(|it| it.ty == ty)
}

/// Creates the key if necessary.
fn open(key: &mut Option<Contents>, ty: Type) -> Option<&mut Contents> {
    key.get_or_insert(Contents { ty, items: Vec::new(), expires_ms: None });
    existing(key, ty)
}

fn move_item(source: &mut Contents, target: &mut Option<Contents>, name: &str) -> Option<()> {
    source.position(name)?;
    open(target, source.ty)?.entry(name);
    source.remove(name).map(drop)
}

impl Contents {
    fn position(&self, name: &str) -> Option<usize> {
        self.items.iter().position(|item| item.name == name)
    }

    fn remove(&mut self, name: &str) -> Option<Item> {
        Some(self.items.remove(self.position(name)?))
    }

    /// Creates the element if necessary, in a list at the end.
    fn entry(&mut self, name: &str) -> &mut Item {
        let index = self.position(name).unwrap_or_else(|| {
            let is_before = |item: &Item| self.ty == Type::List || item.name.as_str() < name;
            let index = self.items.partition_point(is_before);
            self.items.insert(index, Item::named(name));
            index
        });
        &mut self.items[index]
    }
}

impl Item {
    fn named(name: &str) -> Item {
        Item { name: name.to_owned(), value: String::new(), expires_ms: None }
    }

    fn add(&mut self, amount: f64) -> Option<()> {
        let old: f64 = if self.value.is_empty() { 0.0 } else { self.value.parse().ok()? };
        self.value = (old + amount).to_string();
        Some(())
    }
}

/// The state after a write's commands.
pub(super) fn after(ops: &[Op], before: &State) -> State {
    let mut state = before.clone();
    ops.iter().for_each(|op| op.apply(&mut state));
    state
}
