//! The rows of the `local` expiration policy, under which each replica drops expired strings.
//!
//! A string that is stored in one row is listed in an index of its own, which the leader never
//! turns into deletes. Instead the leader advances the [`Horizon`] through the log. Strings and
//! index rows that expired up to the horizon are *disposable*: replicas drop them at different
//! times, so nothing may depend on whether they are still stored.
//!
//! | kind | key | value |
//! |---|---|---|
//! | 0x3A `INDEX` | expiry time in ms (8), slot, key | empty |
//! | 0x76 `HORIZON` | | version, and the key of the first index row not passed, without its kind |
//!
//! A write replaces the whole row of a string, so its effect does not depend on whether a replica
//! has dropped the old one. The digest of a replica leaves out the disposable rows.
//!
//! A key of several rows cannot be dropped locally: a leader that had dropped it could not erase
//! its elements from a slower replica, and they would reappear there in the next key of that name.
//!
//! `expired_keys` in `INFO stats` counts a string a few seconds after its expiry. `flotilla census`
//! counts it as a dead key until the replica has dropped it.

use crate::keys::HEAD;
use crate::row::plain_string_expiry;
use crate::view::Rows;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::slot::Slot;
use std::io;

/// The kind of the index rows.
pub const INDEX: u8 = 0x3A;
/// The kind of the horizon's row.
pub const HORIZON: u8 = 0x76;

const VERSION: u8 = 1;

/// The index row of a string that expires at `at_ms`.
pub fn index_row(at_ms: u64, slot: Slot, key: &[u8]) -> Bytes {
    let mut row = Encoder::with_capacity(11 + key.len());
    row.put_u8(INDEX);
    row.put_u64(at_ms);
    row.put_slot(slot);
    row.put_raw(key);
    row.into_bytes()
}

/// The expiry time, slot and key of an index row.
pub fn decode_index_row(row: &Bytes) -> Result<(u64, Slot, Bytes), DecodeError> {
    let mut input = Decoder::shared(row);
    input.u8()?;
    Ok((input.u64()?, input.slot()?, input.rest_bytes()))
}

/// The position in the index between the strings that expire up to `ms` and all later ones.
pub fn index_after(ms: u64) -> Bytes {
    [&[INDEX][..], &ms.saturating_add(1).to_be_bytes()].concat().into()
}

fn time_of(index_row: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(*index_row.get(1..)?.first_chunk()?))
}

/// Whether a replica may drop this row once the horizon has reached `horizon_ms`.
pub fn is_disposable(row: &[u8], value: &[u8], horizon_ms: u64) -> bool {
    let expiry = match row.first() {
        Some(&HEAD) => plain_string_expiry(value),
        Some(&INDEX) => time_of(row),
        _ => None,
    };
    expiry.is_some_and(|at_ms| (1..=horizon_ms).contains(&at_ms))
}

/// How far the log has passed through the index. It never exceeds the group's clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Horizon {
    /// The first position in the index that has not been passed.
    pub next: Bytes,
}

impl Horizon {
    /// The key of its row.
    pub const ROW: [u8; 1] = [HORIZON];

    /// All strings that expire up to this time have been passed; 0 if none have.
    pub fn ms(&self) -> u64 {
        time_of(&self.next).unwrap_or(0).saturating_sub(1)
    }

    /// The horizon of a group; the start of the index if it has none.
    pub fn read(rows: &dyn Rows) -> io::Result<Horizon> {
        let stored = rows.get(&Horizon::ROW)?.map(|value| Horizon::decode(&value)).transpose();
        let stored = stored.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(stored.unwrap_or_else(|| Horizon { next: index_after(0) }))
    }

    /// The value of its row.
    pub fn encode(&self) -> Bytes {
        [&[VERSION][..], &self.next[1..]].concat().into()
    }

    /// Reads the value of its row.
    pub fn decode(value: &[u8]) -> Result<Horizon, DecodeError> {
        let mut input = Decoder::new(value);
        input.version(VERSION)?;
        input.u64()?;
        Ok(Horizon { next: [&[INDEX][..], &value[1..]].concat().into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Expiry, Head, Type, TypeRegister, decode_head, encode_head, keys};
    use flotilla_topology::stamp::{Hlc, Stamp};
    use proptest::prelude::*;

    fn head(ty: Type, stamp: Stamp, at: u64) -> Head {
        let expiry = (at != 0).then_some(Expiry { stamp, ty, at, low: 0 });
        let mut head = Head { claim: Some(TypeRegister { stamp, ty }), expiry, ..Head::default() };
        if ty == Type::String {
            head.string.write(stamp, Some(Bytes::from_static(b"value")));
        }
        head
    }

    #[test]
    fn rows_have_these_bytes() {
        let row = index_row(258, Slot(1), b"k");
        assert_eq!(&row[..], b"\x3A\0\0\0\0\0\0\x01\x02\x00\x01k");
        assert_eq!(decode_index_row(&row).unwrap(), (258, Slot(1), Bytes::from_static(b"k")));
        let within = Horizon { next: row };
        assert_eq!(&within.encode()[..], b"\x01\0\0\0\0\0\0\x01\x02\x00\x01k");
        assert_eq!(Horizon::decode(&within.encode()).unwrap(), within);
        assert_eq!((within.ms(), Horizon { next: index_after(258) }.ms()), (257, 258));
        assert!(Horizon::decode(b"\x02\0\0\0\0\0\0\x01\x02").is_err());
    }

    #[test]
    fn only_expired_unsynced_strings_and_their_index_rows_are_disposable() {
        let row = keys::head(Slot(1), b"k");
        let disposable = |head: Head| is_disposable(&row, &encode_head(&head), 500);
        let strings = [0, 499, 500, 501].map(|at| disposable(head(Type::String, Stamp::ZERO, at)));
        assert_eq!(strings, [false, true, true, false]);
        assert!(!disposable(head(Type::Hash, Stamp::ZERO, 1)));
        assert!(!disposable(head(Type::String, Stamp { hlc: Hlc(7), ..Stamp::ZERO }, 1)));
        let index = [500, 501].map(|at| is_disposable(&index_row(at, Slot(1), b"k"), b"", 500));
        assert_eq!(index, [true, false]);
        assert!(!is_disposable(&keys::expiry(1, Slot(1), b"k"), b"", 500));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn the_filter_and_the_evaluator_agree_on_plain_strings(at in 1..u64::MAX, bit in 0..160usize) {
            let mut value = encode_head(&head(Type::String, Stamp::ZERO, at)).to_vec();
            prop_assert_eq!(plain_string_expiry(&value), Some(at));
            let position = bit / 8 % value.len();
            value[position] ^= 1 << (bit % 8);
            if let Some(found) = plain_string_expiry(&value) {
                let head = decode_head(&value.into()).unwrap();
                prop_assert!(head.is_plain_string());
                prop_assert_eq!(head.expiry.map(|expiry| expiry.at), Some(found));
            }
        }
    }
}
