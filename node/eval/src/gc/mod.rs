//! The garbage collector for synced namespaces. Through the log and in bounded steps, it removes
//! what no live cluster can still need: element tombstones, key tombstones and the rows they hide,
//! passed or removed expiries, and finally the metadata rows of keys that have nothing else left.
//!
//! Garbage is indexed. A write that leaves garbage adds a row to the garbage index, under the
//! timestamp from which it can be collected (`Head::garbage` and similar); keys with a TTL are in
//! the expiry index. The collector therefore never scans live data, except the elements of a key
//! whose tombstone or expiry it is collecting. It scans those once, `budget` rows at a time, and
//! saves its position in the index row. A step ends early when rows are large. `earlier_expiry`
//! does the same for a key that has a new expiry before the passed one was collected.
//!
//! Invariants:
//! * Collection changes nothing visible, and is never replicated to other clusters.
//! * A key tombstone or passed expiry is removed only after a complete scan has removed the rows
//!   that it hides. An interrupted scan restarts if the tombstone or expiry has changed, or if a
//!   full sync was merged in between, since that may have restored rows that the scan had removed.
//! * A collected expiry is recorded as a GC horizon (`Head::forgotten`), in the key's metadata or,
//!   if nothing is left of the key, in the group. A later expiry must keep hiding what it hid.
//! * Collection never runs while a full sync is being merged into the group. The caller ensures
//!   this.

pub(crate) mod earlier_expiry;
pub(crate) mod expire;
pub(crate) mod fields;
pub(crate) mod horizon;
mod read_ahead;

use crate::limits::{STEP_BYTES_MAX, step};
use crate::txn::gc_progress::ElementScan;
use crate::txn::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_base::flaws::{self, Flaw};
use flotilla_model::keys::{self, RowKey};
use flotilla_model::{Element, Expiry, Floor, Head, Parts, Stability, Type, expiry_stamp};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::{Hlc, Stamp};
use read_ahead::{ReadAhead, are_adjacent};
use std::io;
use std::ops::Range;

/// Where the next GC step resumes. A leader change loses it, which costs one pass over the indexes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GcCursor {
    garbage: Option<Bytes>,
    expiries: Option<Bytes>,
    /// The index row of a key whose element scan is unfinished.
    scanning: Option<Bytes>,
    /// See [`GcCursor::keep_until`].
    kept_until: Option<Hlc>,
}

impl GcCursor {
    /// Has the next steps skip the tombstones and passed expiries up to this time, without reading
    /// them. A key that has later garbage too is still collected whole.
    #[doc(hidden)]
    pub fn keep_until(&mut self, time: Option<Hlc>) {
        self.kept_until = time;
    }

    /// The part of an index, whose rows up to a time are `until`, that is not kept.
    fn unkept(&self, until: impl Fn(Hlc) -> Range<Bytes>, end: Hlc) -> Range<Bytes> {
        let all = until(end);
        self.kept_until.map_or(all.start, |kept| until(kept.min(end)).end)..all.end
    }
}

/// The inputs of a GC step.
pub struct GcRules<'a> {
    /// The writes that all live clusters are known to have.
    pub stability: &'a Stability,
    /// The number of full syncs merged into this group so far.
    pub merges: u64,
    /// The approximate number of rows that the step may read for each index.
    pub budget: usize,
}

/// The result of a GC step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GcStep {
    /// The number of elements, key tombstones, expiries and metadata rows removed.
    pub collected: u64,
    /// The number of visited index rows whose garbage cannot be collected yet.
    pub waiting: u64,
    /// Whether there is more to do at once.
    pub more: bool,
    /// The latest expiry time that was collected, in milliseconds since 1970; 0 for none.
    pub forgotten_ms: u64,
}

/// The result of scanning some of a key's elements.
#[derive(Default)]
struct Scanned {
    /// The row to resume at, if the budget ran out.
    rest: Option<Bytes>,
    /// Whether the key still has element rows, if the scan shows that.
    has_rows: Option<bool>,
}

/// Runs one GC step over the garbage index and the expiry index.
///
/// # Panics
/// In an unsynced namespace, which has no garbage.
pub fn clean(txn: &mut Txn<'_>, from: &mut GcCursor, rules: &GcRules<'_>) -> io::Result<GcStep> {
    assert!(txn.is_synced(), "only synced namespaces keep garbage");
    debug_assert!(
        flaws::has(Flaw::GcWhileMerging) || !full_sync_is_open(txn),
        "garbage is never collected during a full sync"
    );
    let shipped_before = cfg!(debug_assertions).then(|| txn.view.shipped_rows());
    let (left, done) = (rules.budget / 2, GcStep::default());
    let (bytes_max, ahead) = (STEP_BYTES_MAX, ReadAhead::default());
    let mut collector = Collector { txn, rules, left, bytes_max, done, scanning: None, ahead };
    if let Some(row) = from.scanning.take() {
        let next = keys::behind(&row);
        collector.round(row..next, None)?;
    }
    collector.next_round();
    let now = collector.txn.context.now_ms;
    let horizon = rules.stability.horizon(Hlc::from_ms(now));
    // The notes at the start of the index have no time, and are never kept.
    let (notes, mut resume) = (keys::garbage_until(Hlc::ZERO), from.garbage.take());
    if from.kept_until.is_some() && resume.as_ref().is_none_or(|row| notes.contains(row)) {
        from.garbage = collector.round(notes, resume.take())?;
    }
    if from.garbage.is_none() {
        from.garbage = collector.round(from.unkept(keys::garbage_until, horizon), resume)?;
    }
    // Each index has its own budget, so that a backlog in one cannot starve the other.
    collector.next_round();
    let has_more_garbage = collector.done.more;
    let expiries = from.unkept(|time| keys::expiries_until(time.ms()), Hlc::from_ms(now));
    from.expiries = collector.round(expiries, from.expiries.take())?;
    // The pass ends where no later expiry can be collected yet. While keys keep expiring, it would
    // otherwise never end, and never return to the rows that had to wait.
    if let Some(row) = &from.expiries
        && let RowKey::Expiry { at, .. } = keys::decode(row).map_err(corrupt)?
        && !rules.stability.passed(at)
    {
        from.expiries = None;
        collector.done.more = has_more_garbage || collector.scanning.is_some();
    }
    from.scanning = collector.scanning.take();
    collector.txn.update_indexes()?;
    debug_assert!(
        Some(collector.txn.view.shipped_rows()) <= shipped_before,
        "garbage collection is never replicated to other clusters"
    );
    Ok(collector.done)
}

/// Whether the group has garbage at the transaction's time, collectable yet or not.
pub fn garbage_waits(txn: &Txn<'_>) -> io::Result<bool> {
    let now = txn.context.now_ms;
    for (kind, range) in
        [(keys::GARBAGE, keys::of_kind(keys::GARBAGE)), (keys::EXPIRY, keys::expiries_until(now))]
    {
        let mut rows = txn.view.scan_part(keys::of_kind(kind), range, false);
        if rows.next().transpose()?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The time before which a passed or removed expiry hides writes.
fn hidden_until(expiry: &Expiry) -> u64 {
    expiry.at.max(expiry.low)
}

/// Whether an expiry applies to rows of this type.
fn applies_to(expiry: &Expiry, ty: Type) -> bool {
    expiry.ty == ty || flaws::has(Flaw::ExpiryAnyType)
}

fn full_sync_is_open(txn: &Txn<'_>) -> bool {
    matches!(txn.view.scan(keys::of_kind(keys::MERGE), false).next(), Some(Ok(_)))
}

/// Whether collection has kept the visible value of an element of type `ty`. Exempts the injected
/// bugs that break this, and counter totals that no command writes but a faulty peer could send.
fn keeps_value(key: &Key, ty: Type, before: &Element, after: Option<Bytes>) -> bool {
    let is_injected = flaws::has(Flaw::SumByLast) || flaws::has(Flaw::ExpiryAnyType);
    is_injected
        || key.head.ty() != Some(ty)
        || !before.has_valid_totals()
        || before.value(key.floor) == after
}

/// The same for the string of a key whose metadata was `before`.
fn keeps_string(key: &Key, before: &Head, now_ms: u64) -> bool {
    keeps_value(key, Type::String, &before.string, key.head.string.value(key.head.floor_at(now_ms)))
}

struct Collector<'c, 't> {
    txn: &'c mut Txn<'t>,
    rules: &'c GcRules<'c>,
    left: usize,
    /// The entry size at which the current round stops.
    bytes_max: usize,
    done: GcStep,
    /// See [`GcCursor`].
    scanning: Option<Bytes>,
    ahead: ReadAhead,
}

impl Collector<'_, '_> {
    fn next_round(&mut self) {
        self.left = self.rules.budget;
        self.bytes_max += STEP_BYTES_MAX;
    }

    /// Processes an index, starting at `from`. Returns where the next step resumes, or `None` at
    /// the end of the range. Rows that must wait are passed over until the next pass.
    fn round(&mut self, range: Range<Bytes>, from: Option<Bytes>) -> io::Result<Option<Bytes>> {
        if range.is_empty() {
            return Ok(None);
        }
        let start = from.clone().filter(|from| range.contains(from)).unwrap_or(range.start);
        let all = keys::of_kind(range.end[0]);
        let rows = self.txn.view.scan_part(all, start..range.end, false);
        let (rows, next) = step(rows, self.left.max(1))?;
        let decoded = rows.into_iter().map(|(row, value)| Ok((keys::decode(&row)?, row, value)));
        let rows: Vec<_> = decoded.collect::<Result<_, _>>().map_err(corrupt)?;
        for adjacent in rows.chunk_by(|one, next| are_adjacent(&one.0, &next.0)) {
            for (place, (decoded, row, value)) in adjacent.iter().enumerate() {
                if self.left == 0 || self.txn.view.entry_bytes() >= self.bytes_max {
                    self.done.more = true;
                    return Ok(Some(row.clone()));
                }
                if place == 0 {
                    let ends = (decoded, &adjacent[adjacent.len() - 1].0);
                    self.ahead = ReadAhead::of(self.txn, ends, adjacent.len())?;
                }
                self.left -= 1;
                match self.visit(decoded, row, value)? {
                    true => self.done.waiting += 1,
                    false => self.txn.drop_row(row.clone()),
                }
            }
        }
        self.done.more |= next.is_some();
        Ok(next)
    }

    /// Collects what an index row names. Returns whether the row must stay.
    fn visit(&mut self, decoded: &RowKey, row: &Bytes, value: &Bytes) -> io::Result<bool> {
        match decoded {
            RowKey::Garbage { slot, key, element: Some((Type::String, name)), .. } => {
                match name[..] {
                    [ty] => self.earlier_expiry((*slot, key, ty), row, value),
                    // The note of a rival expiry: see `txn::rival_expiry`.
                    _ => {
                        let expiry = self.txn.load_metadata(*slot, key)?.head.expiry;
                        Ok(expiry.is_some_and(|expiry| !self.stable(expiry.stamp)))
                    }
                }
            }
            RowKey::Garbage { at, slot, key, element: Some((ty, name)) } => {
                self.element(*at, *slot, key, *ty, name)
            }
            RowKey::Garbage { at, slot, key, element: None } => {
                self.key(Some(*at), *slot, key, row, value)
            }
            RowKey::Expiry { slot, key, .. } => self.key(None, *slot, key, row, value),
            _ => Ok(false),
        }
    }

    /// Saves the position of an unfinished scan in its index row. The next step continues it first.
    fn interrupt(&mut self, row: &Bytes, scan: &ElementScan) {
        self.txn.put_row(row.clone(), scan.encode(), Parts::NONE);
        self.done.more = true;
        self.scanning = Some(row.clone());
    }

    fn stable(&self, stamp: Stamp) -> bool {
        self.rules.stability.stable(stamp)
    }

    /// Collects one element's garbage. Returns whether its index row must stay.
    fn element(
        &mut self,
        at: Hlc,
        slot: Slot,
        name: &Bytes,
        ty: Type,
        field: &Bytes,
    ) -> io::Result<bool> {
        let mut key = self.txn.load_metadata(slot, name)?;
        if key.head.is_locked() {
            return Ok(true); // older changes have yet to be installed
        }
        let row = keys::element(slot, name, ty, field);
        let Some(value) = self.txn.view.get(&row)? else { return Ok(false) };
        let before = self.txn.read_element(&value)?;
        let after = self.collected(&key, ty, &before, None)?;
        let loaded = key.head.clone();
        let waits = after.garbage().is_some_and(|stamp| stamp.hlc <= at);
        let gone = after.is_empty();
        self.replace(&mut key, (ty, field), &before, after)?;
        if gone {
            self.finish(key, &loaded, None)?;
        } else if key.head.count != loaded.count || key.expiring_changed(loaded.expiring) {
            self.txn.save(key);
        }
        Ok(waits)
    }

    /// The element without its collectable parts. An expiry applies only to rows of its own type.
    fn collected(
        &mut self,
        key: &Key,
        ty: Type,
        element: &Element,
        expired: Option<&Expiry>,
    ) -> io::Result<Element> {
        let mut left = element.clone();
        left.trim(key.head.floor);
        if let Some(expired) = expired.filter(|expired| applies_to(expired, ty)) {
            left.trim(Floor::below(Stamp::floor_at_ms(hidden_until(expired))));
        }
        if left.has_expiry() {
            let floor = key.floor.max(self.txn.rival_floor(key)?);
            let forgotten_ms = left.collect_expiry(floor, self.rules.stability);
            self.done.forgotten_ms = self.done.forgotten_ms.max(forgotten_ms);
        }
        // A renewal in flight brings an expired value back under its old timestamp.
        let tombstone = element.register.as_ref().filter(|register| register.is_expired());
        if tombstone.is_none_or(|register| self.rules.stability.passed(register.expires_ms)) {
            left.collect(|stamp| self.stable(stamp));
        }
        debug_assert!(
            keeps_value(key, ty, element, left.value(key.floor)),
            "collection changes no visible element"
        );
        debug_assert!(
            left.value(key.head.floor) == left.value(Floor::NONE),
            "removing the key tombstone uncovers nothing in a scanned element"
        );
        Ok(left)
    }

    fn replace(
        &mut self,
        key: &mut Key,
        (ty, name): (Type, &Bytes),
        before: &Element,
        after: Element,
    ) -> io::Result<()> {
        if *before == after {
            return Ok(());
        }
        if key.head.ty() == Some(ty) {
            Txn::recount(key, before, &after);
        }
        self.done.collected += u64::from(after.is_empty());
        if after.garbage() > before.garbage() {
            // A counter total on top of a tombstone was dropped, so the tombstone is garbage now.
            self.txn.queue_element(key, ty, name, before, &after);
        }
        self.txn.store(key, (ty, name), before, &after, Parts::NONE)
    }

    /// Collects a key's garbage. Returns whether its index row must stay. `at` is `None` for a row
    /// of the expiry index.
    fn key(
        &mut self,
        at: Option<Hlc>,
        slot: Slot,
        name: &Bytes,
        row: &Bytes,
        value: &Bytes,
    ) -> io::Result<bool> {
        let mut key = self.ahead.load(self.txn, slot, name)?;
        if key.head.is_locked() {
            return Ok(true); // older changes have yet to be installed
        }
        if !key.is_stored() {
            return Ok(false); // collected through another index row, after all its elements
        }
        let loaded = key.head.clone();
        let expired = self.collectable_expiry(&key);
        if at.is_none() && expired.is_none() {
            // The expiry was changed, or not all clusters have passed it.
            return Ok(key.head.expiry.is_some_and(|e| e.at <= self.txn.context.now_ms));
        }
        let end = expired.as_ref().map_or(0, hidden_until);
        let whole = ElementScan {
            floor: key.head.floor,
            expired: end,
            merges: self.rules.merges,
            after: Bytes::new(),
        };
        let hides = expired.is_some() || !key.head.floor.is_none();
        let same =
            |scan: &ElementScan| ElementScan { after: Bytes::new(), ..scan.clone() } == whole;
        let from = ElementScan::decode(value).filter(same).map_or(Bytes::new(), |scan| scan.after);
        let Scanned { rest, has_rows } = match hides {
            true => self.scan_elements(&mut key, expired.as_ref(), &from)?,
            false => Scanned::default(),
        };
        if let Some(after) = rest {
            self.interrupt(row, &ElementScan { after, ..whole });
            self.txn.save(key);
            return Ok(true);
        }
        assert!(
            (key.head.floor, key.head.expiry) == (whole.floor, loaded.expiry),
            "only the tombstone and expiry that the scan used are collected"
        );
        let before = key.head.clone();
        let floor_before = key.head.floor_at(self.txn.context.now_ms);
        if let Some(expired) = &expired {
            crate::counters::EXPIRED_KEYS.add(u64::from(expired.at != 0));
            if applies_to(expired, Type::String) {
                key.head.string.trim(key.head.floor.max(Floor::below(Stamp::floor_at_ms(end))));
            }
            if key.head.ty() == Some(expired.ty) {
                // Rows of a former type need no horizon: the type change left a key tombstone.
                key.head.forget(end);
            }
            self.done.forgotten_ms = self.done.forgotten_ms.max(end);
            key.head.replace_expiry(None);
        }
        let rules = self.rules;
        key.head.collect(|stamp| rules.stability.stable(stamp));
        self.txn.retire_versions(&mut key);
        self.txn.drop_versions(&mut key, |version| {
            version.lost_to().is_some_and(|winner| rules.stability.stable(winner))
        });
        key.head.collect_floor(|stamp| rules.stability.stable(stamp));
        let floor_after = key.head.floor_at(self.txn.context.now_ms);
        if let Some(count) = key.head.count.as_mut().filter(|count| count.under == floor_before) {
            // The rows that only the old tombstone hid are gone, so the count is still right.
            count.under = floor_after;
        }
        let waits = key.head.garbage().zip(at).is_some_and(|(stamp, at)| stamp.hlc <= at);
        self.done.collected += u64::from(key.head != before);
        self.assert_collected(&before, &key);
        Ok(match self.finish(key, &loaded, has_rows)? {
            Remains::Nothing => false,
            Remains::TypeRegister => at.is_some(),
            Remains::More => waits,
        })
    }

    /// Asserts the module's invariants for key metadata that was `before` until it was collected.
    fn assert_collected(&self, before: &Head, key: &Key) {
        debug_assert!(
            keeps_string(key, before, self.txn.context.now_ms),
            "collection changes no visible string"
        );
        assert!(
            key.head.floor == before.floor || self.stable(before.floor.stamp),
            "a key tombstone is collected only once it is stable"
        );
        if let Some(expiry) = before.expiry.filter(|_| key.head.expiry.is_none()) {
            let until = hidden_until(&expiry);
            assert!(
                self.done.forgotten_ms >= until,
                "a collected expiry raises the group's GC horizon"
            );
            assert!(
                key.head.ty() != Some(expiry.ty) || key.head.forgotten >= until,
                "a collected expiry raises the key's GC horizon"
            );
        }
    }

    /// The key's expiry, if it can be collected: no write that it hides can still arrive.
    fn collectable_expiry(&self, key: &Key) -> Option<Expiry> {
        let expiry = key.head.expiry?;
        let passed = expiry.at == 0 || expiry.at <= self.txn.context.now_ms;
        let stability = self.rules.stability;
        let seen = stability.stable(expiry.stamp) && stability.passed(hidden_until(&expiry));
        let void = key.head.floor.hides(expiry.stamp);
        let end = expiry_stamp(hidden_until(&expiry));
        let is_final = || key.head.has_final_expiry(end, |stamp| stability.stable(stamp));
        (passed && seen && !void && is_final()).then_some(expiry)
    }

    /// Removes the elements that the key tombstone and `expired` hide, starting at the row `from` or,
    /// if that is empty, at the first.
    fn scan_elements(
        &mut self,
        key: &mut Key,
        expired: Option<&Expiry>,
        from: &Bytes,
    ) -> io::Result<Scanned> {
        if self.ahead.rules_out_elements(self.txn, key)? {
            return Ok(Scanned { rest: None, has_rows: Some(false) });
        }
        let all = keys::elements(key.slot, &key.name);
        let part = from.clone().max(all.start.clone())..all.end.clone();
        // Only a collection that was written again is worth a place in the caches of ranges.
        let rows = match key.head.claim {
            Some(claim) if claim.ty.has_elements() && !key.floor.hides(claim.stamp) => {
                self.txn.view.scan_part(all, part, false)
            }
            _ => self.txn.view.scan(part, false),
        };
        let (rows, rest) = step(rows, self.left.max(1))?;
        let mut has_rows = rest.is_some();
        for (row, value) in rows {
            self.left = self.left.saturating_sub(1);
            let RowKey::Element { ty, name, .. } = keys::decode(&row).map_err(corrupt)? else {
                continue;
            };
            let before = self.txn.read_element(&value)?;
            let after = self.collected(key, ty, &before, expired)?;
            has_rows |= !after.is_empty();
            self.replace(key, (ty, &name), &before, after)?;
        }
        Ok(Scanned { rest, has_rows: (has_rows || from.is_empty()).then_some(has_rows) })
    }

    /// Saves a key's metadata, or deletes it if the key is empty and its type register is stable.
    /// Metadata that equals `loaded` is not rewritten, because waiting keys are visited every second.
    fn finish(&mut self, key: Key, loaded: &Head, has_rows: Option<bool>) -> io::Result<Remains> {
        let shows = key.head.known_count(self.txn.context.now_ms).is_some_and(|count| count > 0);
        let mut bare = key.head.is_bare() && !shows && has_rows != Some(true);
        if bare && has_rows.is_none() {
            let all = keys::elements(key.slot, &key.name);
            let mut rows = self.txn.view.scan_part(all.clone(), all, false);
            bare = rows.next().transpose()?.is_none();
        }
        let claim = key.head.claim.map_or(Stamp::ZERO, |claim| claim.stamp);
        let known = claim.is_zero() || self.stable(claim) || flaws::has(Flaw::HeaderEarly);
        if bare && known {
            self.done.collected += 1;
            self.txn.drop_head(&key);
            return Ok(Remains::Nothing);
        }
        if bare {
            self.txn.queue_bare(&key)?;
        }
        if key.head != *loaded {
            self.txn.save(key);
        }
        Ok(if bare { Remains::TypeRegister } else { Remains::More })
    }
}

/// What is left of a key after a visit.
enum Remains {
    Nothing,
    /// Only a type register, which is not stable yet.
    TypeRegister,
    More,
}
