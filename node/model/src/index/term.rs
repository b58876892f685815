//! Terms: the values of attributes as bytes that sort as the values do.
//!
//! A tag is `0x01`, its bytes with `0x00` written as `0x00 0xFF`, and `0x00 0x01`. A number is
//! `0x02` and eight bytes. No term is a prefix of another, so terms can follow each other in a row
//! key, and every condition of a query is a list of [`Span`]s.

use super::catalog::Kind;
use bytes::Bytes;
use std::ops::Bound;

const TAG: u8 = 1;
const NUMBER: u8 = 2;
const NUMBER_BYTES: usize = 9;

/// The terms from `start` up to but excluding `end`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    /// The lower bound, included.
    pub start: Bytes,
    /// The upper bound, excluded.
    pub end: Bytes,
    /// Whether `start` is the only term in it.
    pub is_single: bool,
}

impl Span {
    /// One tag, or with `is_prefix` all tags that start with it.
    pub fn of_tag(text: &[u8], case_sensitive: bool, is_prefix: bool) -> Span {
        let mut start = tag(text, case_sensitive);
        if is_prefix {
            start.truncate(start.len() - 2);
        }
        Span { end: successor(&start), start, is_single: !is_prefix }
    }

    /// The numbers within two bounds; `None` if there are none.
    pub fn of_numbers(min: Bound<f64>, max: Bound<f64>) -> Option<Span> {
        let start = match min {
            Bound::Included(min) => ordered(min),
            Bound::Excluded(min) => ordered(min) + 1,
            Bound::Unbounded => 0,
        };
        let end = match max {
            Bound::Included(max) => ordered(max) + 1,
            Bound::Excluded(max) => ordered(max),
            Bound::Unbounded => u64::MAX,
        };
        let is_single = end.wrapping_sub(start) == 1;
        (start < end).then(|| Span { start: of_bits(start), end: of_bits(end), is_single })
    }
}

/// Sorts spans and joins those that overlap, as [`locate`] needs them.
pub fn disjoint(mut spans: Vec<Span>) -> Vec<Span> {
    spans.sort_unstable_by(|one, other| one.start.cmp(&other.start));
    spans.dedup_by(|next, last| {
        let overlaps = next.start < last.end;
        if overlaps {
            last.end = last.end.clone().max(next.end.clone());
            last.is_single &= next.is_single;
        }
        overlaps
    });
    spans
}

/// `Ok` if one of the disjoint, sorted spans holds the term. Otherwise the next span, if any.
pub fn locate<'s>(spans: &'s [Span], term: &[u8]) -> Result<(), Option<&'s Span>> {
    match spans.get(spans.partition_point(|span| span.end[..] <= *term)) {
        Some(span) if span.start[..] <= *term => Ok(()),
        next => Err(next),
    }
}

/// The terms in a field's value, in the order in which they occur. A value that is not a number
/// has none as a number, and empty tags are skipped.
pub fn of_value(kind: Kind, value: &[u8]) -> Box<dyn Iterator<Item = Bytes> + '_> {
    match kind {
        Kind::Numeric => Box::new(parse_number(value).map(|it| of_bits(ordered(it))).into_iter()),
        Kind::Tag { separator, case_sensitive } => {
            let tags = value.split(move |byte| *byte == separator).map(<[u8]>::trim_ascii);
            Box::new(tags.filter(|it| !it.is_empty()).map(move |it| tag(it, case_sensitive)))
        }
    }
}

/// Reads a decimal number or an infinity.
pub fn parse_number(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok().filter(|number: &f64| !number.is_nan())
}

/// The length of the term that `bytes` starts with.
pub fn length(bytes: &[u8]) -> Option<usize> {
    match *bytes.first()? {
        NUMBER => (bytes.len() >= NUMBER_BYTES).then_some(NUMBER_BYTES),
        TAG => bytes.windows(2).position(|pair| pair == [0, 1]).map(|at| at + 2),
        _ => None,
    }
}

/// The least byte string above all that start with `prefix`, whose first byte is not `0xFF`.
pub fn successor(prefix: &[u8]) -> Bytes {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX).expect("a byte below 0xFF");
    [&prefix[..last], &[prefix[last] + 1]].concat().into()
}

fn tag(text: &[u8], case_sensitive: bool) -> Bytes {
    let mut term = Vec::with_capacity(text.len() + 3);
    term.push(TAG);
    let mut put = |bytes: &[u8]| {
        for &byte in bytes {
            term.push(byte);
            term.extend((byte == 0).then_some(u8::MAX));
        }
    };
    if case_sensitive {
        put(text);
    } else {
        // By character: `str::to_lowercase` depends on what follows, which would break prefixes.
        for chunk in text.utf8_chunks() {
            for lower in chunk.valid().chars().flat_map(char::to_lowercase) {
                put(lower.encode_utf8(&mut [0; 4]).as_bytes());
            }
            put(chunk.invalid());
        }
    }
    term.extend([0, 1]);
    term.into()
}

/// An integer that sorts as the number does. Both zeros are the same.
fn ordered(number: f64) -> u64 {
    let bits = if number == 0.0 { 0 } else { number.to_bits() };
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

fn of_bits(ordered: u64) -> Bytes {
    [&[NUMBER][..], &ordered.to_be_bytes()].concat().into()
}
