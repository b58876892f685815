//! What two selectors both allow. Of two patterns that overlap only in part, neither is kept.

use super::Selector;
use crate::acl::catalog::{self, Entry};
use crate::acl::rule_error::Fault;
use crate::command::glob_covers;
use std::collections::BTreeSet;

/// Whether `wide` certainly matches everything that `narrow` does.
fn includes(wide: &str, narrow: &str) -> bool {
    let literal = narrow.split(['*', '?', '[', '\\']).next().unwrap_or_default();
    wide == narrow || wide == "*" || glob_covers(wide.as_bytes(), literal.as_bytes())
}

/// The patterns of either list that both include, in ascending order.
pub(in crate::acl) fn common_globs(ours: &[String], theirs: &[String]) -> Vec<String> {
    let has = |list: &[String], glob: &str| list.iter().any(|wide| includes(wide, glob));
    let common = ours.iter().chain(theirs).filter(|glob| has(ours, glob) && has(theirs, glob));
    BTreeSet::from_iter(common).into_iter().cloned().collect()
}

impl Selector {
    /// Allows only what both do. The order of the two does not matter.
    pub(in crate::acl) fn intersection(&self, other: &Selector) -> Result<Selector, Fault> {
        let mut common = self.common_commands(other)?;
        common.keys.clear();
        for (right, writes) in [("r", false), ("w", true)] {
            for glob in common_globs(&self.key_globs(writes), &other.key_globs(writes)) {
                if !common.has_all_keys() {
                    common.add_keys(right, &glob)?;
                }
            }
        }
        let is_shared = |glob: &&String| {
            [self, other].iter().all(|it| it.allows_channel(glob.as_bytes(), true))
        };
        let channels = self.channels.iter().chain(&other.channels).filter(is_shared);
        common.channels = BTreeSet::from_iter(channels).into_iter().cloned().collect();
        Ok(common)
    }

    fn key_globs(&self, writes: bool) -> Vec<String> {
        let patterns = self.keys.iter().filter(|it| if writes { it.write } else { it.read });
        patterns.map(|it| it.glob.clone()).collect()
    }

    fn allows_argument(&self, argument: &(Entry, String)) -> bool {
        self.allowed[argument.0] || self.first_arguments.contains(argument)
    }

    fn has_commands_of(&self, other: &Selector) -> bool {
        self.allowed.iter().zip(&other.allowed).all(|(ours, theirs)| *ours || !*theirs)
            && other.first_arguments.iter().all(|it| self.allows_argument(it))
    }

    /// One of the two, without the commands that the other lacks.
    fn common_commands(&self, other: &Selector) -> Result<Selector, Fault> {
        let rank = |it: &Selector, beside: &Selector| {
            (it.has_commands_of(beside), it.from_all, it.command_rules.clone())
        };
        let is_first = rank(self, other) <= rank(other, self);
        let (base, limit) = if is_first { (self, other) } else { (other, self) };
        let mut common = base.clone();
        if limit.has_commands_of(base) {
            return Ok(common);
        }
        // A category also denies the commands that a later release adds to it.
        for rule in limit.command_rules.iter().filter(|rule| rule.starts_with("-@")) {
            common.add_command_rule(rule.clone())?;
        }
        // A command precedes its subcommands, which its rule changes too.
        for (entry, (ours, theirs)) in base.allowed.iter().zip(&limit.allowed).enumerate() {
            let is_allowed = *ours && *theirs;
            let has_arguments = common.first_arguments.iter().any(|it| it.0 == entry);
            if common.allowed[entry] != is_allowed || has_arguments {
                let sign = if is_allowed { '+' } else { '-' };
                common.add_command_rule(format!("{sign}{}", catalog::name_of(entry)))?;
            }
        }
        for it in base.first_arguments.iter().chain(&limit.first_arguments) {
            if base.allows_argument(it) && limit.allows_argument(it) {
                common.add_command_rule(format!("+{}|{}", catalog::name_of(it.0), it.1))?;
            }
        }
        Ok(common)
    }
}
