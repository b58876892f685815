//! The namespaces that the fence of an automatic takeover spares.
//!
//! Such a fence stops the links of the whole cluster. But the fenced cluster may still write to the
//! namespaces that have no home, or have it there. Their groups therefore go on counting it, and
//! keep tombstones and expired keys for it, so that its return merges as after an ordinary cut.
//!
//! The set only shrinks. Each change raises the mesh version, so that the groups follow it.

use super::State;
use flotilla_topology::api::Spared;
use flotilla_topology::database::join_names;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, Incarnation, NamespaceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What one fence spares, as it is stored from format level 4.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SparedRecord {
    pub(super) namespaces: BTreeSet<NamespaceId>,
    /// That of this cluster. In a later one, its groups would wait for the peer's full sync.
    incarnation: Incarnation,
    /// The time of the takeover, in milliseconds since 1970.
    since_ms: u64,
}

impl State {
    /// Spares all that may be spared by the fence of a peer, which a takeover has just made.
    pub(super) fn spare(&mut self, peer: ClusterId) {
        let (namespaces, incarnation) = (self.writable_by(peer), self.durable.meta.incarnation);
        if self.durable.level().has(Feature::SparedNamespaces) && !namespaces.is_empty() {
            let since_ms = self.live.wall_ms;
            self.record_mut(peer).spared = Some(SparedRecord { namespaces, incarnation, since_ms });
        }
    }

    fn writable_by(&self, peer: ClusterId) -> BTreeSet<NamespaceId> {
        let synced = self.durable.namespaces.values().filter(|it| it.info.spec.synced);
        let writable =
            synced.filter(|it| Spared::may_include(peer, it.home.as_ref().map(|it| it.home)));
        writable.map(|record| record.info.id).collect()
    }

    fn spared_records(&self) -> impl Iterator<Item = (ClusterId, &SparedRecord)> {
        self.durable.peers.iter().filter_map(|(id, it)| Some((*id, it.spared.as_ref()?)))
    }

    /// Extends each fence to the namespaces that it may no longer spare.
    pub(super) fn follow_spared(&mut self) {
        let all = Vec::from_iter(self.spared_records().map(|(peer, it)| (peer, it.clone())));
        for (peer, known) in all {
            let mut namespaces = &known.namespaces & &self.writable_by(peer);
            if known.incarnation != self.durable.meta.incarnation || self.is_overdue(&known) {
                namespaces.clear();
            }
            if !self.is_fenced(peer) {
                self.record_mut(peer).spared = None;
            } else if namespaces != known.namespaces {
                let rest = SparedRecord { namespaces, ..known };
                self.record_mut(peer).spared = Some(rest).filter(|it| !it.namespaces.is_empty());
                self.start_reconciliation(peer);
            }
        }
    }

    /// Whether automatic fencing would have given the peer up by now, had it been merely cut off.
    fn is_overdue(&self, record: &SparedRecord) -> bool {
        let away_seconds = self.live.wall_ms.saturating_sub(record.since_ms) / 1000;
        let is_due =
            |after: u64| away_seconds >= after.saturating_add(self.map.backlog.age_seconds);
        self.settings.fence_after_seconds.is_some_and(is_due)
            && self.durable.counting_peers().next().is_some()
    }

    pub(super) fn spared(&self) -> Vec<Spared> {
        self.spared_records().map(|(peer, it)| Spared::new(peer, it.namespaces.clone())).collect()
    }

    /// The names of the namespaces that the fence of a peer spares, if there are any.
    pub(super) fn spared_names(&self, peer: ClusterId) -> Option<String> {
        let ids = &self.durable.peers.get(&peer)?.spared.as_ref()?.namespaces;
        let records = ids.iter().filter_map(|id| self.durable.namespaces.get(id));
        Some(join_names(records.map(|it| it.info.spec.name.as_str())))
    }
}
