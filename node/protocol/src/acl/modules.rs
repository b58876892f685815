//! Command rules that name the modules of Redis 8.
//!
//! They are stored as rules for the commands that Flotilla has, which earlier releases can read.

use crate::command::{Family, TABLE};

/// Categories of which Flotilla has no command, and the prefixes of their commands.
const ABSENT_MODULES: [(&str, &str); 7] = [
    ("@bloom", "bf."),
    ("@cms", "cms."),
    ("@cuckoo", "cf."),
    ("@json", "json."),
    ("@tdigest", "tdigest."),
    ("@timeseries", "ts."),
    ("@topk", "topk."),
];
/// The `FT.*` commands that Flotilla lacks. They are listed so that a misspelt denial is an error.
const ABSENT_SEARCH: &str = "aggregate aliasadd aliasdel aliasupdate alter config cursor dictadd \
    dictdel dictdump drop explain explaincli hybrid profile spellcheck sugadd sugdel sugget suglen \
    syndump synupdate tagvals";

/// The commands that a module's category or command, in lower case, stands for. `None` for any
/// other name.
pub(super) fn commands_for(name: &str) -> Option<Vec<&'static str>> {
    if name == "@search" {
        let members = TABLE.iter().filter(|spec| spec.family == Family::Search);
        return Some(members.map(|spec| spec.name).collect());
    }
    let command = name.split_once('|').map_or(name, |(command, _)| command);
    let is_absent = match command.strip_prefix("ft.") {
        Some(rest) => ABSENT_SEARCH.split(' ').any(|known| known == rest),
        None => ABSENT_MODULES.iter().any(|(all, prefix)| name == *all || name.starts_with(prefix)),
    };
    is_absent.then(Vec::new)
}
