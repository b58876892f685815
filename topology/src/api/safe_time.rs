//! The safe time: the moment up to which one cluster has every write that another acknowledged.
//!
//! Times are milliseconds since 1970. They come from committed rows of this cluster, so they stay
//! known after the peer is lost. An unknown time is `None`, never 0.
//!
//! The safe time allows for clock error. It is the peer's watermark less 1 s, which covers
//! timestamps up to 1 s ahead of the true time. If the peer's timestamps are seen further ahead,
//! which parks the link, the safe time is also limited to the last timestamp of this cluster that
//! the peer had received. It then relies on this cluster's clocks only, and may step back or become
//! unknown. One case is not covered: timestamps more than 1 s ahead that arrive so late that they
//! no longer look early.
//!
//! An idle group without a home sends its clock every 30 s, so the safe time can trail by that much
//! although nothing is missing.

use super::ClusterStatus;
use crate::ids::{ClusterId, GroupId, NamespaceId};
use serde::{Deserialize, Serialize};

/// The safe times between this cluster and one peer, in one synced namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SafeTime {
    /// The other cluster. It may be fenced.
    pub peer: ClusterId,
    /// The namespace, by its id in this cluster.
    pub namespace: NamespaceId,
    /// This cluster has every write that the peer acknowledged before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received_ms: Option<u64>,
    /// The peer has confirmed every write that this cluster acknowledged before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivered_ms: Option<u64>,
}

/// The same for one group, as a node reads it from its replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSafeTime {
    /// The local group.
    pub group: GroupId,
    /// The other cluster.
    pub peer: ClusterId,
    /// See [`SafeTime::received_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received_ms: Option<u64>,
    /// See [`SafeTime::delivered_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivered_ms: Option<u64>,
}

impl ClusterStatus {
    /// The safe times with `peer`, one for each synced namespace. Empty from a PD of release 0.1.0.
    pub fn safe_times(&self, peer: ClusterId) -> impl Iterator<Item = &SafeTime> {
        let all = self.health.iter().flat_map(|health| &health.safe_times);
        all.filter(move |time| time.peer == peer)
    }

    /// Up to when this cluster has every write of `peer`, in one namespace or (`None`) in all.
    pub fn received_from(&self, peer: ClusterId, namespace: Option<NamespaceId>) -> Option<u64> {
        self.earliest(peer, namespace, |time| time.received_ms)
    }

    /// Up to when `peer` has every write of this cluster, in one namespace or (`None`) in all.
    pub fn delivered_to(&self, peer: ClusterId, namespace: Option<NamespaceId>) -> Option<u64> {
        self.earliest(peer, namespace, |time| time.delivered_ms)
    }

    fn earliest(
        &self,
        peer: ClusterId,
        namespace: Option<NamespaceId>,
        time_of: impl Fn(&SafeTime) -> Option<u64>,
    ) -> Option<u64> {
        let wanted = |time: &&SafeTime| namespace.is_none_or(|id| id == time.namespace);
        // `None` sorts first, so one unknown namespace makes the whole unknown.
        self.safe_times(peer).filter(wanted).map(time_of).min().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{ClusterHealth, ClusterMap};

    #[test]
    fn the_safe_time_of_a_peer_is_the_earliest_of_its_namespaces_and_unknown_if_one_is() {
        let (peer, map) = (ClusterId(2), ClusterMap::new(ClusterId(1), "east"));
        let old = serde_json::json!({ "map": map, "replicas": [], "links": [], "problems": [] });
        let mut status: ClusterStatus = serde_json::from_value(old).unwrap();
        assert_eq!(status.received_from(peer, None), None);
        let time = |namespace, received_ms, delivered_ms| SafeTime {
            peer,
            namespace: NamespaceId(namespace),
            received_ms,
            delivered_ms,
        };
        let safe_times = vec![time(1, Some(70), Some(60)), time(2, Some(50), None)];
        status.health = Some(ClusterHealth { safe_times, ..ClusterHealth::default() });
        assert_eq!(status.received_from(peer, None), Some(50));
        assert_eq!(status.received_from(peer, Some(NamespaceId(1))), Some(70));
        assert_eq!(status.delivered_to(peer, None), None);
        assert_eq!(status.delivered_to(peer, Some(NamespaceId(1))), Some(60));
        assert_eq!(status.received_from(ClusterId(3), None), None);
    }
}
