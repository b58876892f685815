//! Hash field expiry: how commands see and change it, and the two indexes that find expired fields.
//!
//! An expired field is invisible at once, and stays stored until `gc` removes it.
//! Invariants:
//! * A stored field with an expiry has one row in its key's `FieldIndex`, also while a key
//!   tombstone hides it. `Head::expiring` counts these rows and has a lower bound of their times.
//! * A key with such rows has one row in the `FIELD_DUE` index, at that lower bound.
//! * The key's element count includes expired fields. Readers subtract them.
//! * A command whose result depends on an expiry that the applied clock has not reached asks for a
//!   tick, so that a leader with a slower clock cannot show the field again.
//!
//! Before a hash's earliest expiry, and in hashes without field expiry, reads do not touch the
//! indexes. After it, `HLEN` subtracts the due rows of the field expiry index from the stored
//! count. In an unsynced namespace it counts the other rows instead if they are fewer. Each cluster
//! derives both indexes for itself; they are not shipped or included in digests.

use super::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_model::keys::fields::{self, FieldIndex};
use flotilla_model::{Element, ExpiringFields, Floor, Parts, Type, keys};
use flotilla_topology::features::Feature;
use std::io;
use std::ops::RangeInclusive;

/// Reading this many index rows costs about as much as opening another scan.
const FEW_DUE_ROWS: u64 = 32;

/// The expiry that a write gives a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldExpiry {
    Never,
    /// At this time, in milliseconds since 1970.
    At(u64),
    /// The expiry that the field has, if any.
    Keep,
}

/// A visible hash field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TimedField {
    pub(crate) name: Bytes,
    pub(crate) value: Bytes,
    /// When it expires, in milliseconds since 1970.
    pub(crate) expires_ms: Option<u64>,
}

impl Key {
    /// Whether an expiring field was written since the key was loaded, so that it must be saved.
    pub(crate) fn expiring_changed(&self, loaded: ExpiringFields) -> bool {
        self.earliest_is_stale || self.head.expiring != loaded
    }

    /// Makes the next save look up the earliest field expiry.
    pub(crate) fn refresh_earliest(&mut self) {
        self.earliest_is_stale = true;
    }
}

impl Txn<'_> {
    /// Records that the command's result depends on an expiry at `ms` having passed.
    fn observe_expiry(&self, ms: u64) {
        if ms > self.context.applied_clock_ms {
            self.needs_tick.set(true);
        }
    }

    /// An element as of the command's time: see [`Element::expire`].
    pub(crate) fn current(&self, mut element: Element) -> Element {
        if let Some(ms) = element.last_due_ms(self.context.now_ms) {
            self.observe_expiry(ms);
            element.expire(self.context.now_ms);
        }
        element
    }

    /// Whether an element of the key is visible at the command's time.
    pub(super) fn is_visible(&self, key: &Key, element: &Element) -> bool {
        if let Some(ms) = element.last_due_ms(self.context.now_ms) {
            self.observe_expiry(ms);
        }
        element.exists_at(key.floor, self.context.now_ms)
    }

    /// Whether the key is a hash that may still store expired fields.
    pub(super) fn has_due_fields(&self, key: &Key) -> bool {
        key.head.expiring.may_be_due(self.context.now_ms) && key.head.ty() == Some(Type::Hash)
    }

    /// The expiries and names of the key's stored fields that expire within `times`, by expiry.
    fn expiring_fields(
        &self,
        key: &Key,
        times: RangeInclusive<u64>,
        reverse: bool,
    ) -> impl Iterator<Item = io::Result<(u64, Bytes)>> {
        let index = FieldIndex::of(key.slot, &key.name);
        // Starting at the lower bound skips the RocksDB tombstones of fields that have expired.
        let part = index.between(key.head.expiring.earliest_ms.max(*times.start()), *times.end());
        let rows = self.view.scan_part(index.all(), part, reverse);
        rows.map(move |row| index.decode(&row?.0).map_err(corrupt))
    }

    /// Whether a hash with expired fields has a visible one too.
    pub(super) fn has_unexpired_field(&self, key: &Key) -> io::Result<bool> {
        let now_ms = self.context.now_ms;
        let stored = key.head.known_count(now_ms);
        match stored {
            Some(0) => return Ok(false),
            Some(stored) if stored > key.head.expiring.count => return Ok(true),
            _ => {}
        }
        // The field that expires last usually decides, however many others have expired.
        let last = self.expiring_fields(key, 0..=u64::MAX, true).next().transpose()?;
        match last {
            Some((ms, name))
                if ms > now_ms && self.element(key, Type::Hash, &name)?.exists(key.floor) =>
            {
                Ok(true)
            }
            // Every field has an expiry, and no other cluster's increments can keep one visible.
            Some((ms, _)) if stored.is_some() && !self.is_synced() => {
                self.observe_expiry(ms);
                Ok(false)
            }
            _ => Ok(self.elements_of(key, Type::Hash).next().transpose()?.is_some()),
        }
    }

    /// How many of the fields in the key's element count have expired.
    pub(super) fn count_expired_fields(&self, key: &Key) -> io::Result<u64> {
        if !self.is_synced() {
            return self.count_due_rows(key);
        }
        let mut expired = 0;
        for row in self.expiring_fields(key, 0..=self.context.now_ms, false) {
            // A key tombstone may hide it, or another cluster's increments may keep it visible.
            let element = self.element(key, Type::Hash, &row?.1)?;
            expired += u64::from(element.exists(key.floor) && !self.is_visible(key, &element));
        }
        Ok(expired)
    }

    /// How many rows of the key's index are due. The total is stored, so this reads due and later
    /// rows in turn, until either run out.
    fn count_due_rows(&self, key: &Key) -> io::Result<u64> {
        let now_ms = self.context.now_ms;
        let open_later = || self.expiring_fields(key, now_ms.saturating_add(1)..=u64::MAX, false);
        let (mut due, mut later, mut later_rows) = (0, 0, None);
        for row in self.expiring_fields(key, 0..=now_ms, false) {
            self.observe_expiry(row?.0);
            due += 1;
            if due <= FEW_DUE_ROWS {
                continue;
            }
            if later_rows.get_or_insert_with(open_later).next().transpose()?.is_none() {
                let last_due = self.expiring_fields(key, 0..=now_ms, true).next().transpose()?;
                self.observe_expiry(last_due.map_or(0, |(ms, _)| ms));
                return Ok(key.head.expiring.count.saturating_sub(later));
            }
            later += 1;
        }
        Ok(due)
    }

    /// When the next field of a hash will expire. It may be one that a key tombstone hides.
    pub(crate) fn next_field_expiry(&self, key: &Key) -> io::Result<Option<u64>> {
        if key.ty != Some(Type::Hash) || key.head.expiring.count == 0 {
            return Ok(None);
        }
        let later = self.context.now_ms.saturating_add(1)..=u64::MAX;
        Ok(self.expiring_fields(key, later, false).next().transpose()?.map(|(ms, _)| ms))
    }

    fn timed(&self, key: &Key, name: Bytes, element: Element) -> Option<TimedField> {
        let element = self.current(element);
        let deadline = element.deadline(key.floor, self.context.now_ms);
        let value = element.value(key.floor)?;
        Some(TimedField { name, value, expires_ms: (deadline != 0).then_some(deadline) })
    }

    /// A field with its expiry, if it and its key are visible.
    pub(crate) fn timed_field(&self, key: &Key, name: &Bytes) -> io::Result<Option<TimedField>> {
        if key.ty != Some(Type::Hash) {
            return Ok(None);
        }
        Ok(self.timed(key, name.clone(), self.element(key, Type::Hash, name)?))
    }

    /// All visible fields of a visible hash with their expiries, in order.
    pub(crate) fn timed_fields(&self, key: &Key) -> impl Iterator<Item = io::Result<TimedField>> {
        let range = keys::elements_of_type(key.slot, &key.name, Type::Hash);
        let prefix = range.start.len();
        self.scan_elements(key, range).filter_map(move |row| {
            let field = row.and_then(|(row, value)| {
                Ok(self.timed(key, row.slice(prefix..), self.read_element(&value)?))
            });
            field.transpose()
        })
    }

    /// The expiry that is stored with the field's value, if that value is visible.
    fn expiry_in_value(&self, key: &Key, element: &Element) -> Option<u64> {
        let now_ms = self.context.now_ms;
        let at = element.value_expiry().filter(|at| *at > now_ms)?;
        let written = element.register.as_ref()?.stamp;
        (!element.floor_at(key.floor, now_ms).hides(written)).then_some(at)
    }

    fn has_pending_expiry(&self, element: &Element, floor: Floor) -> bool {
        element.standing_expiry(floor).is_some_and(|it| it.at > self.context.now_ms)
    }

    /// Whether an increment must be written as a value, in order to expire with the field. At level
    /// 4 that takes a value from a lower level, whose expiry a concurrent register contradicts.
    pub(super) fn total_would_outlive(&self, key: &Key, element: &Element) -> bool {
        if !self.merges_with(Feature::MergeRulesOf040) {
            // Only a value can keep a new field from inheriting the register of a removed one.
            let now_ms = self.context.now_ms;
            let is_pending = self.has_pending_expiry(element, Floor::NONE);
            return element.deadline(key.floor, now_ms) != 0
                || (is_pending && !self.is_visible(key, element));
        }
        self.expiry_in_value(key, element).is_some_and(|at| {
            !element.expires_by_value() && element.expiry().is_some_and(|it| it.at != at)
        })
    }

    /// Sets the expiry register of an element that is being written to `at`, or cancels a pending
    /// one if that is 0. Returns the part to ship, or none if the expiry belongs in the value.
    pub(super) fn replace_expiry(&self, key: &Key, element: &mut Element, at: u64) -> Parts {
        let now_ms = self.context.now_ms;
        element.pass_expiry(now_ms);
        let is_needed = match at {
            0 => [key.head.floor, key.floor].iter().any(|it| self.has_pending_expiry(element, *it)),
            _ => at > now_ms,
        };
        if !is_needed || !self.merges_with(Feature::MergeRulesOf040) {
            return Parts::NONE;
        }
        element.expire(now_ms);
        element.set_expiry(self.stamp(), at, key.floor, self.context.forgotten_ms);
        Parts::EXPIRY
    }

    /// Records the expiry that a write to a field sees. Returns the part to ship, or none if the
    /// expiry register does not give the field a deadline.
    pub(super) fn keep_expiry(&self, key: &Key, element: &mut Element) -> Parts {
        let keeps = self.spares_unseen_writes() && element.keep_expiry(self.stamp(), key.floor);
        if keeps { Parts::KEPT } else { Parts::NONE }
    }

    /// Makes an expired total restart and a new one expire with the value, and keeps a new field
    /// from inheriting the expiry of a removed one. Returns the part to ship besides the total.
    pub(super) fn prepare_increment(&self, key: &Key, element: &mut Element) -> Parts {
        element.pass_expiry(self.context.now_ms);
        if element.expires_by_value() && self.expiry_in_value(key, element).is_some() {
            element.copy_value_expiry(key.floor, self.context.forgotten_ms);
            return Parts::EXPIRY | self.keep_expiry(key, element);
        }
        let deleted = key.head.yielding().filter(|_| key.ty == Some(Type::Hash));
        if !element.has_expiry() && deleted.is_none() {
            return Parts::NONE;
        }
        if self.is_visible(key, element) {
            return self.keep_expiry(key, element);
        }
        let parts = self.replace_expiry(key, element, 0);
        let refuses = parts.is_none()
            && self.spares_unseen_writes()
            && element.refuse_kept_expiries(
                self.stamp(),
                key.head.floor,
                deleted.map(|it| it.stamp),
            );
        if refuses { Parts::EXPIRY } else { parts }
    }

    /// Changes the expiry of a visible field. From format level 4 it sets no type
    /// register, which would undo a concurrent write of another type.
    pub(crate) fn renew_field(
        &mut self,
        key: &mut Key,
        field: TimedField,
        expiry: FieldExpiry,
    ) -> io::Result<()> {
        let at = match expiry {
            FieldExpiry::Never => 0,
            FieldExpiry::At(ms) => ms,
            FieldExpiry::Keep => return Ok(()),
        };
        if self.merges_with(Feature::MergeRulesOf040) {
            let before = self.element(key, Type::Hash, &field.name)?;
            let (mut element, mut parts) = (self.current(before.clone()), Parts::EXPIRY);
            let moves = self.expiry_in_value(key, &element).is_some();
            element.set_expiry(self.stamp(), at, key.floor, self.context.forgotten_ms);
            if moves {
                element.move_value_expiry(); // only now, as it may have overruled the old register
                parts |= Parts::REGISTER;
            }
            if self.spares_unseen_writes()
                && self.merges_with(Feature::CounterExpiry)
                && element.keep_expiry_of_totals(self.stamp(), key.floor)
            {
                parts |= Parts::KEPT;
            }
            Self::recount(key, &before, &element);
            return self.put_element(key, (Type::Hash, &field.name), &before, element, parts);
        }
        self.claim(key, Type::Hash);
        self.set_field_with(key, &field.name, field.value, expiry).map(|_| ())
    }

    /// Moves a field's index row from one expiry to another; 0 is no row.
    pub(super) fn reindex_field(&mut self, key: &mut Key, name: &[u8], from_ms: u64, to_ms: u64) {
        let index = FieldIndex::of(key.slot, &key.name);
        let expiring = &mut key.head.expiring;
        if from_ms != 0 {
            self.drop_row(index.row(from_ms, name));
            expiring.count = expiring.count.saturating_sub(1);
            key.earliest_is_stale |= from_ms == expiring.earliest_ms;
        }
        if to_ms != 0 {
            self.put_row(index.row(to_ms, name), Bytes::new(), Parts::NONE);
            let earliest_ms = if expiring.count == 0 { to_ms } else { expiring.earliest_ms };
            *expiring = ExpiringFields {
                count: expiring.count + 1,
                earliest_ms: earliest_ms.min(to_ms),
                ..*expiring
            };
        }
        if expiring.count == 0 {
            expiring.earliest_ms = 0;
        }
    }

    /// Updates the earliest field expiry of a key that is being saved, and its `FIELD_DUE` row.
    #[cold]
    pub(super) fn reindex_expiring(&mut self, key: &mut Key) {
        if key.earliest_is_stale && key.head.expiring.count != 0 {
            let first = self.expiring_fields(key, 0..=u64::MAX, false).next();
            match first {
                Some(Ok((ms, _))) => key.head.expiring.earliest_ms = ms,
                None => (key.head.expiring.count, key.head.expiring.earliest_ms) = (0, 0),
                // The old time is still a lower bound. The next scan reports the error.
                Some(Err(_)) => {}
            }
        }
        self.move_due_row(key, key.head.expiring.earliest_ms);
    }

    /// Moves the key's `FIELD_DUE` row to `ms`; 0 is no row.
    #[inline]
    pub(super) fn move_due_row(&mut self, key: &Key, ms: u64) {
        if key.fields_indexed == ms {
            return;
        }
        if key.fields_indexed != 0 {
            self.drop_row(fields::due(key.fields_indexed, key.slot, &key.name));
        }
        if ms != 0 {
            self.put_row(fields::due(ms, key.slot, &key.name), Bytes::new(), Parts::NONE);
        }
    }
}
