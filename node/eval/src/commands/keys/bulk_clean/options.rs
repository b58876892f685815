//! The arguments of `FLOTILLA CLEAN`, and its cursor.

use crate::commands::shared::args::is;
use bytes::Bytes;
use flotilla_base::text::printable;
use flotilla_base::time::{self, Nanos};
use flotilla_topology::slot::{SLOT_COUNT, Slot};
use std::ops::Range;

/// The longest prefix, bound or separator.
const ARGUMENT_BYTES_MAX: usize = 64 << 10;
/// Bytes of an argument that an error quotes.
const QUOTED_BYTES_MAX: usize = 64;
/// Each option and the number of its arguments.
const OPTIONS: [(&str, usize); 8] = [
    ("FROM", 1),
    ("TO", 1),
    ("TIME", 2),
    ("FIELD", 1),
    ("SEPARATOR", 1),
    ("WRITTEN", 2),
    ("DRYRUN", 0),
    ("CURSOR", 1),
];

/// Which keys a clean deletes: those that meet all of its conditions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BulkClean {
    /// What the keys start with. Empty with `ALLKEYS`.
    pub prefix: Bytes,
    /// The lowest name after the prefix; empty for no bound.
    pub(super) from: Bytes,
    /// The first name after the prefix that is kept.
    pub(super) to: Option<Bytes>,
    pub(super) time: Option<KeyTime>,
    /// When the key's value was last written.
    pub(super) written: Option<Range<Nanos>>,
    /// The end of each of [`BulkClean::time_ranges`], as it was given.
    pub(super) time_ends: Vec<Bytes>,
    /// Keys are only counted.
    pub dry_run: bool,
    /// Where to continue, if only one step is to be executed.
    pub cursor: Option<CleanCursor>,
    /// The arguments without the cursor.
    pub(super) words: Vec<Bytes>,
}

/// A condition on the time in a key's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyTime {
    pub(super) range: Range<Nanos>,
    /// The number of fields between the prefix and the time.
    skipped: usize,
    separator: u8,
}

impl KeyTime {
    /// Whether the time follows the prefix directly.
    pub(super) fn starts_the_name(&self) -> bool {
        self.skipped == 0
    }

    /// Whether the time in a name, given without its prefix, is in the range. `None` if it has no
    /// time, or if only some readings of it are in the range.
    pub(super) fn selects(&self, name: &[u8]) -> Option<bool> {
        let mut parts = name.splitn(self.skipped + 1, |byte| *byte == self.separator);
        let (first, last) = time::leading_time(parts.nth(self.skipped)?)?.into_inner();
        let is_inside = self.range.start <= first && last < self.range.end;
        let is_outside = last < self.range.start || self.range.end <= first;
        (is_inside || is_outside).then_some(is_inside)
    }
}

pub(super) fn quoted(argument: &[u8]) -> String {
    let text = printable(&argument[..argument.len().min(QUOTED_BYTES_MAX)]);
    format!("'{}'", text.replace('\'', "\\'"))
}

/// An empty argument usually comes from a variable that is not set, and would widen the clean.
fn name_part(option: &str, argument: &Bytes) -> Result<Bytes, String> {
    match argument.len() {
        0 if option == "PREFIX" => {
            Err("the prefix is empty: use ALLKEYS (--all-keys) to select every key".to_owned())
        }
        0 => Err(format!("{option} is empty: leave it out for a range without that bound")),
        1..=ARGUMENT_BYTES_MAX => Ok(argument.clone()),
        _ => Err(format!("{option} is longer than {ARGUMENT_BYTES_MAX} bytes")),
    }
}

fn time_range(bounds: &[Bytes]) -> Result<Range<Nanos>, String> {
    let bound = |text: &Bytes| {
        time::bound(text).ok_or_else(|| {
            format!(
                "{} is not a time: use ISO 8601 such as 2026-03-01T14:05:00Z, a Unix time of 10, \
                 13, 16 or 19 digits, -inf or +inf; FROM and TO select other numbers of a fixed \
                 width",
                quoted(text)
            )
        })
    };
    let range = bound(&bounds[0])?..bound(&bounds[1])?;
    match range.is_empty() {
        true => Err("the time range is empty: its start must be before its end".to_owned()),
        false => Ok(range),
    }
}

fn key_time(
    bounds: &[Bytes],
    field: Option<&[Bytes]>,
    separator: Option<&[Bytes]>,
) -> Result<KeyTime, String> {
    let number = |text: &Bytes| std::str::from_utf8(text).ok()?.parse::<u16>().ok()?.checked_sub(1);
    let skipped = field.map_or(Some(0), |field| number(&field[0]));
    let skipped = skipped.ok_or("FIELD must be a number from 1 to 65535")?.into();
    let separator = match separator.map(|separator| &separator[0][..]) {
        None => b':',
        Some([byte]) => *byte,
        Some(_) => return Err("SEPARATOR must be one byte".to_owned()),
    };
    Ok(KeyTime { range: time_range(bounds)?, skipped, separator })
}

impl BulkClean {
    /// Reads the arguments after `FLOTILLA CLEAN`. The error has no `ERR` in front.
    pub fn parse(args: &[Bytes]) -> Result<BulkClean, String> {
        let (prefix, mut rest) = match args {
            [word, prefix, rest @ ..] if is(word, "PREFIX") => (name_part("PREFIX", prefix)?, rest),
            [word, rest @ ..] if is(word, "ALLKEYS") => (Bytes::new(), rest),
            _ => return Err("syntax error: CLEAN starts with PREFIX prefix or ALLKEYS".to_owned()),
        };
        let mut words = args[..args.len() - rest.len()].to_vec();
        let mut given: [Option<&[Bytes]>; OPTIONS.len()] = [None; OPTIONS.len()];
        while let Some(word) = rest.first() {
            let known = OPTIONS.iter().position(|(name, _)| is(word, name));
            let index = known.ok_or_else(|| format!("syntax error at {}", quoted(word)))?;
            let (name, count) = OPTIONS[index];
            let missing = || format!("syntax error: {name} lacks an argument");
            let option;
            (option, rest) = rest.split_at_checked(1 + count).ok_or_else(missing)?;
            if given[index].replace(&option[1..]).is_some() {
                return Err(format!("syntax error: {name} is given twice"));
            }
            if name != "CURSOR" {
                words.extend_from_slice(option);
            }
        }
        let [from, to, time, field, separator, written, dry_run, cursor] = given;
        let from = from.map(|it| name_part("FROM", &it[0])).transpose()?.unwrap_or_default();
        let to = to.map(|it| name_part("TO", &it[0])).transpose()?;
        if to.as_ref().is_some_and(|to| *to <= from) {
            return Err("the key range is empty: FROM must sort before TO, byte by byte".to_owned());
        }
        if time.is_none() && field.or(separator).is_some() {
            return Err("syntax error: FIELD and SEPARATOR need TIME".to_owned());
        }
        let cursor = cursor.map(|it| CleanCursor::parse(&it[0]).ok_or("invalid cursor"));
        Ok(BulkClean {
            prefix,
            from,
            to,
            time: time.map(|bounds| key_time(bounds, field, separator)).transpose()?,
            written: written.map(time_range).transpose()?,
            time_ends: time.into_iter().chain(written).map(|bounds| bounds[1].clone()).collect(),
            dry_run: dry_run.is_some(),
            cursor: cursor.transpose()?,
            words,
        })
    }

    /// The arguments of the step at `cursor`, after the two names of the command.
    pub fn arguments_at(&self, cursor: &CleanCursor) -> Vec<Bytes> {
        let cursor = [Bytes::from_static(b"CURSOR"), cursor.to_text()];
        [&self.words[..], &cursor[..]].concat()
    }
}

/// The arguments as printable text, for logs.
impl std::fmt::Display for BulkClean {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.words.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" "))
    }
}

/// The first key that a step looks at. The default is the start of the namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct CleanCursor {
    /// The slot. The group that owns it executes the step.
    pub slot: Slot,
    /// The key, or a name that sorts before it.
    pub key: Bytes,
}

impl CleanCursor {
    /// The slot, a dash, and the key in hexadecimal.
    pub(super) fn to_text(&self) -> Bytes {
        let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
        let mut text = format!("{}-", self.slot.0).into_bytes();
        text.extend(self.key.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]));
        text.into()
    }

    /// Reads [`CleanCursor::to_text`], or `0` for the start.
    pub(super) fn parse(text: &[u8]) -> Option<CleanCursor> {
        if text == b"0" {
            return Some(CleanCursor::default());
        }
        let (slot, hex) = std::str::from_utf8(text).ok()?.split_once('-')?;
        let slot = Slot(slot.parse().ok().filter(|slot| *slot < SLOT_COUNT)?);
        let digit = |byte: &u8| char::from(*byte).to_digit(16);
        let byte = |pair: &[u8]| Some((digit(&pair[0])? * 16 + digit(pair.get(1)?)?) as u8);
        let key: Option<Vec<u8>> = hex.as_bytes().chunks(2).map(byte).collect();
        Some(CleanCursor { slot, key: key?.into() })
    }
}

/// Fuzz target: arguments that are separated by spaces. Each is also read as a key with a time.
#[cfg(feature = "lab")]
pub fn fuzz_target() -> flotilla_base::fuzz::Target {
    let corpus = [
        "PREFIX cpu: FROM a TO b DRYRUN CURSOR 12-6100",
        "ALLKEYS TIME 1700000000.5 2026-03-01T14:05:00.25+01:00 FIELD 2 SEPARATOR /",
        "PREFIX x WRITTEN -inf 1700000000000 TIME 2024-02-29 2026-03-01T14-0530",
    ];
    let read = |line: &Bytes| {
        let words: Vec<_> = line.split(|byte| *byte == b' ').map(|it| line.slice_ref(it)).collect();
        std::hint::black_box(words.iter().filter_map(|word| time::leading_time(word)).count());
        let refused = flotilla_base::codec::DecodeError { expected: "a clean", offset: 0 };
        let clean = BulkClean::parse(&words).map_err(|_| refused)?;
        let words = clean.cursor.as_ref().map_or(clean.words.clone(), |at| clean.arguments_at(at));
        Ok(words.join(&b' ').into())
    };
    flotilla_base::fuzz::Target::of_bytes("bulk-clean", corpus.map(Bytes::from).into(), read)
}
