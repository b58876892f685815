//! Physical deletion of one key's contents, in an unsynced namespace.
//!
//! A small collection is deleted row by row, because a range tombstone slows all reads of the store
//! until it is compacted. One scan of its elements tells which index rows it has.

use super::blocks::depth;
use super::order::{indexed, order_of};
use super::{Key, Txn};
use crate::limits::STEP_BYTES_MAX;
use bytes::Bytes;
use flotilla_model::keys::fields::FieldIndex;
use flotilla_model::{Floor, Head, Type, keys};

/// A key with at most this many elements is deleted row by row...
const FEW_ELEMENTS: u64 = 64;
/// ...provided that its rows take at most this many bytes and the entry is not large.
const ERASED_BYTES_MAX: usize = 64 << 10;

impl Txn<'_> {
    /// Deletes a key's contents, but not its metadata row.
    pub(super) fn erase(&mut self, key: &mut Key) {
        debug_assert!(!self.is_synced(), "a synced key is deleted by a key tombstone");
        if let Some(ty) = key.head.ty().filter(|ty| ty.has_elements()) {
            let few = key.head.count.is_some_and(|count| count.live <= FEW_ELEMENTS);
            match few.then(|| self.few_rows(key, ty)).flatten() {
                Some(rows) => {
                    rows.last().inspect(|element| self.view.forget_collection(element));
                    rows.into_iter().for_each(|row| self.drop_row(row));
                }
                None => self.delete_ranges(key, ty),
            }
            self.wrote = true;
        }
        if !key.head.versions.is_empty() {
            self.drop_versions(key, |_| true);
        }
        key.head = Head::default();
        key.floor = Floor::NONE;
        key.ty = None;
    }

    fn delete_ranges(&mut self, key: &Key, ty: Type) {
        self.view.delete_range(keys::elements(key.slot, &key.name));
        if key.head.expiring.count != 0 {
            self.view.delete_range(FieldIndex::of(key.slot, &key.name).all());
        }
        if ty.has_order() {
            order_of(key, ty).all().into_iter().for_each(|range| self.view.delete_range(range));
        }
    }

    /// The keys of a collection's element and index rows, if they are small and can be read. Each
    /// goes into the entry, so an entry that is already large takes no more of them than range
    /// deletes would need.
    fn few_rows(&self, key: &Key, ty: Type) -> Option<Vec<Bytes>> {
        let all = keys::elements(key.slot, &key.name);
        let most = match self.view.log_bytes() < STEP_BYTES_MAX {
            true => ERASED_BYTES_MAX,
            false => all.start.len() + all.end.len(),
        };
        let (order, prefix) = (order_of(key, ty), all.start.len() + 1);
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for row in self.view.scan_to_delete(all, keys::elements_of_type(key.slot, &key.name, ty)) {
            let (row, value) = row.ok()?;
            bytes += row.len() + value.len();
            if bytes > most {
                return None;
            }
            if ty.has_order() || key.head.expiring.count != 0 {
                let (name, element) = (row.get(prefix..)?, self.read_element(&value).ok()?);
                if element.expires_ms() != 0 {
                    rows.push(FieldIndex::of(key.slot, &key.name).row(element.expires_ms(), name));
                }
                if let Some((place, ..)) = indexed(ty, name, &element) {
                    let top = if ty.has_ranks() { depth(&place) } else { 0 };
                    rows.extend((0..=top).map(|level| order.at(level, &place)));
                }
            }
            rows.push(row);
        }
        Some(rows)
    }
}
