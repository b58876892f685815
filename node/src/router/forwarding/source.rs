//! Decides where a forwarding port reads: in this cluster, unless that has no whole copy or the
//! node is on a `detour`.

use super::loading;
use crate::router::{Router, RoutingTable};
use crate::server::discovery::Writability;
use crate::server::forwarding::ReadSource;
use flotilla_group::messages::sync::Answer;
use flotilla_group::replica::Group;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, NamespaceId};
use parking_lot::RwLock;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

/// How long a leader may take to say whether its group is filled. Without one, reads fail anyway.
const ASK_TIME_MAX: Duration = Duration::from_secs(5);
const NO_COPY: &str = "this cluster has no whole copy of the namespace yet";

/// The namespaces that this cluster is known to have received from a peer. Only a wipe, which
/// restarts the node, empties such a copy again.
#[derive(Default)]
pub(super) struct Filled(RwLock<BTreeSet<NamespaceId>>);

/// What the port may do with this cluster's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnCopy {
    Usable,
    /// The home is read while it answers.
    Stale,
    /// It is empty or loading, or may lack writes that this port has acknowledged.
    Lacking,
}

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
            _ if forwarding.detours.get(namespace).is_some() => false,
            None => !forwarding.options().needs_home,
            Some(_) if self.routes.is_loading(&map, namespace) => false,
            Some(_) => forwarding.filled.0.read().contains(&namespace),
        }
    }

    pub(super) async fn find_source(&self, namespace: NamespaceId) -> ReadSource {
        let routes = &*self.routes;
        let Some(map) = routes.map() else { return ReadSource::Local };
        let Some(info) = map.namespace(namespace) else { return ReadSource::Local };
        let Some((home, writability)) = routes.home_and_writability(&map, info) else {
            if !routes.forwarding.options().needs_home {
                return ReadSource::Local;
            }
            routes.forwarding.stats.note_obstacle(namespace, super::NO_HOME);
            return ReadSource::Nowhere(loading(super::NO_HOME));
        };
        let is_in_reach = home.cluster != map.cluster
            && routes.peer_nodes.answers(home.cluster)
            && self.can_read_home(namespace);
        match self.copy_in(&map, namespace, writability).await {
            OwnCopy::Usable => ReadSource::Local,
            OwnCopy::Stale => ReadSource::Home(None),
            OwnCopy::Lacking
                if is_in_reach || routes.forwarding.detours.get(namespace).is_some() =>
            {
                // A client would resend the writes beside it after -LOADING.
                ReadSource::Home(Some(match routes.forwarding.options().while_returning {
                    true => {
                        Reply::error(format!("TRYAGAIN not read: {NO_COPY} (see flotilla status)"))
                    }
                    false => loading(NO_COPY),
                }))
            }
            OwnCopy::Lacking => ReadSource::Nowhere(loading(NO_COPY)),
        }
    }

    /// The state of this cluster's copy of a namespace that has a home.
    pub(super) async fn copy_in(
        &self,
        map: &ClusterMap,
        namespace: NamespaceId,
        writability: Writability,
    ) -> OwnCopy {
        let routes = &*self.routes;
        let is_open_home = writability == Writability::Here && !routes.is_loading(map, namespace);
        let lacks_copy = routes.lacks_copy(map, namespace).await && !is_open_home;
        match routes.forwarding.detours.get(namespace) {
            _ if lacks_copy => OwnCopy::Lacking,
            Some(detour) if detour.owed.is_some() => OwnCopy::Lacking,
            Some(_) => OwnCopy::Stale,
            None => OwnCopy::Usable,
        }
    }

    /// Whether writes go to the home without a hold, given that the copy is not usable.
    pub(super) fn writes_unheld(&self, namespace: NamespaceId) -> bool {
        let forwarding = &self.routes.forwarding;
        forwarding.options().while_returning
            && forwarding.detours.get(namespace).is_none_or(|it| !it.is_following)
            && self.can_read_home(namespace)
    }

    /// Whether only the home can tell that a key is ready for a blocked pop.
    pub(in crate::router) async fn pops_unheld(&self, namespace: NamespaceId) -> bool {
        self.routes.forwarding.options().while_returning
            && !self.has_whole_copy(namespace)
            && matches!(self.find_source(namespace).await, ReadSource::Home(_))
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

    /// Whether the namespace is loading, or a group is known to have received no copy yet.
    pub(super) async fn lacks_copy(&self, map: &ClusterMap, namespace: NamespaceId) -> bool {
        self.learn_detour(map, namespace).await;
        if self.is_loading(map, namespace) {
            return true;
        } else if self.forwarding.filled.0.read().contains(&namespace) {
            return false;
        }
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
