//! The events of effects from other clusters. An effect does not say which command made it, so a
//! key gets the plain events of its type, once for all the effects that are merged together. A
//! write that loses its conflict gives none.
//!
//! New values give `set`, `hset`, `rpush`, `sadd`, `zadd` or `xadd`, and removals `hdel`, `lrem`,
//! `srem`, `zrem` or `xdel`. Keys also give `new`, `del`, `expire` and `persist`. Writes beyond 20
//! MiB of one merge give no events.

use super::{Class, KeyState, expired};
use crate::limits::WRITE_BYTES_MAX;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::types::stream::is_entry;
use flotilla_model::{Effect, Type};
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;

/// What a merge may change of one key.
#[derive(Debug, PartialEq, Eq)]
struct Visible {
    state: KeyState,
    /// The timestamp of the latest write of a value.
    written: Option<Stamp>,
    /// A checksum of a string's value, which may be large.
    string: Option<u64>,
    /// The same for each element that has an effect.
    elements: Vec<Option<u64>>,
}

/// The keys of some effects, in order, as they were before the merge.
pub(crate) struct Before<'e>(Vec<(&'e Bytes, Elements<'e>, Visible)>);

/// The type and name of each element of a key that has an effect.
type Elements<'e> = Vec<(Type, &'e Bytes)>;

fn visible(txn: &Txn<'_>, key: &Key, elements: &[(Type, &Bytes)]) -> io::Result<Visible> {
    let checksum = |value: Bytes| BuildHasherDefault::<DefaultHasher>::new().hash_one(value);
    let element = |(ty, name): &(Type, &Bytes)| match key.ty == Some(*ty) {
        true => Ok(txn.field(key, name)?.map(checksum)),
        false => Ok(None),
    };
    Ok(Visible {
        state: KeyState::of(txn, key)?,
        written: key.head.claim.map(|claim| claim.stamp),
        string: key.string_or_summary().map(checksum),
        elements: elements.iter().map(element).collect::<io::Result<_>>()?,
    })
}

/// The class of a type's events, and the events for a value that was written or removed.
pub(crate) fn plain_events(ty: Type) -> (Class, &'static str, &'static str) {
    match ty {
        Type::String => (Class::STRING, "set", "del"),
        Type::Hash => (Class::HASH, "hset", "hdel"),
        Type::List => (Class::LIST, "rpush", "lrem"),
        Type::Set => (Class::SET, "sadd", "srem"),
        Type::SortedSet => (Class::ZSET, "zadd", "zrem"),
        Type::Stream => (Class::STREAM, "xadd", "xdel"),
    }
}

impl<'e> Before<'e> {
    pub(crate) fn of(txn: &Txn<'_>, effects: &[&'e Effect]) -> io::Result<Before<'e>> {
        let (mut keys, mut positions) = (Vec::new(), BTreeMap::new());
        for effect in effects {
            let (key, element) = match effect {
                Effect::Head { key, .. } => (key, None),
                Effect::Element { key, ty, name, .. } => (key, Some((*ty, name))),
            };
            let at = *positions.entry(key).or_insert_with(|| {
                keys.push((key, Vec::new()));
                keys.len() - 1
            });
            keys[at].1.extend(element.filter(|(ty, name)| *ty != Type::Stream || is_entry(name)));
        }
        let read = |(key, elements): (&'e Bytes, Vec<_>)| {
            let visible = visible(txn, &txn.load(key)?, &elements)?;
            Ok((key, elements, visible))
        };
        keys.into_iter().map(read).collect::<io::Result<_>>().map(Before)
    }

    /// Publishes the events of the merge.
    pub(crate) fn report(self, txn: &mut Txn<'_>) -> io::Result<()> {
        for (key, elements, before) in self.0 {
            // Unlike a command, a merge cannot be refused for its size: its link would stop.
            if txn.view.log_bytes() > WRITE_BYTES_MAX {
                break;
            }
            let after = visible(txn, &txn.load(key)?, &elements)?;
            report(txn, key, &before, &after);
        }
        Ok(())
    }
}

fn report(txn: &mut Txn<'_>, key: &Bytes, before: &Visible, after: &Visible) {
    if before.state.expired && !after.state.expired {
        expired::report(txn, key);
    }
    let Some(ty) = after.state.ty else {
        if before.state.exists() {
            txn.notify(Class::GENERIC, "del", key);
        }
        return;
    };
    if !before.state.exists() {
        txn.notify(Class::NEW, "new", key);
    }
    let (class, written, removed) = plain_events(ty);
    let mut changed = before.elements.iter().zip(&after.elements).filter(|(old, new)| old != new);
    let was_written = before.state.ty != Some(ty)
        || before.string != after.string
        || (ty == Type::String && before.written != after.written)
        || changed.clone().any(|(_, new)| new.is_some());
    if was_written {
        txn.notify(class, written, key);
    }
    if changed.any(|(_, new)| new.is_none()) {
        txn.notify(class, removed, key);
    }
    match after.state.deadline {
        deadline if deadline == before.state.deadline => {}
        Some(_) => txn.notify(Class::GENERIC, "expire", key),
        None if was_written => {}
        None => txn.notify(Class::GENERIC, "persist", key),
    }
}
