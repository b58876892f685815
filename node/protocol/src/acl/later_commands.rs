//! Command rules that name the modules of Redis 8, or commands up to Redis 8.8 and Valkey 9.1 that
//! Flotilla lacks.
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
/// The other commands, subcommands and categories that Flotilla lacks.
const ABSENT: &str = "@array arcount ardel ardelrange arget argetrange argrep arinfo arinsert \
    arlastitems arlen armget armset arnext arop arring arscan arseek arset client|capa \
    client|import-source cluster|cancelslotmigrations cluster|flushslot cluster|getslotmigrations \
    cluster|migrateslots cluster|migration cluster|slot-stats cluster|syncslots clusterscan \
    commandlog digest hotkeys increx script|show trimslots vadd vcard vdim vemb vgetattr vinfo \
    vismember vlinks vrandmember vrange vrem vsetattr vsim xcfgset xidmprecord xnack";

/// The commands that such a category or command, in lower case, stands for. `None` for any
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
    let is_listed = || ABSENT.split(' ').any(|known| super::catalog::covers(known, name));
    (is_absent || is_listed()).then(Vec::new)
}
