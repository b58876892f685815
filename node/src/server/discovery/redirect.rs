//! `cluster_follows_home`: outside the home, the cluster port presents itself as a replica of one
//! node of the home, which has all slots. That node redirects clients further.
//!
//! A command with a key or a shard channel gets `-MOVED`, except that a read after `READONLY` is
//! answered from the local copy. Other commands, and all while no node of the home is known, behave
//! as without the option. Subscribers and tracking connections are closed when the home leaves.

use crate::server::session::Session;
use flotilla_protocol::command::{Command, Flags};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, GroupInfo, NodeAddresses, NodeInfo, ReplicaInfo};
use flotilla_topology::ids::ReplicaId;
use flotilla_topology::slot::{Slot, SlotRange};

impl Session {
    /// The name and the cluster port of the node in another cluster that clients are led to.
    fn home_node(&self) -> Option<(String, String)> {
        if !self.shared.following().cluster || !self.shared.departures.includes(&self.namespace) {
            return None;
        }
        let map = self.shared.backend.map()?;
        let info = map.namespace_named(&self.namespace)?;
        let directory = self.shared.backend.directory(&map, info);
        let master = directory.master.filter(|master| master.cluster != map.cluster)?;
        Some((master.name, directory.master_cluster_port?))
    }

    /// The `-MOVED` for a command on the cluster port. Reads after `READONLY` stay here.
    #[inline]
    pub(super) fn redirection(&self, command: &Command) -> Option<Reply> {
        if self.readonly && command.spec.flags.has(Flags::READONLY) {
            return None;
        }
        let (key, (_, address)) = (command.first_key()?, self.home_node()?);
        Some(Reply::error(format!("MOVED {} {address}", Slot::of(key).0)))
    }

    /// The map that `CLUSTER` shows in place of `map`, while clients are led to another cluster.
    pub(in crate::server) fn map_of_home(&self, map: &ClusterMap) -> Option<ClusterMap> {
        let (mut name, cluster_resp) = self.home_node()?;
        let backend = &self.shared.backend;
        let own = map.node(backend.node())?.clone();
        if name == own.name {
            name.push_str("/home"); // names are unique only within a cluster
        }
        let namespace = backend.namespace(&self.namespace)?;
        let members = [name.clone(), own.name.clone()];
        let group = GroupInfo {
            slots: SlotRange::ALL,
            replicas: members.map(|node| ReplicaInfo { id: ReplicaId(0), node }).into(),
            preferred_leader: name.clone(),
            leader: None,
            ..map.groups_of(namespace).next()?.clone()
        };
        let home = NodeInfo {
            name,
            datacenter: String::new(),
            addresses: NodeAddresses { cluster_resp, ..NodeAddresses::default() },
            advertise: Default::default(),
            alive: true,
        };
        Some(ClusterMap {
            epoch: map.epoch,
            nodes: vec![home, own],
            groups: vec![group],
            ..ClusterMap::new(map.cluster, &map.name)
        })
    }
}
