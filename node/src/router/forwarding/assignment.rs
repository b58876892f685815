//! What a node remembers about one assignment of a home, so that most requests need no checks of
//! their own.

use super::backlog::Backlogs;
use super::detour::Notices;
use super::frames::Gathering;
use super::hold::{Arrivals, Rounds};
use crate::router::RoutingTable;
use flotilla_topology::api::{ClusterMap, Home, NamespaceInfo};
use flotilla_topology::ids::{ClusterId, NamespaceId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// How long the condition of a standby is cached. Finding it reads rows of every local group.
const CONDITION_AGE_MAX: Duration = Duration::from_millis(200);

/// The latest assignment of each namespace for which writes were forwarded.
#[derive(Default)]
pub(super) struct Assignments(Mutex<BTreeMap<NamespaceId, (Home, Arc<Assignment>)>>);

#[derive(Default)]
pub(super) struct Assignment {
    /// Whether each standby may be read, and when that was found.
    readable: Mutex<BTreeMap<ClusterId, (Instant, bool)>>,
    /// Set once this standby has the writes of all earlier homes.
    pub(super) is_handed_over: OnceLock<()>,
    /// Held by the one request that looks for those writes.
    pub(super) handover_check: tokio::sync::Mutex<()>,
    /// When a request first found that this cluster is the home, but not open.
    pub(super) opening_since: OnceLock<Instant>,
    pub(super) arrivals: Arrivals,
    pub(super) gathering: Gathering,
    pub(super) rounds: Rounds,
    pub(super) backlogs: Backlogs,
    pub(super) notices: Notices,
}

impl Assignments {
    pub(super) fn get(&self, map: &ClusterMap, id: NamespaceId, home: Home) -> Arc<Assignment> {
        let mut all = self.0.lock();
        if let Some((_, known)) = all.get(&id).filter(|(known, _)| *known == home) {
            return known.clone();
        }
        all.retain(|id, _| map.home_of(*id).is_some());
        let new = Arc::<Assignment>::default();
        all.insert(id, (home, new.clone()));
        new
    }
}

impl Assignment {
    /// Whether a standby follows the home, so that a forwarded write will arrive there.
    pub(super) fn is_followed_by(
        &self,
        standby: ClusterId,
        (routes, map): (&RoutingTable, &ClusterMap),
        namespace: &NamespaceInfo,
    ) -> bool {
        let cached = self.readable.lock().get(&standby).copied();
        if let Some((_, is_readable)) = cached.filter(|(at, _)| at.elapsed() < CONDITION_AGE_MAX) {
            return is_readable;
        }
        let is_readable = routes.is_following(map, namespace, standby);
        self.readable.lock().insert(standby, (Instant::now(), is_readable));
        is_readable
    }
}
