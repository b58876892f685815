//! Convergence digests, which clusters compare to check that they hold the same data
//! (anti-entropy).
//!
//! A slot's digest is the sum of 128-bit hashes of everything visible at one group time: each
//! element with its key, type, name, value, timestamp and field expiry, and each key's expiry.
//! Addition is commutative, so the digest does not depend on how many groups a cluster has. Element
//! tombstones, expired fields, key tombstones and type registers are excluded, because clusters
//! collect them at different times.

use crate::txn::mix::Mix;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::{Element, Type, chunks, keys};
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Stamp;
use std::io;

/// The digest of one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotDigest {
    pub slot: Slot,
    /// The sum of the hashes of the slot's visible data.
    pub sum: u128,
    /// How many keys are visible in it.
    pub keys: u64,
}

/// The digest of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyDigest {
    pub key: Bytes,
    /// The sum of the hashes of the key's visible elements and expiry.
    pub sum: u128,
}

/// Seeds of the two halves of a hash.
const SEEDS: [u64; 2] = [0x466C_6F74, 0x696C_6C61];

/// Tags that separate the hashes of elements from those of expiries.
const ELEMENT: u64 = 1;
const EXPIRY: u64 = 2;

/// Digests of the slots in `slots` that hold anything visible at the transaction's time, in order.
pub fn digest(txn: &Txn<'_>, slots: SlotRange) -> io::Result<Vec<SlotDigest>> {
    let mut digests: Vec<SlotDigest> = Vec::new();
    for key in visible_keys(txn, slots) {
        let (slot, KeyDigest { sum, .. }) = key?;
        match digests.last_mut() {
            Some(last) if last.slot == slot => {
                last.sum = last.sum.wrapping_add(sum);
                last.keys += 1;
            }
            _ => digests.push(SlotDigest { slot, sum, keys: 1 }),
        }
    }
    Ok(digests)
}

/// Digests of the keys of some slots that are visible at the transaction's time, in order.
pub fn visible_keys<'t>(
    txn: &'t Txn<'_>,
    slots: SlotRange,
) -> impl Iterator<Item = io::Result<(Slot, KeyDigest)>> + 't {
    visible(txn, txn.keys(slots))
}

/// The slots and digests of the visible keys among `keys`.
fn visible<'t>(
    txn: &'t Txn<'_>,
    keys: impl Iterator<Item = io::Result<Key>> + 't,
) -> impl Iterator<Item = io::Result<(Slot, KeyDigest)>> + 't {
    keys.filter_map(move |key| {
        let digest = |key: Key| {
            let sum = of_key(txn, &key)?;
            Ok(sum.map(|sum| (key.slot, KeyDigest { key: key.name, sum })))
        };
        key.and_then(digest).transpose()
    })
}

/// Digests of a slot's keys that are visible at the transaction's time, in key order, starting
/// after the key `after`.
pub fn key_digests<'t>(
    txn: &'t Txn<'_>,
    slot: Slot,
    after: Option<&[u8]>,
) -> impl Iterator<Item = io::Result<KeyDigest>> + 't {
    let mut range = keys::of_slots(keys::HEAD, SlotRange { first: slot, last: slot });
    if let Some(after) = after {
        range.start = keys::behind(&keys::head(slot, after));
    }
    visible(txn, txn.keys_in(range)).map(|key| key.map(|(_, digest)| digest))
}

fn of_key(txn: &Txn<'_>, key: &Key) -> io::Result<Option<u128>> {
    let mut sum = match key.ty {
        None => return Ok(None),
        Some(Type::String) if key.chunked().is_some() => {
            let mut head = key.head.clone();
            chunks::inline(&txn.view, key.slot, &key.name, &mut head)?;
            of_element(key, Type::String, b"", &head.string)
        }
        Some(Type::String) => of_element(key, Type::String, b"", &key.head.string),
        Some(ty) => {
            let range = keys::elements_of_type(key.slot, &key.name, ty);
            let prefix = range.start.len();
            let mut sum = 0u128;
            for row in txn.view.scan(range, false) {
                let (row, value) = row?;
                let element = txn.current(txn.read_element(&value)?);
                sum = sum.wrapping_add(of_element(key, ty, &row[prefix..], &element));
            }
            sum
        }
    };
    if let (Some(end), Some(expiry)) =
        (key.head.deadline(txn.context.now_ms), key.head.standing_expiry())
    {
        sum = sum.wrapping_add(hash(|mix| {
            mix.number(EXPIRY);
            mix.bytes(&key.name);
            mix.number(end);
            put_stamp(mix, expiry.stamp);
        }));
    }
    Ok(Some(sum))
}

/// The hash of an element, 0 if it is not visible.
fn of_element(key: &Key, ty: Type, name: &[u8], element: &Element) -> u128 {
    let (value, stamp) = (element.value(key.floor), element.visible_stamp(key.floor));
    let (Some(value), Some(stamp)) = (value, stamp) else { return 0 };
    let expires_ms = element.deadline(key.floor, 0);
    hash(|mix| {
        mix.number(ELEMENT);
        mix.bytes(&key.name);
        mix.number(u64::from(ty.number()));
        mix.bytes(name);
        mix.bytes(&value);
        put_stamp(mix, stamp);
        // Only if there is one, so that other digests equal those of earlier releases.
        if expires_ms != 0 {
            mix.number(expires_ms);
        }
    })
}

fn put_stamp(mix: &mut Mix, stamp: Stamp) {
    mix.number(stamp.hlc.0);
    mix.number(u64::from(stamp.cluster.0));
}

fn hash(put: impl Fn(&mut Mix)) -> u128 {
    let [high, low] = SEEDS.map(|seed| {
        let mut mix = Mix::new(seed);
        put(&mut mix);
        mix.finish()
    });
    u128::from(high) << 64 | u128::from(low)
}
