//! Collects the rows that an earlier expiry hides, in a key that has a new expiry.
//!
//! Those rows are hidden by the present register's [`Expiry::low`]. That is not final: a concurrent
//! register that hides less may win, or be inherited by one that wins. And the present register of
//! a busy key is never stable. So the collector notes one register, and waits for that one.
//!
//! Once it is stable, all registers that were written without knowledge of it have arrived, and
//! `txn::earlier_expiry` has lowered the noted time to the least that they hide. All other registers
//! that can still win descend from those, so the noted time is final. A full sync skips registers
//! that a third cluster may have inherited from, so the wait starts again after one.
//!
//! A key has one note, and later expiries do not disturb its scan. Each expiry hides all rows before
//! it, so a row is scanned only a few times before it is removed.
//!
//! This starts once all clusters are at format level 5. Each group then reads its keys once, 512 a
//! second, to find those from below that level.

use super::Collector;
use crate::limits::step;
use crate::txn::earlier_expiry::with_earlier_expiry;
use crate::txn::gc_progress::ElementScan;
use crate::txn::{Txn, corrupt};
use bytes::Bytes;
use flotilla_model::keys::{self, RowKey};
use flotilla_model::{Expiry, Floor, Parts};
use flotilla_topology::features::Feature;
use flotilla_topology::slot::Slot;
use std::io;

/// Where [`EarlierExpirySearch`] goes on, or empty once it has ended. A group that needs only one
/// step has no such row.
const SEARCH_ROW: Bytes = Bytes::from_static(&[0x79]);
/// The search stores its position after this many steps.
const STEPS_PER_POSITION: u32 = if cfg!(test) { 2 } else { 64 };

impl Collector<'_, '_> {
    /// Works on the note for the rows of the type with the number `ty`. Returns whether it must stay.
    pub(super) fn earlier_expiry(
        &mut self,
        (slot, name, ty): (Slot, &Bytes, u8),
        row: &Bytes,
        value: &Bytes,
    ) -> io::Result<bool> {
        let (stability, merges) = (self.rules.stability, self.rules.merges);
        let noted = ElementScan::decode(value).filter(|noted| noted.merges == merges);
        if noted.as_ref().is_some_and(|noted| !stability.passed(noted.expired)) {
            return Ok(true);
        }
        let mut key = self.txn.load_metadata(slot, name)?;
        if key.head.is_locked() {
            return Ok(true); // older changes have yet to be installed
        }
        let Some(expiry) = with_earlier_expiry(&key.head).filter(|it| it.ty.number() == ty) else {
            return Ok(false);
        };
        let floor = Floor::below(expiry.stamp);
        let present = ElementScan { floor, expired: expiry.low, merges, after: Bytes::new() };
        let is_final =
            |it: &ElementScan| stability.stable(it.floor.stamp) && stability.passed(it.expired);
        let scan = match noted.filter(|noted| noted.expired <= expiry.low) {
            Some(noted) if !noted.after.is_empty() => noted,
            _ if is_final(&present) => present.clone(),
            Some(noted) => noted,
            None => {
                self.txn.put_row(row.clone(), present.encode(), Parts::NONE);
                return Ok(true);
            }
        };
        if !is_final(&scan) {
            return Ok(true);
        }
        let loaded = key.head.clone();
        let earlier = Expiry { at: 0, low: scan.expired, ..expiry };
        let rest = self.scan_elements(&mut key, Some(&earlier), &scan.after)?.rest;
        key.head.forget(scan.expired);
        self.done.forgotten_ms = self.done.forgotten_ms.max(scan.expired);
        if key.head != loaded || key.expiring_changed(loaded.expiring) {
            self.txn.save(key);
        }
        match rest {
            Some(after) => self.interrupt(row, &ElementScan { after, ..scan }),
            None if expiry.low > scan.expired => {
                self.txn.put_row(row.clone(), present.encode(), Parts::NONE);
            }
            None => return Ok(false),
        }
        Ok(true)
    }
}

/// One pass over a group's keys, which notes those that were written below format level 5. It does
/// not use the expiry index, in which keys move, and which may grow faster than it is read.
#[derive(Debug, Default)]
pub struct EarlierExpirySearch {
    /// The next metadata row, once the stored position has been read; empty at the end.
    from: Option<Bytes>,
    steps: u32,
}

impl EarlierExpirySearch {
    /// Examines up to `budget` keys. The transaction needs its group's policy.
    pub fn step(&mut self, txn: &mut Txn<'_>, budget: usize) -> io::Result<()> {
        if !txn.merges_with(Feature::EarlierExpiries) {
            return Ok(());
        }
        let all = keys::of_kind(keys::HEAD);
        let from = match self.from.take() {
            Some(from) => from,
            None => txn.view.get(&SEARCH_ROW)?.unwrap_or(all.start.clone()),
        };
        if from.is_empty() {
            self.from = Some(from);
            return Ok(());
        }
        let (rows, next) = step(txn.view.scan(from.clone()..all.end, false), budget)?;
        for (row, value) in rows {
            let head = txn.read_head(&value)?;
            if head.expiry.is_some_and(|expiry| expiry.low > head.forgotten)
                && let RowKey::Head { slot, key } = keys::decode(&row).map_err(corrupt)?
            {
                txn.note_earlier_expiry(&txn.open_metadata(slot, &key, Some(value))?);
            }
        }
        self.steps += 1;
        let next = next.unwrap_or_default();
        let is_due = match next.is_empty() {
            true => from != all.start,
            false => self.steps.is_multiple_of(STEPS_PER_POSITION),
        };
        if is_due {
            txn.put_row(SEARCH_ROW, next.clone(), Parts::NONE);
        }
        self.from = Some(next);
        Ok(())
    }
}
