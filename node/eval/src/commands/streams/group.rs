//! One consumer group as a command sees it.
//!
//! Invariants, which the methods here keep:
//! * Each pending entry has a consumer, and is in that consumer's list of IDs and in no other.
//! * The group and each consumer hold the number of their pending entries.

use super::id::StreamId;
use super::rows::{self, Consumer, Group, NAME_BYTES_MAX, Owned, Pending};
use super::stream::Stream;
use super::{error, error_with};
use crate::commands::shared::args::Stop;
use crate::commands::shared::collection::Budget;
use crate::txn::Txn;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;

/// Whether no other cluster writes to the namespace at the same time.
pub(super) fn has_one_writer(txn: &Txn<'_>) -> bool {
    !txn.is_synced() || txn.policy().has_home
}

/// Refuses a write to consumer groups in a synced namespace without a home.
pub(super) fn require_one_writer(txn: &Txn<'_>) -> Result<(), Stop> {
    if has_one_writer(txn) {
        return Ok(());
    }
    Err(error(
        "ERR consumer groups are not supported in a synced namespace, where they could miss \
         entries from other clusters: use XREAD, or give the namespace a home with \
         `flotilla namespace home`",
    ))
}

/// Checks the name of a new group or consumer.
pub(crate) fn check_name(name: &[u8]) -> Result<(), Stop> {
    if name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(Stop::error(format!(
        "ERR the name of a consumer group or consumer may have at most {NAME_BYTES_MAX} bytes"
    )))
}

/// The error of XGROUP and XINFO for a missing group.
pub(super) fn no_such_group(key: &Bytes, group: &Bytes) -> Stop {
    error_with("NOGROUP No such consumer group '{}' for key name '{}'", &[group, key])
}

/// A group with its stream. Changed counters are written by [`OpenGroup::save`].
pub(super) struct OpenGroup {
    pub(super) stream: Stream,
    pub(super) name: Bytes,
    pub(super) state: Group,
    stored: Group,
    /// The consumers that the command has changed.
    consumers: BTreeMap<Bytes, Consumer>,
    budget: Budget,
}

impl OpenGroup {
    /// Reads a group, if the key and the group exist.
    pub(super) fn load(
        txn: &mut Txn<'_>,
        key: &Bytes,
        name: &Bytes,
    ) -> Result<Option<OpenGroup>, Stop> {
        let Some(stream) = Stream::load(txn, key)? else { return Ok(None) };
        Ok(OpenGroup::of(txn, stream, name)?)
    }

    /// Reads a group that must exist.
    pub(super) fn require(txn: &mut Txn<'_>, key: &Bytes, name: &Bytes) -> Result<OpenGroup, Stop> {
        let missing =
            || error_with("NOGROUP No such key '{}' or consumer group '{}'", &[key, name]);
        OpenGroup::load(txn, key, name)?.ok_or_else(missing)
    }

    pub(super) fn of(txn: &Txn<'_>, stream: Stream, name: &Bytes) -> io::Result<Option<OpenGroup>> {
        let state = stream.get::<Group>(txn, &rows::name(rows::GROUPS, name))?;
        let (name, consumers, budget) = (name.clone(), BTreeMap::new(), Budget::write(&stream.key));
        Ok(state.map(|state| OpenGroup { stream, name, state, stored: state, consumers, budget }))
    }

    /// Writes the group and the consumers that have changed.
    pub(super) fn save(mut self, txn: &mut Txn<'_>) -> io::Result<()> {
        let prefix = rows::consumers_of(&self.name);
        for (name, consumer) in &self.consumers {
            self.stream.put(txn, &rows::name(&prefix, name), consumer)?;
        }
        if self.state != self.stored {
            self.stream.put(txn, &rows::name(rows::GROUPS, &self.name), &self.state)?;
        }
        // The key's metadata counts only entries, so nothing but its timestamp can have changed.
        if txn.is_synced() && txn.wrote() {
            self.stream.save(txn);
        }
        Ok(())
    }

    fn consumer_name(&self, consumer: &[u8]) -> Bytes {
        rows::name(&rows::consumers_of(&self.name), consumer)
    }

    fn pending_name(&self, id: StreamId) -> Bytes {
        rows::name(&rows::pending_of(&self.name), &id.to_bytes())
    }

    fn owned_name(&self, consumer: &[u8], id: StreamId) -> Bytes {
        rows::name(&rows::owned_by(&self.name, consumer), &id.to_bytes())
    }

    /// A consumer as it is stored.
    pub(super) fn stored_consumer(
        &self,
        txn: &Txn<'_>,
        name: &[u8],
    ) -> io::Result<Option<Consumer>> {
        self.stream.get(txn, &self.consumer_name(name))
    }

    /// A consumer to change, which is created if it does not exist.
    fn consumer(&mut self, txn: &Txn<'_>, name: &Bytes) -> Result<&mut Consumer, Stop> {
        let mut consumer = self.consumers.get(name).copied();
        if consumer.is_none() {
            check_name(name)?;
            self.budget.take(self.name.len() + name.len())?;
            consumer = self.stored_consumer(txn, name)?;
            self.state.consumers += u64::from(consumer.is_none());
        }
        Ok(self.consumers.entry(name.clone()).or_insert(consumer.unwrap_or_default()))
    }

    /// Records that a consumer has tried to read or claim, and creates it if needed.
    pub(super) fn see(&mut self, txn: &Txn<'_>, consumer: &Bytes) -> Result<(), Stop> {
        self.consumer(txn, consumer)?.seen_ms = txn.context.now_ms;
        Ok(())
    }

    /// Records that a consumer has taken an entry.
    pub(super) fn activate(&mut self, txn: &Txn<'_>, consumer: &Bytes) -> Result<(), Stop> {
        self.consumer(txn, consumer)?.active_ms = Some(txn.context.now_ms);
        Ok(())
    }

    /// Removes a stored consumer that has no pending entries left.
    pub(super) fn remove_consumer(&mut self, txn: &mut Txn<'_>, name: &Bytes) -> io::Result<()> {
        self.consumers.remove(name);
        self.state.consumers = self.state.consumers.saturating_sub(1);
        let name = self.consumer_name(name);
        self.stream.remove(txn, &name).map(drop)
    }

    pub(super) fn pending(&self, txn: &Txn<'_>, id: StreamId) -> io::Result<Option<Pending>> {
        self.stream.get(txn, &self.pending_name(id))
    }

    /// The pending entries in a range of IDs: those of one consumer, or of all.
    pub(super) fn pending_in<'t>(
        &'t self,
        txn: &'t Txn<'_>,
        consumer: Option<&[u8]>,
        ids: RangeInclusive<StreamId>,
    ) -> Box<dyn Iterator<Item = io::Result<(StreamId, Pending)>> + 't> {
        pending_in(txn, &self.stream, (&self.name, consumer), ids)
    }

    /// Writes a pending entry, which was `before` until now.
    pub(super) fn assign(
        &mut self,
        txn: &mut Txn<'_>,
        id: StreamId,
        before: Option<&Pending>,
        after: &Pending,
    ) -> Result<(), Stop> {
        let name = self.pending_name(id);
        self.budget.take(name.len() + after.consumer.len())?;
        self.stream.put(txn, &name, after)?;
        match before {
            Some(before) if before.consumer == after.consumer => return Ok(()),
            Some(before) => self.disown(txn, id, &before.consumer)?,
            None => self.state.pending += 1,
        }
        self.consumer(txn, &after.consumer)?.pending += 1;
        let name = self.owned_name(&after.consumer, id);
        self.budget.take(name.len())?;
        Ok(self.stream.put(txn, &name, &Owned)?)
    }

    /// Removes a pending entry.
    pub(super) fn release(
        &mut self,
        txn: &mut Txn<'_>,
        id: StreamId,
        pending: &Pending,
    ) -> Result<(), Stop> {
        let name = self.pending_name(id);
        self.budget.take(name.len())?;
        self.stream.remove(txn, &name)?;
        self.state.pending = self.state.pending.saturating_sub(1);
        self.disown(txn, id, &pending.consumer)
    }

    fn disown(&mut self, txn: &mut Txn<'_>, id: StreamId, consumer: &Bytes) -> Result<(), Stop> {
        let name = self.owned_name(consumer, id);
        self.budget.take(name.len())?;
        self.stream.remove(txn, &name)?;
        let consumer = self.consumer(txn, consumer)?;
        consumer.pending = consumer.pending.saturating_sub(1);
        Ok(())
    }
}

/// The pending entries of a group in a range of IDs: those of one consumer, or of all.
pub(super) fn pending_in<'t>(
    txn: &'t Txn<'_>,
    stream: &'t Stream,
    (group, consumer): (&[u8], Option<&[u8]>),
    ids: RangeInclusive<StreamId>,
) -> Box<dyn Iterator<Item = io::Result<(StreamId, Pending)>> + 't> {
    let prefix = rows::pending_of(group);
    let Some(consumer) = consumer else {
        return Box::new(stream.by_id(txn, &prefix, ids, false));
    };
    let look_up = move |id: StreamId| -> io::Result<Option<(StreamId, Pending)>> {
        let pending = stream.get(txn, &rows::name(&prefix, &id.to_bytes()))?;
        Ok(pending.map(|pending| (id, pending)))
    };
    let owned = stream.by_id::<Owned>(txn, &rows::owned_by(group, consumer), ids, false);
    Box::new(owned.filter_map(move |owned| owned.and_then(|(id, _)| look_up(id)).transpose()))
}
