//! Splits in the status. Each has one line: a notice, or a problem if it needs an operator.

use crate::state::State;
use crate::state::durable::GroupRecord;
use crate::state::problems::{Problems, named_groups};
use flotilla_topology::api::SplitProgress;
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::policy::{Split, SplitPhase};

/// A split is a problem once no command has reported for this long.
const UNATTENDED_MS: u64 = 30_000;
/// The time that groups get to start or open, elect leaders, and report that.
const GRACE_MS: u64 = 8_000;

enum SplitLine {
    Notice(String),
    Problem(String),
}

impl State {
    /// Whether a group is a child that was only just created. No client waits for its election.
    pub(in crate::state) fn is_starting_child(&self, group: &GroupRecord) -> bool {
        let started_ms = self.live.splits.get(&group.namespace).and_then(|it| it.started_ms);
        started_ms.is_some_and(|ms| self.live.now_ms - ms < GRACE_MS)
    }

    pub(in crate::state) fn split_notices(&self, lines: &mut Vec<String>) {
        for (id, split) in self.splits() {
            if let SplitLine::Notice(line) = self.split_line(id, split) {
                lines.push(line);
            }
        }
        self.split_home_notices(lines);
    }

    pub(in crate::state) fn split_problems(&self, lines: &mut Problems) {
        for (id, split) in self.splits() {
            if let SplitLine::Problem(line) = self.split_line(id, split) {
                lines.push_of_groups(split.phase == SplitPhase::Copying, line);
            }
        }
    }

    /// The cause and the remedy, once an inherited pause has lasted too long.
    pub(super) fn inherited_pause_problem(&self, name: &str) -> Option<String> {
        (self.live.now_ms - self.live.began_ms >= GRACE_MS).then(|| {
            format!(
                "namespace `{name}` serves no commands: PD has restarted during its split, and \
                 must hear from a leader of every new group. Start the nodes that are down"
            )
        })
    }

    fn split_line(&self, staging: NamespaceId, split: Split) -> SplitLine {
        let (name, activity) =
            (&self.info_of(split.target).spec.name, self.split_activity(staging));
        let idle_ms = self.live.now_ms - activity.active_ms;
        if split.phase == SplitPhase::Swapped {
            return self.old_groups_line(staging, split, idle_ms);
        }
        if self.has_inherited_pause(staging, split)
            && let Some(problem) = self.inherited_pause_problem(name)
        {
            return SplitLine::Problem(problem);
        }
        if idle_ms >= UNATTENDED_MS {
            return SplitLine::Problem(format!(
                "no command has worked on the split of namespace `{name}` for {} s, and its copy \
                 takes disk space: {}",
                idle_ms / 1000,
                self.finish_or_cancel(staging, split)
            ));
        }
        let state = match activity.progress {
            _ if split.phase == SplitPhase::Pausing => "commands are held for the swap".to_owned(),
            Some(SplitProgress { percent, eta_seconds }) => {
                let left = eta_seconds.map(|seconds| format!(", about {seconds} s left"));
                format!("{}% copied{}", percent.min(100), left.unwrap_or_default())
            }
            None => "copying".to_owned(),
        };
        let partitions = self.info_of(staging).spec.partitions;
        let waits = match self.check_may_swap_here(self.info_of(split.target), partitions) {
            Ok(()) => self.swap_waits(staging, split.target),
            Err(refusal) => vec![refusal.0],
        };
        let state = [vec![state], waits].concat().join("; ");
        SplitLine::Notice(format!(
            "namespace `{name}` is being split into {partitions} partitions: {state}"
        ))
    }

    fn old_groups_line(
        &self,
        staging: NamespaceId,
        split: Split,
        swapped_for_ms: u64,
    ) -> SplitLine {
        let (name, old) = (&self.info_of(split.target).spec.name, &self.info_of(staging).spec.name);
        let unfilled = self.unfilled_children(split.target);
        if !unfilled.is_empty() {
            return SplitLine::Problem(format!(
                "namespace `{name}` does not serve the slots of {}: rows were lost during its \
                 split; copy them again from the old groups with `flotilla namespace split {name} \
                 --partitions {} --yes`",
                named_groups(&unfilled),
                self.info_of(split.target).spec.partitions
            ));
        }
        let kept = format!("namespace `{name}` is split, and its old groups are kept");
        if !self.children_have_opened(split) {
            return match self.children_serve(split) {
                _ if swapped_for_ms < GRACE_MS => {
                    SplitLine::Notice(format!("{kept} until the new ones serve"))
                }
                true => SplitLine::Problem(format!(
                    "{kept} because a new group has lost its data: they never serve again, so \
                     restore a backup, and then run `flotilla namespace drop {old}`"
                )),
                false => SplitLine::Problem(format!(
                    "{kept} because a new group does not serve: start the nodes that are down, \
                     and check the logs of the others"
                )),
            };
        }
        let loads =
            self.live.loads.iter().filter(|(node, _)| self.live.shown.nodes.contains(*node));
        let holds = Vec::from_iter(loads.flat_map(|(_, load)| &load.splits.holds));
        let stopped = self.archives().into_iter().find(|archive| {
            archive.lag_seconds > archive.lag_max_seconds
                && holds.iter().any(|(held, id)| *held == staging && *id == archive.id)
        });
        let Some(archive) = stopped else {
            return SplitLine::Notice(format!(
                "{kept} until every archive and export has read them"
            ));
        };
        let (kind, command) =
            if archive.export { ("export", "export") } else { ("archive", "backup") };
        SplitLine::Problem(format!(
            "{kept} for {kind} {0}, which has not read them to their end: check its `flotilla \
             {command} --follow`, or end it with `flotilla {command} --release {0}`",
            archive.id
        ))
    }
}
