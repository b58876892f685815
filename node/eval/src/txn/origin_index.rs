//! The origin index of a synced stream: its entries by the cluster that wrote them, and then by ID.
//! A shared consumer group finds each cluster's next entry in it with one seek.
//!
//! The index is local to a cluster, and takes the block rows that a stream's order index does not
//! use. Entries are added to it only while the stream stores a progress element, which implies
//! format level 4. Its header says up to which ID there may be entries from before that.
//!
//! A row key is `0x33 | slot | escaped key | type`, followed by `0x01`, the cluster and the ID, or
//! by `0x02` for the header.
//!
//! A read seeks once per gap between ranges, however idle or far behind a cluster is. Entries that
//! are older than the index are scanned, and each reading cluster records how far it got.

use super::order::{is_hidden, order_of};
use super::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_model::keys::behind;
use flotilla_model::keys::order::Span;
use flotilla_model::types::stream::{ENTRY, ID_BYTES, PROGRESS, is_carried_progress, is_entry};
use flotilla_model::{Element, Parts, Type};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::Stamp;
use std::io;

/// The level of the order index itself.
const BY_ID: u8 = 0;
/// The level whose rows are named by cluster and ID, and hold the entry's timestamp.
const BY_ORIGIN: u8 = 1;
/// The level whose only row is the [`Header`].
const HEADER: u8 = 2;

/// An entry's ID, as it is in names.
type IdBytes = [u8; ID_BYTES];

struct Header {
    /// The number of stored progress elements, visible or not. The header goes with the last one.
    users: u64,
    /// Every entry with a higher ID is in the index.
    unindexed: IdBytes,
}

fn id_at_end(bytes: &[u8]) -> io::Result<IdBytes> {
    let missing = || corrupt(DecodeError { expected: "a stream ID", offset: 0 });
    bytes.last_chunk().copied().ok_or_else(missing)
}

fn place(first: u8, id: &[u8]) -> Bytes {
    [&[first][..], id].concat().into()
}

impl Txn<'_> {
    fn origin_header(&self, key: &Key) -> io::Result<Option<Header>> {
        let row = order_of(key, Type::Stream).at(HEADER, b"");
        let Some(value) = self.view.get(&row)? else { return Ok(None) };
        let users = Decoder::new(&value).varint().map_err(corrupt)?;
        Ok(Some(Header { users, unindexed: id_at_end(&value)? }))
    }

    /// The highest ID that the index may lack; `None` if the stream has no index.
    pub(crate) fn last_unindexed(&self, key: &Key) -> io::Result<Option<IdBytes>> {
        Ok(self.origin_header(key)?.map(|header| header.unindexed))
    }

    /// Lets the range cache learn whether the index is empty, as it is without shared groups. That
    /// saves a lookup for each entry that is removed.
    pub(super) fn probe_origin_index(&self, key: &Key) -> io::Result<()> {
        let all = order_of(key, Type::Stream).rows(BY_ORIGIN, &Span::ALL);
        self.view.scan_part(all.clone(), all, false).next().transpose().map(drop)
    }

    /// Updates the index after an element of a synced stream has changed.
    pub(super) fn index_by_origin(
        &mut self,
        key: &Key,
        name: &[u8],
        before: &Element,
        after: &Element,
    ) -> io::Result<()> {
        // Carried progress may be older than sync, and would then be subtracted but never added.
        let is_user = name.first() == Some(&PROGRESS) && !is_carried_progress(name);
        if is_user && before.is_empty() != after.is_empty() {
            return self.count_index_user(key, before.is_empty());
        }
        let [old, new] = [before, after].map(|it| it.last_value().map(|(stamp, _)| stamp));
        if !is_entry(name) || old == new {
            return Ok(());
        }
        let order = order_of(key, Type::Stream);
        let row_of = |stamp: Stamp| order.at(BY_ORIGIN, &place(stamp.cluster.0, &name[1..]));
        if let Some(row) = old.map(row_of)
            && self.view.get(&row)?.is_some()
        {
            self.drop_row(row);
        }
        if let Some(stamp) = new
            && self.origin_header(key)?.is_some()
        {
            let mut value = Encoder::new();
            value.put_stamp(stamp);
            self.put_row(row_of(stamp), value.into_bytes(), Parts::NONE);
        }
        Ok(())
    }

    fn count_index_user(&mut self, key: &Key, is_new: bool) -> io::Result<()> {
        let order = order_of(key, Type::Stream);
        let Header { users, unindexed } = match self.origin_header(key)? {
            Some(header) => header,
            None => {
                let all = order.rows(BY_ID, &Span::ALL);
                let last = self.view.scan_part(all.clone(), all, true).next().transpose()?;
                let last = last.map(|(row, _)| id_at_end(&row)).transpose()?;
                Header { users: 0, unindexed: last.unwrap_or_default() }
            }
        };
        let row = order.at(HEADER, b"");
        match users.saturating_add_signed(if is_new { 1 } else { -1 }) {
            0 => self.drop_row(row),
            users => {
                let mut value = Encoder::new();
                value.put_varint(users);
                value.put_raw(&unindexed);
                self.put_row(row, value.into_bytes(), Parts::NONE);
            }
        }
        Ok(())
    }

    /// The visible entries from `first` to `last`, each with the cluster that wrote it: the indexed
    /// ones of a `cluster`, or else all.
    pub(crate) fn entry_origins(
        &self,
        key: &Key,
        cluster: Option<ClusterId>,
        (first, last): (IdBytes, IdBytes),
    ) -> impl Iterator<Item = io::Result<(IdBytes, ClusterId)>> {
        let (level, prefix) = cluster.map_or((BY_ID, ENTRY), |cluster| (BY_ORIGIN, cluster.0));
        let start = place(prefix, &first);
        let end = Some(behind(&place(prefix, &last)).max(start.clone()));
        let order = order_of(key, Type::Stream);
        let (all, part) = (order.rows(level, &Span::ALL), order.rows(level, &Span { start, end }));
        let rows = match key.head.floor.is_none() {
            true => self.view.scan_part(all, part, false),
            false => self.view.scan_collection(all, part, false, self.hidden_rows(key, is_hidden)),
        };
        let (floor, unstamped) = (key.floor, self.context.synced.unstamped());
        rows.filter_map(move |row| {
            let entry = row.and_then(|(row, value)| {
                let stamp = Decoder::new(&value).stamp().map_err(corrupt)?;
                let stamp = if stamp.is_zero() { unstamped } else { stamp };
                let id = id_at_end(&row)?;
                Ok((!floor.hides(stamp)).then_some((id, stamp.cluster)))
            });
            entry.transpose()
        })
    }
}
