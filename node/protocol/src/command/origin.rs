//! The commands and subcommands that Redis 7.0 lacks, collected from their rows at compile time.

use super::subcommands::{SUBCOMMAND_DETAILS, SUBCOMMANDS};
use super::table::ROWS;

/// Where a command that Redis 7.0 lacks comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// The major and minor version of Redis that added it.
    Redis(u8, u8),
    /// Flotilla itself, a Redis module, or another server that speaks the protocol.
    Extension,
}

/// The number of commands and subcommands.
pub(super) const ENTRIES: usize = ROWS.len() + SUBCOMMANDS.len();

/// The name and origin of a command or, after all commands, of a subcommand.
pub(super) const fn entry(at: usize) -> (&'static str, Option<Origin>) {
    let Some(at) = at.checked_sub(ROWS.len()) else { return (ROWS[at].spec.name, ROWS[at].origin) };
    let sub = &SUBCOMMANDS[at];
    match SUBCOMMAND_DETAILS[at].origin {
        None => (sub.full_name, ROWS[sub.container as usize].origin),
        own => (sub.full_name, own),
    }
}

/// The supported commands and subcommands that Redis 7.0 lacks, sorted by name.
pub const BEYOND_REDIS: &[&str] = {
    const SORTED: &([&str; ENTRIES], usize) = &sorted_additions();
    SORTED.0.split_at(SORTED.1).0
};

/// The names that have an origin, and their number. An insertion sort, as `sort` is not `const`.
const fn sorted_additions() -> ([&'static str; ENTRIES], usize) {
    let (mut names, mut count, mut at) = ([""; ENTRIES], 0, 0);
    while at < ENTRIES {
        if let (name, Some(_)) = entry(at) {
            let mut to = count;
            while to > 0 && is_less(name.as_bytes(), names[to - 1].as_bytes()) {
                names[to] = names[to - 1];
                to -= 1;
            }
            names[to] = name;
            count += 1;
        }
        at += 1;
    }
    (names, count)
}

const fn is_less(left: &[u8], right: &[u8]) -> bool {
    match (left, right) {
        (_, []) => false,
        ([], _) => true,
        ([a, left @ ..], [b, right @ ..]) => *a < *b || (*a == *b && is_less(left, right)),
    }
}
