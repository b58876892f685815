//! What the text after a time without a zone may add to that time.
//!
//! Keys spell times in too many ways to read them all: the end of `2026-03-01/14` may be an hour or
//! a customer. So this only recognizes what could belong to the time. A false match keeps a key
//! for longer, and a missed one deletes it early.
//!
//! In a key, what follows an ISO time without a zone may belong to it, so the key has several
//! readings:
//! * With a number, as in `2026-03-01/14` but not `2026-03-01:web1`: the whole day, or the hour,
//!   minute or second that was read.
//! * With `AM` or `PM`: the whole day.
//! * With what looks like a zone or an offset, as in `2026-03-01T06:05_PST`: also 14 hours earlier
//!   and 12 later.

/// Zone names that are recognized in any case, and the areas of the tz database.
const ZONES: &str = "est edt cst cdt mst mdt pst pdt akst akdt hst brt bst cet cest eet eest msk \
                     ist jst kst sgt hkt aest aedt nzst nzdt local africa america asia atlantic \
                     australia canada europe pacific eastern mountain";

/// The text after a time.
pub(super) struct Suffix<'t> {
    pub text: &'t [u8],
    /// The time has an hour.
    pub after_clock: bool,
}

fn is_one_of(word: &[u8], list: &str) -> bool {
    list.split(' ').any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
}

impl Suffix<'_> {
    fn words(&self) -> impl Iterator<Item = &[u8]> {
        self.text.split(|byte| !byte.is_ascii_alphabetic())
    }

    /// A number that is not part of a name: `:14:05`, `/hour=14` or `_T14`, but not `:web1`.
    pub fn may_have_smaller_units(&self) -> bool {
        self.text.split(|byte| !byte.is_ascii_alphanumeric()).any(|token| {
            let digits = token.iter().position(u8::is_ascii_digit);
            digits.is_some_and(|at| at == 0 || is_one_of(&token[..at], "t h hh hr hour m min at"))
        })
    }

    /// `AM` or `PM`.
    pub fn may_have_half_day(&self) -> bool {
        self.words().any(|word| is_one_of(word, "am pm"))
            || self.text.windows(4).any(|part| is_one_of(part, "a.m. p.m."))
    }

    /// The name or offset of a zone other than UTC.
    pub fn may_have_zone(&self) -> bool {
        let is_name = |word: &[u8]| {
            let is_abbreviation = word.len() <= 5 && word.iter().all(u8::is_ascii_uppercase);
            is_one_of(word, ZONES) || is_abbreviation && matches!(word, [_, .., b'T'])
        };
        let unknown_word = self.text.strip_prefix(b" ").is_some_and(|rest| {
            let word = rest.split(|byte| !byte.is_ascii_alphabetic()).next().unwrap_or_default();
            self.after_clock && !is_one_of(word, "utc gmt z am pm")
        });
        unknown_word
            || self.words().any(|word| word != b"GMT" && is_name(word))
            || (0..self.text.len()).any(|at| self.has_offset_at(at))
    }

    fn has_offset_at(&self, at: usize) -> bool {
        let (before, rest) = self.text.split_at(at);
        let after = match rest {
            // The second is the minus sign U+2212.
            [b'+', next, ..] | [0xE2, 0x88, 0x92, next, ..] => return next.is_ascii_digit(),
            [b'-', after @ ..] => after,
            _ => return false,
        };
        // A hyphen also separates fields, as in `14-05-00` and `web-1`.
        let is_sign = match before.last() {
            None | Some(b'0'..=b'9') => self.after_clock,
            Some(last) if last.is_ascii_alphabetic() => {
                is_one_of(&before[at.saturating_sub(3)..], "utc gmt")
            }
            Some(_) => true,
        };
        match after.split(|byte| !byte.is_ascii_alphanumeric()).next().unwrap_or_default() {
            [b'0' | b'1', b'0'..=b'9', b'0' | b'3', b'0'] => is_sign || at > 0,
            [b'0' | b'1', b'0'..=b'9'] => is_sign || at > 0 && after[2..].starts_with(b":00"),
            [b'0'..=b'9'] => is_sign,
            _ => false,
        }
    }
}
