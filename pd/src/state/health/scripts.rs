//! Reports scripts that keep their groups from taking writes.

use crate::state::State;
use flotilla_topology::api::LongScript;
use flotilla_topology::ids::GroupId;
use std::collections::BTreeSet;

/// A script that runs for longer is a problem. This is above the default time limit, and writes
/// that wait are still reported within 10 s.
const SCRIPT_MAX_SECONDS: u64 = 6;

impl State {
    /// The groups whose leaders propose nothing until a script has ended.
    pub(super) fn groups_in_scripts(&self) -> BTreeSet<GroupId> {
        self.live_loads().flat_map(|(_, load)| &load.scripts).map(|it| it.group).collect()
    }

    pub(in crate::state) fn script_problems(&self, lines: &mut Vec<String>) {
        for (node, load) in self.live_loads() {
            let long = load.scripts.iter().filter(|it| it.seconds > SCRIPT_MAX_SECONDS);
            for &LongScript { group, function, seconds, .. } in long {
                let kind = if function { "function" } else { "script" };
                lines.push(format!(
                    "writes to group {group} wait for a {kind} on node `{node}`: it has run for \
                     {seconds} s; let it finish, or stop it without effect with `{} KILL`",
                    kind.to_uppercase()
                ));
            }
        }
    }
}
