//! Reads the arguments of an `FT.*` command in order, and words the errors.

use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use flotilla_protocol::resp::Reply;

/// Bytes of a client's word that an error quotes.
pub(super) const QUOTED_BYTES_MAX: usize = 64;

pub(super) fn error(reason: impl std::fmt::Display) -> Reply {
    Reply::error(format!("ERR {reason}"))
}

/// The error for a feature of Redis' search module that Flotilla lacks.
pub(super) fn unsupported(feature: &str) -> Reply {
    error(format!("{feature} is not supported: indexes cover TAG and NUMERIC fields of hashes"))
}

pub(super) fn quoted(word: &[u8]) -> String {
    format!("'{}'", word[..word.len().min(QUOTED_BYTES_MAX)].escape_ascii())
}

/// A word in upper case, to match keywords against. A long word is none of them.
pub(super) fn keyword(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(QUOTED_BYTES_MAX)]).to_ascii_uppercase()
}

/// The arguments that are left.
pub(super) struct Words<'a>(pub(super) &'a [Bytes]);

impl<'a> Words<'a> {
    pub(super) fn pop(&mut self) -> Option<&'a Bytes> {
        let (word, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(word)
    }

    /// Takes the next word if it is this keyword.
    pub(super) fn skip(&mut self, keyword: &str) -> bool {
        let is_next = self.0.first().is_some_and(|it| it.eq_ignore_ascii_case(keyword.as_bytes()));
        is_next && self.pop().is_some()
    }

    /// The argument of an option.
    pub(super) fn value(&mut self, option: &str) -> Result<&'a Bytes, Reply> {
        self.pop().ok_or_else(|| error(format!("{option} lacks an argument")))
    }

    /// The same for a number from 0 to `max`.
    pub(super) fn number(&mut self, option: &str, max: usize) -> Result<usize, Reply> {
        let word = self.value(option)?;
        let number = parse_integer(word).and_then(|number| usize::try_from(number).ok());
        number.filter(|number| *number <= max).ok_or_else(|| {
            error(format!("{option} needs a number from 0 to {max}, not {}", quoted(word)))
        })
    }

    /// A count of at most `max`, and that many words.
    pub(super) fn list(&mut self, option: &str, max: usize) -> Result<&'a [Bytes], Reply> {
        let count = self.number(option, max)?;
        let missing = || error(format!("{option} is followed by fewer than {count} arguments"));
        let (list, rest) = self.0.split_at_checked(count).ok_or_else(missing)?;
        self.0 = rest;
        Ok(list)
    }
}
