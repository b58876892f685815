//! Numbers every command and subcommand, and lists the members of each ACL category.

use crate::command::{Command, SUBCOMMANDS, Subcommand, TABLE, is_container};
use std::sync::LazyLock;

/// The names of the categories, in the order of `ACL CAT`.
pub const CATEGORIES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// The position of a command in `TABLE`, or that of a subcommand after all commands. It differs
/// between releases, so it never leaves the process.
pub(super) type Entry = usize;

/// The entries of each category, in the order of [`CATEGORIES`].
static MEMBERS: LazyLock<[Vec<Entry>; CATEGORIES.len()]> = LazyLock::new(|| {
    let commands = TABLE.iter().map(|spec| spec.categories());
    let all: Vec<_> = commands.chain(SUBCOMMANDS.iter().map(Subcommand::categories)).collect();
    CATEGORIES.map(|category| {
        let is_member = |entry: &Entry| all[*entry].iter().any(|name| name[1..] == *category);
        (0..all.len()).filter(is_member).collect()
    })
});

/// The number of entries.
pub(super) fn entries() -> usize {
    TABLE.len() + SUBCOMMANDS.len()
}

/// The name of an entry, such as `get` or `config|get`.
pub(super) fn name_of(entry: Entry) -> &'static str {
    TABLE.get(entry).map_or_else(|| SUBCOMMANDS[entry - TABLE.len()].full_name, |spec| spec.name)
}

/// The entries of a category, given without its `@`.
pub(super) fn members_of(category: &[u8]) -> Option<&'static [Entry]> {
    let is_named = |name: &&str| category.eq_ignore_ascii_case(name.as_bytes());
    CATEGORIES.iter().position(is_named).map(|index| &MEMBERS[index][..])
}

/// The names of the commands and subcommands of a category; `None` if there is no such category.
pub fn commands_in(category: &[u8]) -> Option<Vec<&'static str>> {
    Some(members_of(category)?.iter().copied().map(name_of).collect())
}

/// The entry with this lower-case name, followed by those of its subcommands.
pub(super) fn entries_named(name: &str) -> Vec<Entry> {
    let is_covered = |entry: &Entry| covers(name, name_of(*entry));
    (0..entries()).filter(is_covered).collect()
}

/// Whether `other` is `name` itself, or `name|something`.
pub(super) fn covers(name: &str, other: &str) -> bool {
    other.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
}

/// The entry that a request executes, and its subcommand if it names a known one.
pub(super) fn entry_of(command: &Command) -> (Entry, Option<&'static Subcommand>) {
    let id = command.spec.id;
    let given = command.args.get(1).filter(|_| is_container(id));
    let found = given.and_then(|given| {
        let mut all = SUBCOMMANDS.iter().enumerate();
        all.find(|(_, sub)| {
            sub.container == id && given.eq_ignore_ascii_case(sub.name().as_bytes())
        })
    });
    found.map_or((command.spec.position(), None), |(index, sub)| (TABLE.len() + index, Some(sub)))
}
