//! The Redis commands that turn a key's contents into other contents, one transaction at a time.
//!
//! Readers see a large change arrive in parts: one transaction for each 8 MiB, about 30,000
//! elements or 2,048 stream entries. The key is read again before each.

use super::key::{Contents, Item, entry_id};
use bytes::Bytes;
use flotilla_model::Type;
use std::collections::BTreeSet;

/// The estimated bytes of rows that one transaction writes, unless a single element is larger.
const TRANSACTION_BYTES_MAX: usize = 8 << 20;
/// The approximate number of commands in one transaction.
pub(super) const TRANSACTION_COMMANDS_MAX: usize = 2048;
/// The estimated size of an element's rows, without its key, name and value.
const ELEMENT_OVERHEAD_BYTES: usize = 256;
/// Commands that take any number of elements.
const VARIADIC: [&str; 9] =
    ["HSET", "HDEL", "SADD", "SREM", "ZADD", "ZREM", "LPUSH", "RPUSH", "XDEL"];

/// A command's name, its key and its other arguments.
pub(super) type Command = Vec<Bytes>;

pub(super) fn word(value: impl ToString) -> Bytes {
    value.to_string().into()
}

pub(super) struct Edits<'a> {
    key: &'a Bytes,
    pub(super) commands: Vec<Command>,
    /// What the commands leave, if they do not reach the target.
    pub(super) contents: Contents,
    bytes: usize,
    commands_max: usize,
}

impl<'a> Edits<'a> {
    pub(super) fn new(key: &'a Bytes, contents: Contents, commands_max: usize) -> Edits<'a> {
        Edits { key, commands: Vec::new(), contents, bytes: 0, commands_max }
    }

    pub(super) fn push(&mut self, name: &'static str, arguments: impl IntoIterator<Item = Bytes>) {
        // A further member would inherit the option of `ZADD key NX`.
        let is_open = |last: &Command| last[0] == name && (name != "ZADD" || last[2] != "NX");
        match self.commands.last_mut() {
            Some(last) if VARIADIC.contains(&name) && is_open(last) => last.extend(arguments),
            _ => self
                .commands
                .push([name.into(), self.key.clone()].into_iter().chain(arguments).collect()),
        }
    }

    /// Adds the commands of one transaction, and returns whether they reach the target.
    pub(super) fn towards(&mut self, target: &Contents, replaces: bool, resumes: bool) -> bool {
        let Some(ty) = target.ty else {
            self.push("DEL", []);
            return true;
        };
        if ty == Type::String && replaces {
            let value = target.items.values().flat_map(|item| item.value.clone());
            let expiry = (target.expires_ms != 0).then(|| [word("PXAT"), word(target.expires_ms)]);
            self.push("SET", value.chain(expiry.into_iter().flatten()));
            return true;
        }
        let keeps_some = self.contents.items.keys().any(|name| target.items.contains_key(name));
        if replaces || self.contents.ty != target.ty || (ty == Type::List && !keeps_some) {
            if self.contents.ty.is_some() {
                self.push("DEL", []);
            }
            self.contents = Contents { ty: target.ty, ..Contents::default() };
        }
        if ty == Type::List && !resumes && !self.contents.items.is_empty() {
            self.edit_list(target);
        } else if !self.edit_elements(ty, target) {
            return false;
        }
        match target.expires_ms {
            at if at == self.contents.expires_ms => {}
            0 => self.push("PERSIST", []),
            at => self.push("PEXPIREAT", [word(at)]),
        }
        true
    }

    /// Counts an element, and returns whether it fits into the transaction.
    pub(super) fn admit(&mut self, name: &Bytes, value: &[Bytes]) -> bool {
        let is_first = self.bytes == 0;
        // An index row repeats the key and the name.
        self.bytes += 2 * (self.key.len() + name.len()) + ELEMENT_OVERHEAD_BYTES;
        self.bytes += value.iter().map(Bytes::len).sum::<usize>();
        // The smallest transaction still has room for `DEL` and one command with many elements.
        let is_variadic = |last: &Command| VARIADIC.iter().any(|name| last[0] == *name);
        let has_room = self.commands.len() < self.commands_max
            || (self.commands.len() <= 2 && self.commands.last().is_some_and(is_variadic));
        is_first || (self.bytes <= TRANSACTION_BYTES_MAX && has_room)
    }

    /// Removals come last, so that the key and its expiry exist throughout.
    fn edit_elements(&mut self, ty: Type, target: &Contents) -> bool {
        for (name, item) in &target.items {
            if self.contents.items.get(name) != Some(item) {
                if !self.admit(name, &item.value) {
                    return false;
                }
                self.put(ty, name, item);
            }
        }
        let removed = self.contents.items.keys().filter(|name| !target.items.contains_key(*name));
        for name in removed.cloned().collect::<Vec<_>>() {
            if !self.admit(&name, &[]) {
                return false;
            }
            self.contents.items.remove(&name);
            match ty {
                Type::Hash => self.push("HDEL", [name]),
                Type::Set => self.push("SREM", [name]),
                Type::SortedSet => self.push("ZREM", [name]),
                Type::Stream => self.push("XDEL", [entry_id(&name)]),
                Type::String | Type::List => unreachable!("`towards` removes these itself"),
            }
        }
        true
    }

    pub(super) fn put(&mut self, ty: Type, name: &Bytes, item: &Item) {
        let (named, value) = (std::iter::once(name.clone()), item.value.iter().cloned());
        match ty {
            Type::String => self.push("SET", value),
            Type::Hash => self.push("HSET", named.chain(value)),
            Type::Set => self.push("SADD", named),
            Type::SortedSet => self.push("ZADD", value.chain(named)),
            Type::List => self.push("RPUSH", value),
            Type::Stream => self.push("XADD", std::iter::once(entry_id(name)).chain(value)),
        }
        if item.expires_ms != 0 {
            self.push("HPEXPIREAT", [word(item.expires_ms), word("FIELDS"), word(1), name.clone()]);
        }
        self.contents.items.insert(name.clone(), item.clone());
    }

    /// Edits a list that keeps some of its elements. This is always one transaction, because new
    /// elements get other positions than the file has, so a second one could not find its place.
    fn edit_list(&mut self, target: &Contents) {
        let (old, new) = (std::mem::take(&mut self.contents.items), &target.items);
        let mut kept = old.keys().enumerate().filter(|(_, name)| new.contains_key(*name));
        let (from, first) = kept.next().expect("the list keeps an element");
        let (to, last) = kept.next_back().unwrap_or((from, first));
        if to - from + 1 < old.len() {
            self.push("LTRIM", [word(from), word(to)]);
        }
        // LINSERT and LREM find an element by its value, so it briefly gets a unique one.
        let [pivot, removed] = [(); 2].map(|()| word(rand::random::<u128>()));
        let middle: BTreeSet<&Bytes> =
            old.keys().chain(new.keys()).filter(|name| (first..=last).contains(name)).collect();
        let mut previous = &removed;
        for (index, name) in middle.iter().enumerate() {
            let value = new.get(*name).map_or(&removed, |item| &item.value[0]);
            match old.get(*name) {
                Some(item) if item.value[0] == *value => {}
                Some(_) => self.push("LSET", [word(index), value.clone()]),
                None => {
                    self.push("LSET", [word(index - 1), pivot.clone()]);
                    self.push("LINSERT", [word("AFTER"), pivot.clone(), value.clone()]);
                    self.push("LSET", [word(index - 1), previous.clone()]);
                }
            }
            previous = value;
        }
        if middle.iter().any(|name| !new.contains_key(*name)) {
            self.push("LREM", [word(0), removed]);
        }
        for (_, item) in new.iter().rev().filter(|(name, _)| *name < first) {
            self.push("LPUSH", item.value.clone());
        }
        for (_, item) in new.iter().filter(|(name, _)| *name > last) {
            self.push("RPUSH", item.value.clone());
        }
    }
}
