//! The random commands to which later releases of Redis reply otherwise than 7.0 does. With such a
//! release installed, neither side of a comparison gets them.

use flotilla_base::installed::{other_redis, skip};
use flotilla_protocol::command::REDIS_COUNTED;
use std::collections::BTreeSet;

pub(super) struct Changes {
    version: Option<String>,
    named: BTreeSet<&'static str>,
}

impl Changes {
    pub(super) fn of_installed() -> Changes {
        Changes { version: other_redis("redis-server", REDIS_COUNTED), named: BTreeSet::new() }
    }

    /// Whether the test must leave this command out. The first of each kind is reported.
    pub(super) fn skips(&mut self, command: &[String]) -> bool {
        let Some(version) = &self.version else { return false };
        let words: Vec<&str> = command.iter().map(String::as_str).collect();
        let Some(change) = change(&words) else { return false };
        if self.named.insert(change) {
            skip(format!("with Redis {version}, {change}"));
        }
        true
    }
}

fn change(words: &[&str]) -> Option<&'static str> {
    let has = |any: &[&str]| words.iter().any(|word| any.contains(word));
    let streams = words.iter().rev().position(|word| *word == "STREAMS");
    Some(match words {
        ["BITCOUNT", _, range @ ..] if range.len() == 1 || !is_range(range) => {
            "BITCOUNT with a malformed range"
        }
        ["BITPOS", _, _, range @ ..] if !is_range(range) => "BITPOS with a malformed range",
        ["HSCAN", _, "" | " 0", ..] => "cursors that are empty or begin with a space",
        ["LSET", _, "-9223372036854775808", ..] => "LSET at the least integer",
        ["SET" | "HSET", .., " 7" | "0x1F" | "0x1p-2"] => "padded and hexadecimal weights of SORT",
        ["XSETID", ..] => "XSETID",
        ["XREAD" | "XREADGROUP", ..] if streams.is_some_and(|after| after % 2 == 1) => {
            "reads with unequal numbers of streams and IDs"
        }
        [name, ..] if name.starts_with('B') && has(&["inf", "1e17"]) => "huge timeouts",
        _ => return None,
    })
}

/// Up to two positions, which a unit may follow.
fn is_range(words: &[&str]) -> bool {
    let (positions, unit) = words.split_at(words.len().min(2));
    let is_unit = |word: &str| ["BIT", "BYTE"].iter().any(|it| it.eq_ignore_ascii_case(word));
    positions.iter().all(|word| word.parse::<i64>().is_ok())
        && unit.len() <= 1
        && unit.iter().all(|word| is_unit(word))
}
