//! Routing state: the partition map, the local groups, and connections to the other nodes.

use crate::router::commands::backup::Backups;
use crate::router::commands::count::KeyCounts;
use crate::router::commands::marks::WaitLimits;
use crate::router::commands::replicas::ReplicaPorts;
use crate::router::commands::script_cache::ScriptCache;
use crate::router::commands::shard_keys::ClusterPortSetting;
use crate::router::condition::HomeRows;
use crate::router::definition_waits::Awaited;
use crate::router::forwarding::Forwarding;
use crate::router::mixed_slots::MixedCounts;
use crate::router::peer_nodes::PeerNodes;
use crate::router::policies::Policies;
use crate::server::{Budget, Hub, ReplyMemory};
use arc_swap::{ArcSwap, ArcSwapOption};
use flotilla_base::clock;
use flotilla_base::threads::Workers;
use flotilla_group::replica::Group;
use flotilla_group::replica::skew::Clocks;
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, Client, Expect};
use flotilla_raft::{LeaseWaits, Member, Network, Pace, Peer};
use flotilla_script::TimeLimit;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{ClusterId, Epoch, GroupId, NamespaceId, ReplicaId, Role};
use parking_lot::Mutex;
use quick_cache::DefaultHashBuilder;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;
use tokio::sync::Notify;

/// Where a group's leader is, as far as this node knows.
#[derive(Clone)]
pub enum Target {
    /// This node's replica.
    Local(Arc<Group>),
    /// The node with this name.
    Node(String),
    /// An election is in progress, or this node has not learned the leader yet.
    Unknown,
}

/// The node's routing table: the partition map, local replicas and connections to other nodes.
pub struct RoutingTable {
    /// This node's name.
    pub node: String,
    /// This node's datacenter.
    pub datacenter: String,
    cluster: ClusterId,
    tls: Option<Tls>,
    /// Raft's connections live on this runtime, so that client load never delays a heartbeat.
    raft: Handle,
    /// The threads that execute commands and own all non-Raft connections.
    pub workers: Workers,
    /// The subscriptions and tracked keys of this node's clients.
    pub hub: Hub,
    /// The bodies of scripts.
    pub(crate) scripts: ScriptCache,
    /// Every local group has a copy, which `changing_groups` keeps equal.
    pub(super) script_time_limit: TimeLimit,
    /// Rate limit for the log entries sent to replicas that are catching up after an outage.
    catch_up: Pace,
    lease_waits: LeaseWaits,
    /// `quorum_reads`. It is set before any group starts.
    pub(crate) quorum_reads: std::sync::OnceLock<bool>,
    map: ArcSwapOption<ClusterMap>,
    new_maps: Notify,
    pub(super) policies: Policies,
    /// Every request reads it, so it has no lock.
    groups: ArcSwap<BTreeMap<GroupId, Arc<Group>>>,
    changing_groups: Mutex<()>,
    clients: Mutex<HashMap<Role, BTreeMap<String, Client>, DefaultHashBuilder>>,
    clients_memory: OnceLock<Arc<Budget>>,
    /// Where the commands that other clusters forward are counted.
    pub(crate) samples: OnceLock<Arc<crate::server::samples::Samples>>,
    pub(super) key_counts: Arc<KeyCounts>,
    pub(crate) backups: Backups,
    pub(super) awaited: Awaited,
    pub(crate) replica_ports: ReplicaPorts,
    pub(crate) cluster_port: ClusterPortSetting,
    pub(super) wait_limits: WaitLimits,
    pub(super) peer_nodes: PeerNodes,
    pub(super) home_rows: HomeRows,
    pub(crate) forwarding: Forwarding,
    /// The requests that have mixed slots, by namespace and command.
    pub(crate) mixed_slots: MixedCounts,
    /// Notified when a new map shows that a namespace has been split.
    pub(super) swaps: Notify,
    /// Wakes the group keeper: a group ships nothing until its leader has added its learner.
    pub(crate) new_learners: Notify,
    pub(crate) leader_gates: super::gates::LeaderGates,
    /// The automatic homes in this cluster whose lease this node has lost.
    pub(crate) unleased: Mutex<Vec<NamespaceId>>,
    /// For each namespace with a home whose policy this node knows.
    pub(crate) replica_reads: Mutex<BTreeMap<NamespaceId, super::ReplicaReads>>,
    /// How badly this node serves clients, for `/serving` of the others. 0 is best.
    pub(crate) penalty: AtomicU64,
}

impl RoutingTable {
    /// Creates a routing table without a map. Without `tls` the node is standalone. Raft
    /// connections run on the runtime `raft`, all others on the `workers`. `catch_up` limits the
    /// rate of entries sent to nodes that were down.
    pub fn new(
        node: String,
        datacenter: String,
        cluster: ClusterId,
        tls: Option<Tls>,
        raft: Handle,
        workers: Workers,
        catch_up: Pace,
    ) -> Arc<RoutingTable> {
        Arc::new(RoutingTable {
            node,
            datacenter,
            cluster,
            tls,
            raft,
            workers,
            hub: Hub::default(),
            scripts: ScriptCache::default(),
            script_time_limit: TimeLimit::default(),
            catch_up,
            lease_waits: LeaseWaits::default(),
            quorum_reads: Default::default(),
            map: ArcSwapOption::empty(),
            new_maps: Notify::new(),
            policies: Policies::default(),
            groups: ArcSwap::default(),
            changing_groups: Mutex::default(),
            clients: Mutex::default(),
            clients_memory: OnceLock::new(),
            samples: OnceLock::new(),
            key_counts: Arc::default(),
            backups: Backups::default(),
            awaited: Awaited::default(),
            replica_ports: ReplicaPorts::default(),
            cluster_port: ClusterPortSetting::default(),
            wait_limits: WaitLimits::default(),
            peer_nodes: PeerNodes::default(),
            home_rows: HomeRows::default(),
            forwarding: Forwarding::default(),
            mixed_slots: MixedCounts::default(),
            swaps: Notify::new(),
            new_learners: Notify::new(),
            leader_gates: Default::default(),
            unleased: Mutex::default(),
            replica_reads: Mutex::default(),
            penalty: AtomicU64::new(u64::MAX),
        })
    }

    /// Sets the budget of this node's clients. Only the first call counts.
    pub(crate) fn set_clients_memory(&self, budget: Arc<Budget>) {
        self.clients_memory.get_or_init(|| budget);
    }

    /// The budget of this node's clients, which replies to forwarded commands share.
    pub(crate) fn clients_memory(&self) -> Option<Arc<Budget>> {
        self.clients_memory.get().cloned()
    }

    /// An empty charge on the clients' memory budget.
    pub(crate) fn reply_memory(&self) -> Option<Arc<ReplyMemory>> {
        self.clients_memory().map(ReplyMemory::new)
    }

    /// Whether this node belongs to no cluster.
    pub(super) fn is_standalone(&self) -> bool {
        self.tls.is_none()
    }

    /// The newest map.
    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        self.map.load_full()
    }

    /// Installs a newer map.
    pub fn set_map(&self, map: Arc<ClusterMap>) {
        self.close_subscribers_before_swap(&map);
        let mut before = None;
        self.update_policies(|_| {
            self.policies.anticipate(&map);
            before = self.map.swap(Some(map.clone()));
        });
        self.new_maps.notify_waiters();
        let Some(before) = before else { return };
        // Replica ids only increase.
        let newest_learner = |map: &ClusterMap| {
            map.groups.iter().flat_map(|info| &info.learners).map(|learner| learner.id).max()
        };
        let learners = |map: &ClusterMap| map.groups.iter().flat_map(|it| &it.learners).count();
        if learners(&map) > learners(&before) || newest_learner(&map) > newest_learner(&before) {
            self.new_learners.notify_one();
        }
        if before.served_namespaces().any(|info| map.has_split_since(info)) {
            self.swaps.notify_waiters();
        }
    }

    /// Returns once the map has this epoch or a later one.
    pub(super) async fn await_epoch(&self, epoch: Epoch) {
        loop {
            let installed = self.new_maps.notified();
            if self.map().is_some_and(|map| map.epoch >= epoch) {
                return;
            }
            installed.await;
        }
    }

    /// A group on this node.
    pub fn group(&self, group: GroupId) -> Option<Arc<Group>> {
        self.groups.load().get(&group).cloned()
    }

    /// All groups on this node.
    pub fn groups(&self) -> Vec<Arc<Group>> {
        self.groups.load().values().cloned().collect()
    }

    /// Registers a replica that was started on this node.
    pub fn add_group(&self, group: Arc<Group>) {
        self.change_groups(|groups| {
            group.scripts.time_limit.set_ms(self.script_time_limit.ms());
            groups.insert(group.context.group, group.clone())
        });
        self.update_policy_of(&group);
    }

    fn change_groups<T>(&self, change: impl FnOnce(&mut BTreeMap<GroupId, Arc<Group>>) -> T) -> T {
        let _changing = self.changing_groups.lock();
        let mut groups = BTreeMap::clone(&self.groups.load());
        let result = change(&mut groups);
        self.groups.store(Arc::new(groups));
        result
    }

    /// Sets `lua-time-limit` on this node.
    pub(crate) fn set_script_time_limit(&self, ms: u64) {
        let _changing = self.changing_groups.lock();
        self.script_time_limit.set_ms(ms);
        self.groups.load().values().for_each(|group| group.scripts.time_limit.set_ms(ms));
    }

    /// Unregisters a local replica.
    pub fn remove_group(&self, group: GroupId) -> Option<Arc<Group>> {
        self.change_groups(|groups| groups.remove(&group))
    }

    /// Finds a group's leader. `hint` is the leader named by the previous response.
    pub fn leader(&self, map: &ClusterMap, group: GroupId, hint: Option<&str>) -> Target {
        let local = self.group(group);
        if let Some(local) = local.as_ref().filter(|group| group.leads()) {
            return Target::Local(local.clone());
        }
        let known = local.as_ref().and_then(|group| group.leader());
        let from_map = || {
            // PD lists the groups by id, but a map does not promise that.
            let sorted = map.groups.binary_search_by_key(&group, |info| info.id).ok();
            let at = sorted.or_else(|| map.groups.iter().position(|info| info.id == group))?;
            map.groups[at].leader.as_ref().map(|leader| leader.node.clone())
        };
        match hint.map(str::to_owned).or(known).or_else(from_map) {
            // This node is the leader, but has not applied its term's no-op entry yet.
            Some(name) if name == self.node => match local {
                Some(group) => Target::Local(group),
                None => Target::Unknown,
            },
            Some(name) => Target::Node(name),
            None => Target::Unknown,
        }
    }

    /// The connection to a process of this cluster; `None` if the map does not know it.
    pub fn client(&self, role: Role, name: &str) -> Option<Client> {
        let tls = self.tls.as_ref()?;
        let map = self.map()?;
        let addr = match role {
            Role::Node => {
                let node = map.node(name)?;
                &node.addresses_from(&self.datacenter).rpc
            }
            Role::Syncer => &map.syncers.iter().find(|syncer| syncer.name == name)?.rpc,
            Role::Pd | Role::Client => return None,
        };
        let mut clients = self.clients.lock();
        let clients = clients.entry(role).or_default();
        if let Some(client) = clients.get(name).filter(|client| client.addr() == addr) {
            return Some(client.clone());
        }
        let expect = Expect { cluster: self.cluster, role, name: Some(name.to_owned()) };
        let client = Client::on_two(&self.raft, self.workers.runtime(), addr.clone(), tls, expect);
        clients.insert(name.to_owned(), client.clone());
        Some(client)
    }

    /// INFO fields that only this node's state can give.
    pub fn info(&self, section: &str) -> Vec<(String, String)> {
        let groups = self.groups();
        let leads = groups.iter().filter(|group| group.leads()).count();
        let parked = groups.iter().filter(|group| group.raft.is_parked()).count();
        let fields: Vec<(&str, String)> = match section {
            "flotilla" => {
                let map = self.map();
                let map = map.as_deref();
                vec![
                    ("node", self.node.clone()),
                    ("datacenter", self.datacenter.clone()),
                    ("cluster", map.map_or(String::new(), |map| map.name.clone())),
                    ("cluster_id", self.cluster.to_string()),
                    ("incarnation", map.map_or(0, |map| map.incarnation.0).to_string()),
                    ("epoch", map.map_or(0, |map| map.epoch.0).to_string()),
                    ("format_level", self.level().to_string()),
                    ("groups", groups.len().to_string()),
                    ("groups_led", leads.to_string()),
                    ("groups_parked", parked.to_string()),
                    ("durability", "synced-majority".to_owned()),
                ]
            }
            "memory" => {
                let (count, bytes) = self.scripts.usage();
                vec![
                    ("number_of_cached_scripts", count.to_string()),
                    ("used_memory_scripts", bytes.to_string()),
                ]
            }
            "replication" => vec![
                ("connected_slaves", "0".to_owned()),
                (
                    "master_repl_offset",
                    groups.iter().map(|g| g.applied().log_id.index).sum::<u64>().to_string(),
                ),
            ],
            _ => Vec::new(),
        };
        fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

impl Clocks for RoutingTable {
    fn wall_ms_of(&self, member: &Member) -> Option<u64> {
        let client = self.client(member.role, &member.name)?;
        // The clock sample of a closed connection may be stale.
        Class::ALL.into_iter().find(|class| client.is_connected(*class))?;
        let sample = client.clock()?;
        let uncertainty_ms = u64::try_from(sample.rtt.as_millis() / 2).unwrap_or(u64::MAX);
        Some(
            clock::wall_ms().saturating_add_signed(sample.offset_ms).saturating_add(uncertainty_ms),
        )
    }
}

impl Network for RoutingTable {
    fn lease_waits(&self) -> LeaseWaits {
        self.lease_waits.clone()
    }

    fn reads_need_quorum(&self) -> bool {
        self.quorum_reads.get() == Some(&true)
    }

    fn has_room(&self, group: GroupId, bytes: usize) -> bool {
        self.has_disk_room(group, bytes)
    }

    fn catch_up(&self) -> Option<&Pace> {
        Some(&self.catch_up)
    }

    fn peer(&self, _replica: ReplicaId, member: &Member) -> Option<Arc<dyn Peer>> {
        let client = self.client(member.role, &member.name)?;
        Some(Arc::new(client))
    }
}
