//! Members of a sorted set whose score a key tombstone or a passed expiry hides only in part.
//!
//! The order index lists a member under the sum of its register and counter totals, with the
//! earliest of their timestamps. A tombstone that falls between those timestamps *splits* the score:
//! it hides the index row, but the member exists with another score until the garbage collector
//! rewrites it. Readers must find such members without a scan of the key, so each score of several
//! parts has a row that sorts by the earliest timestamp and holds the latest. A total counts by its
//! start, so further increments do not change that row.
//!
//! Every ordered read finds the partly hidden members in these rows and sorts them in memory.

use super::order::{Entry, is_hidden, order_of};
use super::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_base::codec::{Decoder, Encoder};
use flotilla_model::keys::order::{SCORE_PARTS, Span};
use flotilla_model::types::sorted_set::{place_of, score_of};
use flotilla_model::{Element, Floor, Parts, Type};
use flotilla_topology::stamp::Stamp;
use std::io;

/// The earliest and the latest timestamp among the parts of a score, if they differ.
fn extent(element: &Element) -> Option<(Stamp, Stamp)> {
    if element.sums.is_empty() {
        return None;
    }
    let earliest = element.earliest_visible(Floor::NONE)?;
    let latest = element.latest_start(Floor::NONE)?;
    (earliest < latest).then_some((earliest, latest))
}

/// A timestamp, which sorts bytewise, followed by `rest`.
fn stamped(stamp: Stamp, rest: &[u8]) -> Bytes {
    let mut out = Encoder::with_capacity(size_of::<Stamp>() + rest.len());
    out.put_stamp(stamp);
    out.put_raw(rest);
    out.into_bytes()
}

impl Txn<'_> {
    /// Updates the row of a member's parts after its element has changed.
    pub(super) fn index_score_parts(
        &mut self,
        key: &Key,
        member: &[u8],
        before: &Element,
        after: &Element,
    ) {
        let (old, new) = (extent(before), extent(after));
        if old == new {
            return;
        }
        let order = order_of(key, Type::SortedSet);
        if let Some((earliest, _)) = old {
            self.drop_row(order.at(SCORE_PARTS, &stamped(earliest, member)));
        }
        if let Some((earliest, latest)) = new {
            let row = order.at(SCORE_PARTS, &stamped(earliest, member));
            self.put_row(row, stamped(latest, b""), Parts::NONE);
        }
    }

    /// The members in a span whose score is split, in no particular order.
    pub(super) fn split_scores(&self, key: &Key, span: &Span) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        if key.ty != Some(Type::SortedSet) || key.floor.is_none() {
            return Ok(entries);
        }
        let order = order_of(key, Type::SortedSet);
        let beyond = key.floor.stamp.hlc.0.saturating_add(1).to_be_bytes();
        let part = order.rows(SCORE_PARTS, &Span::before(Bytes::copy_from_slice(&beyond)));
        let (all, prefix) = (order.rows(SCORE_PARTS, &Span::ALL), order.prefix(SCORE_PARTS));
        for row in self.view.scan_collection(all, part, false, self.hidden_rows(key, is_hidden)) {
            let (row, value) = row?;
            let mut input = Decoder::new(&row[prefix..]);
            let earliest = input.stamp().map_err(corrupt)?;
            let latest = Decoder::new(&value).stamp().map_err(corrupt)?;
            if !key.floor.hides(earliest) || key.floor.hides(latest) {
                continue;
            }
            let member = input.rest_bytes();
            let value = self.element(key, Type::SortedSet, &member)?.value(key.floor);
            let Some(score) = value.and_then(|value| score_of(&value)) else { continue };
            let place = place_of(score, &member);
            if span.start <= place && span.end.as_ref().is_none_or(|end| place < *end) {
                entries.push(Entry { place, score });
            }
        }
        Ok(entries)
    }
}

/// Merges members with split scores into a scan of the order index.
pub(super) fn merged(
    indexed: impl Iterator<Item = io::Result<Entry>>,
    split: io::Result<Vec<Entry>>,
    reverse: bool,
) -> impl Iterator<Item = io::Result<Entry>> {
    let (mut split, mut failure) = match split {
        Ok(split) => (split, None),
        Err(error) => (Vec::new(), Some(error)),
    };
    let scan_order = move |a: &Entry, b: &Entry| match reverse {
        true => b.place.cmp(&a.place),
        false => a.place.cmp(&b.place),
    };
    split.sort_unstable_by(|a, b| scan_order(b, a)); // the next one is the last
    let mut indexed = indexed.peekable();
    std::iter::from_fn(move || {
        if let Some(error) = failure.take() {
            return Some(Err(error));
        }
        let Some(next) = split.last() else { return indexed.next() };
        let earlier = indexed.next_if(|entry| match entry {
            Ok(entry) => scan_order(entry, next).is_lt(),
            Err(_) => true,
        });
        earlier.or_else(|| split.pop().map(Ok))
    })
}
