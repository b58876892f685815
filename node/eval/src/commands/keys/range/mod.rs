//! FLOTILLA RANGE for one group: a page of the keys that start with a prefix, in key order.
//!
//! Metadata rows are ordered by slot and then by key. If the prefix fixes the slot, a page is one
//! range read. Otherwise the group merges all its slots. The router refuses such a prefix from
//! Redis clients, and uses it for the typed key-value layer.

#[cfg(feature = "lab")]
pub(crate) mod fuzz;
mod options;
mod page;

pub use options::{RANGE_COUNT_MAX, RangeOptions};
pub use page::RangePage;

use super::key_range::{CandidateSlots, KeyRange, key_of_row};
use crate::commands::shared::args::{CommandResult, Stop};
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::keys;
use flotilla_topology::slot::Slot;
use page::{PAGE_BYTES_MAX, item_bytes};
use std::collections::BTreeMap;
use std::io;

/// The rows that a page covers, including deleted and expired keys and those of other types.
const PAGE_ROWS_MAX: usize = 2 * RANGE_COUNT_MAX;
/// The rows that a merge of slots may consider; after that, its page shrinks to one row. Slots are
/// in hash order, so about `PAGE_ROWS_MAX * (1 + ln(slots))` is the most to expect.
const MERGE_ROWS_MAX: usize = 20 * PAGE_ROWS_MAX;
/// A merge steps over unwanted rows up to this weight, which costs about as much as a seek.
const SKIP_WEIGHT_MAX: usize = 4096;
/// What a row weighs in addition to its bytes.
const ROW_WEIGHT: usize = 384;

/// A metadata row within a page.
struct Covered {
    /// The key, if it is visible and of the wanted type.
    key: Option<Key>,
    /// The bytes that are held for it.
    bytes: usize,
}

impl Covered {
    fn read(
        txn: &Txn<'_>,
        options: &RangeOptions,
        (slot, name): (Slot, Bytes),
        row: &Bytes,
    ) -> io::Result<Covered> {
        let name_bytes = name.len();
        let key = txn.open(name, slot, Some(txn.read_head(row)?))?;
        let is_wanted = key.ty.is_some() && options.ty.is_none_or(|ty| key.ty == Some(ty));
        let bytes = name_bytes + if is_wanted { row.len() } else { 0 };
        Ok(Covered { key: is_wanted.then_some(key), bytes })
    }
}

/// How much of a page's limits is used.
#[derive(Default)]
struct Fill {
    rows: usize,
    keys: usize,
    bytes: usize,
}

impl Fill {
    fn add(&mut self, row: &Covered) {
        self.rows += 1;
        self.keys += usize::from(row.key.is_some());
        self.bytes += row.bytes;
    }

    fn remove(&mut self, row: &Covered) {
        self.rows -= 1;
        self.keys -= usize::from(row.key.is_some());
        self.bytes -= row.bytes;
    }

    /// One row always fits, so that every page makes progress.
    fn overflows(&self, count: usize, rows_max: usize) -> bool {
        self.rows > 1 && (self.keys > count || self.rows > rows_max || self.bytes > PAGE_BYTES_MAX)
    }
}

/// The keys of a page, and the name of its last row unless the range ends with the page.
type Selected = (Vec<Key>, Option<Bytes>);

pub(crate) fn range(txn: &Txn<'_>, args: &[Bytes]) -> CommandResult {
    let options = RangeOptions::parse(args).map_err(Stop::Reply)?;
    let (keys, next) = match txn.policy.options.routing.slot_of_prefix(&options.prefix) {
        Some(slot) => select_in_slot(txn, &options, slot)?,
        None if options.reverse => {
            return Err(Stop::error("ERR REV needs a prefix that fixes the slot".to_owned()));
        }
        None => select_in_all_slots(txn, &options)?,
    };
    let (mut page, mut bytes) = (RangePage { items: Vec::with_capacity(keys.len()), next }, 0);
    for key in keys {
        let value = if options.with_values { txn.string(&key)? } else { None };
        let item = (key.name, value);
        bytes += item_bytes(&item);
        if bytes > PAGE_BYTES_MAX && !page.items.is_empty() {
            page.next = page.items.last().map(|(name, _)| name.clone());
            break;
        }
        page.items.push(item);
    }
    Ok(page.into_reply(options.with_values))
}

fn select_in_slot(txn: &Txn<'_>, options: &RangeOptions, slot: Slot) -> io::Result<Selected> {
    let (mut keys, mut fill, mut last) = (Vec::new(), Fill::default(), None);
    for row in txn.view.scan(options.names().rows(slot), options.reverse) {
        let (row, value) = row?;
        let (_, name) = key_of_row(&row)?;
        let covered = Covered::read(txn, options, (slot, name.clone()), &value)?;
        fill.add(&covered);
        if fill.overflows(options.count, PAGE_ROWS_MAX) {
            return Ok((keys, last));
        }
        keys.extend(covered.key);
        last = Some(name);
    }
    Ok((keys, None))
}

/// The lowest rows of the slots that were read so far.
struct Lowest {
    /// Its upper bound drops to each evicted row, so `rows` has every row seen within the range.
    names: KeyRange,
    rows: BTreeMap<Bytes, Covered>,
    fill: Fill,
    considered: usize,
}

impl Lowest {
    fn add(&mut self, name: Bytes, row: Covered, count: usize) {
        self.considered += 1;
        self.fill.add(&row);
        self.rows.insert(name, row);
        let rows_max = if self.considered > MERGE_ROWS_MAX { 1 } else { PAGE_ROWS_MAX };
        while self.fill.overflows(count, rows_max) {
            let Some((name, row)) = self.rows.pop_last() else { break };
            self.fill.remove(&row);
            self.names.end_before(name);
        }
    }

    fn finish(self) -> Selected {
        let is_cut = self.considered > self.rows.len();
        let next = self.rows.keys().next_back().filter(|_| is_cut).cloned();
        (self.rows.into_values().filter_map(|row| row.key).collect(), next)
    }
}

/// A skip scan: it seeks at most once to each candidate slot, and not at all while slots are small.
fn select_in_all_slots(txn: &Txn<'_>, options: &RangeOptions) -> io::Result<Selected> {
    let slots = txn.context.slots;
    let end = keys::of_slots(keys::HEAD, slots).end;
    let (names, rows, fill) = (options.names(), BTreeMap::new(), Fill::default());
    let candidates = CandidateSlots::of(txn, &names.from, names.to.as_deref())?;
    let mut lowest = Lowest { names, rows, fill, considered: 0 };
    let mut seek = Some(slots.first);
    while let Some(first) = seek.take().and_then(|slot| candidates.first_from(slot)) {
        let mut skipped = 0;
        for row in txn.view.scan(keys::head(first, &lowest.names.from)..end.clone(), false) {
            let (row, value) = row?;
            let (slot, name) = key_of_row(&row)?;
            let is_early = name < lowest.names.from;
            if !is_early && !lowest.names.ends_before(&name) {
                let covered = Covered::read(txn, options, (slot, name.clone()), &value)?;
                lowest.add(name, covered, options.count);
                skipped = 0;
                continue;
            }
            skipped += ROW_WEIGHT + row.len() + value.len();
            if skipped > SKIP_WEIGHT_MAX {
                seek = Some(if is_early { slot } else { Slot(slot.0 + 1) });
                break;
            }
        }
    }
    Ok(lowest.finish())
}
