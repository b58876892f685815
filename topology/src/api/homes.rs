//! Home namespaces: synced namespaces in which only one cluster, the home, accepts writes.
//!
//! The map holds what an operator asked for. The groups decide among themselves, through the links,
//! when a home may accept writes (`sync::home` in the group crate), and report that to PD.

use super::{ClusterMap, ClusterStatus};
use crate::ids::{ClusterId, GroupId, Incarnation, NamespaceId};
use serde::{Deserialize, Serialize};

/// How each problem of a home namespace begins in [`ClusterStatus::problems`].
pub const HOME_PROBLEM_PREFIX: &str = "home namespace ";

/// One assignment of a home. Of two, the greater wins everywhere: the cluster id breaks the tie
/// between operators who chose the same epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Home {
    /// Rises with every switchover and failover.
    pub epoch: u64,
    /// The cluster that accepts writes.
    pub cluster: ClusterId,
}

/// The home of a namespace in the map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceHome {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The greatest assignment that this PD knows.
    pub home: Home,
    /// The name of the home cluster.
    pub name: String,
    /// The home before the last failover, to which a failback returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_over_from: Option<ClusterId>,
    /// Set from the start of a failback until this cluster has been rewound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discard: Option<Discard>,
}

/// An order to discard the writes that were cut off, by rewinding this cluster's copy to a peer's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discard {
    /// It takes effect in this incarnation of the cluster, or in a later one.
    pub incarnation: Incarnation,
    /// The latest [`CutOff::at_ms`] that it answers.
    pub cut_off_ms: u64,
}

/// A cluster that was fenced without having confirmed a new home. It may hold writes that the new
/// home never saw, so its data is refused until it has discarded them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutOff {
    /// The fenced cluster.
    pub cluster: ClusterId,
    /// When that was noticed, in milliseconds since 1970.
    pub at_ms: u64,
}

/// What one replica has applied about the home of its group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupHome {
    /// The group.
    pub group: GroupId,
    /// The cluster incarnation in which the replica runs.
    pub incarnation: Incarnation,
    /// The replica's applied index.
    pub applied: u64,
    /// The assignment that the group has adopted.
    pub home: Home,
    /// The name of the home cluster.
    pub name: String,
    /// Whether the group accepts writes.
    pub open: bool,
    /// The group still needs a full sync from a peer.
    pub rejoining: bool,
    /// The clusters that have not confirmed the assignment, if the group waits for them.
    pub waits_for: Vec<ClusterId>,
    /// The clusters that need a rewind, which may include this one.
    pub cut_off: Vec<CutOff>,
    /// The group holds nothing that was cut off up to this time.
    pub discarded_ms: u64,
}

/// What a home namespace does in one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HomeState {
    /// This cluster is the home, and all groups accept writes.
    Open,
    /// This cluster is the home, but some groups do not accept writes yet.
    Opening,
    /// Another cluster is the home, and all groups refuse writes.
    ReadOnly,
    /// Another cluster is the home, but some groups have not confirmed that yet.
    Closing,
    /// The copy is being rewound to a peer's.
    Loading,
}

impl HomeState {
    /// The word, as in JSON.
    pub fn word(self) -> &'static str {
        match self {
            HomeState::Open => "open",
            HomeState::Opening => "opening",
            HomeState::ReadOnly => "read-only",
            HomeState::Closing => "closing",
            HomeState::Loading => "loading",
        }
    }
}

/// The state of a home namespace in one cluster, over all its groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeStatus {
    /// The name of the namespace.
    pub namespace: String,
    /// The assignment in the map.
    pub home: Home,
    /// The name of the home cluster.
    pub name: String,
    /// What the namespace does here.
    pub state: HomeState,
    /// The clusters for which an opening home waits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits_for: Vec<ClusterId>,
    /// The clusters that need a rewind, which may include this one, each with its latest time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cut_off: Vec<CutOff>,
    /// No group here holds anything that was cut off up to this time.
    #[serde(default)]
    pub discarded_ms: u64,
}

impl NamespaceHome {
    /// Whether the data is incomplete in a cluster at this incarnation.
    pub fn is_loading(&self, incarnation: Incarnation) -> bool {
        self.discard.is_some_and(|discard| discard.incarnation <= incarnation)
    }
}

impl ClusterMap {
    /// The home of a namespace, if it has one.
    pub fn home_of(&self, namespace: NamespaceId) -> Option<&NamespaceHome> {
        self.homes.iter().find(|home| home.namespace == namespace)
    }

    /// The same by the namespace's name.
    pub fn home_named(&self, namespace: &str) -> Option<&NamespaceHome> {
        self.home_of(self.namespace_named(namespace)?.id)
    }
}

impl ClusterStatus {
    /// The state of every home namespace.
    pub fn homes(&self) -> &[HomeStatus] {
        self.health.as_ref().map_or(&[], |health| &health.homes)
    }

    /// The state of one home namespace.
    pub fn home(&self, namespace: &str) -> Option<&HomeStatus> {
        self.homes().iter().find(|home| home.namespace == namespace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_epoch_decides_and_the_cluster_breaks_a_tie() {
        let home = |epoch, cluster| Home { epoch, cluster: ClusterId(cluster) };
        assert!(home(2, 1) > home(1, 9) && home(2, 3) > home(2, 1));
    }

    #[test]
    fn a_map_without_homes_does_not_mention_them_and_words_are_those_of_the_json() {
        let map = serde_json::to_value(ClusterMap::new(ClusterId(1), "east")).unwrap();
        assert!(map.get("homes").is_none());
        for state in [HomeState::Open, HomeState::ReadOnly, HomeState::Loading] {
            assert_eq!(serde_json::to_value(state).unwrap(), state.word());
        }
    }
}
