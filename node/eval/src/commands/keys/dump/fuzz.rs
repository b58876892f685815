//! Fuzz target for RESTORE payloads. It covers the bytes before the footer, since the checksum
//! would reject mutated input before it is decoded.

use super::{encode, expiring};
use crate::commands::keys::contents::Contents;
use crate::commands::shared::collection::Budget;
use bytes::Bytes;
use flotilla_base::codec::DecodeError;
use flotilla_base::fuzz::{Target, written_max};
use flotilla_model::Type;
use flotilla_model::types::sorted_set::value_of;

/// The assumed length of the restored key's name.
const KEY_BYTES: usize = 8;

/// Encodings that RESTORE reads but DUMP never writes, such as Redis' compact collections.
const PACKED: &[&[u8]] = &[
    // The hash f=1 as a listpack, the sorted set m=2 and the hash f=v as ziplists, the set {1, 2}.
    b"\x10\x0C\x0C\0\0\0\x02\0\x81f\x02\x01\x01\xFF",
    b"\x0C\x10\x10\0\0\0\x0D\0\0\0\x02\0\0\x01m\x03\xF3\xFF",
    b"\x0D\x11\x11\0\0\0\x0D\0\0\0\x02\0\0\x01f\x03\x01v\xFF",
    b"\x0B\x0C\x02\0\0\0\x02\0\0\0\x01\0\x02\0",
    // The list a, b in two nodes, one of them a listpack; the list a of a ziplist.
    b"\x12\x02\x01\x01a\x02\x0A\x0A\0\0\0\x01\0\x81b\x02\xFF",
    b"\x0E\x01\x0E\x0E\0\0\0\x0A\0\0\0\x01\0\0\x01a\xFF",
    // Hashes with field expiries: Redis' table and listpack, and Valkey's table.
    b"\x18\x01\x40\x94\x52\xA3\x03\0\0\x02\x05\x01c\x01y\0\x01b\x01x",
    b"\x19\x07\0\0\0\0\0\0\0\x0E\x0E\0\0\0\x03\0\x81f\x02\x01\x01\x07\x01\xFF",
    b"\x16\x01\x01f\x01v\x01\x40\x94\x52\xA3\x03\0\0",
    // A compressed string, integers, and scores as text.
    b"\0\xC3\x05\x41\x09\0x\xE0\xFF\0",
    b"\x02\x03\xC0\xFF\xC1\0\x01\xC2\0\0\0\x01",
    b"\x03\x02\x01a\x031.5\x01b\xFF",
    // A stream of two entries, with a group, two consumers and a pending entry.
    b"\x13\x01\x10\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01--\0\0\0\x11\0\x02\x01\0\x01\x01\x01\
      \x81a\x02\0\x01\x02\x01\0\x01\0\x01\x81b\x02\x04\x01\0\x01\x01\x01\0\x01\x01\x01\x81c\x02\
      \x81d\x02\x06\x01\xFF\x02\x02\x01\x01\x01\0\0\x02\x01\x01g\x01\x01\x01\x01\
      \0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01\xA8l\x8B\xB2\xA2\x01\0\0\x02\x02\
      \x01c\xA8l\x8B\xB2\xA2\x01\0\0\0\x01d\xA8l\x8B\xB2\xA2\x01\0\0\x01\
      \0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01",
];

/// A body kept as raw bytes, since most encodings cannot be written back.
struct Body {
    bytes: Bytes,
    contents: Contents,
}

impl PartialEq for Body {
    fn eq(&self, other: &Body) -> bool {
        self.contents == other.contents
    }
}

fn read(bytes: &Bytes) -> Result<Body, DecodeError> {
    let under = |body, version| expiring::contents(body, version, Budget::write_under(KEY_BYTES));
    // As a payload of Redis, or else of Valkey.
    let contents = |body: Bytes| under(body.clone(), 12).or_else(|_| under(body, 80));
    let refused = |_| DecodeError { expected: "the body of a payload", offset: 0 };
    let read = contents(bytes.clone()).map_err(refused)?;
    let written = Bytes::from(encode::body(&read));
    assert!(written.len() <= written_max(bytes.len()), "{} bytes", written.len());
    let again = contents(written.clone()).ok();
    match (&read, &again) {
        // The form that is written lacks the time at which a consumer was last active.
        (Contents::Stream(_), Some(again)) => assert_eq!(encode::body(again), written),
        _ => assert_eq!(again.as_ref(), Some(&read), "written in its plainest form"),
    }
    Ok(Body { bytes: bytes.clone(), contents: read })
}

pub fn target() -> Target {
    let text = Bytes::from_static;
    let pairs = || vec![(text(b"a"), text(b"1")), (text(b"b"), text(&[b'x'; 100]))];
    let scored = [(b"a", 1.5), (b"b", f64::INFINITY)];
    let scored = scored.map(|(name, score)| (text(name), value_of(score))).to_vec();
    let members = vec![(text(b"a"), Bytes::new()), (text(b""), Bytes::new())];
    let values = pairs().into_iter().map(|(_, value)| (Bytes::new(), value)).collect();
    let plain = [
        Contents::String(text(b"value")),
        Contents::Elements(Type::Hash, pairs()),
        Contents::Elements(Type::List, values),
        Contents::Elements(Type::Set, members),
        Contents::Elements(Type::SortedSet, scored),
    ];
    let plain = plain.iter().map(|contents| Bytes::from(encode::body(contents)));
    let all = plain.chain(PACKED.iter().map(|bytes| text(bytes)));
    let corpus = all.map(|bytes| read(&bytes).unwrap_or_else(|error| panic!("{error}: {bytes:?}")));
    Target::new("payload of RESTORE", corpus.collect(), read, |body| body.bytes.clone())
}
