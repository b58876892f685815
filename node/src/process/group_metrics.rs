//! Samples the metrics of a node's replicas, and of the namespaces that they belong to.

use crate::process::groups::GroupKeeper;
use flotilla_group::replica::Group;
use flotilla_topology::ids::GroupId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Sizes are read less often than the rest, because RocksDB consults its files' indexes for them.
const SIZE_INTERVAL: Duration = Duration::from_secs(10);

/// State carried over from the previous sample.
#[derive(Default)]
pub(super) struct GroupMetrics {
    terms: BTreeMap<GroupId, u64>,
    namespace_bytes: BTreeMap<String, u64>,
    sized: Option<Instant>,
}

impl GroupMetrics {
    pub fn sample(&mut self, keeper: &GroupKeeper, groups: &[Arc<Group>], now: Instant) {
        let mut before = std::mem::take(&mut self.terms);
        let mut elections = 0;
        for group in groups {
            let id = group.context.group;
            let log_id = group.applied().log_id;
            let applied = log_id.index as f64;
            metrics::gauge!("flotilla_group_applied_index", "group" => id.to_string()).set(applied);
            metrics::gauge!("flotilla_group_leads", "group" => id.to_string())
                .set(f64::from(u8::from(group.leads())));
            // Every leader commits an entry of its term. Applying an old log is no election.
            let previous = before.remove(&id).filter(|&term| term > 0);
            elections += u64::from(previous.is_some_and(|term| term < log_id.term));
            self.terms.insert(id, log_id.term);
        }
        metrics::counter!("flotilla_raft_leader_changes_total").increment(elections);
        if !groups.is_empty() && self.sized.is_none_or(|at| now >= at + SIZE_INTERVAL) {
            self.sized = Some(now);
            self.sample_sizes(keeper, groups);
        }
    }

    fn sample_sizes(&mut self, keeper: &GroupKeeper, groups: &[Arc<Group>]) {
        let Some(map) = keeper.routes.map() else { return };
        let names: BTreeMap<_, _> =
            map.served_namespaces().map(|it| (it.id, &it.spec.name)).collect();
        let of_group: BTreeMap<_, _> = map.groups.iter().map(|it| (it.id, it.namespace)).collect();
        // A namespace that has left the node is at 0 for as long as it exists.
        self.namespace_bytes.values_mut().for_each(|bytes| *bytes = 0);
        for group in groups {
            let name = of_group.get(&group.context.group).and_then(|id| names.get(id));
            if let Some(&name) = name {
                let bytes = keeper.engine.tablet_bytes(group.applied().tablet);
                *self.namespace_bytes.entry(name.clone()).or_default() += bytes;
            }
        }
        for (name, &bytes) in &self.namespace_bytes {
            metrics::gauge!("flotilla_namespace_bytes", "namespace" => name.clone())
                .set(bytes as f64);
        }
    }
}
