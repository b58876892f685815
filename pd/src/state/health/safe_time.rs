//! The safe times of each namespace, from what the nodes read in their replicas.
//!
//! Every replica reports committed state, so the most advanced one speaks for its group. A
//! namespace is as far as its slowest group, and unknown while any of its groups is.

use crate::state::State;
use flotilla_topology::api::{LinkReason, SafeTime};
use flotilla_topology::ids::{ClusterId, GroupId};
use std::collections::BTreeMap;

/// The times received and delivered. `None` sorts before every time.
type Times = (Option<u64>, Option<u64>);

impl State {
    /// The safe times of every peer in every synced namespace.
    pub(in crate::state) fn safe_times(&self) -> Vec<SafeTime> {
        let groups = self.group_safe_times();
        let mut all: BTreeMap<_, Times> = BTreeMap::new();
        for group in self.durable.groups.values().filter(|group| self.is_synced(group)) {
            for peer in self.durable.present_peers() {
                let times = groups.get(&(group.id, peer.id)).copied().unwrap_or_default();
                let known = all.entry((peer.id, group.namespace)).or_insert(times);
                *known = (known.0.min(times.0), known.1.min(times.1));
            }
        }
        let time = |((peer, namespace), (received_ms, delivered_ms))| SafeTime {
            peer,
            namespace,
            received_ms,
            delivered_ms,
        };
        all.into_iter().map(time).collect()
    }

    fn group_safe_times(&self) -> BTreeMap<(GroupId, ClusterId), Times> {
        let mut groups: BTreeMap<_, Times> = BTreeMap::new();
        for node in &self.live.shown.nodes {
            for time in self.report_of(node).into_iter().flat_map(|report| &report.safe_times) {
                // A replica that was expelled may have entries that its group has lost.
                let group = self.durable.groups.get(&time.group);
                let mut members = group.iter().flat_map(|it| it.replicas.iter().chain(&it.former));
                if members.any(|replica| replica.node == *node) {
                    let known = groups.entry((time.group, time.peer)).or_default();
                    *known = (known.0.max(time.received_ms), known.1.max(time.delivered_ms));
                }
            }
        }
        for &group in self.durable.groups.keys() {
            for time in self.inherited_safe_times(group) {
                let known = groups.entry((group, time.peer)).or_default();
                *known = (known.0.or(time.received_ms), known.1.or(time.delivered_ms));
            }
        }
        // What a peer has acknowledged says nothing once either side has lost history.
        for link in self.links() {
            if let Some(LinkReason::SenderRolledBack | LinkReason::ReceiverRolledBack) = link.reason
            {
                groups.entry((link.group, link.peer)).or_default().1 = None;
            }
        }
        groups
    }

    /// The safe times for metrics, with the names of the peer and the namespace.
    pub(crate) fn named_safe_times(&self) -> Vec<([String; 2], SafeTime)> {
        let named = |time: SafeTime| {
            let peer = self.durable.present_peers().find(|peer| peer.id == time.peer)?;
            let namespace = self.durable.namespaces.get(&time.namespace)?;
            Some(([peer.name.clone(), namespace.info.spec.name.clone()], time))
        };
        self.safe_times().into_iter().filter_map(named).collect()
    }
}
