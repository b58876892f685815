//! A whole stream in memory, for COPY, RENAME, DUMP and RESTORE.

pub(crate) use super::group::check_name;
use super::group::require_one_writer;
use super::id::StreamId;
use super::rows::{self, Consumer, CounterShare, Group, Owned, Pending};
use super::stream::{ALL, Entry, Stream};
pub(crate) use super::trim::{BLOCK_BYTES, BLOCK_ENTRIES_MAX};
use crate::admission::require_level_2;
use crate::commands::shared::args::Stop;
use crate::txn::{Key, Txn};
use bytes::Bytes;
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

    fn write(&self, txn: &mut Txn<'_>, stream: &mut Stream, name: &[u8]) -> io::Result<()> {
        let group = Group {
            last_delivered: self.last_delivered,
            entries_read: self.entries_read,
            consumers: self.consumers.len() as u64,
            pending: self.pending.len() as u64,
        };
        stream.put(txn, &rows::name(rows::GROUPS, name), &group)?;
        let owned = self.owned();
        for (consumer, state) in &self.consumers {
            let pending = owned.get(consumer).map_or(0, |ids| ids.len() as u64);
            let element = rows::name(&rows::consumers_of(name), consumer);
            stream.put(txn, &element, &Consumer { pending, ..*state })?;
        }
        for (id, pending) in &self.pending {
            let id = id.to_bytes();
            stream.put(txn, &rows::name(&rows::pending_of(name), &id), pending)?;
            stream.put(txn, &rows::name(&rows::owned_by(name, &pending.consumer), &id), &Owned)?;
        }
        Ok(())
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
        let mut image =
            StreamImage { totals: stream.shares(txn)?.total(), ..StreamImage::default() };
        for entry in stream.entries(txn, ALL, false) {
            let entry = entry?;
            count(entry.1.bytes() + entry.1.0.len() * size_of::<Bytes>())?;
            image.entries.push(entry);
        }
        // An expiry that is extended in another cluster can bring back entries that no counter
        // includes.
        image.totals.entries_added = image.totals.entries_added.max(image.entries.len() as i64);
        for group in stream.named::<Group>(txn, rows::GROUPS) {
            let (name, Group { last_delivered, entries_read, .. }) = group?;
            count(name.len())?;
            let mut group = GroupImage { last_delivered, entries_read, ..GroupImage::default() };
            for consumer in stream.named::<Consumer>(txn, &rows::consumers_of(&name)) {
                let (consumer, state) = consumer?;
                count(name.len() + consumer.len())?;
                group.consumers.insert(consumer, Consumer { pending: 0, ..state });
            }
            for pending in stream.by_id::<Pending>(txn, &rows::pending_of(&name), ALL, false) {
                let (id, pending) = pending?;
                (0..2).try_for_each(|_| count(name.len() + pending.consumer.len()))?;
                group.consumers.entry(pending.consumer.clone()).or_default();
                group.pending.insert(id, pending);
            }
            image.groups.insert(name, group);
        }
        Ok(image)
    }

    /// Checks that RESTORE may write it: consumer groups need a single writing cluster.
    pub(crate) fn check_restorable(&self, txn: &Txn<'_>) -> Result<(), Stop> {
        if self.groups.is_empty() { Ok(()) } else { require_one_writer(txn) }
    }

    /// Writes it to a key that was just emptied, and returns the key for the caller to save.
    pub(crate) fn write(&self, txn: &mut Txn<'_>, mut key: Key) -> Result<Key, Stop> {
        require_level_2(txn.policy(), "a stream", true).map_err(Stop::Reply)?;
        txn.claim(&mut key, flotilla_model::Type::Stream);
        let mut stream = Stream { key };
        stream.put_share(txn, self.totals)?;
        for (id, fields) in &self.entries {
            stream.put(txn, &rows::entry_name(*id), fields)?;
        }
        for (name, group) in &self.groups {
            group.write(txn, &mut stream, name)?;
        }
        Ok(stream.key)
    }
}
