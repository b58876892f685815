//! The leader's part of the `local` expiration policy: it advances the horizon up to which each
//! replica drops expired strings by itself.
//!
//! One row moves the horizon past any number of strings. Only if `expired` events are published
//! does the leader visit them, since each then needs a message.
//!
//! Once a second, if a listed string has expired, the leader commits a tick that carries the
//! horizon: the group's time. No later leader's clock is behind it.

use crate::limits::{DueOutcome, step};
use crate::notify::expired::{report, reports_expiry};
use crate::txn::{Txn, corrupt};
use bytes::Bytes;
use flotilla_model::local_expiry::{Horizon, INDEX, decode_index_row, index_after};
use flotilla_model::{Parts, keys};
use std::io;

/// Moves the horizon to the transaction's time, if a string has expired since the last move. With
/// `expired` events it reports at most `limit` strings, and moves only past those.
pub fn advance_horizon(txn: &mut Txn<'_>, limit: usize) -> io::Result<DueOutcome> {
    let now = index_after(txn.context.now_ms);
    let due = Horizon::read(&txn.view)?.next..now.clone();
    let mut outcome = DueOutcome::default();
    if due.is_empty() {
        return Ok(outcome);
    }
    let reports = reports_expiry(txn.policy.events);
    let rows = txn.view.scan_part(keys::of_kind(INDEX), due, false);
    let (rows, left) = step(rows, if reports { limit } else { 0 })?;
    if rows.is_empty() && left.is_none() {
        return Ok(outcome);
    }
    for (row, _) in rows {
        let (_, _, name) = decode_index_row(&row).map_err(corrupt)?;
        report(txn, &name);
        outcome.deleted += 1;
    }
    let left = left.filter(|_| reports);
    outcome.more = left.is_some();
    let horizon = Horizon { next: left.unwrap_or(now) };
    txn.put_row(Bytes::from_static(&Horizon::ROW), horizon.encode(), Parts::NONE);
    Ok(outcome)
}
