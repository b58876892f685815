//! Keeps secondary indexes in step with the hashes that a transaction writes.
//!
//! `save`, `store` and `drop_head` note the hashes that they touch. Every function that evaluates
//! writes must end with [`Txn::update_indexes`], which derives each one's document again and writes
//! the difference. Invariants:
//! * A document is a function of the hash's stored rows, and not of the time. If an expiry can
//!   change the hash, the document is volatile and has the terms of before and after.
//! * An index has the entries of its documents and no others, and its state counts them.
//! * Every hash has its current document, unless it is marked as deferred or the index's build has
//!   not reached it.
//!
//! A search checks volatile and deferred hashes against their own rows, and trusts the index for
//! all others.

pub mod copied;

use super::{Txn, corrupt};
use crate::limits::step;
use bytes::Bytes;
use flotilla_base::codec::Decoder;
use flotilla_model::index::rows::{self, State};
use flotilla_model::index::{Attribute, Catalog, DOCUMENT_BYTES_MAX, Document, Index, term};
use flotilla_model::keys::{self, RowKey};
use flotilla_model::{Head, Parts, Type};
use flotilla_topology::policy::DiskRoom;
use flotilla_topology::slot::Slot;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

/// Once an entry is this large, further hashes are only marked as deferred. A batch from another
/// cluster can be neither refused nor split, and index rows could make it too large for the log.
const DEFER_FROM_BYTES: usize = 4 << 20;
/// Keys that one step of a build visits. It also ends after about a mebibyte of rows.
const STEP_KEYS: usize = 1024;
/// A dropped index with at most this many rows is deleted row by row: a range delete clears the row
/// cache.
const FEW_ROWS: usize = 2048;

/// Does one step of what indexes have left to do: builds and deferred hashes. Returns whether more
/// is left. Nothing is done while the disk is nearly full.
pub fn maintain_indexes(txn: &mut Txn<'_>) -> io::Result<bool> {
    let catalog = txn.view.catalog()?;
    if catalog.indexes.is_empty() || txn.policy.disk != DiskRoom::Enough {
        return Ok(false);
    }
    let mut more = txn.update_deferred(&catalog)?;
    for index in &catalog.indexes {
        if let Some(from) = txn.index_state(index.id)?.building {
            if !txn.wrote {
                txn.build_step(index, from)?;
            }
            more = true;
        }
    }
    Ok(more)
}

/// Replaces a group's indexes. Those that are new are built by [`maintain_indexes`].
pub fn replace_indexes(txn: &mut Txn<'_>, new: &Catalog) -> io::Result<()> {
    let old = txn.view.catalog()?;
    if *old == *new {
        return Ok(());
    }
    for dropped in old.indexes.iter().filter(|index| !new.indexes.contains(index)) {
        txn.drop_index_rows(rows::entries(dropped.id))?;
        txn.drop_index_rows(rows::documents(dropped.id))?;
        txn.drop_row(State::row(dropped.id));
    }
    if new.indexes.is_empty() && !old.indexes.is_empty() {
        txn.drop_index_rows(rows::all_deferred())?;
    }
    txn.view.set_catalog(new);
    txn.wrote = true;
    Ok(())
}

impl Txn<'_> {
    /// Notes that rows of a key that is or was a hash have changed.
    pub(super) fn touch_hash(&mut self, slot: Slot, name: &Bytes) {
        if self.view.may_have_indexes() && self.touched.last().is_none_or(|(_, it)| it != name) {
            self.touched.push((slot, name.clone()));
        }
    }

    /// Whether [`Txn::update_indexes`] has anything to do.
    #[inline]
    pub(crate) fn has_touched_hashes(&self) -> bool {
        !self.touched.is_empty()
    }

    /// Updates the indexes for the hashes written since the last call.
    pub(crate) fn update_indexes(&mut self) -> io::Result<()> {
        let mut touched = std::mem::take(&mut self.touched);
        if touched.is_empty() {
            return Ok(());
        }
        let catalog = self.view.catalog()?;
        touched.sort_unstable();
        touched.dedup();
        for (slot, name) in touched {
            if !self.update_hash(&catalog, slot, &name)? {
                let slot = Bytes::copy_from_slice(&slot.0.to_be_bytes());
                self.put_row(rows::deferred(&name), slot, Parts::NONE);
            }
        }
        Ok(())
    }

    /// Updates all indexes for one hash. False if the entry became too large for that.
    fn update_hash(&mut self, catalog: &Catalog, slot: Slot, name: &Bytes) -> io::Result<bool> {
        for index in catalog.indexes.iter().filter(|index| index.definition.covers(name)) {
            if self.view.log_bytes() >= DEFER_FROM_BYTES {
                return Ok(false);
            }
            let head = self.view.get(&keys::head(slot, name))?;
            self.update_document(index, slot, name, head.as_ref())?;
        }
        Ok(true)
    }

    /// Updates some deferred hashes, and returns whether more are left.
    fn update_deferred(&mut self, catalog: &Catalog) -> io::Result<bool> {
        let range = rows::all_deferred();
        let prefix = range.start.len();
        let marks = self.view.scan_part(keys::of_kind(keys::INDEX_DOCUMENT), range, false);
        let (marks, left) = step(marks, STEP_KEYS)?;
        for (row, slot) in marks {
            let slot = Decoder::new(&slot).slot().map_err(corrupt)?;
            if self.is_step_full() || !self.update_hash(catalog, slot, &row.slice(prefix..))? {
                return Ok(true);
            }
            self.drop_row(row);
        }
        Ok(left.is_some())
    }

    pub(crate) fn is_step_full(&self) -> bool {
        self.view.log_bytes() >= crate::limits::STEP_BYTES_MAX
    }

    /// Indexes some of the existing hashes, starting at the key metadata row `from`.
    pub(crate) fn build_step(&mut self, index: &Index, from: Bytes) -> io::Result<()> {
        let all = keys::of_slots(keys::HEAD, self.context.slots);
        let rest = self.view.scan(from.max(all.start)..all.end, false);
        let (heads, mut next) = step(rest, STEP_KEYS)?;
        for (row, head) in heads {
            if self.is_step_full() {
                next = Some(row);
                break;
            }
            if let RowKey::Head { slot, key } = keys::decode(&row).map_err(corrupt)?
                && index.definition.covers(&key)
            {
                self.update_document(index, slot, &key, Some(&head))?;
            }
        }
        let state = State { building: next, ..self.index_state(index.id)? };
        self.put_row(State::row(index.id), state.encode(), Parts::NONE);
        Ok(())
    }

    pub(crate) fn index_state(&self, index: u8) -> io::Result<State> {
        let row = self.view.get(&State::row(index))?;
        row.map_or(Ok(State::NEW), |row| State::decode(&row).map_err(corrupt))
    }

    pub(crate) fn stored_document(&self, index: u8, name: &[u8]) -> io::Result<Option<Document>> {
        let row = self.view.get(&rows::document(index, name))?;
        row.map(|row| Document::decode(&row).map_err(corrupt)).transpose()
    }

    fn update_document(
        &mut self,
        index: &Index,
        slot: Slot,
        name: &Bytes,
        head: Option<&Bytes>,
    ) -> io::Result<()> {
        let new = match head {
            Some(head) => self.derive_document(index, slot, name, &self.read_head(head)?)?,
            None => None,
        };
        let old = self.stored_document(index.id, name)?;
        self.replace_document(index, name, old, new)
    }

    /// Stores a hash's new document, and the difference in entries and counters.
    fn replace_document(
        &mut self,
        index: &Index,
        name: &[u8],
        old: Option<Document>,
        new: Option<Document>,
    ) -> io::Result<()> {
        if old == new {
            return Ok(());
        }
        let (before, after) = (Footprint::of(&old, index, name), Footprint::of(&new, index, name));
        for stale in before.entries.difference(&after.entries) {
            self.drop_row(stale.clone());
        }
        let row = rows::document(index.id, name);
        match new {
            None => self.drop_row(row),
            Some(document) => {
                let is_kept = |it| before.volatile == after.volatile && before.entries.contains(it);
                for entry in after.entries.iter().filter(|it| !is_kept(*it)) {
                    self.put_row(entry.clone(), document.entry_value(), Parts::NONE);
                }
                self.put_row(row, document.encode(), Parts::NONE);
            }
        }
        if before.counts() != after.counts() {
            let mut state = self.index_state(index.id)?;
            let counts = [&mut state.documents, &mut state.volatile, &mut state.entries];
            for ((count, less), more) in counts.into_iter().zip(before.counts()).zip(after.counts())
            {
                *count = count.saturating_sub(less) + more;
            }
            self.put_row(State::row(index.id), state.encode(), Parts::NONE);
        }
        Ok(())
    }

    /// The document of a key with this metadata, if it is a hash that can be visible.
    fn derive_document(
        &self,
        index: &Index,
        slot: Slot,
        name: &Bytes,
        head: &Head,
    ) -> io::Result<Option<Document>> {
        // The key's expiry voids those of its fields, which may uncover what was written after it.
        let written_ms = head.claim.map_or(0, |claim| claim.stamp.hlc.ms());
        let count = head.known_count(0).filter(|count| *count != 0 || !head.due(0, written_ms));
        if head.ty() != Some(Type::Hash) || count == Some(0) {
            return Ok(None);
        }
        let mut terms = Vec::with_capacity(index.definition.attributes.len());
        let mut bytes = 0;
        for attribute in &index.definition.attributes {
            let mut own = BTreeSet::new();
            for value in self.possible_values(slot, name, head, attribute)? {
                for term in term::of_value(attribute.kind, &value) {
                    bytes += term.len();
                    if bytes > DOCUMENT_BYTES_MAX {
                        return Ok(Some(Document::oversized()));
                    }
                    own.insert(term);
                }
            }
            terms.push(own.into_iter().collect());
        }
        let expires = head.standing_expiry().is_some_and(|expiry| expiry.at != 0);
        // Without a count, only a search finds out whether any field is visible.
        let volatile = expires || head.expiring.count != 0 || count.is_none();
        Ok(Some(Document::new(index, name, terms, volatile)))
    }

    /// The values of a field before and after its own expiry and that of its key. An expiry can
    /// leave another value: it hides the base of a counter, but not later increments.
    fn possible_values(
        &self,
        slot: Slot,
        name: &Bytes,
        head: &Head,
        attribute: &Attribute,
    ) -> io::Result<Vec<Bytes>> {
        let row = self.view.get(&keys::element(slot, name, Type::Hash, &attribute.field))?;
        let Some(row) = row else { return Ok(Vec::new()) };
        let (mut element, mut values) = (self.read_element(&row)?, Vec::new());
        // The value, the expiry register and the kept expiries may each have a time.
        loop {
            for key_ms in [0, u64::MAX] {
                let value = element.value(head.floor_at(key_ms));
                values.extend(value.filter(|value| !values.contains(value)));
            }
            match element.expires_ms() {
                0 => return Ok(values),
                field_ms => element.expire(field_ms),
            }
        }
    }

    fn drop_index_rows(&mut self, range: Range<Bytes>) -> io::Result<()> {
        match step(self.view.scan(range.clone(), false), FEW_ROWS)? {
            (rows, None) if !self.is_step_full() => {
                rows.into_iter().for_each(|(row, _)| self.drop_row(row));
            }
            _ => self.view.delete_range(range),
        }
        Ok(())
    }
}

/// What a document, or its absence, adds to an index.
#[derive(Default)]
struct Footprint {
    exists: bool,
    volatile: bool,
    entries: BTreeSet<Bytes>,
}

impl Footprint {
    fn of(document: &Option<Document>, index: &Index, name: &[u8]) -> Footprint {
        let Some(document) = document else { return Footprint::default() };
        let entries = document.entries(index, name);
        Footprint { exists: true, volatile: document.volatile, entries }
    }

    fn counts(&self) -> [u64; 3] {
        [self.exists.into(), self.volatile.into(), self.entries.len() as u64]
    }
}
