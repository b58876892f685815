//! Marks and tokens: names for "every write that was acknowledged so far".
//!
//! A [`WriteMark`] names the writes of one group, and a [`Token`] those of whole namespaces.
//! Clients get a token as URL-safe text with a checksum. It is not a secret and grants nothing: a
//! forged one can only make its sender wait for the wrong writes.

use crate::messages::sync::CURSORS_MAX;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, ListItem, WireValue, unseal, wire};
use flotilla_topology::ids::{GroupId, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;

const TOKEN_VERSION: u8 = 1;
/// Marks in one token: four namespaces of the largest size.
pub const TOKEN_MARKS_MAX: usize = 4 * CURSORS_MAX;
/// The length of a namespace's name.
pub const NAME_BYTES_MAX: usize = 64;
/// Longer text is refused before it is decoded.
const TEXT_BYTES_MAX: usize = 1 << 20;
const MARK_BYTES_MIN: usize = 21;
/// The URL-safe Base64 alphabet of RFC 4648.
const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

type Decoded<T> = Result<T, DecodeError>;

/// The writes that one group had acknowledged at some moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteMark {
    /// The group.
    pub group: GroupId,
    /// Its slots.
    pub slots: SlotRange,
    /// The id of the group's history: the timestamp of its last cold start. A group that loses
    /// entries continues under another id.
    pub history: Hlc,
    /// The timestamp of its last write; zero if it has had none.
    pub written: Hlc,
}

wire! { struct WriteMark { group, slots, history, written } }

/// A list has the marks of all groups of one namespace.
impl ListItem for WriteMark {
    const COUNT_MAX: usize = CURSORS_MAX;
    const BYTES_MIN: usize = MARK_BYTES_MIN;
}

/// The writes that a cluster had acknowledged in some namespaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// The cluster, and its incarnation.
    pub origin: Origin,
    /// The name of each namespace with its marks. Neither list is empty.
    pub namespaces: Vec<(String, Vec<WriteMark>)>,
}

impl Token {
    /// The binary form.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(TOKEN_VERSION);
        out.put_origin(self.origin);
        out.put_varint(self.namespaces.len() as u64);
        for (name, marks) in &self.namespaces {
            out.put_text(name);
            marks.put(&mut out);
        }
        out.seal(0);
        out.into_bytes()
    }

    /// Reads what [`Token::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Decoded<Token> {
        let mut from = Decoder::new(unseal(bytes)?);
        from.version(TOKEN_VERSION)?;
        let origin = from.origin()?;
        let (mut namespaces, mut total) = (Vec::new(), 0);
        for _ in 0..from.count(TOKEN_MARKS_MAX, MARK_BYTES_MIN)? {
            let name = from.text(NAME_BYTES_MAX)?.to_owned();
            let marks = Vec::<WriteMark>::take(&mut from)?;
            total += marks.len();
            if marks.is_empty() || total > TOKEN_MARKS_MAX {
                return Err(from.error("1 to 4096 marks"));
            }
            namespaces.push((name, marks));
        }
        if namespaces.is_empty() {
            return Err(from.error("at least one namespace"));
        }
        from.finish()?;
        Ok(Token { origin, namespaces })
    }

    /// The form that clients get: Base64 without padding.
    pub fn to_text(&self) -> Bytes {
        let mut text = Vec::new();
        for chunk in self.encode().chunks(3) {
            let bits = chunk.iter().fold(0usize, |bits, byte| bits << 8 | usize::from(*byte));
            let bits = bits << (8 * (3 - chunk.len()));
            text.extend((0..=chunk.len()).map(|at| DIGITS[(bits >> (18 - 6 * at)) & 63]));
        }
        Bytes::from(text)
    }

    /// Reads what [`Token::to_text`] wrote, and no other spelling of it.
    pub fn from_text(text: &[u8]) -> Decoded<Token> {
        let error = |offset| DecodeError { expected: "URL-safe Base64", offset };
        if text.len() > TEXT_BYTES_MAX {
            return Err(error(TEXT_BYTES_MAX));
        }
        let (mut bytes, mut bits, mut count) = (Vec::new(), 0usize, 0);
        for (offset, digit) in text.iter().enumerate() {
            let value = DIGITS.iter().position(|known| known == digit).ok_or(error(offset))?;
            (bits, count) = (bits << 6 | value, count + 6);
            if count >= 8 {
                count -= 8;
                bytes.push((bits >> count) as u8);
                bits &= (1 << count) - 1;
            }
        }
        if count == 6 || bits != 0 {
            return Err(error(text.len()));
        }
        Token::decode(&bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::{ClusterId, Incarnation};
    use proptest::prelude::*;

    fn token(name: &str, marks: &[(u64, u64)]) -> Token {
        let mark = |(index, (history, written)): (u32, &(u64, u64))| WriteMark {
            group: GroupId(index + 1),
            slots: SlotRange::partition(index, marks.len() as u32),
            history: Hlc(*history),
            written: Hlc(*written),
        };
        let origin = Origin { cluster: ClusterId(2), incarnation: Incarnation(3) };
        Token { origin, namespaces: vec![(name.to_owned(), (0..).zip(marks).map(mark).collect())] }
    }

    #[test]
    fn the_text_of_a_token_is_pinned() {
        let text = "AQIDAQRqb2JzAQEAAD__AAAAAAAAAAUAAAAAAAAACWMMAhw";
        assert_eq!(token("jobs", &[(5, 9)]).to_text(), text);
        assert_eq!(Token::from_text(text.as_bytes()), Ok(token("jobs", &[(5, 9)])));
    }

    #[test]
    fn a_token_that_would_wait_for_nothing_is_refused() {
        let empty = Token { namespaces: Vec::new(), ..token("jobs", &[]) };
        for token in [empty, token("a-name-that-is-as-long-as-a-mark", &[])] {
            assert!(Token::from_text(&token.to_text()).is_err());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_token_survives_its_text_and_no_damaged_text_is_read(
            name in "[a-z0-9._-]{1,64}",
            marks in prop::collection::vec(any::<(u64, u64)>(), 1..20),
            at in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let token = token(&name, &marks);
            let mut text = token.to_text().to_vec();
            prop_assert_eq!(Token::from_text(&text), Ok(token));
            let at = at.index(text.len());
            prop_assert!(Token::from_text(&text[..at]).is_err());
            let unchanged = std::mem::replace(&mut text[at], byte) == byte;
            prop_assert_eq!(Token::from_text(&text).is_ok(), unchanged);
        }
    }
}
