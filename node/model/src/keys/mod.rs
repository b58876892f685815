//! Row key encoding, and the key ranges of related rows.
//!
//! | kind | key | value |
//! |---|---|---|
//! | 0x10 `HEAD` | slot, escaped key | key metadata (`Head`) |
//! | 0x20 `ELEMENT` | slot, escaped key, type, name | `Element` |
//! | 0x30 `EXPIRY` index | expiry time in ms (8), slot, key | empty |
//! | 0x31 `GARBAGE` index | HLC (8), slot, escaped key, [type, name] | GC scan position, or empty |
//! | 0x31, with HLC zero | slot, escaped key, 0x01, type | the note of an earlier expiry |
//! | 0x32 `ORDER`, 0x33 `BLOCK` | see `order` | |
//! | 0x34 `FIELD_EXPIRY`, 0x35 `FIELD_DUE` | see `fields` | |
//! | 0x36 `INDEX_ENTRY`, 0x37 `INDEX_DOCUMENT` | see `index::rows` | |
//! | 0x38 `CHUNK` | see `chunks` | part of a large string |
//! | 0x3A, 0x76 | see `local_expiry` | |
//! | 0x60 `CURSOR` | origin, source group | position in another cluster's log |
//! | 0x61 `LINK_FLOOR` | peer cluster | position acknowledged by the peer |
//! | 0x62 `RANGE_FLOOR` | reserved for key range deletes | |
//! | 0x63 `LIVE` | | the set of live clusters |
//! | 0x64 `MERGE` | origin, source group | the full sync in progress |
//! | 0x65 `MERGES` | | number of full syncs merged |
//! | 0x66 `FORGOTTEN` | | GC horizon: expiries up to it may have been collected (8) |
//! | 0x67 `LEVELLED` | origin, source group | what other clusters held of a fenced one |
//! | 0x68 `LIFE` | | the group's cluster incarnation, and the merges it needs to rejoin |
//! | 0x69 `LEVELS` | | the sources whose snapshots were merged since a fence |
//! | 0x69 | origin, source group | its watermarks of a cluster that is not fenced here yet |
//! | 0x6A `SYNCED` | | timestamp of the entry that enabled sync |
//! | 0x6B `HISTORY` | | the group's cold starts, and the ids of its counter totals |
//! | 0x6C `HOME_LOCAL` | | whether the group is cut off from its home, or being rewound |
//! | 0x6D `HOME` | | the cluster that accepts writes, and whether this group does |
//! | 0x6E `HOME_STATEMENT` | origin, source group | the home that this group has confirmed |
//! | 0x6F `RECEIPTS` | | ended histories and fast clocks of other clusters |
//! | 0x6F, 0 | | the writes of lost histories that the group's watermarks skip |
//! | 0x70 `LOSER` | number (8) | a write that lost a conflict with another cluster's |
//! | 0x71, 1 | 0 and a library's name, or 1 and a function's in lower case | function libraries |
//! | 0x71, 2, 1 | | the setting `notify-keyspace-events` |
//! | 0x71, 3 | | the catalog of secondary indexes |
//! | 0x71, 4 | | time, command and client of the last flush or clean of an archived group |
//! | 0x71, 5 | 0 or 1 | the versions of the function libraries, or of the indexes |
//! | 0x72 | | the first expiry index row without an `expired` event |
//! | 0x73 | | how far each archive and export has stored the log |
//! | 0x74 | | the progress of the latest restore, and whether the group refuses clients |
//! | 0x75 `WITHHELD` | number (8) | a keyspace notification that waits for a large command |
//! | 0x77 `DEPENDENCY` | | writes of another group that peers must get first |
//! | 0x78 | | the progress of the latest in-place restore |
//! | 0x79 | | the position of the search for earlier expiries; empty at its end |
//! | 0x7A `STAGED` | | the large key that a restore is staging |
//! | 0x7B `PIECE`, 0x7C `INSTALL` | see `staged` | |
//! | 0x7D `AUDIT` | peer cluster | the progress of the anti-entropy check |
//! | 0x7E `INCOMPLETE` | 0 to 2 | what the group has lost; what one replica has, outside the log; the lost tombstones |
//! | 0x7F `SPLIT` | | the group's part in a split, and where a child's data came from |
//!
//! Numbers are big-endian. A key is escaped (0x00 becomes 0x00 0xFF) and terminated by 0x00 0x01,
//! so rows sort by (slot, key, element) and the row ranges of different keys never overlap. The
//! engine prefixes the node-local tablet number, which is not part of the row key: row keys appear
//! in log entries and are identical on all replicas.
//!
//! Rows 0x6C, 0x77, 0x78 and the rows 4 and 5 of 0x71 need format level 3. Rows 0x7A to 0x7D need
//! level 4. Rows 0x75, 0x79, 0x7E, 0x7F, a source's row of 0x69 and the note of an earlier expiry
//! need level 5, and rows 0x6F, 0 and 0x7E, 2 need level 6. Row 0x6C also holds the homes that the
//! group has confirmed since it was open, and its policy of automatic failover. Row 0x6D also lists
//! the clusters that are cut off.
//!
//! A new kind needs a rule for splits, in `messages/split/rows.rs` of the group crate.

pub mod fields;
pub mod order;

use crate::Type;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, Origin};
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Hlc;
use std::ops::Range;

/// Key metadata rows: one per key.
pub const HEAD: u8 = 0x10;
/// Element rows.
pub const ELEMENT: u8 = 0x20;
/// The expiry index; local to each cluster.
pub const EXPIRY: u8 = 0x30;
/// The garbage index; local to each cluster.
pub const GARBAGE: u8 = 0x31;
/// The order index; local to each cluster.
pub const ORDER: u8 = 0x32;
/// The block counts of the order index; local to each cluster.
pub const BLOCK: u8 = 0x33;
/// The expiring fields of each hash, by time; local to each cluster.
pub const FIELD_EXPIRY: u8 = 0x34;
/// The hashes that have expiring fields, by their earliest expiry; local to each cluster.
pub const FIELD_DUE: u8 = 0x35;
/// The entries of secondary indexes; local to each cluster.
pub const INDEX_ENTRY: u8 = 0x36;
/// The documents and states of secondary indexes; local to each cluster.
pub const INDEX_DOCUMENT: u8 = 0x37;
/// The chunks of large strings.
pub const CHUNK: u8 = 0x38;
/// The position up to which each source group's log has been received.
pub const CURSOR: u8 = 0x60;
/// The log position that each peer cluster has acknowledged.
pub const LINK_FLOOR: u8 = 0x61;
/// Reserved for tombstones of key ranges.
pub const RANGE_FLOOR: u8 = 0x62;
/// The set of live clusters, one row.
pub const LIVE: u8 = 0x63;
/// The full syncs in progress.
pub const MERGE: u8 = 0x64;
/// The number of full syncs merged, one row.
pub const MERGES: u8 = 0x65;
/// The group's GC horizon, one row: expiries up to this time may have been collected.
pub const FORGOTTEN: u8 = 0x66;
/// How much the surviving clusters had received from each group of a fenced cluster.
pub const LEVELLED: u8 = 0x67;
/// The group's cluster incarnation, one row.
pub const LIFE: u8 = 0x68;
/// The sources whose snapshots were merged since a cluster was fenced: one row, followed by the
/// rows of [`deferred_watermarks`].
pub const LEVELS: u8 = 0x69;
/// When sync was enabled, one row; absent if the group is unsynced or was created synced.
pub const SYNCED: u8 = 0x6A;
/// The group's cold starts, one row.
pub const HISTORY: u8 = 0x6B;
/// The state of the home that only this cluster knows. Format level 3.
pub const HOME_LOCAL: u8 = 0x6C;
/// The group's home, one row; none if every cluster accepts writes.
pub const HOME: u8 = 0x6D;
/// The home that each source group has confirmed.
pub const HOME_STATEMENT: u8 = 0x6E;
/// What a group has seen of other clusters' histories and clocks, one row.
pub const RECEIPTS: u8 = 0x6F;
/// The conflict log; local to each cluster.
pub const LOSER: u8 = 0x70;
/// The keyspace notifications that wait for a large command. Format level 5.
pub const WITHHELD: u8 = 0x75;
/// The last dependency on another group. Format level 3.
pub const DEPENDENCY: u8 = 0x77;
/// The large key that a restore is staging, one row. Format level 4.
pub const STAGED: u8 = 0x7A;
/// The staged changes of large writes. Format level 4.
pub const PIECE: u8 = 0x7B;
/// The large writes that are committed and not wholly applied. Format level 4.
pub const INSTALL: u8 = 0x7C;
/// The progress of the anti-entropy check against each peer. Format level 4.
pub const AUDIT: u8 = 0x7D;
/// What the group has lost, until its peers have refilled it. Format level 5.
pub const INCOMPLETE: u8 = 0x7E;
/// The group's part in a split, one row. Format level 5.
pub const SPLIT: u8 = 0x7F;

const ESCAPE: u8 = 0x00;
const ESCAPED_ZERO: u8 = 0xFF;
const TERMINATOR: u8 = 0x01;

/// A decoded row key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowKey {
    /// A key's metadata row.
    Head { slot: Slot, key: Bytes },
    /// An element of a key.
    Element {
        slot: Slot,
        key: Bytes,
        /// The type it belongs to.
        ty: Type,
        name: Bytes,
    },
    /// A row of the expiry index.
    Expiry {
        /// The expiry time, in milliseconds since 1970.
        at: u64,
        slot: Slot,
        key: Bytes,
    },
    /// A row of the garbage index.
    Garbage {
        /// The HLC time that must be stable before the garbage can be collected.
        at: Hlc,
        slot: Slot,
        key: Bytes,
        /// The element, or none for the key as a whole.
        element: Option<(Type, Bytes)>,
    },
    /// The full sync in progress from a source group.
    Merge {
        /// The source cluster and its incarnation.
        origin: Origin,
        /// The source group in that cluster.
        group: GroupId,
    },
    /// How far another cluster's group has been received.
    Cursor {
        /// The source cluster and its incarnation.
        origin: Origin,
        /// The source group in that cluster.
        group: GroupId,
    },
    /// How far a peer has acknowledged this group.
    LinkFloor { peer: ClusterId },
    /// A row of the conflict log.
    Loser {
        /// The conflict's sequence number in the group.
        number: u64,
    },
    /// A row of a kind that [`decode`] does not parse.
    Other {
        /// Its first byte.
        kind: u8,
    },
}

pub(crate) fn start(kind: u8, slot: Slot, key: &[u8], more: usize) -> Vec<u8> {
    let mut row = Vec::with_capacity(3 + key.len() + 2 + more);
    row.push(kind);
    put_key(&mut row, slot, key);
    row
}

fn put_key(row: &mut Vec<u8>, slot: Slot, key: &[u8]) {
    row.extend_from_slice(&slot.0.to_be_bytes());
    for part in key.split_inclusive(|&byte| byte == ESCAPE) {
        row.extend_from_slice(part);
        if part.last() == Some(&ESCAPE) {
            row.push(ESCAPED_ZERO);
        }
    }
    row.extend_from_slice(&[ESCAPE, TERMINATOR]);
}

/// How many bytes a key takes in a row.
#[inline]
pub fn escaped_len(key: &[u8]) -> usize {
    key.len() + key.iter().filter(|byte| **byte == 0).count()
}

/// The smallest byte string that sorts after `row`.
#[inline]
pub fn behind(row: &[u8]) -> Bytes {
    [row, &[0]].concat().into()
}

/// The metadata row of a key.
#[inline]
pub fn head(slot: Slot, key: &[u8]) -> Bytes {
    start(HEAD, slot, key, 0).into()
}

/// An element row of a key.
#[inline]
pub fn element(slot: Slot, key: &[u8], ty: Type, name: &[u8]) -> Bytes {
    let mut row = start(ELEMENT, slot, key, 1 + name.len());
    row.push(ty.number());
    row.extend_from_slice(name);
    row.into()
}

/// The expiry index row of a key that expires at `at`.
pub fn expiry(at: u64, slot: Slot, key: &[u8]) -> Bytes {
    let mut row = Encoder::with_capacity(11 + key.len());
    row.put_u8(EXPIRY);
    row.put_u64(at);
    row.put_slot(slot);
    row.put_raw(key);
    row.into_bytes()
}

/// The index row for garbage that can be collected once the time `at` is stable.
pub fn garbage(at: Hlc, slot: Slot, key: &[u8], element: Option<(Type, &[u8])>) -> Bytes {
    let name = element.map_or(0, |(_, name)| 1 + name.len());
    let mut row = Vec::with_capacity(13 + key.len() + name);
    row.push(GARBAGE);
    row.extend_from_slice(&at.0.to_be_bytes());
    put_key(&mut row, slot, key);
    if let Some((ty, name)) = element {
        row.push(ty.number());
        row.extend_from_slice(name);
    }
    row.into()
}

/// The garbage index up to and including `at`.
pub fn garbage_until(at: Hlc) -> Range<Bytes> {
    let mut to = vec![GARBAGE];
    to.extend_from_slice(&at.0.saturating_add(1).to_be_bytes());
    Bytes::from_static(&[GARBAGE])..to.into()
}

/// The row of the full sync in progress from a source group.
pub fn merge(origin: Origin, group: GroupId) -> Bytes {
    of_source(MERGE, origin, group)
}

/// The row that records how much the survivors had received from a fenced cluster's group.
pub fn levelled(origin: Origin, group: GroupId) -> Bytes {
    of_source(LEVELLED, origin, group)
}

/// The row with a source group's watermarks of clusters that it has fenced before this group has.
/// Format level 5.
pub fn deferred_watermarks(origin: Origin, group: GroupId) -> Bytes {
    of_source(LEVELS, origin, group)
}

/// All rows of [`deferred_watermarks`].
pub fn all_deferred_watermarks() -> Range<Bytes> {
    Bytes::from_static(&[LEVELS, 0])..of_kind(LEVELS).end
}

/// The row with the home that a source group has confirmed.
pub fn home_statement(origin: Origin, group: GroupId) -> Bytes {
    of_source(HOME_STATEMENT, origin, group)
}

/// The one row of a kind that has only one.
#[inline]
pub fn single(kind: u8) -> Bytes {
    Bytes::copy_from_slice(&[kind])
}

/// The cursor row of a source group.
pub fn cursor(origin: Origin, group: GroupId) -> Bytes {
    of_source(CURSOR, origin, group)
}

fn of_source(kind: u8, origin: Origin, group: GroupId) -> Bytes {
    let mut row = Encoder::with_capacity(10);
    row.put_u8(kind);
    row.put_cluster(origin.cluster);
    row.put_u32(origin.incarnation.0);
    row.put_u32(group.0);
    row.into_bytes()
}

/// The row with a peer's acknowledged position.
pub fn link_floor(peer: ClusterId) -> Bytes {
    Bytes::copy_from_slice(&[LINK_FLOOR, peer.0])
}

/// The conflict log row with this sequence number.
pub fn loser(number: u64) -> Bytes {
    let mut row = Encoder::with_capacity(9);
    row.put_u8(LOSER);
    row.put_u64(number);
    row.into_bytes()
}

/// Decodes a row key.
pub fn decode(row: &[u8]) -> Result<RowKey, DecodeError> {
    let mut input = Decoder::new(row);
    Ok(match input.u8()? {
        HEAD => {
            let slot = input.slot()?;
            let key = unescape(&mut input)?;
            input.finish()?;
            RowKey::Head { slot, key }
        }
        ELEMENT => {
            let slot = input.slot()?;
            let key = unescape(&mut input)?;
            let unknown = input.error("a type that this release knows");
            let ty = Type::from_number(input.u8()?).ok_or(unknown)?;
            RowKey::Element { slot, key, ty, name: input.rest_bytes() }
        }
        EXPIRY => {
            let at = input.u64()?;
            RowKey::Expiry { at, slot: input.slot()?, key: input.rest_bytes() }
        }
        GARBAGE => {
            let at = Hlc(input.u64()?);
            let (slot, key) = (input.slot()?, unescape(&mut input)?);
            let unknown = input.error("a type that this release knows");
            let element = match input.is_empty() {
                true => None,
                false => {
                    let ty = Type::from_number(input.u8()?).ok_or(unknown)?;
                    Some((ty, input.rest_bytes()))
                }
            };
            RowKey::Garbage { at, slot, key, element }
        }
        kind @ (CURSOR | MERGE) => {
            let cluster = input.cluster()?;
            let origin = Origin { cluster, incarnation: Incarnation(input.u32()?) };
            let group = GroupId(input.u32()?);
            input.finish()?;
            match kind {
                CURSOR => RowKey::Cursor { origin, group },
                _ => RowKey::Merge { origin, group },
            }
        }
        LINK_FLOOR => {
            let peer = input.cluster()?;
            input.finish()?;
            RowKey::LinkFloor { peer }
        }
        LOSER => {
            let number = input.u64()?;
            input.finish()?;
            RowKey::Loser { number }
        }
        kind => RowKey::Other { kind },
    })
}

pub(crate) fn unescape(input: &mut Decoder<'_>) -> Result<Bytes, DecodeError> {
    let mut key = Vec::with_capacity(input.remaining());
    loop {
        let error = input.error("an escaped key");
        match input.u8()? {
            ESCAPE => match input.u8()? {
                ESCAPED_ZERO => key.push(0),
                TERMINATOR => return Ok(key.into()),
                _ => return Err(error),
            },
            byte => key.push(byte),
        }
    }
}

/// The slot and escaped key, which a key's metadata and element rows share after their kind byte.
/// `None` for rows of other kinds.
pub fn owner(row: &[u8]) -> Option<&[u8]> {
    let (kind, rest) = row.split_first()?;
    match *kind {
        // The bound of a slot range has this kind too, but names no key.
        HEAD => (rest.len() >= 4 && rest.ends_with(&[ESCAPE, TERMINATOR])).then_some(rest),
        ELEMENT => collection_prefix(row).map(|prefix| &row[1..prefix]),
        _ => None,
    }
}

/// The length of the kind, slot and escaped key with which the rows of a collection start.
#[inline]
pub fn collection_prefix(row: &[u8]) -> Option<usize> {
    let mut end = 3;
    loop {
        end += row.get(end..)?.iter().position(|&byte| byte == ESCAPE)? + 2;
        if row.get(end - 1) == Some(&TERMINATOR) {
            return Some(end);
        }
    }
}

/// Whether all rows of a range share the first `prefix` bytes of its start.
#[inline]
pub fn stays_under(range: &Range<Bytes>, prefix: usize) -> bool {
    let Some((last, rest)) = range.start[..prefix].split_last() else { return false };
    let next = last.checked_add(1);
    range.end.strip_prefix(rest).is_some_and(|end| match end {
        [byte] if Some(*byte) == next => true,
        _ => end.first() == Some(last),
    })
}

/// All element rows of one type of a key.
pub fn elements_of_type(slot: Slot, key: &[u8], ty: Type) -> Range<Bytes> {
    let mut from = start(ELEMENT, slot, key, 1);
    let mut to = from.clone();
    from.push(ty.number());
    to.push(ty.number() + 1);
    from.into()..to.into()
}

/// The element rows of one type of a key whose names start with `prefix`.
pub fn elements_under(slot: Slot, key: &[u8], ty: Type, prefix: &[u8]) -> Range<Bytes> {
    let all = elements_of_type(slot, key, ty);
    let from = element(slot, key, ty, prefix);
    // The prefix's successor: increment the last byte below 0xFF and drop the rest.
    let grows = prefix.iter().rposition(|byte| *byte != u8::MAX);
    let end = grows.map(|at| [&prefix[..at], &[prefix[at] + 1]].concat());
    from..end.map_or(all.end, |end| element(slot, key, ty, &end))
}

/// All element rows of a key, of whatever type.
pub fn elements(slot: Slot, key: &[u8]) -> Range<Bytes> {
    let from = start(ELEMENT, slot, key, 0);
    let mut to = from.clone();
    if let Some(last) = to.last_mut() {
        *last = TERMINATOR + 1;
    }
    from.into()..to.into()
}

/// The rows of one kind whose slots are in `slots`, for kinds whose keys begin with the slot.
pub fn of_slots(kind: u8, slots: SlotRange) -> Range<Bytes> {
    let by_slot = matches!(kind, HEAD | ELEMENT | ORDER | BLOCK | FIELD_EXPIRY | CHUNK);
    debug_assert!(by_slot, "kind {kind:#x} does not begin with a slot");
    let bound = |slot: u16| {
        let [high, low] = slot.to_be_bytes();
        Bytes::copy_from_slice(&[kind, high, low])
    };
    bound(slots.first.0)..bound(slots.last.0 + 1)
}

/// The expiry index up to `ms`, included.
pub fn expiries_until(ms: u64) -> Range<Bytes> {
    let mut to = vec![EXPIRY];
    to.extend_from_slice(&ms.saturating_add(1).to_be_bytes());
    Bytes::from_static(&[EXPIRY])..to.into()
}

/// All rows of a kind.
pub fn of_kind(kind: u8) -> Range<Bytes> {
    Bytes::copy_from_slice(&[kind])..Bytes::copy_from_slice(&[kind + 1])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn keys() -> impl Strategy<Value = Vec<u8>> {
        let byte = prop_oneof![Just(0u8), Just(1), Just(2), Just(0xFE), Just(0xFF), any::<u8>()];
        proptest::collection::vec(byte, 0..6)
    }

    fn holds(range: &Range<Bytes>, row: &Bytes) -> bool {
        range.contains(row)
    }

    proptest! {
        #[test]
        fn rows_sort_in_key_order(a in keys(), b in keys(), s in 0u16..16_384) {
            let slot = Slot(s);
            prop_assert_eq!(head(slot, &a).cmp(&head(slot, &b)), a.cmp(&b));
            let field = |key: &[u8], name: &[u8]| element(slot, key, Type::Hash, name);
            prop_assert_eq!(field(&a, b"z").cmp(&field(&b, b"a")), a.cmp(&b).then("z".cmp("a")));
        }

        #[test]
        fn row_keys_round_trip(a in keys(), b in keys(), s in 0u16..16_384) {
            let (slot, key, name) = (Slot(s), Bytes::from(a), Bytes::from(b));
            let row = head(slot, &key);
            prop_assert_eq!(decode(&row).unwrap(), RowKey::Head { slot, key: key.clone() });
            let row = element(slot, &key, Type::Hash, &name);
            let whole = RowKey::Element { slot, key: key.clone(), ty: Type::Hash, name };
            prop_assert_eq!(decode(&row).unwrap(), whole);
            for element in [None, Some((Type::Hash, Bytes::from_static(b"f\0")))] {
                let named = element.as_ref().map(|(ty, name)| (*ty, &name[..]));
                let row = garbage(Hlc(88), slot, &key, named);
                let whole = RowKey::Garbage { at: Hlc(88), slot, key: key.clone(), element };
                prop_assert_eq!(decode(&row).unwrap(), whole);
            }
            let row = expiry(77, slot, &key);
            prop_assert_eq!(decode(&row).unwrap(), RowKey::Expiry { at: 77, slot, key });
        }

        #[test]
        fn a_range_holds_the_rows_of_its_key_alone(a in keys(), b in keys(), name in keys()) {
            let slot = Slot(5);
            let row = element(slot, &a, Type::Hash, &name);
            prop_assert_eq!(holds(&elements(slot, &b), &row), a == b);
            prop_assert_eq!(holds(&elements_of_type(slot, &b, Type::Hash), &row), a == b);
            for cut in 0..=name.len() {
                let under = elements_under(slot, &a, Type::Hash, &name[..cut]);
                prop_assert!(holds(&under, &row));
                for row in [under.start, under.end] {
                    prop_assert!(row >= elements_of_type(slot, &a, Type::Hash).start);
                    prop_assert!(row <= elements_of_type(slot, &a, Type::Hash).end);
                }
            }
            prop_assert!(!holds(&elements_of_type(slot, &b, Type::String), &row));
        }

        #[test]
        fn garbage_is_an_error_or_a_row_key(
            bytes in proptest::collection::vec(any::<u8>(), 0..40),
        ) {
            let _ = decode(&bytes);
        }
    }

    #[test]
    fn slot_and_expiry_ranges_bound_their_rows() {
        let all = of_slots(HEAD, SlotRange::ALL);
        assert!(holds(&all, &head(Slot(0), b"")) && holds(&all, &head(Slot(16_383), b"\xFF")));
        let some = of_slots(HEAD, SlotRange { first: Slot(3), last: Slot(4) });
        let inside = [2, 3, 4, 5].map(|slot| holds(&some, &head(Slot(slot), b"k")));
        assert_eq!(inside, [false, true, true, false]);
        let ended = expiries_until(1000);
        let inside = [0, 1000, 1001].map(|at| holds(&ended, &expiry(at, Slot(9), b"k")));
        assert_eq!(inside, [true, true, false]);
    }

    #[test]
    fn golden_row_keys() {
        assert_eq!(&head(Slot(0x0102), b"a\0b")[..], b"\x10\x01\x02a\x00\xFFb\x00\x01");
        let field = element(Slot(1), b"k", Type::Hash, b"f\0");
        assert_eq!(&field[..], b"\x20\x00\x01k\x00\x01\x02f\x00");
        assert_eq!(&expiry(258, Slot(1), b"k")[..], b"\x30\0\0\0\0\0\0\x01\x02\x00\x01k");
        let origin = Origin { cluster: ClusterId(7), incarnation: Incarnation(2) };
        assert_eq!(&cursor(origin, GroupId(3))[..], b"\x60\x07\0\0\0\x02\0\0\0\x03");
        assert_eq!(&link_floor(ClusterId(9))[..], b"\x61\x09");
        assert_eq!(&loser(258)[..], b"\x70\0\0\0\0\0\0\x01\x02");
        assert_eq!(decode(&loser(258)).unwrap(), RowKey::Loser { number: 258 });
    }
}
