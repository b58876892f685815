//! Standalone mode: builds a fixed single-node partition map locally, in place of PD.

use crate::config::Config;
use crate::process::groups::GroupKeeper;
use crate::process::identity;
use crate::router::RoutingTable;
use flotilla_topology::api::{
    ClusterMap, GroupInfo, NamespaceInfo, NamespaceSpec, NodeAddresses, NodeInfo, ReplicaInfo,
};
use flotilla_topology::database::{DATABASES, DEFAULT_NAMESPACE};
use flotilla_topology::ids::{GroupId, NamespaceId, ReplicaId};
use flotilla_topology::policy::NamespaceOptions;
use flotilla_topology::slot::SlotRange;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Database `n` has the group and the replica with this id plus `n`, above those of `default`.
const DATABASE_IDS: u32 = 1000;

/// The number of partitions to open the directory with. A new directory must record its one group,
/// because a directory without a number was created with four.
pub fn partitions_wanted(config: &Config) -> Option<u32> {
    config.partitions.or_else(|| (!identity::exists(&config.dir)).then_some(1))
}

/// The replicas of the databases 1 to 15.
pub fn database_replicas() -> impl Iterator<Item = ReplicaId> {
    (1..DATABASES).map(|number| ReplicaId(u64::from(DATABASE_IDS) + u64::from(number)))
}

/// The map: `default` with this many groups, and the databases 1 to 15.
pub fn map(config: &Config, addresses: &NodeAddresses, partitions: u32) -> ClusterMap {
    let node = NodeInfo {
        name: config.name.clone(),
        datacenter: config.datacenter.clone(),
        addresses: config.advertise.clone().unwrap_or_else(|| addresses.clone()),
        advertise: config.advertise_to.clone(),
        alive: true,
    };
    let mut map = ClusterMap { nodes: vec![node], ..ClusterMap::new(config.cluster, &config.name) };
    add_namespace(&mut map, config, DEFAULT_NAMESPACE.to_owned(), (1, partitions));
    for number in 1..u32::from(DATABASES) {
        add_namespace(&mut map, config, number.to_string(), (DATABASE_IDS + number, 1));
    }
    map
}

fn add_namespace(
    map: &mut ClusterMap,
    config: &Config,
    name: String,
    (first_group, partitions): (u32, u32),
) {
    let id = NamespaceId(map.namespaces.len() as u32 + 1);
    let spec = NamespaceSpec { name, partitions, replicas: 1, synced: false };
    let options = if partitions == 1 { NamespaceOptions::COLOCATED } else { Default::default() };
    map.namespaces.push(NamespaceInfo { id, spec, switched: false, options });
    map.groups.extend((0..partitions).map(|index| {
        let group = first_group + index;
        let replica = ReplicaInfo { id: ReplicaId(group.into()), node: config.name.clone() };
        GroupInfo {
            former: Vec::new(),
            id: GroupId(group),
            namespace: id,
            slots: SlotRange::partition(index, partitions),
            birth: vec![replica.clone()],
            replicas: vec![replica],
            learners: Vec::new(),
            preferred_leader: config.name.clone(),
            leader: None,
        }
    }));
}

/// Hosts the groups of the map, which never changes.
pub fn serve(
    map: ClusterMap,
    routes: &Arc<RoutingTable>,
    keeper: &Arc<GroupKeeper>,
    stop: CancellationToken,
) {
    routes.set_map(Arc::new(map));
    tokio::spawn(keeper.clone().keep(stop));
}
