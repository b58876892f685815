//! Decides where a forwarding port reads: in this cluster, unless that has no whole copy.
//!
//! The home is read only by a cluster whose rejoin has begun. Before that, a wiped cluster may have
//! no users, and would serve the home's data without a password.

use crate::router::{Router, RoutingTable};
use crate::server::discovery::Writability;
use crate::server::forwarding::ReadSource;
use flotilla_group::messages::sync::Answer;
use flotilla_group::replica::Group;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, Incarnation, NamespaceId};
use parking_lot::RwLock;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

/// How long a leader may take to say whether its group is filled. Without one, reads fail anyway.
const ASK_TIME_MAX: Duration = Duration::from_secs(5);

/// The namespaces that this cluster is known to have received from a peer. Only a wipe, which
/// restarts the node, empties such a copy again.
#[derive(Default)]
pub(super) struct Filled(RwLock<BTreeSet<NamespaceId>>);

/// Whether a replica has all that some peer had at some time.
fn is_filled(group: &Group) -> bool {
    group.safe_times().is_ok_and(|times| times.iter().any(|it| it.received_ms.is_some()))
}

/// The same from a leader, which has applied all that its group has committed.
pub(crate) async fn filled_answer(group: &Group) -> Answer<bool> {
    match group.barrier().await {
        Ok(barrier) if group.wait_applied(barrier.log_id.index).await.is_ok() => {
            Answer::Done(is_filled(group))
        }
        _ => group.not_leader(),
    }
}

impl Router {
    /// Whether [`Router::find_source`] would certainly choose this cluster.
    pub(super) fn has_whole_copy(&self, namespace: NamespaceId) -> bool {
        let forwarding = &self.routes.forwarding;
        let Some(map) = self.routes.map() else { return true };
        match map.home_of(namespace) {
            None => !forwarding.options().needs_home,
            Some(_) if self.routes.is_loading(&map, namespace) => false,
            Some(_) => forwarding.filled.0.read().contains(&namespace),
        }
    }

    pub(super) async fn find_source(&self, namespace: NamespaceId) -> ReadSource {
        let routes = &*self.routes;
        let Some(map) = routes.map() else { return ReadSource::Local };
        let Some(info) = map.namespace(namespace) else { return ReadSource::Local };
        let loading = |cause: &str| Reply::error(format!("LOADING {cause} (see flotilla status)"));
        let Some((home, writability)) = routes.home_and_writability(&map, info) else {
            if !routes.forwarding.options().needs_home {
                return ReadSource::Local;
            }
            routes.forwarding.stats.note_obstacle(namespace, super::NO_HOME);
            return ReadSource::Nowhere(loading(super::NO_HOME));
        };
        if !routes.is_loading(&map, namespace)
            && (!routes.is_empty(&map, namespace).await || writability == Writability::Here)
        {
            return ReadSource::Local;
        }
        let refusal = loading("this cluster has no whole copy of the namespace yet");
        let may_read_home = home.cluster != map.cluster
            && map.incarnation > Incarnation(1)
            && self.can_read_home(namespace);
        if may_read_home { ReadSource::Home(refusal) } else { ReadSource::Nowhere(refusal) }
    }

    /// Whether every linked cluster takes requests that only read.
    pub(super) fn can_read_home(&self, namespace: NamespaceId) -> bool {
        let map = self.routes.map();
        map.is_some_and(|map| self.routes.policy(&map, namespace).allows(Feature::ForwardFrames))
    }
}

impl RoutingTable {
    fn is_loading(&self, map: &ClusterMap, namespace: NamespaceId) -> bool {
        self.common_policy().loading && map.policy(namespace).loading
    }

    /// Whether a group of the namespace is known to have received no copy yet.
    async fn is_empty(&self, map: &ClusterMap, namespace: NamespaceId) -> bool {
        let groups = Vec::from_iter(map.groups_of(namespace).map(|it| it.id));
        for group in groups.iter().filter(|_| !map.peers.is_empty()) {
            match self.is_group_filled(map, *group).await {
                Some(true) => {}
                other => return other.is_some(),
            }
        }
        if !groups.is_empty() {
            let mut filled = self.forwarding.filled.0.write();
            filled.retain(|id| map.namespace(*id).is_some());
            filled.insert(namespace);
        }
        false
    }

    async fn is_group_filled(&self, map: &ClusterMap, id: GroupId) -> Option<bool> {
        let local = self.group(id).map(|group| is_filled(&group));
        if local == Some(true) || !map.level.has(Feature::ForwardFrames) {
            return local.or(Some(true));
        }
        timeout(ASK_TIME_MAX, self.ask_if_filled(id)).await.ok()?.ok()
    }
}
