//! The event `expired`.
//!
//! An unsynced group reports a key when it deletes it. A synced group writes nothing when a key
//! expires, so its leader walks the expiry index and stores a cursor: the first index row that is
//! not reported yet. A write to a key that neither has reached reports the expiry itself, and
//! leaves the key in a state that is not reported again. For strings that expire locally, the
//! expiry horizon serves as the cursor.

use super::Class;
use crate::limits::{DueOutcome, step};
use crate::txn::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_model::Parts;
use flotilla_model::keys::{self, RowKey};
use flotilla_model::local_expiry::{self, Horizon};
use flotilla_topology::policy::{Expiration, KeyspaceEvents};
use std::io;

const CURSOR_ROW: Bytes = Bytes::from_static(&[0x72]);

/// Whether `expired` events are published under this setting.
pub fn reports_expiry(events: KeyspaceEvents) -> bool {
    let has = |class: Class| class.is_in(events.flags);
    has(Class::EXPIRED) && (has(Class::KEYSPACE) || has(Class::KEYEVENT))
}

/// Reports that a key has expired.
pub(crate) fn report(txn: &mut Txn<'_>, key: &Bytes) {
    txn.notify(Class::EXPIRED, "expired", key);
}

/// Reports that fields of a hash have expired, and whether they were its last.
pub(crate) fn report_fields(txn: &mut Txn<'_>, key: &Bytes) -> io::Result<()> {
    txn.notify(Class::HASH, "hexpired", key);
    if txn.load(key)?.ty.is_none() {
        txn.notify(Class::GENERIC, "del", key);
    }
    Ok(())
}

/// Moves the cursor to the present, so that keys that expired earlier are not reported.
pub(super) fn skip_past_expiries(txn: &mut Txn<'_>) {
    txn.put_row(CURSOR_ROW, keys::expiries_until(txn.context.now_ms).end, Parts::NONE);
}

/// When the key expired, if it existed until then and has not been written since.
fn expired_at(txn: &Txn<'_>, key: &Key) -> io::Result<Option<u64>> {
    let (Some(expiry), Some(claim)) = (key.head.expiry, key.head.claim) else { return Ok(None) };
    let at = expiry.at;
    if at == 0 || at > txn.context.now_ms || claim.stamp.hlc.ms() >= at {
        return Ok(None);
    }
    let existed = key.head.deadline(at - 1) == Some(at) && txn.existed_at(key, at - 1)?;
    Ok(existed.then_some(at))
}

/// Whether the key has expired and that is still to be reported.
pub(crate) fn is_unreported(txn: &Txn<'_>, key: &Key) -> io::Result<bool> {
    if !reports_expiry(txn.policy.events) {
        return Ok(false);
    }
    let Some(at) = expired_at(txn, key)? else { return Ok(false) };
    if txn.expires_locally(&key.head) {
        let row = local_expiry::index_row(at, key.slot, &key.name);
        return Ok(row >= Horizon::read(&txn.view)?.next);
    }
    let row = keys::expiry(at, key.slot, &key.name);
    Ok(!txn.is_synced()
        || txn.view.get(&CURSOR_ROW)?.is_none_or(|first_unreported| row >= first_unreported))
}

/// Reports up to `limit` keys of a synced group that have expired. It must have reported all of
/// them before garbage is collected, which removes their index rows.
pub fn report_expired(txn: &mut Txn<'_>, limit: usize) -> io::Result<DueOutcome> {
    let mut due = keys::expiries_until(txn.context.now_ms);
    due.start = txn.view.get(&CURSOR_ROW)?.unwrap_or(due.start);
    let mut outcome = DueOutcome::default();
    if due.is_empty() {
        return Ok(outcome);
    }
    let (rows, next) = step(txn.view.scan_part(keys::of_kind(keys::EXPIRY), due, false), limit)?;
    for (row, _) in &rows {
        let RowKey::Expiry { at, slot, key } = keys::decode(row).map_err(corrupt)? else {
            continue;
        };
        let key = txn.load_metadata(slot, &key)?;
        if expired_at(txn, &key)? == Some(at) {
            report(txn, &key.name);
            outcome.deleted += 1;
        }
    }
    if let Some((last, _)) = rows.last() {
        txn.put_row(CURSOR_ROW, keys::behind(last), Parts::NONE);
    }
    outcome.more = next.is_some();
    Ok(outcome)
}

/// When the next key expires, in milliseconds since 1970.
pub fn next_expiry_ms(txn: &Txn<'_>) -> io::Result<Option<u64>> {
    Ok([next_indexed_ms(txn)?, next_local_ms(txn)?].into_iter().flatten().min())
}

fn next_local_ms(txn: &Txn<'_>) -> io::Result<Option<u64>> {
    if txn.policy.options.expiration != Expiration::Local {
        return Ok(None);
    }
    let all = keys::of_kind(local_expiry::INDEX);
    let later = local_expiry::index_after(txn.context.now_ms)..all.end.clone();
    let first = txn.view.scan_part(all, later, false).next().transpose()?;
    first.map(|(row, _)| Ok(local_expiry::decode_index_row(&row).map_err(corrupt)?.0)).transpose()
}

fn next_indexed_ms(txn: &Txn<'_>) -> io::Result<Option<u64>> {
    let all = keys::of_kind(keys::EXPIRY);
    let later = keys::expiries_until(txn.context.now_ms).end..all.end.clone();
    let Some((row, _)) = txn.view.scan_part(all, later, false).next().transpose()? else {
        return Ok(None);
    };
    Ok(match keys::decode(&row).map_err(corrupt)? {
        RowKey::Expiry { at, .. } => Some(at),
        _ => None,
    })
}
