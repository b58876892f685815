//! Decides whether a namespace takes writes in this cluster, and where else if it does not.
//!
//! [`Places::writability`] is the only source of that for `SENTINEL`, the roles that clients see,
//! the closing of writers and `/available?writable=1`. It is a hint: each group's write gate decides.

use crate::router::Places;
use crate::server::discovery::Writability;
use flotilla_topology::api::{ClusterMap, GroupHome, Home, NamespaceInfo};
use flotilla_topology::ids::{ClusterId, NamespaceId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the home rows of local replicas are cached: every `HELLO` needs them.
const ROWS_AGE_MAX: Duration = Duration::from_millis(100);
/// How long a node that starts waits for its peers before it vouches for a home, which may have
/// been replaced meanwhile. A leader holds writes for as long after a cold start.
const STARTING: Duration = Duration::from_secs(10);

type Rows = Arc<[GroupHome]>;

/// What the local replicas of each namespace have applied about their home, and when it was read.
#[derive(Default)]
pub(super) struct HomeRows(Mutex<BTreeMap<NamespaceId, (Instant, Rows)>>);

impl Places {
    /// Where a namespace takes writes, as far as this node knows. It does not wait.
    pub(crate) fn writability(&self, map: &ClusterMap, namespace: &NamespaceInfo) -> Writability {
        let Some(assigned) = map.home_of(namespace.id) else { return Writability::Anywhere };
        // The map learns of a new home last, and not at all while PD is down.
        let (rows, reports) = (self.home_rows(map, namespace.id), self.peer_nodes.reports(map));
        let told = reports.iter().flat_map(|report| &report.homes);
        let told = told.filter(|(name, _)| *name == namespace.spec.name).map(|(_, it)| it.home);
        let home = told.chain(rows.iter().map(|row| row.home)).fold(assigned.home, Home::max);
        let is_unconfirmed = self.peer_nodes.started.elapsed() < STARTING
            && reports.len() < map.peers.iter().filter(|peer| peer.counts()).count();
        match judge(map.cluster, home, &rows) {
            elsewhere @ Writability::Elsewhere(_) => elsewhere,
            _ if assigned.is_loading(map.incarnation) => Writability::Unknown,
            _ if self.unleased.lock().contains(&namespace.id) => Writability::Unknown,
            Writability::Here if is_unconfirmed => Writability::Opening,
            state => state,
        }
    }

    fn home_rows(&self, map: &ClusterMap, namespace: NamespaceId) -> Rows {
        let is_fresh = |read: &Instant| read.elapsed() < ROWS_AGE_MAX;
        let cached = self.home_rows.0.lock().get(&namespace).cloned();
        if let Some((_, rows)) = cached.filter(|(read, _)| is_fresh(read)) {
            return rows;
        }
        let read = Instant::now();
        let groups = map.groups.iter().filter(|group| group.namespace == namespace);
        // A replica whose rows cannot be read is reported as damaged elsewhere.
        let rows: Rows = groups.filter_map(|it| self.group(it.id)?.home_report().ok()?).collect();
        let mut cache = self.home_rows.0.lock();
        cache.retain(|_, (read, _)| is_fresh(read));
        cache.insert(namespace, (read, rows.clone()));
        rows
    }
}

/// The state in the cluster `own`, given the greatest assignment and the local replicas' rows.
fn judge(own: ClusterId, home: Home, rows: &[GroupHome]) -> Writability {
    if home.cluster != own {
        Writability::Elsewhere(home.cluster)
    } else if rows.iter().flat_map(|row| &row.cut_off).any(|it| it.cluster == own) {
        Writability::Unknown
    } else if rows.iter().all(|row| row.home == home && row.open) {
        Writability::Here
    } else {
        Writability::Opening
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::CutOff;
    use flotilla_topology::ids::{GroupId, Incarnation};

    #[test]
    fn a_home_is_writable_once_every_local_replica_is_open_under_its_assignment() {
        let (east, west) = (ClusterId(1), ClusterId(2));
        let home = Home { epoch: 3, cluster: east };
        let open = GroupHome {
            group: GroupId(1),
            incarnation: Incarnation(1),
            applied: 9,
            home,
            name: "east".into(),
            open: true,
            rejoining: false,
            waits_for: Vec::new(),
            cut_off: Vec::new(),
            discarded_ms: 0,
        };
        let beside_open = |row| judge(east, home, &[open.clone(), row]);
        let cut_off =
            |cluster| GroupHome { cut_off: vec![CutOff { cluster, at_ms: 1 }], ..open.clone() };
        assert_eq!(beside_open(cut_off(west)), Writability::Here);
        assert_eq!(beside_open(cut_off(east)), Writability::Unknown);
        assert_eq!(beside_open(GroupHome { open: false, ..open.clone() }), Writability::Opening);
        let earlier = GroupHome { home: Home { epoch: 1, ..home }, ..open.clone() };
        assert_eq!(beside_open(earlier), Writability::Opening);
        assert_eq!(judge(west, home, &[]), Writability::Elsewhere(east));
    }
}
