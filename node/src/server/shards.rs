//! Assigns the roles of Redis Cluster to nodes, for one namespace.
//!
//! A node can lead some groups and follow in others, but cluster clients allow one role per
//! address. So a node that leads any group is a master at its cluster port, and is listed as a
//! replica only at its replica port, if it has one. Any other is a replica at its cluster port.

use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::NamespaceId;

/// The node that is listed as a group's master.
pub(crate) fn leader_name(group: &GroupInfo) -> &str {
    group.leader.as_ref().map_or(&group.preferred_leader, |hint| &hint.node)
}

/// The groups of one namespace, by slot.
pub(crate) struct Shards<'m> {
    pub(crate) groups: Vec<&'m GroupInfo>,
}

impl<'m> Shards<'m> {
    pub(crate) fn of(map: &'m ClusterMap, namespace: NamespaceId) -> Shards<'m> {
        let mut groups: Vec<_> = map.groups_of(namespace).collect();
        groups.sort_unstable_by_key(|group| group.slots);
        Shards { groups }
    }

    pub(crate) fn led_by(&self, node: &str) -> Vec<&'m GroupInfo> {
        self.groups.iter().copied().filter(|group| leader_name(group) == node).collect()
    }

    pub(super) fn is_master(&self, node: &str) -> bool {
        self.groups.iter().any(|group| leader_name(group) == node)
    }

    /// The master that CLUSTER SLOTS lists first. Choosing by name keeps it the same across most
    /// leader changes.
    pub(super) fn first_master(&self) -> Option<&'m str> {
        self.groups.iter().map(|group| leader_name(group)).min()
    }

    /// The one master that a node is a replica of, for replies that can name only one. Nodes start
    /// their search at different masters, so that each master gets a replica.
    pub(super) fn followed_by(&self, node: &str) -> Option<&'m str> {
        let has_replica = |group: &GroupInfo| group.replicas.iter().any(|one| one.node == node);
        let followed = self.groups.iter().filter(|group| has_replica(group));
        let masters = followed.map(|group| leader_name(group)).filter(|master| *master != node);
        masters.min_by_key(|master| {
            (!self.led_by(master).into_iter().all(has_replica), *master < node, *master)
        })
    }

    /// The groups whose keys a node's cluster port counts and lists: its own, or its master's.
    pub(crate) fn shown_by(&self, node: &str) -> Vec<&'m GroupInfo> {
        match self.followed_by(node) {
            Some(master) if !self.is_master(node) => self.led_by(master),
            _ => self.led_by(node),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masters_show_each_group_once_and_a_replica_shows_those_of_its_master() {
        let map = crate::server::tests::map();
        let shards = Shards::of(&map, NamespaceId(1));
        let shown = |node| shards.shown_by(node).iter().map(|one| one.id.0).collect::<Vec<_>>();
        assert_eq!(["n1", "n2", "n3", "n4"].map(shown), [vec![1], vec![2], vec![2], vec![]]);
        let followed = ["n1", "n2", "n3"].map(|node| shards.followed_by(node));
        assert_eq!(followed, [None, Some("n1"), Some("n2")]);
    }
}
