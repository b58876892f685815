//! One consumer group as a command sees it.
//!
//! Invariants, which the methods here keep:
//! * Each pending entry has a consumer, and is in that consumer's list of IDs and in no other.
//! * The group and each consumer hold the number of their pending entries.
//!
//! A shared group (see `positions`) could not keep them through a merge. It has neither the lists
//! nor the numbers, and derives both from its pending entries.

use super::id::StreamId;
use super::passed::Passed;
use super::positions::{Positions, shares_groups};
use super::rows::{self, Consumer, Group, NAME_BYTES_MAX, Owned, Pending, Value};
use super::stream::{ALL, Stream, span_under};
use super::tagged::{TAG_BYTES, Tagged};
use super::{error, error_with};
use crate::commands::shared::args::Stop;
use crate::commands::shared::collection::Budget;
use crate::limits::{ROW_OVERHEAD_BYTES, WRITE_BYTES_MAX};
use crate::txn::{Txn, corrupt};
use bytes::Bytes;
use flotilla_model::keys::escaped_len;
use flotilla_model::keys::order::Span;
use flotilla_model::types::stream::is_of_shared_group;
use flotilla_topology::ids::ClusterId;
use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;

/// Whether one cluster writes to the namespace at a time, or all can share a group.
pub(super) fn allows_groups(txn: &Txn<'_>) -> bool {
    !txn.is_synced() || txn.policy().has_home || shares_groups(txn)
}

/// Refuses a write to consumer groups in a synced namespace without a home, below format level 4.
pub(super) fn require_groups(txn: &Txn<'_>) -> Result<(), Stop> {
    if allows_groups(txn) {
        return Ok(());
    }
    Err(error(
        "ERR consumer groups are not supported in a synced namespace below format level 4, where \
         they could miss entries from other clusters: finish the upgrade of every linked cluster \
         (see `flotilla status`), or give the namespace a home with `flotilla namespace home`",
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
    /// Set if the group is shared.
    pub(super) positions: Option<Positions>,
    /// The consumers that the command has changed.
    consumers: BTreeMap<Bytes, Consumer>,
    pub(super) budget: Budget,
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
        let Some(mut state) = state else { return Ok(None) };
        let positions = Positions::load(txn, &stream, name, &mut state)?;
        let (name, consumers, budget) = (name.clone(), BTreeMap::new(), Budget::write(&stream.key));
        Ok(Some(OpenGroup { stream, name, state, stored: state, positions, consumers, budget }))
    }

    /// Its stored consumers and pending entries.
    pub(super) fn members(&self) -> Members<'_> {
        Members { stream: &self.stream, group: &self.name, is_shared: self.positions.is_some() }
    }

    pub(super) fn passed(&self, txn: &Txn<'_>) -> io::Result<Passed> {
        Passed::of(txn, &self.stream, (&self.name, &self.state), self.positions.as_ref())
    }

    /// Writes the group and the consumers that have changed.
    pub(super) fn save(mut self, txn: &mut Txn<'_>) -> io::Result<()> {
        let prefix = rows::consumers_of(&self.name);
        for (name, consumer) in &self.consumers {
            self.stream.put(txn, &rows::name(&prefix, name), consumer)?;
        }
        if let Some(positions) = self.positions.take() {
            positions.save(txn, &mut self.stream, &self.name, &self.state)?;
        } else if self.state != self.stored {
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
        if self.positions.is_none() {
            return self.stream.get(txn, &self.pending_name(id));
        }
        let first = self.pending_in(txn, None, id..=id).next().transpose()?;
        Ok(first.map(|(_, pending)| pending))
    }

    /// See [`Tagged::awaits_entry`].
    pub(super) fn awaits(&self, txn: &Txn<'_>, id: StreamId) -> io::Result<bool> {
        Ok(self.positions.is_some()
            && Tagged::of(txn, &self.stream, &self.name, id)?.awaits_entry(txn, &self.stream)?)
    }

    /// The pending entries in a range of IDs: those of one consumer, or of all.
    pub(super) fn pending_in<'t>(
        &'t self,
        txn: &'t Txn<'_>,
        consumer: Option<&[u8]>,
        ids: RangeInclusive<StreamId>,
    ) -> Box<dyn Iterator<Item = io::Result<(StreamId, Pending)>> + 't> {
        self.members().pending(txn, consumer, ids)
    }

    /// The number of deliveries to a consumer beyond which a command is certain to be too large.
    pub(super) fn deliveries_max(&self, consumer: &[u8]) -> usize {
        let row = escaped_len(&self.stream.key.name) + ROW_OVERHEAD_BYTES;
        let pending = row + self.pending_name(StreamId::ZERO).len() + consumer.len();
        if self.positions.is_some() {
            return WRITE_BYTES_MAX / (pending + TAG_BYTES);
        }
        let owned = row + self.owned_name(consumer, StreamId::ZERO).len();
        // After XGROUP SETID, an entry may be in the consumer's list already.
        let listed = self.state.pending.min((WRITE_BYTES_MAX / pending) as u64) as usize;
        (WRITE_BYTES_MAX + listed * owned) / (pending + owned)
    }

    /// Scans for a pending entry from `first` on. Usually there is none, and the view then answers
    /// the lookups of all later deliveries from its cache.
    pub(super) fn read_ahead_pending(&self, txn: &Txn<'_>, first: StreamId) -> io::Result<()> {
        self.pending_in(txn, None, first..=StreamId::MAX).next().transpose().map(drop)
    }

    /// Makes a newly delivered entry pending. `producer` is the cluster that wrote it.
    pub(super) fn assign_new(
        &mut self,
        txn: &mut Txn<'_>,
        (id, producer): (StreamId, ClusterId),
        pending: &Pending,
    ) -> Result<(), Stop> {
        // It is already pending if XGROUP SETID has moved the group back.
        let Some(positions) = &self.positions else {
            let before = self.pending(txn, id)?;
            return self.assign(txn, id, before.as_ref(), pending);
        };
        let mut tagged = Tagged::of(txn, &self.stream, &self.name, id)?;
        tagged.include(positions.generation, producer);
        tagged.write(txn, &mut self.stream, &mut self.budget, Some(pending))
    }

    /// Writes a pending entry, which was `before` until now.
    pub(super) fn assign(
        &mut self,
        txn: &mut Txn<'_>,
        id: StreamId,
        before: Option<&Pending>,
        after: &Pending,
    ) -> Result<(), Stop> {
        if self.positions.is_some() {
            let tagged = Tagged::of(txn, &self.stream, &self.name, id)?;
            return tagged.write(txn, &mut self.stream, &mut self.budget, Some(after));
        }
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
        Ok(self.stream.add(txn, &name, &Owned)?)
    }

    /// Removes a pending entry.
    pub(super) fn release(
        &mut self,
        txn: &mut Txn<'_>,
        id: StreamId,
        pending: &Pending,
    ) -> Result<(), Stop> {
        if self.positions.is_some() {
            let tagged = Tagged::of(txn, &self.stream, &self.name, id)?;
            return tagged.write(txn, &mut self.stream, &mut self.budget, None);
        }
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

/// Elements that are read one by one.
type Listed<'t, T> = Box<dyn Iterator<Item = io::Result<T>> + 't>;

/// Reads the consumers and pending entries of a group.
#[derive(Clone, Copy)]
pub(super) struct Members<'t> {
    pub(super) stream: &'t Stream,
    pub(super) group: &'t [u8],
    pub(super) is_shared: bool,
}

impl<'t> Members<'t> {
    /// The pending entries in a range of IDs: those of one consumer, or of all.
    pub(super) fn pending(
        self,
        txn: &'t Txn<'_>,
        consumer: Option<&[u8]>,
        ids: RangeInclusive<StreamId>,
    ) -> Listed<'t, (StreamId, Pending)> {
        let Some(consumer) = consumer else { return self.all_pending(txn, ids) };
        if self.is_shared {
            let consumer = Bytes::copy_from_slice(consumer);
            return Box::new(self.all_pending(txn, ids).filter(move |one| match one {
                Ok((_, pending)) => pending.consumer == consumer,
                Err(_) => true,
            }));
        }
        let (stream, prefix) = (self.stream, rows::pending_of(self.group));
        let look_up = move |id: StreamId| -> io::Result<Option<(StreamId, Pending)>> {
            let pending = stream.get(txn, &rows::name(&prefix, &id.to_bytes()))?;
            Ok(pending.map(|pending| (id, pending)))
        };
        let owned = stream.by_id::<Owned>(txn, &rows::owned_by(self.group, consumer), ids, false);
        Box::new(owned.filter_map(move |owned| owned.and_then(|(id, _)| look_up(id)).transpose()))
    }

    fn all_pending(
        self,
        txn: &'t Txn<'_>,
        ids: RangeInclusive<StreamId>,
    ) -> Listed<'t, (StreamId, Pending)> {
        if ids.is_empty() {
            return Box::new(std::iter::empty());
        }
        let prefix = rows::pending_of(self.group);
        let [start, last] = [ids.start(), ids.end()].map(|id| rows::name(&prefix, &id.to_bytes()));
        let span = Span { start, end: span_under(&last).end };
        let (is_shared, mut previous) = (self.is_shared, None::<StreamId>);
        Box::new(txn.fields_in(&self.stream.key, span).filter_map(move |element| {
            let first_of_id = element.and_then(|(name, value)| {
                let id = rows::id_after(prefix.len(), &name).map_err(corrupt)?;
                let is_left_over = !is_shared && is_of_shared_group(&name);
                if is_left_over || previous.replace(id) == Some(id) {
                    return Ok(None);
                }
                Ok(Some((id, Pending::decode(&value).map_err(corrupt)?)))
            });
            first_of_id.transpose()
        }))
    }

    /// The consumers by name. One that was deleted while it took an entry in another cluster is
    /// among them for as long as that is pending.
    pub(super) fn consumers(self, txn: &'t Txn<'_>) -> io::Result<Listed<'t, (Bytes, Consumer)>> {
        let stored = self.stream.named::<Consumer>(txn, &rows::consumers_of(self.group));
        if !self.is_shared {
            return Ok(Box::new(stored));
        }
        let mut all = BTreeMap::new();
        for consumer in stored {
            let (name, consumer) = consumer?;
            all.insert(name, Consumer { pending: 0, ..consumer });
        }
        for pending in self.all_pending(txn, ALL) {
            let (_, Pending { consumer, delivered_ms: seen_ms, .. }) = pending?;
            let deleted = Consumer { seen_ms, active_ms: Some(seen_ms), pending: 0 };
            all.entry(consumer).or_insert(deleted).pending += 1;
        }
        Ok(Box::new(all.into_iter().map(Ok)))
    }

    /// The group's `state` with its true numbers of consumers and pending entries.
    pub(super) fn counted(self, txn: &'t Txn<'_>, mut state: Group) -> io::Result<Group> {
        if self.is_shared {
            (state.consumers, state.pending) = (0, 0);
            for consumer in self.consumers(txn)? {
                state.consumers += 1;
                state.pending += consumer?.1.pending;
            }
        }
        Ok(state)
    }
}
