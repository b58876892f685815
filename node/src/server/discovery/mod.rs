//! Leads clients to a node that takes their writes.
//!
//! `local::sentinel` and `local::sentinel_port` answer those that ask. Here, one task watches for
//! changes: `monitor` keeps the state of the Sentinel port and publishes its events, `departures`
//! closes the clients of a home that has left, and `switches` publishes `+switch-master` on the
//! plain port. `redirect` leads cluster clients to the home. `replica_port` refuses stale reads.

mod departures;
mod monitor;
mod redirect;
mod replica_port;
mod switches;

pub(super) use departures::{Conduct, Departures};
pub(super) use monitor::{Instance, Monitor, Monitored, sentinel_id};

use super::listener::Shared;
use super::login::selected_by;
use flotilla_base::ticks::next_tick;
use flotilla_protocol::acl::User;
use flotilla_topology::api::{ClusterMap, NamespaceInfo};
use flotilla_topology::ids::ClusterId;
use std::sync::Arc;
use std::time::Duration;

/// How often changes are looked for.
const INTERVAL: Duration = Duration::from_millis(200);
/// While no switch can happen and nobody subscribes, masters are noted once in this many rounds.
const QUIET_ROUNDS: u32 = 5;
/// Other names of a user's database 0. The first is the one in Sentinel's own examples.
const ALIASES: [&str; 2] = ["mymaster", "0"];

/// What a port presents itself as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Persona {
    /// The node, in the role that it has.
    Node,
    /// A Redis Sentinel, which serves no data.
    Sentinel,
    /// A replica, even in the home. Some clients refuse a replica whose `ROLE` is `master`.
    Replica,
    /// A master, wherever the home is: the port carries writes there.
    Forwarding,
}

/// The optional ways in which clients are led to a home.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Following {
    /// The node has a Sentinel port.
    pub(crate) sentinel: bool,
    /// `cluster_follows_home`.
    pub(crate) cluster: bool,
    /// `sentinel_lists_candidates`.
    pub(crate) lists_candidates: bool,
    /// `sentinel_abstains_after`.
    pub(crate) abstains_after: Option<Duration>,
    /// `hide_sentinel_command`.
    pub(crate) hides_command: bool,
}

/// Where a namespace takes writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Writability {
    /// It has no home, so every cluster takes them.
    Anywhere,
    /// This cluster is the home, and is open.
    Here,
    /// This cluster is the home, but writes still wait.
    Opening,
    /// That cluster is the home.
    Elsewhere(ClusterId),
    /// Not in this cluster, which does not know the home.
    Unknown,
}

impl Writability {
    /// Whether writers must go to another cluster.
    pub(crate) fn is_replica(self) -> bool {
        matches!(self, Writability::Elsewhere(_) | Writability::Unknown)
    }
}

/// A port of a node: the plain one, unless stated otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub(crate) cluster: ClusterId,
    pub(crate) name: String,
    /// As `host:port`, for clients in this node's datacenter.
    pub(crate) address: String,
}

impl Endpoint {
    /// Whether it belongs to this node.
    pub(crate) fn is_of(&self, cluster: ClusterId, name: &str) -> bool {
        self.cluster == cluster && self.name == name
    }
}

/// The nodes for the clients of one namespace.
#[derive(Debug, Clone, Default)]
pub struct Directory {
    /// A node that takes writes, if one is known.
    pub(crate) master: Option<Endpoint>,
    /// The future master, while the home is here and not open yet.
    pub(crate) opening: Option<Endpoint>,
    /// The address of the master's cluster port.
    pub(crate) master_cluster_port: Option<String>,
    /// Nodes outside the home: the local ones, or at the home those of its peers.
    pub(crate) replicas: Vec<Endpoint>,
    /// All live nodes of this cluster and, with a home, of its peers.
    pub(crate) nodes: Vec<Endpoint>,
    /// The Sentinel ports of `nodes`.
    pub(crate) sentinels: Vec<Endpoint>,
    /// The ports at which `nodes` present themselves as replicas.
    pub(crate) replica_ports: Vec<Endpoint>,
}

/// Every name of a master that a user may ask for, with its namespace.
pub(super) fn masters<'m>(map: &'m ClusterMap, user: &User) -> Vec<(&'m str, &'m NamespaceInfo)> {
    let named = |name: &[u8]| map.served_namespaces().find(|it| it.spec.name.as_bytes() == name);
    let first = named(selected_by(user, b"0"));
    let aliases = ALIASES.into_iter().filter(|alias| named(alias.as_bytes()).is_none());
    let aliases = aliases.filter_map(|alias| Some((alias, first?)));
    let all = aliases.chain(map.served_namespaces().map(|info| (info.spec.name.as_str(), info)));
    all.filter(|(_, info)| user.rights().check_namespace(info.spec.name.as_bytes()).is_ok())
        .collect()
}

/// Acts on changes for as long as it is polled.
pub(super) async fn watch(shared: Arc<Shared>) {
    let mut before = shared.backend.map();
    let mut named = switches::Named::default();
    for round in (0..QUIET_ROUNDS).cycle() {
        next_tick(INTERVAL).await;
        shared.sentinel.space.take_demand(); // no other node counts these subscriptions
        let Some(map) = shared.backend.map() else { continue };
        // Without homes, only a new map can cause a switch.
        let is_same = before.as_ref().is_some_and(|before| Arc::ptr_eq(before, &map));
        let can_wait = is_same && map.homes.is_empty() && round > 0;
        // First, so that a client that is closed below is not sent back here.
        if shared.following().sentinel && !can_wait {
            shared.sentinel.update(&*shared.backend, &map, shared.following());
        }
        departures::update(&shared, before.as_deref(), &map);
        named.publish_switches(&shared, &map, can_wait);
        before = Some(map);
    }
}
