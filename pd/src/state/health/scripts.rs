//! Reports scripts that keep their groups from taking writes.
//!
//! A script is a notice, which changes no exit code and blocks no switchover. It is a problem only
//! in place of the stalled link that its leader's lag would otherwise show.

use crate::state::State;
use crate::state::problems::Problems;
use flotilla_topology::api::LongScript;
use flotilla_topology::ids::GroupId;
use std::collections::BTreeSet;

/// A script that runs for longer is reported. This is above the default time limit, and writes
/// that wait are still reported within 10 s.
const SCRIPT_MAX_SECONDS: u64 = 6;

impl State {
    /// The groups whose leaders propose nothing until a script has ended.
    pub(super) fn groups_in_scripts(&self) -> BTreeSet<GroupId> {
        self.live_loads().flat_map(|(_, load)| &load.scripts).map(|it| it.group).collect()
    }

    pub(in crate::state) fn script_problems(&self, lines: &mut Problems) {
        lines.extend(self.script_lines(true));
    }

    pub(super) fn script_notices(&self, lines: &mut Vec<String>) {
        lines.extend(self.script_lines(false));
    }

    fn script_lines(&self, problems: bool) -> Vec<String> {
        let mut lines = Vec::new();
        if self.groups_in_scripts().is_empty() {
            return lines;
        }
        let unrecorded = self.unrecorded_groups();
        for (node, load) in self.live_loads() {
            for (at, &LongScript { group, function, seconds, .. }) in
                load.scripts.iter().enumerate()
            {
                if seconds <= SCRIPT_MAX_SECONDS || unrecorded.contains(&group) != problems {
                    continue;
                }
                let kind = if function { "function" } else { "script" };
                let namespace =
                    self.map.group(group).and_then(|it| self.map.namespace(it.namespace));
                let which = match namespace.zip(load.script_names.get(at)) {
                    Some((namespace, name)) => format!(
                        "; it is `{name:.80}` in namespace `{}`, and `flotilla top` names its client",
                        namespace.spec.name
                    ),
                    None => String::new(),
                };
                lines.push(format!(
                    "writes to group {group} wait for a {kind} on node `{node}`: it has run for \
                     {seconds} s; let it finish, or stop it without effect with `{} KILL`{which}",
                    kind.to_uppercase()
                ));
            }
        }
        lines
    }
}
