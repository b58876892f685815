//! A whole stream in memory, for COPY, RENAME, DUMP and RESTORE.

pub(crate) use super::group::check_name;
use super::group::{Members, require_groups};
use super::id::StreamId;
use super::positions::Positions;
use super::rows::{self, Consumer, CounterShare, Group, Owned, Pending, Progress, Value};
use super::stream::{ALL, Entry, Stream};
pub(crate) use super::trim::{BLOCK_BYTES, BLOCK_ENTRIES_MAX};
use super::{carried, load};
use crate::admission::require;
use crate::commands::shared::args::Stop;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_topology::features::Feature;
use std::collections::BTreeMap;
use std::io;

/// Everything that a stream holds.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct StreamImage {
    /// The combined counters of all clusters.
    pub(crate) totals: CounterShare,
    /// In the order of their IDs.
    pub(crate) entries: Vec<Entry>,
    pub(crate) groups: BTreeMap<Bytes, GroupImage>,
}

/// A consumer group. The consumer of each pending entry is among `consumers`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct GroupImage {
    pub(crate) last_delivered: StreamId,
    pub(crate) entries_read: Option<i64>,
    /// What it has passed beyond `last_delivered`. DUMP leaves it out.
    pub(crate) carried: Option<Progress>,
    /// Their numbers of pending entries are zero here: they follow from `pending`.
    pub(crate) consumers: BTreeMap<Bytes, Consumer>,
    pub(crate) pending: BTreeMap<StreamId, Pending>,
}

impl GroupImage {
    /// The IDs that are pending with each consumer that has any.
    pub(crate) fn owned(&self) -> BTreeMap<&Bytes, Vec<StreamId>> {
        let mut owned: BTreeMap<&Bytes, Vec<StreamId>> = BTreeMap::new();
        for (id, pending) in &self.pending {
            owned.entry(&pending.consumer).or_default().push(*id);
        }
        owned
    }

    /// Reads a stored group. `count` is as in [`StreamImage::read`].
    pub(super) fn read<E: From<io::Error>>(
        txn: &Txn<'_>,
        stream: &Stream,
        (name, mut state): (&[u8], Group),
        count: &mut impl FnMut(usize) -> Result<(), E>,
    ) -> Result<GroupImage, E> {
        count(name.len())?;
        let positions = Positions::load(txn, stream, name, &mut state)?;
        let carried = match &positions {
            Some(positions) => positions.flatten(txn, stream, &mut state)?,
            None => carried::load(txn, stream, name, &state)?,
        };
        if let Some(carried) = &carried {
            count(name.len() + carried.encode().len())?;
        }
        let members = Members { stream, group: name, is_shared: positions.is_some() };
        let Group { last_delivered, entries_read, .. } = state;
        let mut group =
            GroupImage { last_delivered, entries_read, carried, ..GroupImage::default() };
        for consumer in members.consumers(txn)? {
            let (consumer, state) = consumer?;
            count(name.len() + consumer.len())?;
            group.consumers.insert(consumer, Consumer { pending: 0, ..state });
        }
        for pending in members.pending(txn, None, ALL) {
            let (id, pending) = pending?;
            (0..2).try_for_each(|_| count(name.len() + pending.consumer.len()))?;
            group.consumers.entry(pending.consumer.clone()).or_default();
            group.pending.insert(id, pending);
        }
        Ok(group)
    }

    /// The names and values of its elements, as a group that is not shared.
    pub(super) fn elements(&self, name: &[u8]) -> Vec<(Bytes, Bytes)> {
        let group = Group {
            last_delivered: self.last_delivered,
            entries_read: self.entries_read,
            consumers: self.consumers.len() as u64,
            pending: self.pending.len() as u64,
        };
        let mut all =
            Vec::from_iter(self.carried.as_ref().map(|it| (carried::name(name), it.encode())));
        all.push((rows::name(rows::GROUPS, name), group.encode()));
        let owned = self.owned();
        for (consumer, state) in &self.consumers {
            let pending = owned.get(consumer).map_or(0, |ids| ids.len() as u64);
            let element = rows::name(&rows::consumers_of(name), consumer);
            all.push((element, Consumer { pending, ..*state }.encode()));
        }
        for (id, pending) in &self.pending {
            let id = id.to_bytes();
            all.push((rows::name(&rows::pending_of(name), &id), pending.encode()));
            all.push((rows::name(&rows::owned_by(name, &pending.consumer), &id), Owned.encode()));
        }
        all
    }
}

impl StreamImage {
    /// Reads a visible stream. `count` is given the size of each row that writing it would take,
    /// and may refuse.
    pub(crate) fn read(
        txn: &Txn<'_>,
        key: &Key,
        mut count: impl FnMut(usize) -> Result<(), Stop>,
    ) -> Result<StreamImage, Stop> {
        let stream = Stream { key: txn.load(&key.name)? };
        let mut entries = Vec::new();
        for entry in stream.entries(txn, ALL, false) {
            let entry = entry?;
            count(entry.1.bytes() + entry.1.0.len() * size_of::<Bytes>())?;
            entries.push(entry);
        }
        let mut image = StreamImage::without_entries(txn, key, count)?;
        image.count_entries(entries.len() as u64);
        Ok(StreamImage { entries, ..image })
    }

    /// Makes the counters include so many entries. An expiry that is extended in another cluster
    /// can bring back entries that no counter includes.
    pub(crate) fn count_entries(&mut self, entries: u64) {
        self.totals.entries_added = self.totals.entries_added.max(entries as i64);
    }

    /// As [`StreamImage::read`], for the counters and groups alone.
    pub(crate) fn without_entries(
        txn: &Txn<'_>,
        key: &Key,
        mut count: impl FnMut(usize) -> Result<(), Stop>,
    ) -> Result<StreamImage, Stop> {
        let stream = Stream { key: txn.open(key.name.clone(), key.slot, Some(key.head.clone()))? };
        let mut image =
            StreamImage { totals: stream.shares(txn)?.total(), ..StreamImage::default() };
        for group in stream.named::<Group>(txn, rows::GROUPS) {
            let (name, state) = group?;
            let group = GroupImage::read(txn, &stream, (&name[..], state), &mut count)?;
            image.groups.insert(name, group);
        }
        Ok(image)
    }

    /// Checks that RESTORE may write its consumer groups.
    pub(crate) fn check_restorable(&self, txn: &Txn<'_>) -> Result<(), Stop> {
        if self.groups.is_empty() { Ok(()) } else { require_groups(txn) }
    }

    /// Writes it to a key that was just emptied, and returns the key for the caller to save.
    pub(crate) fn write(&self, txn: &mut Txn<'_>, mut key: Key) -> Result<Key, Stop> {
        require(txn.policy(), Feature::ShippedCommands, "a stream").map_err(Stop::Reply)?;
        txn.claim(&mut key, flotilla_model::Type::Stream);
        let mut stream = Stream { key };
        stream.put_share(txn, self.totals)?;
        for (id, fields) in &self.entries {
            stream.put(txn, &rows::entry_name(*id), fields)?;
        }
        for (name, group) in &self.groups {
            for (name, value) in group.elements(name) {
                load::put(txn, &mut stream, &name, value)?;
            }
        }
        Ok(stream.key)
    }
}
