//! The order index of sorted sets, lists and streams: a cluster-local index that returns elements
//! in order.
//!
//! Each index row mirrors an element row, visible or not, and holds the timestamp of the write that
//! set the value. A scan of the index can therefore skip what the key tombstone hides without a
//! second read. A removed element has no value and no index row. A score with counter totals has
//! several timestamps: see `split_scores`.
//!
//! `Txn::store`, the only writer of element rows, maintains the index.

use super::blocks::depth;
use super::bulk::Deferred;
use super::{Key, Txn, corrupt, split_scores};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_model::keys::order::{OrderOf, Span};
use flotilla_model::types::sorted_set::{place_of, score_of};
use flotilla_model::{Element, Floor, Parts, Type};
use flotilla_topology::stamp::Stamp;
use std::io;

/// An entry of the order index.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Entry {
    /// Its sort key in the order index.
    pub(crate) place: Bytes,
    /// Its score, if it is a member of a sorted set; else 0.
    pub(crate) score: f64,
}

impl Entry {
    /// The name of a member of a sorted set.
    pub(crate) fn member(&self) -> Bytes {
        self.place.slice(size_of::<f64>()..)
    }
}

/// The index of a key that holds this type.
pub(crate) fn order_of(key: &Key, ty: Type) -> OrderOf<'_> {
    OrderOf { slot: key.slot, key: &key.name, ty }
}

/// An element's sort key, the timestamp of its value, and a member's score.
pub(super) type IndexEntry = (Bytes, Stamp, f64);

/// The entry that an element has in the index.
pub(super) fn indexed(ty: Type, name: &[u8], element: &Element) -> Option<IndexEntry> {
    if ty == Type::SortedSet && !element.sums.is_empty() {
        let score = score_of(&element.value(Floor::NONE)?)?;
        return Some((place_of(score, name), element.earliest_visible(Floor::NONE)?, score));
    }
    let (stamp, value) = element.last_value()?;
    ty.sort_key(name, value).map(|(place, score)| (place, stamp, score))
}

fn encode(ty: Type, stamp: Stamp, score: f64) -> Bytes {
    let mut value = Encoder::with_capacity(17);
    value.put_stamp(stamp);
    if ty == Type::SortedSet {
        value.put_f64(score);
    }
    value.into_bytes()
}

fn decode(ty: Type, value: &[u8]) -> Result<(Stamp, f64), DecodeError> {
    let mut input = Decoder::new(value);
    let stamp = input.stamp()?;
    let score = if ty == Type::SortedSet { input.f64()? } else { 0.0 };
    input.finish()?;
    Ok((stamp, score))
}

/// Whether a key tombstone hides an index row.
pub(super) fn is_hidden(value: &Bytes, floor: Floor, unstamped: Stamp) -> bool {
    let stamp = Decoder::new(value).stamp();
    stamp.is_ok_and(|stamp| floor.hides(if stamp.is_zero() { unstamped } else { stamp }))
}

impl<'a> Txn<'a> {
    /// Updates the order index after an element has changed.
    pub(crate) fn reorder(
        &mut self,
        key: &Key,
        (ty, name): (Type, &[u8]),
        before: &Element,
        after: &Element,
    ) -> io::Result<()> {
        if ty == Type::SortedSet {
            self.index_score_parts(key, name, before, after);
        }
        let (old, new) = (indexed(ty, name, before), indexed(ty, name, after));
        if old == new {
            return Ok(());
        }
        let Some(deferred) = &mut self.deferred else { return self.move_entry(key, ty, old, new) };
        Deferred::push(deferred, old, new);
        Ok(())
    }

    /// Writes the row of an entry, and leaves the block counts alone.
    pub(super) fn put_entry(&mut self, order: OrderOf<'_>, (place, stamp, score): &IndexEntry) {
        self.put_row(order.at(0, place), encode(order.ty, *stamp, *score), Parts::NONE);
    }

    /// Inserts, replaces or removes an entry, and updates the block counts.
    pub(super) fn move_entry(
        &mut self,
        key: &Key,
        ty: Type,
        old: Option<IndexEntry>,
        new: Option<IndexEntry>,
    ) -> io::Result<()> {
        let (index, is_ranked) = (self.index_to_write(key, ty), ty.has_ranks());
        let [from, to] =
            [&old, &new].map(|it| it.as_ref().map(|(place, stamp, _)| (place, *stamp)));
        let stays = from.zip(to).is_some_and(|(from, to)| from.0 == to.0);
        // Whether the same blocks exist before and after.
        let shift = from.zip(to).filter(|(from, to)| stays || depth(from.0).max(depth(to.0)) == 0);
        if let Some(from) = from.filter(|_| !stays) {
            self.drop_row(index.order.at(0, from.0));
            if is_ranked && shift.is_none() {
                self.leave(index, from)?;
            }
        }
        if let Some(entry @ (place, stamp, _)) = &new {
            self.put_entry(index.order, entry);
            match shift {
                _ if !is_ranked => {}
                Some((from, to)) => self.shift(index, from, to)?,
                None => self.enter(index, (place, *stamp))?,
            }
        }
        Ok(())
    }

    /// The visible elements of a visible key in a span, in order.
    pub(crate) fn in_order<'t>(
        &'t self,
        key: &Key,
        span: &Span,
        reverse: bool,
    ) -> impl Iterator<Item = io::Result<Entry>> + use<'t, 'a> {
        let split = self.split_scores(key, span);
        split_scores::merged(self.in_order_of(key, key.ty, span, reverse), split, reverse)
    }

    /// The visible rows of the index of a given type, whether or not the key is known to be visible.
    pub(super) fn in_order_of<'t>(
        &'t self,
        key: &Key,
        ty: Option<Type>,
        span: &Span,
        reverse: bool,
    ) -> impl Iterator<Item = io::Result<Entry>> + use<'t, 'a> {
        let rows = ty.map(|ty| {
            let order = order_of(key, ty);
            // Removed elements have no index row, so only a key tombstone hides any.
            let hidden =
                if key.head.floor.is_none() { None } else { self.hidden_rows(key, is_hidden) };
            (ty, [order.rows(0, &Span::ALL), order.rows(0, span)], order.prefix(0), hidden)
        });
        let (floor, unstamped) = (key.floor, self.context.synced.unstamped());
        rows.into_iter().flat_map(move |(ty, [all, part], prefix, hidden)| {
            let rows = match hidden {
                Some(_) => self.view.scan_collection(all, part, reverse, hidden),
                None => self.view.scan_part(all, part, reverse),
            };
            rows.filter_map(move |row| {
                let entry = row.and_then(|(row, value)| {
                    let (stamp, score) = decode(ty, &value).map_err(corrupt)?;
                    let stamp = if stamp.is_zero() { unstamped } else { stamp };
                    let entry = || Entry { place: row.slice(prefix..), score };
                    Ok((!floor.hides(stamp)).then(entry))
                });
                entry.transpose()
            })
        })
    }

    /// The score of a member of a visible sorted set.
    pub(crate) fn score(&self, key: &Key, member: &[u8]) -> io::Result<Option<f64>> {
        Ok(self.field(key, member)?.and_then(|value| score_of(&value)))
    }
}
