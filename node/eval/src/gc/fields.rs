//! Active expiry of hash fields, through the log and in bounded steps.
//!
//! In an unsynced namespace an expired field is deleted. In a synced one its expiry register is
//! marked as passed, or a value that has its own expiry is replaced by a tombstone with the same
//! timestamp. Both still hide older writes in flight and lose against a renewal, until the garbage
//! collector removes them. The step changes nothing visible and is never shipped.
//! Each cluster takes it on its own, and need not wait for its peers or for a full sync.
//!
//! The leader finds due hashes through the index 0x35. A step covers at most 256 fields (512 in a
//! synced namespace) and about 1 MiB.

use crate::limits::DueOutcome;
use crate::limits::{STEP_BYTES_MAX, step};
use crate::txn::{Key, Txn, corrupt};
use flotilla_base::flaws::{self, Flaw};
use flotilla_model::keys;
use flotilla_model::keys::fields::{self, FieldIndex};
use flotilla_model::{Element, Parts, Type};
use std::io;

/// Removes the values of hash fields that have expired by the transaction's time: at most `limit`,
/// and about [`STEP_BYTES_MAX`] of them.
pub fn expire_fields(txn: &mut Txn<'_>, limit: usize) -> io::Result<DueOutcome> {
    let all = keys::of_kind(keys::FIELD_DUE);
    let rows = txn.view.scan_part(all, fields::due_until(txn.context.now_ms), false);
    let (hashes, left) = step(rows, limit)?;
    let mut work = Work { limit, bytes: 0, done: DueOutcome { deleted: 0, more: left.is_some() } };
    for (row, _) in hashes {
        if work.is_spent(txn) {
            work.done.more = true;
            break;
        }
        let (ms, slot, name) = fields::decode_due(&row).map_err(corrupt)?;
        let key = txn.load_metadata(slot, &name)?;
        match key.head.expiring.earliest_ms == ms {
            true => work.hash(txn, key)?,
            // A row that no key refers to must not block the index.
            false => txn.drop_row(row),
        }
    }
    txn.update_indexes()?;
    Ok(work.done)
}

/// The progress of one step.
struct Work {
    limit: usize,
    /// The size of the values read so far.
    bytes: usize,
    done: DueOutcome,
}

impl Work {
    fn is_spent(&self, txn: &Txn<'_>) -> bool {
        self.done.deleted >= self.limit || self.bytes + txn.view.log_bytes() >= STEP_BYTES_MAX
    }

    fn hash(&mut self, txn: &mut Txn<'_>, mut key: Key) -> io::Result<()> {
        let index = FieldIndex::of(key.slot, &key.name);
        let due = index.between(key.head.expiring.earliest_ms, txn.context.now_ms);
        let rows = txn.view.scan_part(index.all(), due, false);
        let (rows, left) = step(rows, self.limit - self.done.deleted)?;
        self.done.more |= left.is_some();
        let mut was_visible = false;
        for (row, _) in rows {
            if self.is_spent(txn) {
                self.done.more = true;
                break;
            }
            let (ms, name) = index.decode(&row).map_err(corrupt)?;
            let element = txn.element(&key, Type::Hash, &name)?;
            self.done.deleted += 1;
            self.bytes += element.last_value().map_or(0, |(_, value)| value.len());
            was_visible |= (ms..=txn.context.now_ms).contains(&element.deadline(key.floor, 0));
            match element.expires_ms() == ms {
                true => expire_field(txn, &mut key, &name, &element)?,
                false => txn.drop_row(row),
            }
        }
        key.refresh_earliest();
        let reported = (was_visible && txn.notifies()).then(|| key.name.clone());
        txn.save_or_drop(key)?;
        reported.map_or(Ok(()), |name| crate::notify::expired::report_fields(txn, &name))
    }
}

fn expire_field(txn: &mut Txn<'_>, key: &mut Key, name: &[u8], before: &Element) -> io::Result<()> {
    let after = expired(txn, before);
    if key.head.ty() == Some(Type::Hash) {
        Txn::recount(key, before, &after);
    }
    txn.store(key, (Type::Hash, name), before, &after, Parts::NONE)?;
    txn.queue_element(key, Type::Hash, name, before, &after);
    Ok(())
}

/// What is stored in place of an expired field.
fn expired(txn: &Txn<'_>, element: &Element) -> Element {
    if !txn.is_synced() {
        return Element::default();
    }
    let mut after = element.clone();
    after.expire(txn.context.now_ms);
    if flaws::has(Flaw::FieldExpiryUntombed) {
        after.register = None;
    }
    if let Some(register) = &mut after.register
        && flaws::has(Flaw::FieldExpiryRestamped)
    {
        register.stamp = txn.stamp();
    }
    after
}
