//! Reads, counts and writes a key's elements, and maintains the data derived from them.

use super::field_expiry::FieldExpiry;
use super::{Key, Txn};
use bytes::Bytes;
use flotilla_model::keys::order::Span;
use flotilla_model::view::RowIter;
use flotilla_model::view::hidden::HiddenRows;
use flotilla_model::{Count, Element, Floor, Parts, Type};
use flotilla_model::{decode_element_since, encode_element, keys};
use flotilla_topology::stamp::Stamp;
use std::io;
use std::ops::Range;

/// The most element rows that a command reads to repair a count. A larger key's stays unknown.
const RECOUNT_ROWS_MAX: usize = 1024;

/// See [`HiddenRows::is_hidden`].
fn is_hidden(row: &Bytes, floor: Floor, unstamped: Stamp) -> bool {
    decode_element_since(row, unstamped).is_ok_and(|element| element.stays_hidden(floor))
}

impl Txn<'_> {
    /// Lets a scan of a key's rows leave out those that `is_hidden` recognises. Only a synced
    /// namespace has any.
    pub(super) fn hidden_rows(
        &self,
        key: &Key,
        is_hidden: fn(&Bytes, Floor, Stamp) -> bool,
    ) -> Option<HiddenRows> {
        let unstamped = self.context.synced.unstamped();
        let head = self.is_synced().then(|| keys::head(key.slot, &key.name))?;
        Some(HiddenRows { head, unstamped, is_hidden })
    }

    /// A range of a key's element rows, which may leave out those of deleted elements.
    pub(crate) fn scan_elements(&self, key: &Key, range: Range<Bytes>) -> RowIter<'_> {
        let all = keys::elements(key.slot, &key.name);
        self.view.scan_collection(all, range, false, self.hidden_rows(key, is_hidden))
    }

    /// The state of an element, empty if there is none.
    pub(crate) fn element(&self, key: &Key, ty: Type, name: &[u8]) -> io::Result<Element> {
        let row = keys::element(key.slot, &key.name, ty, name);
        let row = match key.is_new {
            true => self.view.get_pending(&row).unwrap_or_else(|| {
                self.check_absent(|| row);
                None
            }),
            false => self.view.get_to_change(row)?,
        };
        Ok(row.as_ref().map(|row| self.read_element(row)).transpose()?.unwrap_or_default())
    }

    /// Reads a sample of the rows that are taken to be absent without a lookup.
    #[inline]
    fn check_absent(&self, row: impl FnOnce() -> Bytes) {
        if self.view.takes_sample() {
            let row = row();
            assert!(!matches!(self.view.get(&row), Ok(Some(_))), "{row:?} was taken to be absent");
        }
    }

    /// The value of a field or a member, if it and its key are visible.
    pub(crate) fn field(&self, key: &Key, name: &[u8]) -> io::Result<Option<Bytes>> {
        match key.ty.filter(|ty| ty.has_elements()) {
            Some(ty) => Ok(self.current(self.element(key, ty, name)?).value(key.floor)),
            None => Ok(None),
        }
    }

    /// All visible elements with their values, in order; none if the key is not visible.
    pub(crate) fn fields(&self, key: &Key) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> {
        let ty = key.ty.filter(|ty| ty.has_elements());
        ty.into_iter().flat_map(|ty| self.elements_of(key, ty))
    }

    /// All visible elements of a type, with their values, in order.
    pub(crate) fn elements_of(
        &self,
        key: &Key,
        ty: Type,
    ) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> {
        self.visible(key, ty, keys::elements_of_type(key.slot, &key.name, ty), false)
    }

    /// The visible elements in a range of rows of the type.
    fn visible(
        &self,
        key: &Key,
        ty: Type,
        range: Range<Bytes>,
        reverse: bool,
    ) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> {
        let hidden = self.hidden_rows(key, is_hidden);
        self.rows_of(key, ty, range, reverse, hidden).filter_map(|row| match row {
            Ok((name, value)) => Some(Ok((name, value?))),
            Err(error) => Some(Err(error)),
        })
    }

    /// The elements in a range of rows of the type. Those that are not visible have no value, and
    /// may be left out if they are `hidden`.
    fn rows_of(
        &self,
        key: &Key,
        ty: Type,
        range: Range<Bytes>,
        reverse: bool,
        hidden: Option<HiddenRows>,
    ) -> impl Iterator<Item = io::Result<(Bytes, Option<Bytes>)>> {
        let (prefix, floor) = (keys::element(key.slot, &key.name, ty, b"").len(), key.floor);
        let all = keys::elements(key.slot, &key.name);
        self.view.scan_collection(all, range, reverse, hidden).map(move |row| {
            let (row, value) = row?;
            Ok((row.slice(prefix..), self.current(self.read_element(&value)?).value(floor)))
        })
    }

    /// The rows of elements of a visible key whose names are in a span, in order of the names; no
    /// value for what is not visible.
    pub(crate) fn element_rows(
        &self,
        key: &Key,
        span: Span,
        reverse: bool,
    ) -> impl Iterator<Item = io::Result<(Bytes, Option<Bytes>)>> {
        let (ty, range) = Self::range_of(key, span);
        self.rows_of(key, ty, range, reverse, None)
    }

    /// The names and states of a visible key's elements from `start` on, visible or not.
    pub(crate) fn stored_elements(
        &self,
        key: &Key,
        start: Bytes,
    ) -> impl Iterator<Item = io::Result<(Bytes, Element)>> {
        let (ty, range) = Self::range_of(key, Span { start, end: None });
        let prefix = keys::element(key.slot, &key.name, ty, b"").len();
        let all = keys::elements(key.slot, &key.name);
        self.view.scan_collection(all, range, false, None).map(move |row| {
            let (row, value) = row?;
            Ok((row.slice(prefix..), self.read_element(&value)?))
        })
    }

    fn range_of(key: &Key, span: Span) -> (Type, Range<Bytes>) {
        let ty = Self::type_of(key);
        let mut range = keys::elements_of_type(key.slot, &key.name, ty);
        range.start = keys::element(key.slot, &key.name, ty, &span.start);
        if let Some(end) = &span.end {
            range.end = keys::element(key.slot, &key.name, ty, end);
        }
        (ty, range)
    }

    /// The visible elements of a visible key whose names are in a span, in order.
    pub(crate) fn fields_in(
        &self,
        key: &Key,
        span: Span,
    ) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> {
        self.scan_fields(key, span, false)
    }

    /// As [`Txn::fields_in`], in either direction.
    pub(crate) fn scan_fields(
        &self,
        key: &Key,
        span: Span,
        reverse: bool,
    ) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> {
        let (ty, range) = Self::range_of(key, span);
        self.visible(key, ty, range, reverse)
    }

    /// The first visible element whose name is not below this one.
    pub(crate) fn first_from(&self, key: &Key, name: &[u8]) -> io::Result<Option<(Bytes, Bytes)>> {
        let start = Bytes::copy_from_slice(name);
        self.fields_in(key, Span { start, end: None }).next().transpose()
    }

    /// The first or last visible element whose name starts with `prefix`.
    pub(crate) fn edge_under(
        &self,
        key: &Key,
        prefix: &[u8],
        last: bool,
    ) -> io::Result<Option<(Bytes, Bytes)>> {
        let ty = Self::type_of(key);
        let range = keys::elements_under(key.slot, &key.name, ty, prefix);
        self.visible(key, ty, range, last).next().transpose()
    }

    /// How many elements are visible.
    pub(crate) fn count(&self, key: &Key) -> io::Result<u64> {
        match key.head.known_count(self.context.now_ms) {
            Some(count) if count > 0 && self.has_due_fields(key) => {
                Ok(count.saturating_sub(self.count_expired_fields(key)?))
            }
            Some(count) => Ok(count),
            None => self.fields(key).try_fold(0, |count, field| field.map(|_| count + 1)),
        }
    }

    /// As [`Txn::count`], and caches the result. Not for hashes, whose cached count includes
    /// expired fields.
    pub(crate) fn count_to_keep(&self, key: &mut Key) -> io::Result<u64> {
        let live = self.count(key)?;
        key.head.count = Some(Count { live, under: key.floor });
        Ok(live)
    }

    /// Recounts a small key whose count is unknown, so that later commands need no scan.
    pub(crate) fn settle_count(&self, key: &mut Key) -> io::Result<()> {
        let ty = key.ty.filter(|ty| ty.has_elements());
        ty.map_or(Ok(()), |ty| self.settle_count_of(key, ty))
    }

    /// As [`Txn::settle_count`], for a key that was loaded without a visibility check.
    pub(crate) fn settle_count_of(&self, key: &mut Key, ty: Type) -> io::Result<()> {
        if key.head.known_count(self.context.now_ms).is_some() {
            return Ok(());
        }
        if ty == Type::Stream {
            return self.settle_stream_count(key);
        }
        let range = keys::elements_of_type(key.slot, &key.name, ty);
        let all = keys::elements(key.slot, &key.name);
        let rows = || self.view.scan_collection(all.clone(), range.clone(), false, None);
        if rows().nth(RECOUNT_ROWS_MAX).is_none() {
            let mut live = 0;
            for row in rows() {
                live += u64::from(self.read_element(&row?.1)?.exists(key.floor));
            }
            key.head.count = Some(Count { live, under: key.floor });
        }
        Ok(())
    }

    pub(super) fn put_element(
        &mut self,
        key: &mut Key,
        (ty, name): (Type, &[u8]),
        before: &Element,
        mut element: Element,
        parts: Parts,
    ) -> io::Result<()> {
        element.trim(key.head.floor);
        self.store(key, (ty, name), before, &element, parts)?;
        self.queue_element(key, ty, name, before, &element);
        Ok(())
    }

    /// The only writer of element rows. An empty element has no row. It also maintains the order
    /// index and the field expiry index; the latter changes the key's metadata, so save the key.
    pub(crate) fn store(
        &mut self,
        key: &mut Key,
        (ty, name): (Type, &[u8]),
        before: &Element,
        after: &Element,
        parts: Parts,
    ) -> io::Result<()> {
        let row = keys::element(key.slot, &key.name, ty, name);
        match after.is_empty() {
            true => self.drop_row(row),
            false => self.put_row(row, encode_element(after), parts),
        }
        if ty == Type::Hash {
            self.touch_hash(key.slot, &key.name);
        }
        if ty == Type::Hash && before.expires_ms() != after.expires_ms() {
            self.reindex_field(key, name, before.expires_ms(), after.expires_ms());
        }
        if ty == Type::Stream && self.is_synced() {
            self.index_by_origin(key, name, before, after)?;
        }
        match ty.has_order() {
            true => self.reorder(key, (ty, name), before, after),
            false => Ok(()),
        }
    }

    /// Maintains the invariant that all of an element's garbage is in the garbage index.
    pub(crate) fn queue_element(
        &mut self,
        key: &Key,
        ty: Type,
        name: &[u8],
        before: &Element,
        after: &Element,
    ) {
        let garbage_at = after.garbage().filter(|_| self.is_synced());
        if let Some(stamp) = garbage_at.filter(|_| garbage_at != before.garbage()) {
            let row = keys::garbage(stamp.hlc, key.slot, &key.name, Some((ty, name)));
            self.put_row(row, Bytes::new(), Parts::NONE);
        }
    }

    /// Updates the cached count under the key tombstone for which it was made. That one may become
    /// effective again: a renewal in flight can still replace a passed expiry.
    pub(crate) fn recount(key: &mut Key, before: &Element, after: &Element) {
        if super::stream::is_uncounted(key, before, after) {
            return;
        }
        if let Some(count) = &mut key.head.count {
            let (before, after) = (before.exists(count.under), after.exists(count.under));
            count.live = count.live.saturating_add_signed(i64::from(after) - i64::from(before));
        }
    }

    /// The type of a collection that is visible or was passed to [`Txn::claim`].
    pub(super) fn type_of(key: &Key) -> Type {
        key.ty.filter(|ty| ty.has_elements()).expect("the key has a collection type")
    }

    /// Sets a field without an expiry, or adds a member. Returns whether it is new. Call
    /// [`Txn::claim`] first.
    pub(crate) fn set_field(
        &mut self,
        key: &mut Key,
        name: &Bytes,
        value: Bytes,
    ) -> io::Result<bool> {
        self.set_field_with(key, name, value, FieldExpiry::Never)
    }

    /// As [`Txn::set_field`] without a lookup, for an element that has no row, not even a tombstone.
    pub(crate) fn add_element(
        &mut self,
        key: &mut Key,
        name: &[u8],
        value: Bytes,
    ) -> io::Result<()> {
        let ty = Self::type_of(key);
        self.check_absent(|| keys::element(key.slot, &key.name, ty, name));
        let (before, mut element) = (Element::default(), Element::default());
        element.write(self.stamp(), Some(value));
        Self::recount(key, &before, &element);
        self.put_element(key, (ty, name), &before, element, Parts::REGISTER)
    }

    /// As [`Txn::set_field`], for a hash field that may expire.
    pub(crate) fn set_field_with(
        &mut self,
        key: &mut Key,
        name: &Bytes,
        value: Bytes,
        expiry: FieldExpiry,
    ) -> io::Result<bool> {
        let (ty, now_ms) = (Self::type_of(key), self.context.now_ms);
        let before = self.element(key, ty, name)?;
        let expires_ms = match expiry {
            FieldExpiry::Never => 0,
            FieldExpiry::At(ms) => ms,
            FieldExpiry::Keep => before.deadline(key.floor, now_ms),
        };
        let mut element = before.clone();
        let mut parts = match expiry {
            FieldExpiry::Keep => self.keep_expiry(key, &mut element),
            _ => Parts::NONE,
        };
        if parts.is_none() {
            parts = self.replace_expiry(key, &mut element, expires_ms);
            element.write_until(self.stamp(), value, if parts.is_none() { expires_ms } else { 0 });
        } else {
            element.write(self.stamp(), Some(value));
            element.move_value_expiry();
        }
        Self::recount(key, &before, &element);
        self.put_element(key, (ty, name), &before, element, parts | Parts::REGISTER)?;
        Ok(!self.is_visible(key, &before))
    }

    /// Increments a field, whose value becomes `shown`. Call [`Txn::claim`] first.
    pub(crate) fn add_to_field(
        &mut self,
        key: &mut Key,
        name: &Bytes,
        amount: i64,
        shown: Bytes,
    ) -> io::Result<()> {
        if !self.is_synced() {
            return self.set_field_with(key, name, shown, FieldExpiry::Keep).map(|_| ());
        }
        let ty = Self::type_of(key);
        let before = self.element(key, ty, name)?;
        if self.total_would_outlive(key, &before)
            || !before.can_add(self.context.origin, amount, key.floor)
        {
            return self.set_field_with(key, name, shown, FieldExpiry::Keep).map(|_| ());
        }
        let mut element = before.clone();
        let parts = self.prepare_increment(key, &mut element);
        element.add(self.context.origin, self.stamp(), amount, key.floor);
        Self::recount(key, &before, &element);
        self.put_element(key, (ty, name), &before, element, parts | Parts::SUM)
    }

    /// Removes a field or member of a visible key. Returns whether it existed.
    pub(crate) fn remove_field(&mut self, key: &mut Key, name: &Bytes) -> io::Result<bool> {
        let ty = Self::type_of(key);
        let before = self.element(key, ty, name)?;
        if !self.is_visible(key, &before) {
            return Ok(false);
        }
        let mut element = before.clone();
        let parts = self.replace_expiry(key, &mut element, 0);
        if !parts.is_none() && self.spares_unseen_writes() {
            element.mark_expiry_of_removal();
        }
        match ty.has_positions() {
            true => element.remove_for_good(self.stamp()),
            false => element.write(self.stamp(), None),
        }
        Self::recount(key, &before, &element);
        if self.is_synced() {
            self.put_element(key, (ty, name), &before, element, parts | Parts::REGISTER)?;
        } else {
            self.store(key, (ty, name), &before, &Element::default(), Parts::NONE)?;
        }
        Ok(true)
    }

    /// Saves a key after elements were removed. In an unsynced namespace, an empty key is deleted.
    /// An expired key only looks empty, and active expiry needs its metadata to delete its rows.
    pub(crate) fn save_or_drop(&mut self, mut key: Key) -> io::Result<()> {
        let may_drop = !self.is_synced() && !key.head.is_locked() && key.floor.is_none();
        if may_drop && !self.has_elements(&key)? {
            if key.head.expiring.count != 0 {
                self.erase(&mut key); // only expired fields are left
            }
            self.drop_head(&key); // the other rows were deleted with their elements
        } else {
            self.save(key);
        }
        Ok(())
    }

    /// Joins an element from another cluster. Returns the local state before and after.
    pub(crate) fn join_element(
        &mut self,
        key: &mut Key,
        (ty, name): (Type, &Bytes),
        theirs: Element,
    ) -> io::Result<(Element, Element)> {
        let ours = self.element(key, ty, name)?;
        self.join_onto(key, (ty, name), ours, theirs)
    }

    /// As [`Txn::join_element`], for a local state that has already been read.
    pub(crate) fn join_onto(
        &mut self,
        key: &mut Key,
        (ty, name): (Type, &Bytes),
        ours: Element,
        theirs: Element,
    ) -> io::Result<(Element, Element)> {
        let mut joined = ours.clone().join(theirs);
        debug_assert!(
            joined.clone().join(ours.clone()) == joined,
            "a join includes the local element, so joining that again changes nothing"
        );
        joined.trim(key.head.floor);
        if joined == ours {
            return Ok((ours, joined));
        }
        if key.head.ty() == Some(ty) {
            Self::recount(key, &ours, &joined);
        }
        key.lower_gc_horizon(ty, joined.earliest_in_effect(key.floor));
        self.store(key, (ty, name), &ours, &joined, Parts::NONE)?;
        self.queue_element(key, ty, name, &ours, &joined);
        self.note_late_element(key, &joined);
        Ok((ours, joined))
    }
}
