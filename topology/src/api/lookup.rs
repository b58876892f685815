//! Finds the entries of a [`ClusterMap`].

use super::{ClusterMap, GroupInfo, NamespaceInfo, NodeInfo, PeerCluster};
use crate::ids::{ClusterId, GroupId, NamespaceId};

impl ClusterMap {
    /// The group with this id.
    pub fn group(&self, id: GroupId) -> Option<&GroupInfo> {
        self.groups.iter().find(|group| group.id == id)
    }

    /// The groups of a namespace, by id.
    pub fn groups_of(&self, namespace: NamespaceId) -> impl Iterator<Item = &GroupInfo> + Clone {
        self.groups.iter().filter(move |group| group.namespace == namespace)
    }

    /// The groups of all synced namespaces.
    pub fn synced_groups(&self) -> impl Iterator<Item = &GroupInfo> {
        let is_synced = |id| self.namespace(id).is_some_and(|namespace| namespace.spec.synced);
        self.groups.iter().filter(move |group| is_synced(group.namespace))
    }

    /// The namespace with this id.
    pub fn namespace(&self, id: NamespaceId) -> Option<&NamespaceInfo> {
        self.namespaces.iter().find(|namespace| namespace.id == id)
    }

    /// The namespace with this name.
    pub fn namespace_named(&self, name: &str) -> Option<&NamespaceInfo> {
        self.namespaces.iter().find(|namespace| namespace.spec.name == name)
    }

    /// The peer cluster with this id.
    pub fn peer(&self, id: ClusterId) -> Option<&PeerCluster> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    /// The node with this name.
    pub fn node(&self, name: &str) -> Option<&NodeInfo> {
        self.nodes.iter().find(|node| node.name == name)
    }
}
