//! Shows a producer its only source as it was when the plan began.
//!
//! This is the last resort of a store whose changes cannot be revised. The writes that arrive
//! meanwhile count as concurrent, and none is lost, because the store does not change its source.

use super::revisions::{NAME_OVERHEAD_BYTES, NOTED_BYTES_MAX};
use crate::txn::order::Entry;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::keys::order::Span;
use flotilla_model::types::sorted_set::{place_of, score_of};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;

/// The former state of the elements that have changed.
#[derive(Clone, Default)]
pub(crate) struct Snapshot {
    /// `None` for an element that did not exist.
    values: BTreeMap<Bytes, Option<Bytes>>,
    /// The entries that the others had in the order index.
    scores: BTreeMap<Bytes, f64>,
    bytes: usize,
}

impl Snapshot {
    /// Keeps an element that is about to change. Returns false if there is no room.
    pub(super) fn note(&mut self, txn: &Txn<'_>, source: &Key, name: &Bytes) -> io::Result<bool> {
        if self.values.contains_key(name) {
            return Ok(true);
        }
        let value = txn.field(source, name)?;
        self.bytes += 2 * name.len() + value.as_ref().map_or(0, Bytes::len) + NAME_OVERHEAD_BYTES;
        if self.bytes > NOTED_BYTES_MAX {
            return Ok(false);
        }
        // Slices would keep whole messages and blocks alive.
        let name = Bytes::copy_from_slice(name);
        let value = value.map(|value| Bytes::copy_from_slice(&value));
        self.scores.extend(value.as_ref().and_then(|value| match source.ty {
            Some(Type::SortedSet) => score_of(value).map(|score| (place_of(score, &name), score)),
            None | Some(Type::String | Type::Hash | Type::List | Type::Set | Type::Stream) => {
                Some((name.clone(), 0.0))
            }
        }));
        self.values.insert(name, value);
        Ok(true)
    }

    /// As [`Txn::field`].
    pub(crate) fn field(
        &self,
        txn: &Txn<'_>,
        key: &Key,
        name: &Bytes,
    ) -> io::Result<Option<Bytes>> {
        self.values.get(name).map_or_else(|| txn.field(key, name), |value| Ok(value.clone()))
    }

    /// As [`Txn::element_rows`], from a name on.
    pub(crate) fn element_rows(
        &self,
        txn: &Txn<'_>,
        key: &Key,
        start: Bytes,
    ) -> impl Iterator<Item = io::Result<(Bytes, Option<Bytes>)>> {
        let old = self.values.range(start.clone()..).map(|(name, it)| (name.clone(), it.clone()));
        overlaid(txn.element_rows(key, Span { start, end: None }, false), old, false)
    }

    /// As [`Txn::in_order`], with whether each entry existed. A step must count the others too.
    pub(crate) fn in_order(
        &self,
        txn: &Txn<'_>,
        key: &Key,
        span: Span,
        reverse: bool,
    ) -> impl Iterator<Item = io::Result<(Entry, bool)>> {
        let now = txn.in_order(key, &span, reverse).map(move |entry| {
            let entry = entry?;
            let is_member = key.ty == Some(Type::SortedSet);
            let name = if is_member { entry.member() } else { entry.place.clone() };
            Ok((entry.place, (entry.score, !self.values.contains_key(&name))))
        });
        let Span { start, end } = span;
        let end = end.map_or(Bound::Unbounded, |end| Bound::Excluded(end.max(start.clone())));
        let mut old = self.scores.range((Bound::Included(start), end));
        let old = std::iter::from_fn(move || if reverse { old.next_back() } else { old.next() });
        let old = old.map(|(place, score)| (place.clone(), (*score, true)));
        overlaid(now, old, reverse)
            .map(|it| it.map(|(place, (score, existed))| (Entry { place, score }, existed)))
    }
}

/// Merges two sequences that are ordered by their keys. Of two equal keys, the old one stays.
fn overlaid<T>(
    now: impl Iterator<Item = io::Result<(Bytes, T)>>,
    old: impl Iterator<Item = (Bytes, T)>,
    reverse: bool,
) -> impl Iterator<Item = io::Result<(Bytes, T)>> {
    let (mut now, mut old) = (now.peekable(), old.peekable());
    std::iter::from_fn(move || {
        let order = match (now.peek(), old.peek()) {
            (Some(Ok((one, _))), Some((other, _))) if reverse => other.cmp(one),
            (Some(Ok((one, _))), Some((other, _))) => one.cmp(other),
            (Some(_), _) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        match order {
            Ordering::Less => now.next(),
            Ordering::Equal => now.next().and(old.next().map(Ok)),
            Ordering::Greater => old.next().map(Ok),
        }
    })
}
