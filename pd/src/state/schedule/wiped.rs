//! Lets a node return under its name with an empty directory.
//!
//! Its replicas have lost their votes and logs, so their ids must never run again. The map says so
//! in the same version that has the new directory, and `rebuild` gives each a successor on the node.
//!
//! Invariant: the new directory is accepted only while every group has a leader and an intact
//! majority without the node. Otherwise the previous directory, perhaps on a volume that is merely
//! not mounted, may hold the only copy of a write.

use super::operations::Backlog;
use crate::state::problems::count_groups;
use crate::state::speakers::taken;
use crate::state::{Done, Refusal, State};
use flotilla_topology::api::OperationKind;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, ReplicaId};

impl State {
    /// The answer to a known node that registers with another directory; `None` if it may return.
    pub(in crate::state) fn refuse_wiped(
        &self,
        process: u64,
        name: &str,
    ) -> Option<Result<Done, Refusal>> {
        let refused = |may_pass, remedy: String| {
            let reason = format!(
                "node `{name}` is registered with another data directory, and a replica that lost \
                 its log could vote twice: {remedy}"
            );
            Some(taken(process, may_pass, reason))
        };
        if process == 0 || !self.durable.level().has(Feature::Recovery) {
            let remedy = format!(
                "start it with its old directory, or give it a new name and run `flotilla member \
                 replace {name}`"
            );
            return refused(false, remedy);
        }
        if self.live.shown.nodes.contains(name) {
            let remedy = "stop the process with the old directory first; if it has just exited, \
                          start this one again in a few seconds";
            return refused(true, remedy.to_owned());
        }
        if let Err(refusal) = self.check_no_foreign_replicas() {
            return Some(Err(refusal));
        }
        let since_ms = self.live.nodes.get(name).map_or(0, |node| node.heard_ms + 1);
        let voters = self.voters();
        let needed = self.durable.groups.values().filter(|group| {
            group.replicas.iter().chain(&group.former).any(|replica| replica.node == name)
                && !self.has_intact_quorum(group, &voters, since_ms)
        });
        let needed: Vec<GroupId> = needed.map(|group| group.id).collect();
        if needed.is_empty() {
            return None;
        }
        let remedy = format!(
            "{} without a leader and a majority on other nodes; start those nodes, or start this \
             one with its old directory",
            count_groups(&needed)
        );
        refused(true, remedy)
    }

    /// Marks all replicas that a node has now as lost.
    pub(in crate::state) fn accept_wiped(&mut self, name: &str) {
        self.live.storage.remove(name);
        let durable = self.durable_mut();
        let next = ReplicaId(durable.counters.replica);
        durable.schedule.rules.lost_below.insert(name.to_owned(), next);
    }

    /// Notes the lost replicas of wiped nodes that are still in the map.
    pub(super) fn count_rebuilds(&self, backlog: &mut Backlog) {
        let groups = self.durable.groups.values();
        let replicas = groups.flat_map(|group| group.replicas.iter().chain(&group.former));
        for replica in replicas.filter(|replica| self.schedule().rules.is_lost(replica)) {
            let node = replica.node.clone();
            let down = self.down_for_ms(&node).map(|_| format!("node `{node}` is down"));
            backlog.add(&OperationKind::Rebuild { node }, 1, down);
        }
    }
}
