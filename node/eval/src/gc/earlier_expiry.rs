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

use super::Collector;
use super::progress::ElementScan;
use crate::limits::step;
use crate::txn::earlier_expiry::with_earlier_expiry;
use crate::txn::{Txn, corrupt};
use bytes::Bytes;
use flotilla_model::keys::{self, RowKey};
use flotilla_model::{Expiry, Floor, Parts};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::Slot;
use std::io;

/// Present once [`EarlierExpirySearch`] has ended in a group that needed several steps.
const SEARCHED_ROW: Bytes = Bytes::from_static(&[0x79]);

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

/// One pass over the expiry index, which notes the keys that were written below format level 5.
/// Each leader starts it again until a leader has finished it.
#[derive(Debug, Default)]
pub struct EarlierExpirySearch {
    from: Option<Bytes>,
    is_done: bool,
}

impl EarlierExpirySearch {
    /// Examines up to `budget` keys. The transaction needs its group's policy.
    pub fn step(&mut self, txn: &mut Txn<'_>, budget: usize) -> io::Result<()> {
        if self.is_done || txn.policy.level < FormatLevel::FIVE {
            return Ok(());
        }
        if txn.view.get(&SEARCHED_ROW)?.is_some() {
            self.is_done = true;
            return Ok(());
        }
        let pending = keys::expiries_until(txn.context.now_ms).end;
        let start = self.from.clone().unwrap_or(pending);
        let (rows, next) =
            step(txn.view.scan(start..keys::of_kind(keys::EXPIRY).end, false), budget)?;
        for (row, _) in rows {
            let RowKey::Expiry { slot, key, .. } = keys::decode(&row).map_err(corrupt)? else {
                continue;
            };
            let key = txn.load_metadata(slot, &key)?;
            if key.head.expiry.is_some_and(|expiry| expiry.low > key.head.forgotten) {
                txn.note_earlier_expiry(&key);
            }
        }
        self.is_done = next.is_none();
        if self.is_done && self.from.is_some() {
            txn.put_row(SEARCHED_ROW, Bytes::new(), Parts::NONE);
        }
        self.from = next;
        Ok(())
    }
}
