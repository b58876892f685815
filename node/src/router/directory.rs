//! Chooses the nodes that discovery names for a namespace.
//!
//! Every node of a cluster that takes writes would do as the master. The leader of the namespace's
//! first group is named, because all nodes agree on it, it reaches a majority, it is replaced within
//! an election, and it saves a colocated namespace a hop.

use crate::router::{RoutingTable, Target};
use crate::server::discovery::{Directory, Endpoint, Writability};
use flotilla_group::replica::Group;
use flotilla_group::sync::home::peer_nodes::{ClientNode, ExtraPort, PeerReport};
use flotilla_net::transport::Class;
use flotilla_topology::api::{ClusterMap, NamespaceInfo};
use flotilla_topology::ids::Role;
use flotilla_topology::regions::Defect;
use std::time::Duration;

/// A leader counts for one lease and this much longer after the last contact.
const CONTACT_WINDOW: Duration = Duration::from_secs(1);

/// Whether a replica has had recent contact with a majority, as its leader or through it.
pub(crate) fn has_working_leader(group: &Group) -> bool {
    group.raft.has_working_leader(group.raft.settings().lease() + CONTACT_WINDOW)
}

impl RoutingTable {
    /// The nodes for the clients of a namespace.
    pub(crate) fn directory(&self, map: &ClusterMap, namespace: &NamespaceInfo) -> Directory {
        let endpoint = |cluster, node: &ClientNode| Endpoint {
            cluster,
            name: node.name.clone(),
            address: node.address_from(&self.datacenter).to_owned(),
        };
        let of_peer = |report: &PeerReport| -> Vec<Endpoint> {
            report.nodes.iter().map(|node| endpoint(report.peer, node)).collect()
        };
        let leader = self.first_leader(map, namespace);
        // PD's opinion is outdated while PD is down, so it does not count against a leader.
        let live = map.nodes.iter().filter(|node| {
            let is_trusted = node.alive || leader.as_ref() == Some(&node.name);
            node.name == self.node || (is_trusted && self.is_connected_to(&node.name))
        });
        let live: Vec<_> = live.collect();
        let own = Vec::from_iter(live.iter().filter_map(|node| ClientNode::of(node)));
        let local: Vec<Endpoint> = own.iter().map(|node| endpoint(map.cluster, node)).collect();
        let local_master = || {
            let has_leader = live.iter().any(|node| leader.as_ref() == Some(&node.name));
            let is_usable = has_leader || live.len() * 2 > map.nodes.len();
            let leading = local.iter().find(|node| leader.as_ref() == Some(&node.name));
            leading.or(local.first().filter(|_| is_usable)).cloned()
        };
        let writability = self.writability(map, namespace);
        let mut reports = self.peer_nodes.reports(map);
        reports.retain(|_| writability != Writability::Anywhere);
        let remote: Vec<Endpoint> = reports.iter().flat_map(|report| of_peer(report)).collect();
        let (master, replicas) = match writability {
            Writability::Anywhere | Writability::Here => (local_master(), remote.clone()),
            Writability::Opening | Writability::Unknown => (None, Vec::new()),
            Writability::Elsewhere(home) => {
                let nodes = reports.iter().filter(|it| it.peer == home).flat_map(|it| &it.nodes);
                let leading = nodes.clone().find(|it| it.leads.contains(&namespace.spec.name));
                let master = leading.or(nodes.clone().next()).map(|node| endpoint(home, node));
                let is_loading = self
                    .condition(map, namespace)
                    .is_some_and(|(_, it)| it.has(Defect::Rewinding) || it.has(Defect::Loading));
                (master, if is_loading { Vec::new() } else { local.clone() })
            }
        };
        let opening = if writability == Writability::Opening { local_master() } else { None };
        let mut all = Vec::from_iter(own.iter().map(|node| (map.cluster, node)));
        for report in &reports {
            all.extend(report.nodes.iter().map(|node| (report.peer, node)));
        }
        let at_port = |port: ExtraPort| {
            Vec::from_iter(all.iter().filter_map(|(cluster, node)| {
                let address = node.extra_address_from(port, &self.datacenter)?;
                Some(Endpoint { cluster: *cluster, name: node.name.clone(), address })
            }))
        };
        let master_cluster_port = master.as_ref().and_then(|master| {
            let (_, node) =
                all.iter().find(|(cluster, node)| master.is_of(*cluster, &node.name))?;
            node.cluster_address_from(&self.datacenter).map(str::to_owned)
        });
        Directory {
            master,
            opening,
            master_cluster_port,
            replicas,
            nodes: [local, remote].concat(),
            sentinels: at_port(ExtraPort::Sentinel),
            replica_ports: at_port(ExtraPort::SentinelReplica),
        }
    }

    /// The leader of a namespace's first group, unless a local replica has lost contact with it.
    fn first_leader(&self, map: &ClusterMap, namespace: &NamespaceInfo) -> Option<String> {
        let first = map.groups_of(namespace.id).next()?.id;
        if let Some(group) = self.group(first)
            && !has_working_leader(&group)
        {
            return None;
        }
        match self.leader(map, first, None) {
            Target::Local(_) => Some(self.node.clone()),
            Target::Node(name) => Some(name),
            Target::Unknown => None,
        }
    }

    /// Whether this node has connections to enough voters of a group for an election or a commit.
    pub(crate) fn reaches_majority(&self, group: &Group) -> bool {
        let membership = group.raft.status().membership;
        let voters = membership.members.iter().filter(|(id, _)| membership.is_voter(**id));
        let (reached, lost): (Vec<_>, Vec<_>) = voters.partition(|(id, member)| {
            let client = self.client(Role::Node, &member.name).filter(|_| **id != group.replica);
            client.is_none_or(|client| Class::ALL.into_iter().any(|it| client.is_connected(it)))
        });
        // During a membership change, half of all voters can be a majority of both sets.
        reached.len() >= lost.len()
    }

    /// The node's probes keep a control connection to every node that answers.
    fn is_connected_to(&self, node: &str) -> bool {
        self.client(Role::Node, node).is_some_and(|client| client.is_connected(Class::Control))
    }
}
