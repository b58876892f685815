//! Argument parsing for the hash field expiry commands, with the errors of Redis 8.

use crate::commands::shared::args::{Stop, integer, is};
use crate::txn::field_expiry::FieldExpiry;
use bytes::Bytes;
use flotilla_protocol::resp::Reply;

/// The latest expiry that Redis accepts for a field, in milliseconds since 1970.
const EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

/// How a command gives or shows a time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Form {
    unit_ms: u64,
    absolute: bool,
}

impl Form {
    pub(super) const SECONDS: Form = Form { unit_ms: 1000, absolute: false };
    pub(super) const MILLISECONDS: Form = Form { unit_ms: 1, absolute: false };
    pub(super) const UNIX_SECONDS: Form = Form { unit_ms: 1000, absolute: true };
    pub(super) const UNIX_MILLISECONDS: Form = Form { unit_ms: 1, absolute: true };

    fn of_option(word: &[u8]) -> Option<Form> {
        let options = [
            ("EX", Form::SECONDS),
            ("PX", Form::MILLISECONDS),
            ("EXAT", Form::UNIX_SECONDS),
            ("PXAT", Form::UNIX_MILLISECONDS),
        ];
        options.into_iter().find(|(name, _)| is(word, name)).map(|(_, form)| form)
    }

    fn base_ms(self, now_ms: u64) -> u64 {
        if self.absolute { 0 } else { now_ms }
    }

    /// The time that an argument means, in milliseconds since 1970. It may be in the past.
    pub(super) fn parse(self, arg: &[u8], now_ms: u64, command: &str) -> Result<u64, Stop> {
        let given = u64::try_from(integer(arg)?);
        let given = given.map_err(|_| error("ERR invalid expire time, must be >= 0"))?;
        let ms = given.saturating_mul(self.unit_ms).saturating_add(self.base_ms(now_ms));
        if ms <= EXPIRY_MS_MAX { Ok(ms) } else { Err(Stop::invalid_expire(command)) }
    }

    /// A future time in this form. Unlike TTL, these commands round seconds up.
    pub(super) fn show(self, ms: u64, now_ms: u64) -> i64 {
        let shown = ms.saturating_sub(self.base_ms(now_ms)).div_ceil(self.unit_ms);
        i64::try_from(shown).unwrap_or(i64::MAX)
    }
}

/// The condition of HEXPIRE and its relatives. No expiry counts as later than every time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Nx,
    Xx,
    Gt,
    Lt,
}

impl Condition {
    fn of_option(word: &[u8]) -> Option<Condition> {
        let options = [
            ("NX", Condition::Nx),
            ("XX", Condition::Xx),
            ("GT", Condition::Gt),
            ("LT", Condition::Lt),
        ];
        options.into_iter().find(|(name, _)| is(word, name)).map(|(_, condition)| condition)
    }

    pub(super) fn allows(self, old_ms: Option<u64>, new_ms: u64) -> bool {
        match self {
            Condition::Nx => old_ms.is_none(),
            Condition::Xx => old_ms.is_some(),
            Condition::Gt => old_ms.is_some_and(|old_ms| new_ms > old_ms),
            Condition::Lt => old_ms.is_none_or(|old_ms| new_ms < old_ms),
        }
    }
}

fn error(line: &str) -> Stop {
    Stop::error(line.to_owned())
}

fn unknown(word: &[u8]) -> Stop {
    // Redis prints the word as a C string.
    let word = word.split(|byte| *byte == 0).next().unwrap_or_default();
    Stop::Reply(Reply::error([&b"ERR unknown argument: "[..], word].concat()))
}

fn fields_twice() -> Stop {
    error("ERR FIELDS keyword specified multiple times")
}

fn fields_missing() -> Stop {
    error("ERR missing FIELDS argument")
}

/// Splits `words` after `count` fields of `width` words each.
fn split_fields<'a>(
    count: &[u8],
    words: &'a [Bytes],
    width: usize,
    bad_count: &str,
) -> Result<(&'a [Bytes], &'a [Bytes]), Stop> {
    let count = integer(count).ok().filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let count = count.ok_or_else(|| error(bad_count))? as usize;
    let parts = words.split_at_checked(count.saturating_mul(width));
    parts.ok_or_else(|| error("ERR wrong number of arguments"))
}

/// The names in `FIELDS count name...`, which must be all of `words`.
pub(super) fn only_fields(words: &[Bytes]) -> Result<&[Bytes], Stop> {
    let (count, names) = match words {
        [keyword, count, names @ ..] if is(keyword, "FIELDS") => (count, names),
        _ => {
            let line = "ERR Mandatory argument FIELDS is missing or not at the right position";
            return Err(error(line));
        }
    };
    match integer(count) {
        Ok(count) if count == names.len() as i64 => Ok(names),
        Ok(1..) => Err(error("ERR The `numfields` parameter must match the number of arguments")),
        _ => Err(error("ERR Number of fields must be a positive integer")),
    }
}

/// The condition and the field names that follow the time in HEXPIRE, in either order.
pub(super) fn expire_options(mut words: &[Bytes]) -> Result<(Option<Condition>, &[Bytes]), Stop> {
    let (mut condition, mut conflicting, mut names) = (None, false, None);
    while let [word, rest @ ..] = words {
        words = rest;
        if !is(word, "FIELDS") {
            let given = Condition::of_option(word).ok_or_else(|| unknown(word))?;
            conflicting |= condition.replace(given).is_some_and(|earlier| earlier != given);
            continue;
        }
        if names.is_some() {
            return Err(fields_twice());
        }
        let [count, _, ..] = rest else {
            return Err(error("ERR FIELDS requires at least numfields and one field argument"));
        };
        let bad_count = "ERR Parameter `numFields` should be greater than 0";
        let (fields, after) = split_fields(count, &rest[1..], 1, bad_count)?;
        (names, words) = (Some(fields), after);
    }
    let names = names.ok_or_else(fields_missing)?;
    if conflicting {
        return Err(error("ERR Multiple condition flags specified"));
    }
    Ok((condition, names))
}

/// Which of the two commands that share their option syntax is parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// HGETEX.
    Get,
    /// HSETEX.
    Set,
}

/// The arguments of HGETEX or HSETEX after the key.
#[derive(Debug)]
pub(super) struct AccessOptions<'a> {
    /// What an expiry option asks for, if one is given.
    pub(super) expiry: Option<FieldExpiry>,
    /// With FXX every field must exist (true), with FNX none may (false).
    pub(super) must_exist: Option<bool>,
    /// The names; for HSETEX, names and values in turn.
    pub(super) fields: &'a [Bytes],
}

pub(super) fn access_options(
    access: Access,
    mut words: &[Bytes],
    now_ms: u64,
) -> Result<AccessOptions<'_>, Stop> {
    let (command, width, keyword, by_keyword) = match access {
        Access::Get => ("hgetex", 1, "PERSIST", FieldExpiry::Never),
        Access::Set => ("hsetex", 2, "KEEPTTL", FieldExpiry::Keep),
    };
    let (mut expiry, mut must_exist, mut fields) = (None, None, None);
    while let [word, rest @ ..] = words {
        words = rest;
        let form = Form::of_option(word);
        if is(word, "FIELDS") {
            if fields.is_some() {
                return Err(fields_twice());
            }
            let (count, rest) = rest.split_first().ok_or_else(|| Stop::arity(command))?;
            let (found, after) = split_fields(count, rest, width, "ERR invalid number of fields")?;
            (fields, words) = (Some(found), after);
        } else if (form.is_some() || is(word, keyword)) && expiry.is_some() {
            return Err(Stop::error(format!(
                "ERR Only one of EX, PX, EXAT, PXAT or {keyword} arguments can be specified"
            )));
        } else if let Some(form) = form {
            let (time, after) =
                rest.split_first().ok_or_else(|| error("ERR missing expire time"))?;
            (expiry, words) = (Some(FieldExpiry::At(form.parse(time, now_ms, command)?)), after);
        } else if is(word, keyword) {
            expiry = Some(by_keyword);
        } else if access == Access::Set && (is(word, "FXX") || is(word, "FNX")) {
            if must_exist.replace(is(word, "FXX")).is_some() {
                return Err(error("ERR Only one of FXX or FNX arguments can be specified"));
            }
        } else {
            return Err(unknown(word));
        }
    }
    Ok(AccessOptions { expiry, must_exist, fields: fields.ok_or_else(fields_missing)? })
}
