//! The setting `notify-keyspace-events`: its letters, and its row in each group.
//!
//! The row holds a version (1), the flags (varint) and the database number (varint). There is no
//! row while the setting is empty.

use super::{Class, expired};
use crate::txn::{Txn, corrupt};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_model::Parts;
use flotilla_model::view::View;
use flotilla_topology::policy::KeyspaceEvents;
use std::io;

/// The name of the setting in CONFIG.
pub const SETTING_NAME: &str = "notify-keyspace-events";

/// A definition (0x71) that is a setting (2), and the first of those.
const ROW: Bytes = Bytes::from_static(&[0x71, 2, 1]);
const VERSION: u8 = 1;

/// In the order in which Redis shows them.
const LETTERS: [(char, Class); 13] = [
    ('g', Class::GENERIC),
    ('$', Class::STRING),
    ('l', Class::LIST),
    ('s', Class::SET),
    ('h', Class::HASH),
    ('z', Class::ZSET),
    ('x', Class::EXPIRED),
    ('e', Class::EVICTED),
    ('t', Class::STREAM),
    ('d', Class::MODULE),
    ('n', Class::NEW),
    ('K', Class::KEYSPACE),
    ('E', Class::KEYEVENT),
];
/// What the letter `A` stands for: the classes before `n`.
const ALL: u16 = Class::NEW.0 - 1;

/// The flags that a value of the setting stands for, or why CONFIG SET refuses it.
pub fn parse_flags(value: &[u8]) -> Result<u16, &'static str> {
    value.iter().map(|byte| char::from(*byte)).try_fold(0, |flags, letter| match letter {
        'A' => Ok(flags | ALL),
        'm' => Err("key miss events (m) are not supported: reads are not written to the log"),
        _ => match LETTERS.iter().find(|(known, _)| *known == letter) {
            Some((_, class)) => Ok(flags | class.0),
            None => Err("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."),
        },
    })
}

/// The value that CONFIG GET shows.
pub fn format_flags(flags: u16) -> String {
    let (all, rest) = if flags & ALL == ALL { ("A", flags & !ALL) } else { ("", flags) };
    let letters = LETTERS.iter().filter(|(_, class)| class.is_in(rest)).map(|(letter, _)| *letter);
    all.chars().chain(letters).collect()
}

fn encode(events: KeyspaceEvents) -> Bytes {
    let mut out = Encoder::with_capacity(8);
    out.put_u8(VERSION);
    out.put_varint(u64::from(events.flags));
    out.put_varint(u64::from(events.database));
    out.into_bytes()
}

fn decode(row: &[u8]) -> Result<KeyspaceEvents, DecodeError> {
    let mut input = Decoder::new(row);
    input.version(VERSION)?;
    let error = input.error("notification flags of 16 bits");
    let flags = u16::try_from(input.varint()?).map_err(|_| error)?;
    let events = KeyspaceEvents { flags, database: input.varint32()?, transfer: None };
    input.finish()?;
    Ok(events)
}

/// The setting of a group.
pub fn read_setting(view: &View<'_>) -> io::Result<KeyspaceEvents> {
    let stored = view.get(&ROW)?.map(|row| decode(&row)).transpose().map_err(corrupt)?;
    Ok(stored.unwrap_or_default())
}

/// Stores the setting of a group, unless it has that value.
pub fn write_setting(txn: &mut Txn<'_>, events: KeyspaceEvents) -> io::Result<()> {
    let before = read_setting(&txn.view)?;
    match events.flags {
        0 if before.flags == 0 => {}
        0 => txn.drop_row(ROW),
        _ if events == before => {}
        _ => txn.put_row(ROW, encode(events), Parts::NONE),
    }
    if expired::reports_expiry(events) && !expired::reports_expiry(before) {
        expired::skip_past_expiries(txn);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn letters_are_shown_in_the_order_of_redis() {
        for (given, shown) in [("", ""), ("KEA", "AKE"), ("Exg", "gxE"), ("dtexzhsl$gnK", "AnK")] {
            assert_eq!(parse_flags(given.as_bytes()).map(format_flags).as_deref(), Ok(shown));
        }
        assert!(parse_flags(b"Kq").unwrap_err().starts_with("Invalid event class"));
        assert!(parse_flags(b"Km").unwrap_err().contains("not supported"));
    }

    #[test]
    fn version_1_has_these_bytes() {
        let events =
            KeyspaceEvents { flags: parse_flags(b"Ex").unwrap(), database: 3, transfer: None };
        assert_eq!(encode(events), [1, 0xC0, 0x20, 3][..]);
        assert_eq!(decode(&encode(events)), Ok(events));
        assert!(decode(&[2, 0, 0]).is_err());
    }

    proptest! {
        #[test]
        fn formatted_flags_can_be_set_again(flags in 0u16..1 << 13, garbage: Vec<u8>) {
            prop_assert_eq!(parse_flags(format_flags(flags).as_bytes()), Ok(flags));
            let _ = (parse_flags(&garbage), decode(&garbage));
        }
    }
}
