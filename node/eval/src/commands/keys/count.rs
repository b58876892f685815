//! Counts a group's keys and their expiries in steps, for `INFO keyspace`.

use crate::limits::STEP_BYTES_MAX;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_model::keys;
use std::io;

/// Keys that one step visits at most, including deleted and expired ones.
const STEP_KEYS: usize = 4096;
/// Bytes of names and string values after which a step ends.
const STEP_BYTES: usize = 8 * STEP_BYTES_MAX;

/// The visible keys of a group, or of a part of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyTally {
    /// All keys.
    pub keys: u64,
    /// Keys that have an expiry.
    pub expires: u64,
    /// The sum of their expiry times, in milliseconds since 1970.
    pub expiry_sum_ms: u128,
    /// The earliest of those times.
    pub earliest_expiry_ms: Option<u64>,
}

impl KeyTally {
    /// Adds the keys of another part.
    pub fn add(&mut self, other: KeyTally) {
        self.keys += other.keys;
        self.expires += other.expires;
        self.expiry_sum_ms += other.expiry_sum_ms;
        let both = [self.earliest_expiry_ms, other.earliest_expiry_ms];
        self.earliest_expiry_ms = both.into_iter().flatten().min();
    }

    /// The mean expiry time in milliseconds since 1970; 0 if no key has an expiry.
    pub fn mean_expiry_ms(&self) -> u64 {
        self.expiry_sum_ms.checked_div(self.expires.into()).unwrap_or(0) as u64
    }
}

/// Counts some keys from a position on, which is empty at the start. Also returns the position of
/// the next step, unless this was the last.
pub fn count_keys(txn: &Txn<'_>, from: Bytes) -> io::Result<(KeyTally, Option<Bytes>)> {
    let heads = keys::of_slots(keys::HEAD, txn.context.slots);
    let (mut tally, mut bytes) = (KeyTally::default(), 0);
    for (visited, key) in txn.keys_in(from.max(heads.start)..heads.end).enumerate() {
        let key = key?;
        if visited >= STEP_KEYS || bytes >= STEP_BYTES {
            return Ok((tally, Some(keys::head(key.slot, &key.name))));
        }
        bytes += key.name.len() + key.string_or_summary().map_or(0, |value| value.len());
        if key.ty.is_some() {
            let expiry = key.head.deadline(txn.context.now_ms);
            tally.add(KeyTally {
                keys: 1,
                expires: expiry.is_some().into(),
                expiry_sum_ms: expiry.unwrap_or(0).into(),
                earliest_expiry_ms: expiry,
            });
        }
    }
    Ok((tally, None))
}
