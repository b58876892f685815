//! SCAN in row order, so that a step costs about its COUNT even inside a slot with many keys.
//!
//! A step that ends inside a slot returns a cursor with a hash of the next key's name. The name is
//! recovered from the replica's [`ScanCache`](crate::ScanMarks), or else by reading the slot's
//! names from its start. If that key is gone too, the slot is scanned again: SCAN may return a key
//! twice, but must not miss one. The cursor names the next key rather than the last one, because a
//! client often deletes the keys that it has just received.
//!
//! If the pattern's literal prefix fixes the slot, only the rows under that prefix are read.

use super::key_range::rows_of_pattern;
use super::scan::{STEP_BYTES_MAX, ScanCursor, ScanOptions, VISITS_PER_KEY, reply_bytes};
use crate::txn::mix::Mix;
use crate::txn::{Txn, corrupt};
use bytes::Bytes;
use flotilla_model::keys::{self, RowKey};
use flotilla_topology::slot::{SLOT_COUNT, Slot, SlotRange};
use std::io;
use std::ops::Range;

/// A step visits up to this many keys beyond its COUNT in order to end with a slot, where the
/// cursor needs no name.
const OVERRUN_KEYS_MAX: usize = 32;
/// Seed of the hash. It never changes, because clients hold cursors across upgrades.
const SEED: u64 = 0x4B45_5953;
/// Position of the slot in a cursor, as in [`ScanCursor`].
const SLOT_SHIFT: u32 = 32;
/// Position of the hash's upper part, which is never 0 and so tells these cursors from others.
const UPPER_SHIFT: u32 = 46;
/// The upper part is below this, so that a cursor has 53 bits and is exact as a double.
const UPPER_END: u64 = 1 << 7;

/// The cursor at which a scan continues with this key.
fn cursor_at(slot: Slot, name: &[u8]) -> u64 {
    let mut mix = Mix::new(SEED);
    mix.bytes(name);
    let hash = mix.finish();
    let upper = 1 + (hash >> 32) % (UPPER_END - 1);
    upper << UPPER_SHIFT | u64::from(slot.0) << SLOT_SHIFT | u64::from(hash as u32)
}

/// The slot of a cursor that names a key; `None` for any other integer.
pub(super) fn slot_of(cursor: u64) -> Option<Slot> {
    let slot = Slot((cursor >> SLOT_SHIFT) as u16 % SLOT_COUNT);
    (1..UPPER_END).contains(&(cursor >> UPPER_SHIFT)).then_some(slot)
}

/// The name of the key at which a scan continues, if it is remembered or still in `rows`.
fn resume(txn: &Txn<'_>, cursor: u64, rows: &Range<Bytes>) -> io::Result<Option<Bytes>> {
    let Some(slot) = slot_of(cursor) else { return Ok(None) };
    let matches = |name: &Bytes| cursor_at(slot, name) == cursor;
    if let Some(name) = txn.marks.and_then(|marks| marks.get(cursor)).filter(matches) {
        return Ok(Some(name));
    }
    let heads = keys::of_slots(keys::HEAD, SlotRange { first: slot, last: slot });
    let heads = heads.start.max(rows.start.clone())..heads.end.min(rows.end.clone());
    for row in txn.view.scan(heads, false) {
        if let RowKey::Head { key, .. } = keys::decode(&row?.0).map_err(corrupt)?
            && matches(&key)
        {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// One step from `cursor`, whose slot `options` holds: the next cursor and the keys.
pub(super) fn step(
    txn: &Txn<'_>,
    options: &ScanOptions,
    cursor: u64,
) -> io::Result<(u64, Vec<Bytes>)> {
    let (routing, slots) = (txn.policy.options.routing, txn.context.slots);
    let (heads, next) = match options.pattern.as_ref().and_then(|it| rows_of_pattern(routing, it)) {
        Some((slot, rows)) => {
            (rows, (slot > slots.last).then_some(ScanCursor { slot, position: 0 }))
        }
        None => (keys::of_slots(keys::HEAD, slots), ScanCursor::after(slots.last)),
    };
    let from = keys::head(options.cursor.slot, &resume(txn, cursor, &heads)?.unwrap_or_default());
    let visits_max = options.count.saturating_mul(VISITS_PER_KEY);
    let (mut found, mut visible, mut bytes, mut overrun) = (Vec::new(), 0, 0, 0);
    let mut slot = options.cursor.slot;
    for (visited, key) in txn.keys_in(from.max(heads.start)..heads.end).enumerate() {
        let key = key?;
        let is_full = bytes > STEP_BYTES_MAX;
        if is_full || visible >= options.count || visited >= visits_max {
            if key.slot != slot {
                return Ok((ScanCursor { slot: key.slot, position: 0 }.to_integer(), found));
            }
            if is_full || overrun == OVERRUN_KEYS_MAX {
                let cursor = cursor_at(slot, &key.name);
                if let Some(marks) = txn.marks {
                    marks.put(cursor, &key.name);
                }
                return Ok((cursor, found));
            }
            overrun += 1;
        }
        slot = key.slot;
        let Some(ty) = key.ty else { continue };
        visible += 1;
        if options.wants(&key.name, ty.name()) {
            bytes += reply_bytes(&key.name);
            found.push(key.name);
        }
    }
    Ok((next.unwrap_or(ScanCursor::START).to_integer(), found))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_with_a_name_fits_a_double_and_differs_from_all_others() {
        for slot in [0, 1, 8191, SLOT_COUNT - 1].map(Slot) {
            for name in 0..1000_u32 {
                let cursor = cursor_at(slot, &name.to_be_bytes());
                assert!(cursor < 1 << 53);
                assert_eq!((slot_of(cursor), ScanCursor::from_integer(cursor)), (Some(slot), None));
            }
            assert_eq!(slot_of(ScanCursor { slot, position: u32::MAX }.to_integer()), None);
        }
        assert_eq!(slot_of(1 << 53), None);
    }
}
