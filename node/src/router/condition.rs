//! The [`Condition`] of a namespace's copies, as far as this node sees it without PD.
//!
//! It is the only source for `SENTINEL`, the roles that clients see, the closing of writers and the
//! home's part in `gates`. It is a hint: each group's write gate decides.

use crate::router::RoutingTable;
use crate::router::peer_nodes::STREAM_MISSES_MAX;
use crate::server::discovery::Writability;
use flotilla_base::clock::wall_ms;
use flotilla_group::leader::maintenance::TICK_INTERVAL_IDLE;
use flotilla_topology::api::{ClusterMap, GroupHome, Home, NamespaceInfo, Standing};
use flotilla_topology::ids::{ClusterId, NamespaceId};
use flotilla_topology::regions::{Condition, Defect, Question};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the home rows of local replicas are cached: every `HELLO` needs them.
const ROWS_AGE_MAX: Duration = Duration::from_millis(100);
/// How long a node that starts waits for its peers before it vouches for a home, which may have
/// been replaced meanwhile. A leader holds writes for as long after a cold start.
const STARTING: Duration = Duration::from_secs(10);
/// Readers are kept from a standby whose safe time is older. An idle home advances it with each tick.
const READ_LAG_MAX_MS: u64 = 3 * TICK_INTERVAL_IDLE.as_millis() as u64;

type Rows = Arc<[GroupHome]>;

/// What the local replicas of each namespace have applied about their home, and when it was read.
#[derive(Default)]
pub(super) struct HomeRows(Mutex<BTreeMap<NamespaceId, (Instant, Rows)>>);

impl RoutingTable {
    /// Where a namespace takes writes. It does not wait.
    pub(crate) fn writability(&self, map: &ClusterMap, namespace: &NamespaceInfo) -> Writability {
        self.condition(map, namespace).map_or(Writability::Anywhere, writability)
    }

    /// The home of a namespace that has one, and the condition of this cluster's copy.
    pub(crate) fn condition(
        &self,
        map: &ClusterMap,
        namespace: &NamespaceInfo,
    ) -> Option<(ClusterId, Condition)> {
        self.observe_home(map, namespace).map(|(home, condition)| (home.cluster, condition))
    }

    /// As [`RoutingTable::writability`] for a namespace that has a home, with its assignment.
    pub(super) fn home_and_writability(
        &self,
        map: &ClusterMap,
        namespace: &NamespaceInfo,
    ) -> Option<(Home, Writability)> {
        let (home, condition) = self.observe_home(map, namespace)?;
        Some((home, writability((home.cluster, condition))))
    }

    fn observe_home(
        &self,
        map: &ClusterMap,
        namespace: &NamespaceInfo,
    ) -> Option<(Home, Condition)> {
        let assigned = map.home_of(namespace.id)?;
        // The map learns of a new home last, and not at all while PD is down.
        let (rows, reports) = (self.home_rows(map, namespace.id), self.peer_nodes.reports(map));
        let reported = reports.iter().flat_map(|report| &report.homes);
        let reported =
            reported.filter(|(name, _)| *name == namespace.spec.name).map(|(_, it)| it.home);
        let home = reported.chain(rows.iter().map(|row| row.home)).fold(assigned.home, Home::max);
        let is_unconfirmed = self.peer_nodes.started.elapsed() < STARTING
            && reports.len() < map.peers.iter().filter(|peer| peer.counts()).count();
        let mut it = Condition::default();
        it.note(Defect::Standby, home.cluster != map.cluster);
        it.note(Defect::Rewinding, assigned.is_loading(map.incarnation));
        it.note(Defect::NoLease, self.unleased.lock().contains(&namespace.id));
        note_rows(&mut it, map.cluster, home, &rows);
        it.note(Defect::Opening, home.cluster == map.cluster && is_unconfirmed);
        it.note(Defect::Loading, namespace.options.from_peers);
        Some((home, it))
    }

    /// Whether readers may be sent to a standby: this cluster, or at the home one of its peers.
    pub(super) fn is_readable(
        &self,
        map: &ClusterMap,
        namespace: &NamespaceInfo,
        id: ClusterId,
    ) -> bool {
        // Only that peer knows which of its namespaces still answer -LOADING.
        let is_returning = map.peer(id).is_some_and(|it| it.standing == Standing::Returning);
        let has_home = map.home_of(namespace.id).is_some();
        !(is_returning && has_home) && self.is_following(map, namespace, id)
    }

    /// Whether a standby has a whole copy of the namespace, and receives the home's writes.
    pub(super) fn is_following(
        &self,
        map: &ClusterMap,
        namespace: &NamespaceInfo,
        id: ClusterId,
    ) -> bool {
        let Some((home, mut it)) = self.condition(map, namespace) else { return true };
        let peer = map.peer(id);
        let mut needed_ms = wall_ms().saturating_sub(READ_LAG_MAX_MS);
        if let Some(peer) = peer {
            let rows = self.home_rows(map, namespace.id);
            it = Condition::default();
            it.note(Defect::CutOff, is_cut_off(&rows, id));
            // A peer that was wiped or restored stops its own streams too.
            let is_linked = self.peer_nodes.receives(id, namespace.id, STREAM_MISSES_MAX);
            it.note(Defect::Detached, peer.paused || !is_linked);
        } else if self.peer_nodes.reports(map).iter().any(|report| report.peer == home) {
            it.note(
                Defect::Detached,
                !self.peer_nodes.receives(home, namespace.id, STREAM_MISSES_MAX),
            );
        } else {
            // While the home does not answer, readers have nothing more recent to go to.
            needed_ms = 0;
        }
        let groups = map.groups_of(namespace.id);
        let is_incomplete =
            |id| self.group(id).is_some_and(|it| matches!(it.incomplete(), Ok(Some(_))));
        it.note(
            Defect::Incomplete,
            peer.is_none() && groups.clone().any(|it| is_incomplete(it.id)),
        );
        // A sealed child is about to open with its parent's safe times.
        let local = groups.filter_map(|group| self.group(group.id));
        let local = local.filter(|group| !group.is_staged() || group.needs_refill());
        for times in local.filter_map(|group| group.safe_times().ok()) {
            let time = times.iter().find(|time| time.peer == peer.map_or(home, |it| it.id));
            let safe_ms =
                time.and_then(|it| if peer.is_some() { it.delivered_ms } else { it.received_ms });
            it.note_safe_time(home, safe_ms, needed_ms);
        }
        it.obstacle(Question::Read).is_none()
    }

    fn home_rows(&self, map: &ClusterMap, namespace: NamespaceId) -> Rows {
        let is_fresh = |read: &Instant| read.elapsed() < ROWS_AGE_MAX;
        let cached = self.home_rows.0.lock().get(&namespace).cloned();
        if let Some((_, rows)) = cached.filter(|(read, _)| is_fresh(read)) {
            return rows;
        }
        let read = Instant::now();
        let groups = map.groups_of(namespace);
        // A replica whose rows cannot be read is reported as damaged elsewhere.
        let rows: Rows = groups.filter_map(|it| self.group(it.id)?.home_report().ok()?).collect();
        let mut cache = self.home_rows.0.lock();
        cache.retain(|_, (read, _)| is_fresh(read));
        cache.insert(namespace, (read, rows.clone()));
        rows
    }
}

fn is_cut_off(rows: &[GroupHome], cluster: ClusterId) -> bool {
    rows.iter().flat_map(|row| &row.cut_off).any(|it| it.cluster == cluster)
}

/// Notes what the replicas of the cluster `own` show, given the greatest assignment.
fn note_rows(it: &mut Condition, own: ClusterId, home: Home, rows: &[GroupHome]) {
    it.note(Defect::LostState, is_cut_off(rows, own));
    let is_open = rows.iter().all(|row| row.home == home && row.open);
    it.note(Defect::Opening, home.cluster == own && !is_open);
}

fn writability((home, condition): (ClusterId, Condition)) -> Writability {
    match condition.obstacle(Question::Write) {
        None => Writability::Here,
        Some(Defect::Standby) => Writability::Elsewhere(home),
        Some(Defect::Opening | Defect::Loading) => Writability::Opening,
        Some(_) => Writability::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::CutOff;
    use flotilla_topology::ids::{GroupId, Incarnation};

    fn judge(own: ClusterId, home: Home, rows: &[GroupHome]) -> Writability {
        let mut condition = Condition::default();
        condition.note(Defect::Standby, home.cluster != own);
        note_rows(&mut condition, own, home, rows);
        writability((home.cluster, condition))
    }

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
