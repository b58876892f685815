//! Encoding of key metadata (`Head`) and elements as row values.
//!
//! Format 1. A metadata row:
//!
//! | bytes | content |
//! |---|---|
//! | 1 | version |
//! | 1 | type number, 0 for none; plus 128 with a GC horizon, 64 with expiring fields, 32 with versions, 16 if locked |
//! | 1 | flags for the parts that follow, see [`head_flag`] |
//! | 9 | type register's timestamp, if any: the *base*, which other timestamps may refer to |
//! | 9 | key tombstone's timestamp, if there is one and it is not the base |
//! | 9 + 1 + n | expiry: timestamp if not the base, type if not the key's, `at`, `low` (varints) |
//! | n | GC horizon (`forgotten`), if any (varint) |
//! | n | expiring fields, if any: their number and the earliest expiry (varints) |
//! | n | count: number (varint), form of its tombstone (1 byte), that timestamp if explicit |
//! | n | versions of a large string, if any: their number, and for each its origin (1), length (4), checksum (8), role (1) and, if it has lost, its own and the winner's timestamp |
//! | rest | the string's element |
//!
//! An element: a flag byte, see [`element_flag`]; the register's timestamp if it is not the base;
//! its expiry, if any (varint); the counter totals (`Sum`) and the overwritten totals (`Reset`),
//! each list preceded by its length; then the value up to the end of the row, without a length, so
//! that it can share the row's buffer. An element row is a version byte followed by an element with
//! base zero. Expiring fields and versions need format level 2; level 1 refuses their flags.
//! Float amounts and reserved origins need level 4, and set a flag for the same purpose.
//! From level 5, a small dense HyperLogLog may be stored as the list of its registers. A row with a
//! yielding key tombstone or a kept expiry has the same layout and version 2.
//!
//! In an unsynced namespace all timestamps are zero, so rows store none. If sync is enabled later,
//! such rows are read with the timestamp of the enabling entry as their base, and are equivalent to
//! a write at that moment. A string also gets the key tombstone that every SET writes at its own
//! timestamp, so that one of two clusters' strings wins together with its expiry, or lack of one.

use crate::Type;
use crate::element::yielding::is_of_key;
use crate::element::{Element, Register, Reset, Sum};
use crate::floor::Floor;
use crate::head::{Count, ExpiringFields, Expiry, Head, TypeRegister};
use crate::hyperloglog::{pack_small, unpack_small};
use crate::version;
use bytes::{Buf, Bytes};
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::stamp::Stamp;

/// The format that is written.
const VERSION: u8 = 1;
/// That of a row whose element needs format level 5.
const LEVEL_5_VERSION: u8 = 2;

/// Set in the type byte of a metadata row: the GC horizon follows.
const GC_HORIZON: u8 = 128;
/// Set in the type byte of a metadata row: the summary of expiring fields follows.
const EXPIRING: u8 = 64;
/// Set in the type byte of a metadata row: the versions of a large string follow.
const VERSIONS: u8 = 32;
/// Set in the type byte of a metadata row: the key is locked. Format level 4.
const LOCKED: u8 = 16;

/// The limit on an element's counter totals, and on its resets: one per cluster incarnation.
const ORIGINS_MAX: usize = 4096;

/// Flags of a metadata row.
mod head_flag {
    /// The type register's timestamp is not zero and follows.
    pub const STAMPED: u8 = 1;
    /// There is a key tombstone.
    pub const FLOOR: u8 = 2;
    /// The key tombstone also hides its own timestamp.
    pub const FLOOR_INCLUSIVE: u8 = 4;
    /// The key tombstone's timestamp is the base.
    pub const FLOOR_AT_BASE: u8 = 8;
    /// There is an expiry.
    pub const EXPIRY: u8 = 16;
    /// The expiry's timestamp is the base.
    pub const EXPIRY_AT_BASE: u8 = 32;
    /// The expiry's type differs from the key's, and follows.
    pub const EXPIRY_TYPE: u8 = 64;
    /// There is a count.
    pub const COUNT: u8 = 128;
}

/// Flags of an element.
mod element_flag {
    /// There is a register.
    pub const REGISTER: u8 = 1;
    /// The register is an element tombstone.
    pub const TOMBSTONE: u8 = 2;
    /// The register's timestamp is the base.
    pub const AT_BASE: u8 = 4;
    /// There are counter totals.
    pub const SUMS: u8 = 8;
    /// There are overwritten totals.
    pub const RESETS: u8 = 16;
    /// The register has an expiry.
    pub const EXPIRES: u8 = 32;
    /// A total or reset needs format level 4. Earlier releases would misread it, and refuse this.
    pub const LEVEL_4: u8 = 64;
    /// The value is a dense HyperLogLog, stored as the list of its registers. Only in a metadata
    /// row, from format level 5, and never shipped.
    pub const LISTED: u8 = 128;
}

/// Encodings of the key tombstone for which the element count is valid.
mod count_floor {
    /// No tombstone.
    pub const NONE: u8 = 0;
    /// The key's stored tombstone.
    pub const HEAD: u8 = 1;
    /// An exclusive tombstone, whose timestamp follows.
    pub const BELOW: u8 = 2;
    /// An inclusive tombstone, whose timestamp follows.
    pub const THROUGH: u8 = 3;
}

/// Encodes a metadata row.
pub fn encode_head(head: &Head) -> Bytes {
    encode_head_with(head, None)
}

/// As [`encode_head`], with a small HyperLogLog in a few bytes. Needs format level 5.
pub fn encode_head_compactly(head: &Head) -> Bytes {
    let value = head.string.register.as_ref().and_then(|r| r.value.as_deref());
    encode_head_with(head, value.and_then(pack_small).as_ref())
}

/// `listed` takes the place of the string's value.
fn encode_head_with(head: &Head, listed: Option<&Bytes>) -> Bytes {
    let value = listed.or(head.string.register.as_ref().and_then(|r| r.value.as_ref()));
    let value = value.map_or(0, Bytes::len);
    let mut out = Encoder::with_capacity(64 + value);
    let base = head.claim.map_or(Stamp::ZERO, |claim| claim.stamp);
    out.put_u8(version_for(&head.string));
    let forgotten = if head.forgotten == 0 { 0 } else { GC_HORIZON };
    let expiring = if head.expiring.count == 0 { 0 } else { EXPIRING };
    let versions = if head.versions.is_empty() { 0 } else { VERSIONS };
    let locked = u8::from(head.is_locked()) * LOCKED;
    out.put_u8(head.ty().map_or(0, Type::number) | forgotten | expiring | versions | locked);
    out.put_u8(head_flags(head, base));
    if !base.is_zero() {
        out.put_stamp(base);
    }
    if !head.floor.is_none() && head.floor.stamp != base {
        out.put_stamp(head.floor.stamp);
    }
    if let Some(expiry) = &head.expiry {
        if expiry.stamp != base {
            out.put_stamp(expiry.stamp);
        }
        if head.ty() != Some(expiry.ty) {
            out.put_u8(expiry.ty.number());
        }
        out.put_varint(expiry.at);
        out.put_varint(expiry.low);
    }
    if head.forgotten != 0 {
        out.put_varint(head.forgotten);
    }
    if expiring != 0 {
        out.put_varint(head.expiring.count);
        out.put_varint(head.expiring.earliest_ms);
    }
    if let Some(count) = &head.count {
        put_count(&mut out, count, head.floor);
    }
    if versions != 0 {
        version::put_versions(&mut out, &head.versions);
    }
    put_element(&mut out, &head.string, base, listed);
    out.into_bytes()
}

fn version_for(element: &Element) -> u8 {
    if element.has_level_5_parts() { LEVEL_5_VERSION } else { VERSION }
}

fn check_version(version: u8, element: &Element) -> Result<(), DecodeError> {
    let other = DecodeError { expected: "the format version of the row's parts", offset: 0 };
    if version == version_for(element) { Ok(()) } else { Err(other) }
}

fn head_flags(head: &Head, base: Stamp) -> u8 {
    let mut flags = 0;
    let mut set = |flag, on| flags |= if on { flag } else { 0 };
    set(head_flag::STAMPED, !base.is_zero());
    if !head.floor.is_none() {
        set(head_flag::FLOOR, true);
        set(head_flag::FLOOR_INCLUSIVE, head.floor.inclusive);
        set(head_flag::FLOOR_AT_BASE, head.floor.stamp == base);
    }
    if let Some(expiry) = &head.expiry {
        set(head_flag::EXPIRY, true);
        set(head_flag::EXPIRY_AT_BASE, expiry.stamp == base);
        set(head_flag::EXPIRY_TYPE, head.ty() != Some(expiry.ty));
    }
    set(head_flag::COUNT, head.count.is_some());
    flags
}

fn put_count(out: &mut Encoder, count: &Count, floor: Floor) {
    out.put_varint(count.live);
    match count.under {
        under if under.is_none() => out.put_u8(count_floor::NONE),
        under if under == floor => out.put_u8(count_floor::HEAD),
        under => {
            out.put_u8(if under.inclusive { count_floor::THROUGH } else { count_floor::BELOW });
            out.put_stamp(under.stamp);
        }
    }
}

/// Decodes a metadata row.
pub fn decode_head(row: &Bytes) -> Result<Head, DecodeError> {
    decode_head_since(row, Stamp::ZERO)
}

/// Decodes a metadata row. A row without timestamps counts as written at `since`.
pub fn decode_head_since(row: &Bytes, since: Stamp) -> Result<Head, DecodeError> {
    take_head(row, since, true)
}

/// Decodes the metadata in an effect, which has none of the forms that are local to a cluster.
pub(crate) fn decode_shipped_head(row: &Bytes) -> Result<Head, DecodeError> {
    take_head(row, Stamp::ZERO, false)
}

fn take_head(row: &Bytes, since: Stamp, is_stored: bool) -> Result<Head, DecodeError> {
    let mut input = Decoder::shared(row);
    let version = input.version(LEVEL_5_VERSION)?;
    let first = input.u8()?;
    let ty = match first & !(GC_HORIZON | EXPIRING | VERSIONS | LOCKED) {
        0 => None,
        number => Some(type_of(&input, number)?),
    };
    let flags = input.u8()?;
    let has = |flag| flags & flag != 0;
    let unstamped = ty.is_some() && !has(head_flag::STAMPED) && !since.is_zero();
    let base = match has(head_flag::STAMPED) {
        true => input.stamp()?,
        false if unstamped => since,
        false => Stamp::ZERO,
    };
    let mut head = Head { claim: ty.map(|ty| TypeRegister { stamp: base, ty }), ..Head::default() };
    if unstamped && ty == Some(Type::String) {
        head.floor = Floor::below(since);
    }
    if has(head_flag::FLOOR) {
        let stamp = if has(head_flag::FLOOR_AT_BASE) { base } else { input.stamp()? };
        head.floor = Floor { stamp, inclusive: has(head_flag::FLOOR_INCLUSIVE) };
    }
    if has(head_flag::EXPIRY) {
        let stamp = if has(head_flag::EXPIRY_AT_BASE) { base } else { input.stamp()? };
        let number = if has(head_flag::EXPIRY_TYPE) { Some(input.u8()?) } else { None };
        let named = number.map(|number| type_of(&input, number)).transpose()?;
        let ty = named.or(ty).ok_or(input.error("the type of an expiry"))?;
        head.expiry = Some(Expiry { stamp, ty, at: input.varint()?, low: input.varint()? });
    }
    if first & GC_HORIZON != 0 {
        head.forgotten = input.varint()?;
    }
    if first & EXPIRING != 0 {
        let count = positive(&mut input, "a positive number of expiring fields")?;
        head.expiring = ExpiringFields { count, earliest_ms: input.varint()?, locked: false };
    }
    head.set_locked(first & LOCKED != 0);
    if has(head_flag::COUNT) {
        head.count = Some(take_count(&mut input, head.floor)?);
    }
    if first & VERSIONS != 0 {
        head.versions = version::take_versions(&mut input)?;
    }
    head.string = take_element(&mut input, base, is_stored)?;
    check_version(version, &head.string)?;
    if !head.has_valid_tombstones() {
        return Err(input.error("a firm key tombstone below the yielding one"));
    }
    if !head.string.has_valid_layers() || (!is_stored && head.string.needs_base_row()) {
        return Err(input.error("the layers of a HyperLogLog"));
    }
    if first & VERSIONS != 0 && !version::link(&mut head.versions, &head.string) {
        return Err(input.error("the summary of a large string"));
    }
    Ok(head)
}

/// The expiry time in the metadata row of an unsynced string that has no other rows. `None` for
/// any other row, including one with a flag that is not known here.
pub(crate) fn plain_string_expiry(row: &[u8]) -> Option<u64> {
    let flags = head_flag::EXPIRY | head_flag::EXPIRY_AT_BASE;
    let mut input = Decoder::new(row.strip_prefix(&[VERSION, Type::String.number(), flags])?);
    let (at, _low) = (input.varint().ok()?, input.varint().ok()?);
    let is_plain = match input.u8().ok()? ^ (element_flag::REGISTER | element_flag::AT_BASE) {
        element_flag::LISTED => unpack_small(input.rest_bytes()).is_some(),
        other_flags => other_flags == 0,
    };
    is_plain.then_some(at)
}

/// The value in a metadata row as one `SET` writes it, unless it has expired at `now_ms`. `None`
/// for any other row, including one with a flag that is not known here.
pub fn plain_string(mut row: Bytes, now_ms: u64) -> Option<Bytes> {
    const FLOOR: u8 = head_flag::FLOOR | head_flag::FLOOR_AT_BASE;
    const EXPIRY: u8 = head_flag::EXPIRY | head_flag::EXPIRY_AT_BASE;
    let &[VERSION, first, flags, ref rest @ ..] = &row[..] else { return None };
    let is_plain = first & !GC_HORIZON == Type::String.number()
        && [0, FLOOR, EXPIRY, FLOOR | EXPIRY].contains(&(flags & !head_flag::STAMPED));
    let mut input = is_plain.then(|| Decoder::new(rest))?;
    if flags & head_flag::STAMPED != 0 {
        input.stamp().ok()?;
    }
    if flags & EXPIRY != 0 {
        let (at, low) = (input.varint().ok()?, input.varint().ok()?);
        if low != 0 || (1..=now_ms).contains(&at) {
            return None;
        }
    }
    if first & GC_HORIZON != 0 {
        input.varint().ok()?;
    }
    if input.u8().ok()? != element_flag::REGISTER | element_flag::AT_BASE {
        return None;
    }
    row.advance(row.len() - input.remaining());
    Some(row)
}

/// Reads a varint that a flag announced. Zero is encoded by leaving the flag unset.
fn positive(input: &mut Decoder<'_>, expected: &'static str) -> Result<u64, DecodeError> {
    let zero = input.error(expected);
    Some(input.varint()?).filter(|number| *number != 0).ok_or(zero)
}

fn type_of(input: &Decoder<'_>, number: u8) -> Result<Type, DecodeError> {
    Type::from_number(number).ok_or(input.error("a type that this release knows"))
}

fn take_count(input: &mut Decoder<'_>, floor: Floor) -> Result<Count, DecodeError> {
    let live = input.varint()?;
    let unknown = input.error("a known tombstone encoding for the element count");
    let under = match input.u8()? {
        count_floor::NONE => Floor::NONE,
        count_floor::HEAD => floor,
        count_floor::BELOW => Floor::below(input.stamp()?),
        count_floor::THROUGH => Floor::through(input.stamp()?),
        _ => return Err(unknown),
    };
    Ok(Count { live, under })
}

/// The row value of an element.
pub fn encode_element(element: &Element) -> Bytes {
    let value = element.register.as_ref().and_then(|r| r.value.as_ref()).map_or(0, Bytes::len);
    let mut out = Encoder::with_capacity(16 + value);
    out.put_u8(version_for(element));
    put_element(&mut out, element, Stamp::ZERO, None);
    out.into_bytes()
}

/// Reads an element row.
pub fn decode_element(row: &Bytes) -> Result<Element, DecodeError> {
    decode_element_since(row, Stamp::ZERO)
}

/// Decodes an element row. A row without timestamps counts as written at `since`. That can serve as
/// the base, because only a register without a timestamp refers to an element row's base.
pub fn decode_element_since(row: &Bytes, since: Stamp) -> Result<Element, DecodeError> {
    let mut input = Decoder::shared(row);
    let version = input.version(LEVEL_5_VERSION)?;
    let element = take_element(&mut input, since, false)?;
    check_version(version, &element)?;
    if element.resets.iter().any(is_of_key) {
        return Err(input.error("an element without parts of its key"));
    }
    if element.has_layers() {
        return Err(input.error("an element without the layers of a HyperLogLog"));
    }
    Ok(element)
}

fn put_element(out: &mut Encoder, element: &Element, base: Stamp, listed: Option<&Bytes>) {
    let mut flags = 0;
    let mut set = |flag, on| flags |= if on { flag } else { 0 };
    if let Some(register) = &element.register {
        set(element_flag::REGISTER, true);
        set(element_flag::TOMBSTONE, register.value.is_none());
        set(element_flag::AT_BASE, register.stamp == base);
        set(element_flag::EXPIRES, register.expires_ms != 0);
    }
    set(element_flag::SUMS, !element.sums.is_empty());
    set(element_flag::RESETS, !element.resets.is_empty());
    set(element_flag::LEVEL_4, element.has_level_4_parts());
    set(element_flag::LISTED, listed.is_some());
    out.put_u8(flags);
    if let Some(register) = &element.register {
        if register.stamp != base {
            out.put_stamp(register.stamp);
        }
        if register.expires_ms != 0 {
            out.put_varint(register.expires_ms);
        }
    }
    if !element.sums.is_empty() {
        out.put_varint(element.sums.len() as u64);
        for sum in &element.sums {
            out.put_origin(sum.slot);
            out.put_stamp(sum.start);
            out.put_stamp(sum.stamp);
            out.put_signed128(sum.sum);
        }
    }
    if !element.resets.is_empty() {
        out.put_varint(element.resets.len() as u64);
        for reset in &element.resets {
            out.put_origin(reset.slot);
            out.put_stamp(reset.stamp);
            out.put_signed128(reset.sum);
            out.put_stamp(reset.by);
        }
    }
    if let Some(value) = element.register.as_ref().and_then(|register| register.value.as_ref()) {
        out.put_raw(listed.unwrap_or(value));
    }
}

/// Reads an element to the end of the input.
fn take_element(
    input: &mut Decoder<'_>,
    base: Stamp,
    may_be_listed: bool,
) -> Result<Element, DecodeError> {
    let unknown = input.error("flags of an element that this release knows");
    let flags = input.u8()?;
    let has = |flag| flags & flag != 0;
    let has_value = has(element_flag::REGISTER) && !has(element_flag::TOMBSTONE);
    if has(element_flag::LISTED) && !(may_be_listed && has_value) {
        return Err(unknown);
    }
    let stamp = match has(element_flag::REGISTER) {
        true if has(element_flag::AT_BASE) => Some(base),
        true => Some(input.stamp()?),
        false => None,
    };
    let expires_ms = match (has(element_flag::EXPIRES), stamp) {
        (false, _) => 0,
        (true, Some(_)) => positive(input, "the expiry time of a field")?,
        (true, None) => return Err(input.error("a register for the expiry time")),
    };
    let sums = if has(element_flag::SUMS) { take_sums(input)? } else { Vec::new() };
    let resets = if has(element_flag::RESETS) { take_resets(input)? } else { Vec::new() };
    let register = match stamp {
        None => None,
        Some(stamp) if has(element_flag::TOMBSTONE) => {
            Some(Register { stamp, value: None, expires_ms })
        }
        Some(stamp) if has(element_flag::LISTED) => {
            let invalid = input.error("the registers of a HyperLogLog");
            let value = unpack_small(input.rest_bytes()).ok_or(invalid)?;
            Some(Register { stamp, value: Some(value), expires_ms })
        }
        Some(stamp) => Some(Register { stamp, value: Some(input.rest_bytes()), expires_ms }),
    };
    if !input.is_empty() {
        return Err(input.error("the end of an element without a value"));
    }
    let element = Element { register, resets, sums };
    if has(element_flag::LEVEL_4) != element.has_level_4_parts() {
        return Err(unknown);
    }
    Ok(element)
}

/// The minimum size of an encoded counter total: origin, two timestamps and amount.
const SUM_BYTES_MIN: usize = 2 + 9 + 9 + 1;

fn take_sums(input: &mut Decoder<'_>) -> Result<Vec<Sum>, DecodeError> {
    let count = input.count(ORIGINS_MAX, SUM_BYTES_MIN)?;
    let mut sums: Vec<Sum> = Vec::with_capacity(count);
    for _ in 0..count {
        let disorder = input.error("counter totals in ascending order of origin");
        let slot = input.origin()?;
        let (start, stamp) = (input.stamp()?, input.stamp()?);
        if sums.last().is_some_and(|last| last.slot >= slot) {
            return Err(disorder);
        }
        sums.push(Sum { slot, start, stamp, sum: input.signed128()? });
    }
    Ok(sums)
}

fn take_resets(input: &mut Decoder<'_>) -> Result<Vec<Reset>, DecodeError> {
    let count = input.count(ORIGINS_MAX, SUM_BYTES_MIN)?;
    let mut resets: Vec<Reset> = Vec::with_capacity(count);
    for _ in 0..count {
        let disorder = input.error("counter resets in ascending order of origin");
        let (slot, stamp) = (input.origin()?, input.stamp()?);
        if resets.last().is_some_and(|last| last.slot >= slot) {
            return Err(disorder);
        }
        resets.push(Reset { slot, stamp, sum: input.signed128()?, by: input.stamp()? });
    }
    Ok(resets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::ClusterId;
    use flotilla_topology::stamp::Hlc;

    #[test]
    fn a_small_hyperloglog_has_these_bytes_in_a_stored_row_only() {
        let sparse = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x04\x89\x7F\xF8";
        let dense = crate::hyperloglog::Sketch::read(sparse).unwrap().into_bytes();
        let (stamp, ty) = (Stamp::ZERO, Type::String);
        let claim = Some(TypeRegister { stamp, ty });
        let mut head = Head { claim, string: Element::of(stamp, dense), ..Head::default() };
        let row = encode_head_compactly(&head);
        assert_eq!(row[..], [1, 1, 0, 0x85, 0, 0, 5, 3, 0, 6, 3]);
        assert_eq!(decode_head(&row).as_ref(), Ok(&head));
        assert!(decode_shipped_head(&row).is_err());
        assert!(decode_element(&[&[VERSION], &row[3..]].concat().into()).is_err());
        assert_eq!(plain_string(row, 0), None);
        head.expiry = Some(Expiry { stamp, ty, at: 51, low: 0 });
        assert_eq!(plain_string_expiry(&encode_head_compactly(&head)), Some(51));
    }

    #[test]
    fn a_plain_string_is_what_the_decoded_row_shows_whichever_byte_differs() {
        let stamped = Stamp { hlc: Hlc(40 << 16), cluster: ClusterId(1) };
        let value = Some(Bytes::from_static(b"a value that is longer than a timestamp"));
        for (stamp, expires, forgotten) in [
            (Stamp::ZERO, false, 0),
            (Stamp::ZERO, true, 0),
            (stamped, false, 0),
            (stamped, true, 9),
        ] {
            let mut head = Head { floor: Floor::below(stamp), forgotten, ..Head::default() };
            head.claim = Some(TypeRegister { stamp, ty: Type::String });
            head.expiry = expires.then_some(Expiry { stamp, ty: Type::String, at: 51, low: 0 });
            head.string.register = Some(Register { stamp, value: value.clone(), expires_ms: 0 });
            let row = encode_head(&head);
            assert_eq!(plain_string(row.clone(), 50), value);
            for (at, byte) in (0..20).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
                let row = Bytes::from([&row[..at], &[byte], &row[at + 1..]].concat());
                let Some(plain) = plain_string(row.clone(), 50) else { continue };
                for since in [Stamp::ZERO, stamped] {
                    let head = decode_head_since(&row, since).unwrap();
                    assert!(head.ty() == Some(Type::String) && head.versions.is_empty());
                    assert!(!head.due(0, 50) && head.expiring == ExpiringFields::default());
                    assert_eq!(head.string.value(head.floor_at(50)).as_ref(), Some(&plain));
                }
            }
        }
    }
}
