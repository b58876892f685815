//! One stream as a command sees it: typed access to its elements, entries and counters.
//!
//! Invariant: every command that writes an entry also writes this cluster's counter share. So a
//! key tombstone that leaves an entry visible leaves a share visible too.
//!
//! `XDEL` and `XSETID` write the share too, so either leaves an empty stream after a concurrent,
//! earlier `DEL`.

use super::id::StreamId;
use super::rows::{self, CounterShare, Fields, Value};
use crate::commands::shared::args::Stop;
use crate::commands::shared::collection;
use crate::txn::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_model::keys::behind;
use flotilla_model::keys::order::Span;
use flotilla_model::{Count, Type};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::Stamp;
use std::io;
use std::ops::RangeInclusive;

/// All IDs.
pub(crate) const ALL: RangeInclusive<StreamId> = StreamId::ZERO..=StreamId::MAX;

/// An entry with its ID.
pub(crate) type Entry = (StreamId, Fields);

/// A key that holds a stream, or is about to.
pub(crate) struct Stream {
    pub(crate) key: Key,
}

/// All clusters' shares of a stream's counters.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CounterShares {
    /// The share that this cluster writes.
    pub(crate) own: CounterShare,
    /// The shares of other clusters and of earlier incarnations, together.
    pub(crate) others: CounterShare,
}

impl CounterShares {
    /// The counters of the stream.
    pub(crate) fn total(self) -> CounterShare {
        let total = self.own.and(self.others);
        CounterShare { entries_added: total.entries_added.max(0), ..total }
    }
}

/// The names under a prefix, whose first byte is below 255.
pub(crate) fn span_under(prefix: &[u8]) -> Span {
    let grows = prefix.iter().rposition(|byte| *byte != u8::MAX);
    let end = grows.map(|at| rows::name(&prefix[..at], &[prefix[at] + 1]));
    Span { start: Bytes::copy_from_slice(prefix), end }
}

/// The names that consist of a prefix and one of some IDs.
fn span_of(prefix: &[u8], ids: &RangeInclusive<StreamId>) -> Span {
    let name = |id: &StreamId| rows::name(prefix, &id.to_bytes());
    let start = name(ids.start());
    let end = behind(&name(ids.end())).max(start.clone());
    Span { start, end: Some(end) }
}

impl Stream {
    /// Reads a key that holds a stream or nothing.
    pub(crate) fn load(txn: &mut Txn<'_>, name: &Bytes) -> Result<Option<Stream>, Stop> {
        let key = collection::load(txn, name, Type::Stream)?;
        Ok(key.ty.is_some().then_some(Stream { key }))
    }

    /// Creates a stream under a key that does not exist. The caller must write its counter share.
    pub(crate) fn create(txn: &mut Txn<'_>, name: &Bytes) -> io::Result<Stream> {
        let mut key = txn.load(name)?;
        txn.claim(&mut key, Type::Stream);
        Ok(Stream { key })
    }

    /// Writes the key's metadata row. Call it once, after the last change.
    pub(crate) fn save(self, txn: &mut Txn<'_>) {
        txn.save(self.key);
    }

    pub(crate) fn get<V: Value>(&self, txn: &Txn<'_>, name: &[u8]) -> io::Result<Option<V>> {
        txn.field(&self.key, name)?.map(|value| V::decode(&value).map_err(corrupt)).transpose()
    }

    /// The timestamp of a visible element.
    pub(super) fn written(&self, txn: &Txn<'_>, name: &[u8]) -> io::Result<Stamp> {
        let element = txn.element(&self.key, Type::Stream, name)?;
        Ok(element.visible_stamp(self.key.floor).unwrap_or(Stamp::ZERO))
    }

    pub(crate) fn put(
        &mut self,
        txn: &mut Txn<'_>,
        name: &Bytes,
        value: &impl Value,
    ) -> io::Result<()> {
        txn.claim(&mut self.key, Type::Stream);
        txn.set_field(&mut self.key, name, value.encode()).map(drop)
    }

    /// As [`Stream::put`], for an element that is not visible. Only a synced namespace, where it may
    /// have a tombstone, looks it up.
    pub(super) fn add(
        &mut self,
        txn: &mut Txn<'_>,
        name: &Bytes,
        value: &impl Value,
    ) -> io::Result<()> {
        if txn.is_synced() {
            return self.put(txn, name, value);
        }
        txn.claim(&mut self.key, Type::Stream);
        txn.add_element(&mut self.key, name, value.encode())
    }

    /// Removes an element, and returns whether it was there.
    pub(crate) fn remove(&mut self, txn: &mut Txn<'_>, name: &Bytes) -> io::Result<bool> {
        txn.remove_field(&mut self.key, name)
    }

    /// The visible elements in a span, with their undecoded values.
    pub(crate) fn raw(
        &self,
        txn: &Txn<'_>,
        span: Span,
        reverse: bool,
    ) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> {
        txn.scan_fields(&self.key, span, reverse)
    }

    /// The elements under a prefix, each with the rest of its name.
    pub(crate) fn named<'t, 'a, V: Value>(
        &'t self,
        txn: &'t Txn<'a>,
        prefix: &[u8],
    ) -> impl Iterator<Item = io::Result<(Bytes, V)>> + use<'t, 'a, V> {
        let skipped = prefix.len();
        self.raw(txn, span_under(prefix), false).map(move |row| {
            let (name, value) = row?;
            Ok((name.slice(skipped..), V::decode(&value).map_err(corrupt)?))
        })
    }

    /// The elements under a prefix whose names end in one of some IDs.
    pub(crate) fn by_id<'t, 'a, V: Value>(
        &'t self,
        txn: &'t Txn<'a>,
        prefix: &[u8],
        ids: RangeInclusive<StreamId>,
        reverse: bool,
    ) -> impl Iterator<Item = io::Result<(StreamId, V)>> + use<'t, 'a, V> {
        self.raw(txn, span_of(prefix, &ids), reverse).map(|row| {
            let (name, value) = row?;
            Ok((rows::id_in(&name).map_err(corrupt)?, V::decode(&value).map_err(corrupt)?))
        })
    }

    /// The IDs of entries, from the order index, which has no rows for removed entries.
    pub(crate) fn ids(
        &self,
        txn: &Txn<'_>,
        ids: RangeInclusive<StreamId>,
        reverse: bool,
    ) -> impl Iterator<Item = io::Result<StreamId>> {
        let places = txn.in_order(&self.key, &span_of(rows::ENTRIES, &ids), reverse);
        places.map(|entry| rows::id_in(&entry?.place).map_err(corrupt))
    }

    /// See [`Txn::entry_origins`].
    pub(super) fn origins(
        &self,
        txn: &Txn<'_>,
        cluster: Option<ClusterId>,
        (first, last): (StreamId, StreamId),
    ) -> impl Iterator<Item = io::Result<(StreamId, ClusterId)>> {
        let entries = txn.entry_origins(&self.key, cluster, (first.to_bytes(), last.to_bytes()));
        entries.map(|entry| entry.map(|(id, cluster)| (StreamId::from_bytes(id), cluster)))
    }

    /// The ID of the first entry, or of the last one.
    pub(crate) fn edge(&self, txn: &Txn<'_>, last: bool) -> io::Result<Option<StreamId>> {
        self.ids(txn, ALL, last).next().transpose()
    }

    pub(crate) fn entry(&self, txn: &Txn<'_>, id: StreamId) -> io::Result<Option<Fields>> {
        self.get(txn, &rows::entry_name(id))
    }

    /// The entries in a range of IDs.
    pub(crate) fn entries<'t>(
        &'t self,
        txn: &'t Txn<'_>,
        ids: RangeInclusive<StreamId>,
        reverse: bool,
    ) -> Box<dyn Iterator<Item = io::Result<Entry>> + 't> {
        if !txn.is_synced() {
            return Box::new(self.by_id(txn, rows::ENTRIES, ids, reverse));
        }
        // The elements include tombstones, of which a trimmed stream may have any number.
        let with_fields = move |id: StreamId| -> io::Result<Option<Entry>> {
            Ok(self.entry(txn, id)?.map(|fields| (id, fields)))
        };
        let ids = self.ids(txn, ids, reverse);
        Box::new(ids.filter_map(move |id| id.and_then(with_fields).transpose()))
    }

    /// The number of entries. If a key tombstone from another cluster has invalidated the stored
    /// count, this counts them, and saving the stream stores the result.
    pub(crate) fn length(&mut self, txn: &Txn<'_>) -> io::Result<u64> {
        if let Some(count) = self.key.head.known_count(txn.context.now_ms) {
            return Ok(count);
        }
        let live = self.ids(txn, ALL, false).try_fold(0, |count, id| id.map(|_| count + 1))?;
        self.key.head.count = Some(Count { live, under: self.key.floor });
        Ok(live)
    }

    pub(crate) fn shares(&self, txn: &Txn<'_>) -> io::Result<CounterShares> {
        let own_name = rows::share_name(txn.context.origin).slice(rows::SHARES.len()..);
        let mut shares = CounterShares::default();
        for share in self.named::<CounterShare>(txn, rows::SHARES) {
            match share? {
                (name, share) if name == own_name => shares.own = share,
                (_, share) => shares.others = shares.others.and(share),
            }
        }
        // An entry can be above every recorded last ID: a cluster that saw the stream expire
        // restarts its counters, and a longer expiry from another cluster then brings the old
        // entries back. That range is almost always empty, which the view can cache.
        if txn.is_synced()
            && let Some(above) = shares.total().last_id.next()
            && let Some(top) = self.ids(txn, above..=StreamId::MAX, true).next().transpose()?
        {
            shares.others.last_id = top;
        }
        Ok(shares)
    }

    /// Raises the highest deleted ID, which tells that the counters miss a hole among the entries.
    pub(super) fn record_deletion(&mut self, txn: &mut Txn<'_>, id: StreamId) -> io::Result<()> {
        let shares = self.shares(txn)?;
        if id <= shares.total().max_deleted_id {
            return Ok(());
        }
        self.put_share(txn, CounterShare { max_deleted_id: id, ..shares.own })
    }

    /// Writes this cluster's share of the counters.
    pub(crate) fn put_share(&mut self, txn: &mut Txn<'_>, share: CounterShare) -> io::Result<()> {
        let name = rows::share_name(txn.context.origin);
        self.put(txn, &name, &share)
    }
}
