//! The stored forms of HyperLogLogs. A loaded [`Key`] always has the whole value.
//!
//! From format level 5, a small one in an unsynced namespace is stored as a list of registers, and
//! a larger one in a synced namespace has a [base row](base_row).

use super::{Key, Txn};
use bytes::Bytes;
use flotilla_model::chunks::base_row::{self, BaseRow};
use flotilla_model::hyperloglog::Sketch;
use flotilla_model::{Head, Parts, encode_head, encode_head_compactly};
use flotilla_topology::features::Feature;
use std::io;

impl Txn<'_> {
    /// Adds to the layers of a HyperLogLog. If the key is a plain string, `members` must include
    /// its members. Call [`Txn::claim`] first.
    pub(crate) fn add_to_layers(&mut self, key: &mut Key, members: Sketch) {
        key.head.string.add_to_layers(self.stamp(), members, key.floor);
        key.parts |= Parts::REGISTER;
        self.renew_base_row(key, Parts::CLAIM | Parts::REGISTER);
    }

    /// Writes the key's base row, with `parts`, if it is due after registers were raised. Only a
    /// merge may pass no parts: its entry has no command's registers that have yet to be shipped.
    #[inline]
    pub(crate) fn renew_base_row(&mut self, key: &mut Key, parts: Parts) {
        if key.head.string.has_layers()
            && self.policy.allows(Feature::CompactSketches)
            && let Some((base, value)) = BaseRow::renewed(key.base_row.as_deref(), &key.head)
        {
            self.put_row(base_row::row(key.slot, &key.name), value, parts);
            key.base_row = Some(Box::new(base));
        }
    }

    /// Makes the layers of a key whole, after its metadata row was read.
    #[inline]
    pub(super) fn read_base_row(&self, key: &mut Key) -> io::Result<()> {
        let base = BaseRow::restore(&self.view, key.slot, &key.name, &mut key.head.string)?;
        key.base_row = base.map(Box::new);
        Ok(())
    }

    /// Leaves out what the base row has, before the metadata row is written, or deletes that row.
    #[inline]
    pub(super) fn subtract_base_row(&mut self, key: &mut Key) {
        if key.base_row.as_ref().is_some_and(|base| !base.subtract_from(&mut key.head.string)) {
            self.drop_base_row(key);
        }
    }

    /// Counts the base row towards the entry's size, before the key's metadata `row` is written.
    #[inline]
    pub(super) fn reserve_base_row(&mut self, key: &Key, row: &[u8]) {
        if let Some(bytes) = key.head.string.base_row_bytes().filter(|_| !key.parts.is_none())
            && !self.view.has_written(row)
            && !self.view.has_written(&base_row::row(key.slot, &key.name))
        {
            self.view.reserve(bytes);
        }
    }

    #[inline]
    pub(super) fn drop_base_row(&mut self, key: &Key) {
        if key.base_row.is_some() {
            self.drop_row(base_row::row(key.slot, &key.name));
        }
    }

    /// The value of a metadata row.
    #[inline]
    pub(crate) fn encode_head(&self, head: &Head) -> Bytes {
        match !self.is_synced() && self.policy.allows(Feature::CompactSketches) {
            true => encode_head_compactly(head),
            false => encode_head(head),
        }
    }
}
