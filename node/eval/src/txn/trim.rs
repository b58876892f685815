//! Removes the elements at an end of a list or stream by range deletes, in an unsynced namespace.
//!
//! The cost does not follow their number, and the trim is one entry. A synced namespace cannot do
//! this, since each removed element needs a tombstone.
//!
//! This applies to trims of more than 4,096 elements. The exporter derives its records from the
//! rows in the deleted ranges.

use super::order::order_of;
use super::{Key, Txn};
use bytes::Bytes;
use flotilla_model::keys::order::Span;
use flotilla_model::{Count, Type, keys};
use flotilla_topology::features::Feature;
use std::io;
use std::ops::RangeInclusive;

/// Up to this many elements are deleted row by row, because a range tombstone slows all reads of
/// the store until it is compacted.
pub(crate) const ROW_BY_ROW_MAX: u64 = 4096;

impl Txn<'_> {
    /// Whether a trim of this many elements uses [`Txn::trim_range`]. An exporter below format level
    /// 5 would write the whole key again.
    pub(crate) fn trims_by_range(&self, many: u64) -> bool {
        many > ROW_BY_ROW_MAX && !self.is_synced() && self.policy.allows(Feature::FastTrims)
    }

    /// Removes the `many` elements with these names, which are the first or the last of a visible
    /// list, or the first entries of a visible stream. Save the key afterwards.
    ///
    /// The bounds are elements, so that the ranges of repeated trims do not overlap: RocksDB splits
    /// overlapping range tombstones into a quadratic number of fragments.
    pub(crate) fn trim_range(
        &mut self,
        key: &mut Key,
        names: RangeInclusive<Bytes>,
        many: u64,
    ) -> io::Result<()> {
        debug_assert!(!self.is_synced() && key.floor.is_none());
        let (ty, live) = (Self::type_of(key), self.count(key)?.saturating_sub(many));
        let (first, end) = (names.start().clone(), keys::behind(names.end()));
        let row = |name: &[u8]| keys::element(key.slot, &key.name, ty, name);
        self.view.delete_range(row(&first)..row(&end));
        let span = Span { start: first, end: Some(end) };
        self.view.delete_range(order_of(key, ty).rows(0, &span));
        if ty == Type::List {
            self.trim_blocks(self.index_to_write(key, ty), &span)?;
        }
        key.head.count = Some(Count { live, under: key.floor });
        self.wrote = true;
        Ok(())
    }
}
