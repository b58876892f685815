//! Notes the collections that may store rows under an earlier expiry ([`Expiry::low`]).
//!
//! The note is a row of the garbage index, from format level 5. Writes and merges add it empty, and
//! `gc::earlier_expiry` fills in the register whose stability it waits for. From then on, merges
//! keep this invariant: every register that has arrived here and is not older than the noted one
//! hides at least the noted time.
//!
//! All peers must be at that level too. If only some clusters collected what earlier expiries hide,
//! a fenced cluster that returns with a renewal would revive rows in the others alone.

use super::gc_progress::ElementScan;
use super::{Key, Txn};
use bytes::Bytes;
use flotilla_model::{Element, Expiry, Floor, Head, Parts, Type, expiry_stamp, keys};
use flotilla_topology::features::Feature;
use flotilla_topology::stamp::Hlc;
use std::io;

/// A string has no element rows, so this is no element's index row.
fn row(key: &Key, ty: Type) -> Bytes {
    keys::garbage(Hlc::ZERO, key.slot, &key.name, Some((Type::String, &[ty.number()][..])))
}

/// A collection's expiry, if earlier ones hide more than the key tombstone does.
pub(crate) fn with_earlier_expiry(head: &Head) -> Option<Expiry> {
    let expiry = head.standing_expiry().filter(|it| it.low != 0 && it.ty.has_elements())?;
    (Floor::below(expiry_stamp(expiry.low)) > head.floor).then_some(*expiry)
}

/// What a key's metadata said about its rows before a join.
pub(super) struct BeforeJoin {
    /// The time before which earlier expiries hid rows.
    low: u64,
    had_expired: bool,
    count: Option<u64>,
    gc_horizon: u64,
}

impl Txn<'_> {
    /// Adds the note if an earlier expiry can hide rows. A note that exists keeps its progress.
    pub(crate) fn note_earlier_expiry(&mut self, key: &Key) {
        if !self.merges_with(Feature::EarlierExpiries) {
            return;
        }
        let Some(expiry) = with_earlier_expiry(&key.head) else { return };
        let row = row(key, expiry.ty);
        // After a failed read the note starts again, which is always safe.
        if !matches!(self.view.get(&row), Ok(Some(_))) {
            self.put_row(row, Bytes::new(), Parts::NONE);
        }
    }

    /// Adds the note if an earlier expiry hides a part of an element from another cluster.
    pub(crate) fn note_late_element(&mut self, key: &Key, element: &Element) {
        let Some(expiry) = with_earlier_expiry(&key.head) else { return };
        let written = element.register.iter().map(|register| register.stamp);
        let mut starts = written.chain(element.sums.iter().map(|sum| sum.start));
        if starts.any(|start| start < expiry_stamp(expiry.low)) {
            self.note_earlier_expiry(key);
        }
    }

    /// Keeps the module's invariant when the register `theirs` arrives, whether or not it wins.
    pub(super) fn limit_noted_expiry(
        &mut self,
        key: &Key,
        theirs: Option<Expiry>,
    ) -> io::Result<()> {
        let (Some(ours), Some(theirs)) = (key.head.expiry, theirs) else { return Ok(()) };
        let low = if theirs.ty == ours.ty { theirs.low } else { 0 };
        if low >= ours.low || !ours.ty.has_elements() {
            return Ok(());
        }
        let row = row(key, ours.ty);
        let noted = self.view.get(&row)?.and_then(|value| ElementScan::decode(&value));
        if let Some(noted) = noted.filter(|it| !it.floor.hides(theirs.stamp) && low < it.expired) {
            // A scan up to the GC horizon would remove nothing, so the note starts again instead.
            let value = match low > key.head.forgotten {
                true => ElementScan { expired: low, ..noted }.encode(),
                false => Bytes::new(),
            };
            self.put_row(row, value, Parts::NONE);
        }
        Ok(())
    }

    /// `None` if the key has no rows, since metadata arrives before its elements.
    pub(super) fn before_join(&self, key: &Key) -> Option<BeforeJoin> {
        let (now, expiry) = (self.context.now_ms, key.head.standing_expiry());
        key.head.claim.map(|_| BeforeJoin {
            low: expiry.map_or(0, |it| it.low),
            had_expired: expiry.is_some_and(|it| (1..=now).contains(&it.at)),
            count: key.head.known_count(now),
            gc_horizon: self.gc_horizon_of(key),
        })
    }

    /// Adds the note if a join has put rows under an earlier expiry. The first expiry of a new key
    /// inherits its cluster's GC horizon and hides nothing, which must not cost a scan.
    pub(super) fn note_joined_expiry(&mut self, key: &Key, before: &BeforeJoin) {
        let Some(expiry) = key.head.standing_expiry().filter(|it| it.low > before.low) else {
            return;
        };
        let count = key.head.known_count(self.context.now_ms);
        let keeps_all =
            expiry.low <= before.gc_horizon || (count.is_some() && count == before.count);
        if before.had_expired || !keeps_all {
            self.note_earlier_expiry(key);
        }
    }
}
