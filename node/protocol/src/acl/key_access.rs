//! What a request does to each of its keys: the `access` of its table row, unless its subcommand or
//! its options change that.
//!
//! `COPY` reads its first key and writes its second. `INCR`, `LPOP`, and `SET` with `GET` or `IFEQ`
//! need both rights. `EXISTS` and `STRLEN` need either.

use super::catalog::entry_of;
use crate::command::{Command, Id, KeyAccess, ROWS, SUBCOMMAND_DETAILS};
use bytes::Bytes;

/// The keys of a command, each with what the command does to it.
pub fn key_accesses(command: &Command) -> impl Iterator<Item = (&Bytes, KeyAccess)> {
    let (entry, sub) = entry_of(command);
    let (keys, overridden) = match sub {
        Some(sub) => (sub.keys(), SUBCOMMAND_DETAILS[entry - ROWS.len()].access),
        None => (command.spec.keys, by_options(command)),
    };
    let listed = ROWS[command.spec.position()].access;
    let accesses = listed.iter().chain(listed.last().into_iter().cycle());
    keys.positions(&command.args)
        .zip(accesses)
        .map(move |(position, access)| (&command.args[position], overridden.unwrap_or(*access)))
}

/// The access to the only key of a command, where its options change it.
fn by_options(command: &Command) -> Option<KeyAccess> {
    let args = &command.args;
    match command.spec.id {
        // A comparison with the value reveals it.
        Id::Set => {
            let reads = |arg: &Bytes| ["GET", "IFEQ", "IFNE"].iter().any(|word| is(arg, word));
            args.iter().skip(3).any(reads).then_some(KeyAccess::MODIFIES)
        }
        Id::DelEx => (args.len() > 2).then_some(KeyAccess::POPS),
        Id::BitField => only_gets(&args[2..]).then_some(KeyAccess::READS),
        _ => None,
    }
}

fn only_gets(mut operations: &[Bytes]) -> bool {
    loop {
        operations = match operations {
            [] => return true,
            [word, _, _, rest @ ..] if is(word, "GET") => rest,
            [word, _, rest @ ..] if is(word, "OVERFLOW") => rest,
            _ => return false,
        };
    }
}

/// The first option of SORT that reads keys which the command does not name.
pub(super) fn sort_pattern(command: &Command) -> Option<&'static str> {
    if !matches!(command.spec.id, Id::Sort | Id::SortRo) {
        return None;
    }
    let mut options = &command.args[2..];
    loop {
        options = match options {
            [] => return None,
            [word, _, ..] if is(word, "GET") => return Some("GET"),
            [word, pattern, ..] if is(word, "BY") && pattern.contains(&b'*') => return Some("BY"),
            [word, _, rest @ ..] if is(word, "BY") || is(word, "STORE") => rest,
            [_, rest @ ..] => rest,
        };
    }
}

fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}
