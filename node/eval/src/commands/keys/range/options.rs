//! The arguments of FLOTILLA RANGE.

use super::super::key_range::KeyRange;
use crate::commands::shared::args::is;
use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use flotilla_model::{Type, keys};
use flotilla_protocol::resp::Reply;

/// The keys of a page if COUNT is not given.
const COUNT_DEFAULT: usize = 100;
/// The largest COUNT.
pub const RANGE_COUNT_MAX: usize = 10_000;

/// A request for one page of the keys that start with a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RangeOptions {
    /// What the keys start with.
    pub prefix: Bytes,
    /// The page starts after this key, in the direction of the scan.
    pub after: Option<Bytes>,
    /// The lowest value of what follows the prefix, included.
    pub from: Option<Bytes>,
    /// The upper bound of what follows the prefix, excluded.
    pub to: Option<Bytes>,
    /// The most keys of the page, from 1 to [`RANGE_COUNT_MAX`].
    pub count: usize,
    /// Only keys of this type.
    pub ty: Option<Type>,
    /// In descending order.
    pub reverse: bool,
    /// With the value of each string.
    pub with_values: bool,
}

impl RangeOptions {
    /// The first page of a prefix.
    pub fn new(prefix: Bytes) -> RangeOptions {
        RangeOptions {
            prefix,
            after: None,
            from: None,
            to: None,
            count: COUNT_DEFAULT,
            ty: None,
            reverse: false,
            with_values: false,
        }
    }

    /// Parses the arguments, including the command and subcommand names. The error is the reply.
    pub fn parse(args: &[Bytes]) -> Result<RangeOptions, Reply> {
        let syntax = || {
            Reply::error(
                "ERR syntax error: use FLOTILLA RANGE prefix [AFTER key] [FROM a] [TO b] \
                 [COUNT n] [TYPE type] [REV] [WITHVALUES]",
            )
        };
        let mut options = RangeOptions::new(args.get(2).ok_or_else(syntax)?.clone());
        let mut rest = args[3..].iter();
        while let Some(word) = rest.next() {
            let mut value = || rest.next().cloned().ok_or_else(syntax);
            match word {
                _ if is(word, "REV") => options.reverse = true,
                _ if is(word, "WITHVALUES") => options.with_values = true,
                _ if is(word, "AFTER") => options.after = Some(value()?),
                _ if is(word, "FROM") => options.from = Some(value()?),
                _ if is(word, "TO") => options.to = Some(value()?),
                _ if is(word, "COUNT") => options.count = count_of(&value()?)?,
                _ if is(word, "TYPE") => options.ty = Some(type_of(&value()?)?),
                _ => return Err(syntax()),
            }
        }
        Ok(options)
    }

    /// The command that [`RangeOptions::parse`] reads back.
    pub fn to_args(&self) -> Vec<Bytes> {
        let mut args = vec!["FLOTILLA".into(), "RANGE".into(), self.prefix.clone()];
        for (word, value) in [
            ("AFTER", self.after.clone()),
            ("FROM", self.from.clone()),
            ("TO", self.to.clone()),
            ("COUNT", Some(self.count.to_string().into())),
            ("TYPE", self.ty.map(|ty| ty.name().into())),
        ] {
            args.extend(value.into_iter().flat_map(|value| [Bytes::from(word), value]));
        }
        args.extend(self.reverse.then(|| "REV".into()));
        args.extend(self.with_values.then(|| "WITHVALUES".into()));
        args
    }

    /// The names that this page and the later ones cover.
    pub(super) fn names(&self) -> KeyRange {
        let mut names = KeyRange::under(&self.prefix);
        let whole = |rest: &Bytes| Bytes::from([&self.prefix[..], &rest[..]].concat());
        if let Some(from) = &self.from {
            names.start_at(whole(from));
        }
        if let Some(to) = &self.to {
            names.end_before(whole(to));
        }
        match &self.after {
            Some(key) if self.reverse => names.end_before(key.clone()),
            Some(key) => names.start_at(keys::behind(key)),
            None => {}
        }
        names
    }
}

fn count_of(arg: &[u8]) -> Result<usize, Reply> {
    let count = parse_integer(arg).and_then(|count| usize::try_from(count).ok());
    count
        .filter(|count| (1..=RANGE_COUNT_MAX).contains(count))
        .ok_or_else(|| Reply::error(format!("ERR COUNT must be between 1 and {RANGE_COUNT_MAX}")))
}

fn type_of(arg: &Bytes) -> Result<Type, Reply> {
    let known = Type::all().find(|ty| is(arg, ty.name()));
    known.ok_or_else(|| Reply::error("ERR TYPE must be string, hash, list, set, zset or stream"))
}
