//! Finds the keys of one step of a clean.
//!
//! Rows are ordered by slot first, so the selected names form one range in each slot. The walk
//! seeks from one range to the next, and so skips empty slots and most keys outside the ranges.

use super::options::{BulkClean, CleanCursor};
use crate::commands::keys::flush::FLUSH_STEP_KEYS;
use crate::commands::keys::key_range::CandidateSlots;
use crate::limits::STEP_BYTES_MAX;
use crate::txn::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_base::time::{NANOS_PER_MS, Nanos};
use flotilla_model::keys::{self, RowKey};
use flotilla_topology::slot::{SLOT_COUNT, Slot, SlotRange};
use std::io;

/// A seek costs about as much as reading this many rows. The walk steps over as many before it
/// seeks.
const SEEK_ROWS: usize = 4;

/// What a step has found.
#[derive(Default)]
pub(super) struct Found {
    /// The keys to delete, each with the value of `untimed` when it was found.
    pub(super) keys: Vec<(Key, u64)>,
    /// Keys in the range of names that have no time, or an ambiguous one, where one was expected.
    pub(super) untimed: u64,
    /// `None` at the end of the namespace.
    pub(super) next: Option<CleanCursor>,
}

/// The slots and names that a clean can select.
struct Scope {
    slots: SlotRange,
    low: Bytes,
    /// Exclusive; `None` for no bound.
    high: Option<Bytes>,
}

impl Scope {
    fn of(txn: &Txn<'_>, clean: &BulkClean) -> Scope {
        let prefix = &clean.prefix[..];
        let slot = txn.policy.options.routing.slot_of_prefix(prefix);
        let slots = slot.map_or(SlotRange::ALL, |slot| SlotRange { first: slot, last: slot });
        let high = match &clean.to {
            Some(to) => Some([prefix, &to[..]].concat()),
            None => {
                let last = prefix.iter().rposition(|byte| *byte != u8::MAX);
                last.map(|last| [&prefix[..last], &[prefix[last] + 1]].concat())
            }
        };
        Scope { slots, low: [prefix, &clean.from[..]].concat().into(), high: high.map(Bytes::from) }
    }

    fn start_of(&self, slot: u16) -> Option<CleanCursor> {
        let slot = Slot(slot.max(self.slots.first.0));
        let exists = slot.0 < SLOT_COUNT && slot <= self.slots.last;
        exists.then(|| CleanCursor { slot, key: self.low.clone() })
    }

    /// The first position in the scope from `at` on.
    fn first_from(&self, at: &CleanCursor) -> Option<CleanCursor> {
        if !self.slots.contains(at.slot) || at.key < self.low {
            self.start_of(at.slot.0)
        } else if self.high.as_ref().is_some_and(|high| at.key >= *high) {
            self.start_of(at.slot.0 + 1)
        } else {
            Some(at.clone())
        }
    }
}

/// Visits about [`FLUSH_STEP_KEYS`] keys of this group from `cursor` on, or about a mebibyte.
pub(super) fn find(txn: &Txn<'_>, clean: &BulkClean, cursor: &CleanCursor) -> io::Result<Found> {
    let (scope, own) = (Scope::of(txn, clean), txn.context.slots);
    let last = own.last.min(scope.slots.last);
    let end = keys::of_slots(keys::HEAD, SlotRange { first: last, last }).end;
    let start = CleanCursor { slot: own.first, key: Bytes::new() };
    let mut found = Found { next: scope.first_from(cursor.max(&start)), ..Found::default() };
    // Which keys are deleted never depends on a cache.
    let candidates = match clean.dry_run && scope.slots == SlotRange::ALL {
        true => CandidateSlots::of(txn, &scope.low, scope.high.as_deref())?,
        false => CandidateSlots::ALL,
    };
    let (mut cost, mut bytes) = (0, 0);
    'seek: while let Some(from) = found.next.clone().filter(|next| next.slot <= last) {
        let candidate = candidates.first_from(from.slot).filter(|slot| *slot <= last);
        if candidate != Some(from.slot) {
            found.next = scope.start_of(candidate.map_or(last.0 + 1, |slot| slot.0));
            continue;
        }
        let mut skipped = 0;
        for row in txn.view.scan(keys::head(from.slot, &from.key)..end.clone(), false) {
            let (row, value) = row?;
            let RowKey::Head { slot, key } = keys::decode(&row).map_err(corrupt)? else { continue };
            let at = CleanCursor { slot, key };
            found.next = scope.first_from(&at);
            if cost >= FLUSH_STEP_KEYS || bytes >= STEP_BYTES_MAX {
                return Ok(found);
            }
            cost += 1;
            bytes += row.len() + value.len();
            if found.next.as_ref() == Some(&at) {
                skipped = 0;
                examine(txn, clean, at, &value, &mut found)?;
            } else if skipped == SEEK_ROWS {
                cost += SEEK_ROWS;
                continue 'seek;
            } else {
                skipped += 1;
            }
        }
        found.next = scope.start_of(last.0 + 1);
    }
    Ok(found)
}

/// Adds a key whose name is in the scope, if it exists and meets the conditions on times.
fn examine(
    txn: &Txn<'_>,
    clean: &BulkClean,
    at: CleanCursor,
    value: &Bytes,
    found: &mut Found,
) -> io::Result<()> {
    let key = txn.open(at.key, at.slot, Some(txn.read_head(value)?))?;
    let (Some(_), Some(claim)) = (key.ty, key.head.claim) else { return Ok(()) };
    let written = Nanos::from(claim.stamp.hlc.ms()) * NANOS_PER_MS;
    if clean.written.as_ref().is_some_and(|range| !range.contains(&written)) {
        return Ok(());
    }
    let name = &key.name[clean.prefix.len()..];
    match clean.time.as_ref().map(|time| time.selects(name)) {
        Some(None) => found.untimed += 1,
        Some(Some(false)) => {}
        Some(Some(true)) | None => found.keys.push((key, found.untimed)),
    }
    Ok(())
}
