//! Reads the safe times of the local replicas for the heartbeat.
//!
//! Followers report too: what they have applied is committed, so the safe time stays known while a
//! group has no leader.

use crate::router::RoutingTable;
use flotilla_topology::api::GroupSafeTime;
use flotilla_topology::ids::{GroupId, LogId};
use std::collections::BTreeMap;

/// The safe times of each synced replica, and the position at which they were read.
#[derive(Default)]
pub(super) struct SafeTimes(BTreeMap<GroupId, (LogId, Vec<GroupSafeTime>)>);

impl SafeTimes {
    /// The present safe times. Only replicas that have applied something new are read.
    pub fn read(&mut self, routes: &RoutingTable) -> Vec<GroupSafeTime> {
        let mut before = std::mem::take(&mut self.0);
        if routes.map().is_none_or(|map| map.peers.is_empty()) {
            return Vec::new();
        }
        for group in routes.groups().iter().filter(|group| routes.is_syncing(group)) {
            let (id, at) = (group.context.group, group.applied().log_id);
            let known = before.remove(&id).filter(|(read_at, _)| *read_at == at);
            // Errors in reading are logged by maintenance, which reads the same rows.
            let times = known.or_else(|| Some((at, group.safe_times().ok()?)));
            self.0.extend(times.map(|times| (id, times)));
        }
        self.0.values().flat_map(|(_, times)| times).copied().collect()
    }
}
