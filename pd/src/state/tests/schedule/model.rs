//! A model of nodes and Raft groups around PD's real state. After every tick it checks that no
//! voter has lost its data, and that each group's voters obey the spread rule.

use super::*;
use flotilla_topology::api::{GroupLoad, NodeDisk, NodeLoad, NodeReport, ReplicaInfo};

const TICK_MS: u64 = 250;

/// A group as Raft has it, whatever the map says.
pub struct Raft {
    pub voters: Vec<ReplicaInfo>,
    pub leader: Option<ReplicaInfo>,
    term: u64,
}

/// A disk that its node reports in full.
#[derive(Clone, Copy)]
pub struct Disk {
    pub total: u64,
    /// The bytes of other programs.
    pub other: u64,
    pub reserve: u64,
}

pub struct Cluster {
    pub world: World,
    /// The live nodes, each with the map that it acts on.
    pub up: BTreeMap<String, Arc<ClusterMap>>,
    pub groups: BTreeMap<GroupId, Raft>,
    /// Replicas whose nodes have started them, and those that were deleted afterwards.
    started: BTreeMap<ReplicaId, String>,
    deleted: BTreeSet<ReplicaId>,
    /// While set, no new replica catches up.
    pub stalled: bool,
    /// While set, no group has a leader.
    pub is_leaderless: bool,
    /// Whether voters must obey the spread rule over all datacenters.
    pub spread: bool,
    /// The true size and load of each group. While it is empty, nodes report none.
    pub figures: BTreeMap<GroupId, GroupLoad>,
    /// The bytes that fit on the nodes that know their disk.
    pub capacities: BTreeMap<String, u64>,
    /// The nodes that report three times the true sizes, as with much garbage.
    pub bloated: Vec<&'static str>,
    pub disks: BTreeMap<String, Disk>,
    /// While set, the size of each disk is a quota.
    pub has_quotas: bool,
    /// The replicas that have stopped at index 1 for lack of space, with their sizes.
    pub stale: BTreeMap<ReplicaId, u64>,
    /// While set, they are not reported as stopped.
    pub receives_snapshots: bool,
    /// The applied index of the other replicas.
    pub index: u64,
    /// How long a disk takes to show freed space.
    pub deletion_ms: u64,
    /// The bytes that each such disk shows as used, and when that was last true.
    shown: BTreeMap<String, (u64, u64)>,
    random: u64,
}

/// The datacenter of a node is the first letter of its name.
pub fn datacenter(node: &str) -> &str {
    &node[..1]
}

/// The replica of a group that a node runs: the newest one that the map gives it.
fn own_replica<'a>(group: &'a GroupInfo, node: &str) -> Option<&'a ReplicaInfo> {
    group.replicas.iter().chain(&group.former).filter(|it| it.node == node).max_by_key(|it| it.id)
}

impl Cluster {
    /// A settled cluster with 8 groups of 3 replicas. Dead nodes are replaced after 20 s.
    pub fn new(nodes: &str, seed: u64) -> Cluster {
        let schedule = ScheduleSettings { replace_after_ms: Some(20_000), ..Default::default() };
        let base = settings(nodes.split(' ').count(), 3);
        let mut cluster = Cluster {
            world: World::new(Settings { schedule, peers: Vec::new(), ..base }),
            up: BTreeMap::new(),
            groups: BTreeMap::new(),
            started: BTreeMap::new(),
            deleted: BTreeSet::new(),
            stalled: false,
            is_leaderless: false,
            spread: true,
            figures: BTreeMap::new(),
            capacities: BTreeMap::new(),
            bloated: Vec::new(),
            disks: BTreeMap::new(),
            has_quotas: false,
            stale: BTreeMap::new(),
            receives_snapshots: false,
            index: 1,
            deletion_ms: 0,
            shown: BTreeMap::new(),
            random: seed,
        };
        nodes.split(' ').for_each(|name| cluster.start(name));
        cluster.run(STEADY_MS);
        cluster.settle();
        cluster
    }

    /// A random number below `end`.
    pub fn below(&mut self, end: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) as usize % end
    }

    pub fn map(&self) -> Arc<ClusterMap> {
        self.world.state.map().clone()
    }

    pub fn start(&mut self, name: &str) {
        let known = self.map().directories.get(name).copied();
        let directory = known.unwrap_or_else(|| 1 + self.below(1 << 30) as u64);
        let answer = self.start_on(name, directory);
        assert!(matches!(answer, PdResponse::Registered { .. }), "{answer:?}");
    }

    pub fn start_on(&mut self, name: &str, directory: u64) -> PdResponse {
        let node = node(name, datacenter(name));
        let answer = self.world.ask_as(1, PdRequest::RegisterNode { node, directory });
        if matches!(answer, PdResponse::Registered { .. }) {
            self.up.insert(name.to_owned(), self.map());
        }
        answer
    }

    pub fn kill(&mut self, name: &str) {
        self.up.remove(name);
    }

    pub fn run(&mut self, ms: u64) {
        (0..ms / TICK_MS).for_each(|_| self.tick());
    }

    /// Runs until no operation is active or due.
    pub fn settle(&mut self) {
        for _ in 0..4_000 {
            self.tick();
            if self.schedule().is_idle() {
                return;
            }
        }
        panic!("not settled: {:#?}", self.schedule());
    }

    pub fn schedule(&self) -> ScheduleStatus {
        self.world.state.schedule_status()
    }

    /// The voters on each node that has any.
    pub fn loads(&self) -> BTreeMap<&str, usize> {
        let mut loads = BTreeMap::new();
        for voter in self.groups.values().flat_map(|raft| &raft.voters) {
            *loads.entry(voter.node.as_str()).or_default() += 1;
        }
        loads
    }

    pub fn tick(&mut self) {
        self.world.now_ms += TICK_MS;
        let (map, nodes) = (self.map(), Vec::from_iter(self.up.keys().cloned()));
        for node in &nodes {
            if self.below(3) == 0 {
                self.receive_map(node);
            }
        }
        for info in &map.groups {
            let raft = || Raft { voters: info.birth.clone(), leader: None, term: 0 };
            self.groups.entry(info.id).or_insert_with(raft);
            self.elect(info.id);
            if self.below(2) == 0 {
                self.lead(info.id);
            }
        }
        nodes.iter().for_each(|node| self.heartbeat(node));
        self.world.input(Input::Tick);
        self.check();
    }

    fn receive_map(&mut self, node: &str) {
        let map = self.map();
        let own = map.groups.iter().filter_map(|group| own_replica(group, node));
        let listed: BTreeSet<ReplicaId> = own.map(|it| it.id).collect();
        let stored = self.started.iter().filter(|(_, owner)| *owner == node).map(|(id, _)| *id);
        self.deleted.extend(stored.filter(|id| !listed.contains(id)));
        self.started.extend(listed.into_iter().map(|id| (id, node.to_owned())));
        self.up.insert(node.to_owned(), map);
    }

    fn runs(&self, replica: &ReplicaInfo) -> bool {
        self.up.get(&replica.node).is_some_and(|map| !map.placement.is_lost(replica))
            && self.started.contains_key(&replica.id)
            && !self.deleted.contains(&replica.id)
    }

    fn has_majority(&self, voters: &[ReplicaInfo]) -> bool {
        voters.iter().filter(|voter| self.runs(voter)).count() * 2 > voters.len()
    }

    fn elect(&mut self, id: GroupId) {
        let raft = &self.groups[&id];
        if self.is_leaderless || !self.has_majority(&raft.voters) {
            self.groups.get_mut(&id).unwrap().leader = None;
        } else if raft.leader.as_ref().is_none_or(|leader| !self.runs(leader)) {
            let leader = raft.voters.iter().find(|voter| self.runs(voter)).unwrap().clone();
            self.make_leader(id, leader);
        }
    }

    /// A new leader has the current map. One that goes on leading may fall behind.
    fn make_leader(&mut self, id: GroupId, leader: ReplicaInfo) {
        self.receive_map(&leader.node);
        let raft = self.groups.get_mut(&id).unwrap();
        (raft.leader, raft.term) = (Some(leader), raft.term + 1);
    }

    /// One step of a leader towards its map: a transfer, or a change of the voters.
    fn lead(&mut self, id: GroupId) {
        let Some(leader) = self.groups[&id].leader.clone() else { return };
        let (map, voters) = (self.up[&leader.node].clone(), self.groups[&id].voters.clone());
        let Some(info) = map.group(id) else { return };
        let leaves = !info.replicas.contains(&leader);
        let mut able = info.replicas.iter().filter(|it| voters.contains(it) && self.runs(it));
        let successor = able.find(|it| leaves || it.node == info.preferred_leader);
        if let Some(successor) = successor.filter(|it| **it != leader) {
            return self.make_leader(id, successor.clone());
        }
        let mut new = info.replicas.iter().filter(|it| !voters.contains(it));
        if new.all(|it| !self.stalled && self.runs(it)) && self.has_majority(&info.replicas) {
            let mut next = info.replicas.clone();
            next.extend((leaves && voters.len() == 1).then(|| leader.clone()));
            if next.contains(&leader) {
                self.groups.get_mut(&id).unwrap().voters = next;
            }
        }
    }

    fn heartbeat(&mut self, node: &str) {
        let map = self.up[node].clone();
        let mut replicas = Vec::new();
        for info in &map.groups {
            let mine = own_replica(info, node).filter(|it| self.runs(it));
            let Some((mine, raft)) = mine.zip(self.groups.get(&info.id)) else { continue };
            let leads = raft.leader.as_ref() == Some(mine);
            let has_data = !self.stalled || raft.voters.contains(mine);
            let index = if self.stale.contains_key(&mine.id) { 1 } else { self.index };
            replicas.push(ReplicaStatus {
                group: info.id,
                replica: mine.id,
                term: raft.term,
                leads,
                applied: LogId { term: 1, index: if has_data { index } else { 0 } },
                outrun: vec![],
                voters: raft.voters.iter().filter(|_| leads).map(|voter| voter.id).collect(),
            });
        }
        let groups = replicas.iter().map(|it| it.group);
        let leaderless = groups.filter(|id| self.groups[id].leader.is_none()).collect();
        let report = Some(NodeReport { map_epoch: map.epoch, leaderless, ..NodeReport::default() });
        let load = (!self.figures.is_empty()).then(|| self.measure(node, &replicas));
        let request = PdRequest::NodeHeartbeat { name: node.to_owned(), replicas, report };
        let (process, certificate_seconds_left, level) = (1, None, FormatLevel::CURRENT);
        self.world.input(Input::Request {
            clock_jump: None,
            process,
            certificate_seconds_left,
            level,
            load,
            request,
        });
    }

    fn votes_on(&self, group: GroupId, node: &str) -> bool {
        self.groups[&group].voters.iter().any(|voter| voter.node == node)
    }

    /// The bytes of a node's voters.
    pub fn stored(&self, node: &str) -> u64 {
        self.figures.values().filter(|it| self.votes_on(it.group, node)).map(|it| it.bytes).sum()
    }

    /// A node's figures, up to 2 % too high. The replicas of a group share its load.
    fn measure(&mut self, node: &str, replicas: &[ReplicaStatus]) -> NodeLoad {
        let mut groups = Vec::new();
        for &ReplicaStatus { group, replica, .. } in replicas {
            let joins =
                self.up[node].placement.joining.contains(&replica) && !self.votes_on(group, node);
            let per_mille = if joins { 0 } else { 1_000 + self.below(20) as u64 };
            let GroupLoad { bytes, commands_per_second, .. } = self.figures[&group];
            let bytes = if self.bloated.contains(&node) { 3 * bytes } else { bytes };
            let bytes = self.stale.get(&replica).copied().unwrap_or(bytes);
            let commands = commands_per_second * per_mille / 3_000;
            groups.push(GroupLoad::new(group, bytes * per_mille / 1_000, commands));
        }
        let spare = |bytes: &u64| bytes.checked_sub(self.stored(node)).expect("no disk overflows");
        let mut load = NodeLoad::new(groups, self.capacities.get(node).map(spare));
        if let Some(disk) = self.measure_disk(node, replicas) {
            load.spare_bytes = Some(disk.free_bytes.saturating_sub(disk.reserve_bytes));
            load.disk = Some(disk);
        }
        load
    }

    fn measure_disk(&mut self, node: &str, replicas: &[ReplicaStatus]) -> Option<NodeDisk> {
        let Disk { total, other, reserve } = *self.disks.get(node)?;
        let (mut disk, now_ms) = (NodeDisk::default(), self.world.now_ms);
        for ReplicaStatus { group, replica, .. } in replicas {
            let votes = self.groups[group].voters.iter().any(|voter| voter.id == *replica);
            let (stale, current) = (self.stale.get(replica), self.figures[group].bytes);
            disk.stored_bytes += stale.copied().unwrap_or(if votes { current } else { 0 });
            disk.stopped.extend(stale.filter(|_| !self.receives_snapshots).map(|_| *group));
        }
        let shown = self.shown.entry(node.to_owned()).or_default();
        if disk.stored_bytes >= shown.0 || now_ms - shown.1 >= self.deletion_ms {
            *shown = (disk.stored_bytes, now_ms);
        }
        disk.dir = format!("/data/{node}\n`x` <b>");
        (disk.total_bytes, disk.reserve_bytes) = (total, reserve);
        disk.is_at_quota = self.has_quotas;
        disk.free_bytes = total.checked_sub(other + shown.0).expect("no disk overflows");
        Some(disk)
    }

    fn check(&self) {
        let (map, moves) = (self.map(), self.schedule().moves);
        let limit = self.world.settings.schedule.moves_max.max(map.nodes.len() / 2);
        assert!(moves.len() <= 2 * limit, "{moves:?}");
        for (id, Raft { voters, .. }) in &self.groups {
            let info = map.group(*id).unwrap();
            let listed = |it: &ReplicaInfo| info.replicas.contains(it) || info.former.contains(it);
            assert!(voters.iter().all(listed), "a voter of {voters:?} is not in {info:?}");
            assert!(info.replicas.iter().any(|replica| replica.node == info.preferred_leader));
            let nodes: BTreeSet<&String> = info.replicas.iter().map(|it| &it.node).collect();
            assert_eq!(nodes.len(), info.replicas.len(), "two replicas share a node");
            if !self.spread || voters.len() < 3 {
                continue;
            }
            let all: BTreeSet<&str> = map.nodes.iter().map(|it| datacenter(&it.name)).collect();
            let count =
                |name: &str| voters.iter().filter(|it| datacenter(&it.node) == name).count();
            let used = all.iter().filter(|name| count(name) > 0).count();
            assert_eq!(used, all.len().min(voters.len()), "group {id} is narrow: {voters:?}");
            let has_majority = all.iter().any(|name| count(name) * 2 > voters.len());
            assert!(all.len() < 3 || !has_majority, "group {id}: {voters:?}");
        }
    }
}
