//! Stream IDs: their order, their text and byte forms, and how the next one is generated.

use crate::commands::shared::args::Stop;
use bytes::Bytes;
use flotilla_protocol::resp::Reply;
use std::fmt;

/// The longest text that is read as an ID, as in Redis.
const TEXT_BYTES_MAX: usize = 127;

/// The ID of an entry: a time in milliseconds and a sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) struct StreamId {
    pub(crate) ms: u64,
    pub(crate) seq: u64,
}

impl StreamId {
    /// Below every entry: no entry may have this ID.
    pub(crate) const ZERO: StreamId = StreamId { ms: 0, seq: 0 };
    pub(crate) const MAX: StreamId = StreamId { ms: u64::MAX, seq: u64::MAX };

    fn number(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.seq)
    }

    fn of_number(number: u128) -> StreamId {
        StreamId { ms: (number >> 64) as u64, seq: number as u64 }
    }

    /// Big-endian, so that the bytes sort as the IDs do.
    pub(crate) fn to_bytes(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    pub(crate) fn from_bytes(bytes: [u8; 16]) -> StreamId {
        StreamId::of_number(u128::from_be_bytes(bytes))
    }

    pub(crate) fn next(self) -> Option<StreamId> {
        self.number().checked_add(1).map(StreamId::of_number)
    }

    pub(super) fn previous(self) -> Option<StreamId> {
        self.number().checked_sub(1).map(StreamId::of_number)
    }

    pub(crate) fn reply(self) -> Reply {
        Reply::bulk(self.to_string())
    }

    /// The lowest ID that is above `self` and not before `ms`. With a `low_byte`, the lowest such
    /// ID whose sequence number ends in that byte.
    pub(crate) fn generate(self, ms: u64, low_byte: Option<u8>) -> Option<StreamId> {
        let lowest = self.next()?.max(StreamId { ms, seq: 0 }).number();
        let gap = low_byte.map_or(0, |byte| byte.wrapping_sub(lowest as u8));
        lowest.checked_add(u128::from(gap)).map(StreamId::of_number)
    }

    /// Reads `ms-seq`, or `ms` with sequence number 0.
    pub(crate) fn parse(text: &[u8]) -> Result<StreamId, Stop> {
        parse_with(text, 0)
    }

    /// Reads an ID that may also be `-` or `+`.
    pub(crate) fn parse_bound(text: &[u8], missing_seq: u64) -> Result<StreamId, Stop> {
        match text {
            b"-" => Ok(StreamId::ZERO),
            b"+" => Ok(StreamId::MAX),
            _ => parse_with(text, missing_seq),
        }
    }

    /// Reads the start of an interval, which `(` makes exclusive. The result is inclusive.
    pub(crate) fn parse_start(text: &[u8]) -> Result<StreamId, Stop> {
        let beyond = || Stop::error("ERR invalid start ID for the interval".to_owned());
        match text.strip_prefix(b"(") {
            Some(id) => parse_with(id, 0)?.next().ok_or_else(beyond),
            None => StreamId::parse_bound(text, 0),
        }
    }

    /// Reads the end of an interval, which `(` makes exclusive. The result is inclusive.
    pub(crate) fn parse_end(text: &[u8]) -> Result<StreamId, Stop> {
        let beyond = || Stop::error("ERR invalid end ID for the interval".to_owned());
        match text.strip_prefix(b"(") {
            Some(id) => parse_with(id, u64::MAX)?.previous().ok_or_else(beyond),
            None => StreamId::parse_bound(text, u64::MAX),
        }
    }

    pub(crate) fn parse_all(texts: &[Bytes]) -> Result<Vec<StreamId>, Stop> {
        texts.iter().map(|text| StreamId::parse(text)).collect()
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.ms, self.seq)
    }
}

/// The ID argument of XADD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewId {
    /// `*`.
    Generated,
    /// `ms-*`.
    InMillisecond(u64),
    Explicit(StreamId),
}

impl NewId {
    pub(crate) fn parse(text: &[u8]) -> Result<NewId, Stop> {
        match text.strip_suffix(b"-*").filter(|_| text.len() <= TEXT_BYTES_MAX) {
            _ if text == b"*" => Ok(NewId::Generated),
            Some(ms) => number(ms).map(NewId::InMillisecond).ok_or_else(invalid),
            None => StreamId::parse(text).map(NewId::Explicit),
        }
    }
}

fn invalid() -> Stop {
    Stop::error("ERR Invalid stream ID specified as stream command argument".to_owned())
}

fn parse_with(text: &[u8], missing_seq: u64) -> Result<StreamId, Stop> {
    let (ms, seq) = match text.iter().position(|byte| *byte == b'-') {
        _ if text.len() > TEXT_BYTES_MAX => return Err(invalid()),
        Some(dash) => (number(&text[..dash]), number(&text[dash + 1..])),
        None => (number(text), Some(missing_seq)),
    };
    ms.zip(seq).map(|(ms, seq)| StreamId { ms, seq }).ok_or_else(invalid)
}

/// Like Redis, accepts leading spaces, a plus sign and leading zeros.
fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn ids() -> impl Strategy<Value = StreamId> {
        let part = || prop_oneof![0..600_u64, u64::MAX - 600..=u64::MAX];
        (part(), part()).prop_map(|(ms, seq)| StreamId { ms, seq })
    }

    proptest! {
        #[test]
        fn ids_keep_their_order_as_bytes_and_survive_as_text(a in ids(), b in ids()) {
            prop_assert_eq!(a.to_bytes().cmp(&b.to_bytes()), a.cmp(&b));
            prop_assert_eq!(StreamId::from_bytes(a.to_bytes()), a);
            prop_assert_eq!(StreamId::parse(a.to_string().as_bytes()).ok(), Some(a));
        }

        #[test]
        fn a_generated_id_is_the_lowest_that_fits(last in ids(), now in ids(), byte: u8) {
            let fits = |id: StreamId| id > last && id.ms >= now.ms && id.seq as u8 == byte;
            let start = last.max(StreamId { ms: now.ms, seq: 0 });
            let mut candidates = std::iter::successors(Some(start), |id| id.next()).take(258);
            prop_assert_eq!(last.generate(now.ms, Some(byte)), candidates.find(|id| fits(*id)));
        }
    }
}
