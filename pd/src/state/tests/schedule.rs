//! Operations, against a model of the nodes and their Raft groups.
//!
//! `FLOTILLA_SCHEDULE_SEEDS` sets the number of random histories (40).

mod disks;
mod model;
mod sizes;

use super::*;
use crate::state::schedule::moves::ABANDON_AFTER_MS;
use flotilla_topology::api::{
    OperationKind, OperationState, SchedulePlan, ScheduleRequest, ScheduleStatus,
};
use model::{Cluster, datacenter};

impl Cluster {
    fn try_request(&mut self, request: ScheduleRequest) -> Result<SchedulePlan, String> {
        match self.world.ask(PdRequest::Schedule { request, dry_run: false }) {
            PdResponse::Scheduled { plan } => Ok(plan),
            PdResponse::Refused { reason } => Err(reason),
            other => Err(format!("{other:?}")),
        }
    }

    fn request(&mut self, request: ScheduleRequest) -> SchedulePlan {
        self.try_request(request).unwrap()
    }

    fn state_of(&self, plan: &SchedulePlan) -> OperationState {
        self.schedule().operations.iter().find(|it| Some(it.id) == plan.operation).unwrap().state
    }

    fn voters(&self) -> Vec<BTreeSet<ReplicaId>> {
        self.groups.values().map(|raft| raft.voters.iter().map(|it| it.id).collect()).collect()
    }

    fn leader_nodes(&self) -> Vec<&str> {
        self.groups.values().map(|raft| raft.leader.as_ref().unwrap().node.as_str()).collect()
    }
}

fn drain(node: &str) -> ScheduleRequest {
    ScheduleRequest::Drain { node: node.into() }
}

fn alter(replicas: Option<u8>, datacenters: Option<&str>, leader: Option<&str>) -> ScheduleRequest {
    ScheduleRequest::Alter {
        namespace: "default".into(),
        replicas,
        datacenters: datacenters.map(|all| all.split_whitespace().map(String::from).collect()),
        leader_datacenter: leader.map(String::from),
    }
}

fn gap(counts: impl IntoIterator<Item = usize>) -> usize {
    let counts = BTreeSet::from_iter(counts);
    counts.last().unwrap() - counts.first().unwrap()
}

#[test]
fn new_nodes_get_replicas_and_leaders_across_a_restart_of_pd() {
    let mut cluster = Cluster::new("a1 a2 a3", 1);
    assert_eq!(cluster.schedule().operations, [], "a balanced cluster is left alone");
    ["a4", "a5"].into_iter().for_each(|name| cluster.start(name));
    assert!(!cluster.schedule().is_idle(), "a waiting operator must not return now");
    cluster.stalled = true;
    cluster.run(STEADY_MS + 2_000);
    assert_eq!(cluster.schedule().moves.len(), 4, "the limit");
    assert_eq!(cluster.world.state.status().problems, [""; 0]);
    cluster.world.restart();
    cluster.stalled = false;
    cluster.settle();
    let (loads, leaders) = (cluster.loads(), cluster.leader_nodes());
    assert_eq!((loads.len(), gap(loads.values().copied())), (5, 1), "{loads:?}");
    let led = loads.keys().map(|node| leaders.iter().filter(|it| *it == node).count());
    assert_eq!(gap(led), 1, "{leaders:?}");
    let first = &cluster.schedule().operations[0];
    assert_eq!((&first.kind, first.state), (&OperationKind::Rebalance, OperationState::Done));
    assert_eq!(first.done, 9, "no replica moves without need");
}

#[test]
fn a_larger_cluster_makes_more_moves_at_once_unless_the_limit_is_set() {
    for (nodes, scales_moves, expected) in [(6, true, 6), (12, true, 12), (12, false, 4)] {
        let names = Vec::from_iter((0..2 * nodes).map(|it| format!("a{it}")));
        let mut cluster = Cluster::new(&names[..nodes].join(" "), 1);
        cluster.world.settings.schedule.scales_moves = scales_moves;
        cluster.world.ask(PdRequest::CreateNamespace { spec: spec("more", 40, 3) });
        cluster.world.restart();
        cluster.run(STEADY_MS);
        cluster.settle();
        names[nodes..].iter().for_each(|name| cluster.start(name));
        cluster.stalled = true;
        cluster.run(STEADY_MS + 2_000);
        let moves = cluster.schedule().moves;
        let targets = BTreeSet::from_iter(moves.iter().map(|step| &step.add[0].node));
        assert_eq!((moves.len(), targets.len()), (expected, expected), "{moves:?}");
        cluster.stalled = false;
        cluster.settle();
        assert!(gap(cluster.loads().into_values()) <= 1, "{:?}", cluster.loads());
    }
}

#[test]
fn a_drained_node_is_emptied_gets_nothing_new_and_can_be_removed() {
    let mut cluster = Cluster::new("a1 a2 a3 a4", 2);
    let records = cluster.world.records.clone();
    cluster.world.ask(PdRequest::Schedule { request: drain("a1"), dry_run: true });
    assert_eq!(cluster.world.records, records, "a dry run");
    let (plan, again) = (cluster.request(drain("a1")), cluster.request(drain("a1")));
    assert_eq!((plan.changed, again.changed, again.operation), (true, false, plan.operation));
    let reason = cluster.try_request(drain("a2")).unwrap_err();
    assert!(reason.contains("cannot be drained") && reason.contains("add a node"), "{reason}");
    cluster.settle();
    assert_eq!(cluster.state_of(&plan), OperationState::Done);
    cluster.world.ask(PdRequest::CreateNamespace { spec: spec("more", 4, 3) });
    cluster.run(10_000);
    assert_eq!(cluster.loads(), [("a2", 12), ("a3", 12), ("a4", 12)].into());
    assert!(!cluster.request(drain("a1")).changed);
    cluster.kill("a1");
    cluster.run(SILENCE_MS + 500);
    assert_eq!(cluster.world.ask(PdRequest::RemoveNode { name: "a1".into() }), PdResponse::Done);
    assert!(cluster.map().placement.drained.is_empty());
}

#[test]
fn a_cancelled_operation_is_rolled_back() {
    for request in [drain("a1"), alter(Some(5), None, None)] {
        let mut cluster = Cluster::new("a1 a2 a3 a4 a5 a6", 3);
        let (voters, namespaces) = (cluster.voters(), cluster.map().namespaces.clone());
        cluster.stalled = true;
        let plan = cluster.request(request);
        cluster.run(2_000);
        assert_eq!(cluster.schedule().moves.len(), 4);
        let cancel = ScheduleRequest::Cancel { operation: plan.operation.unwrap() };
        assert!(cluster.request(cancel.clone()).changed && !cluster.request(cancel).changed);
        cluster.settle();
        assert_eq!(cluster.state_of(&plan), OperationState::Cancelled);
        assert_eq!((cluster.voters(), &cluster.map().namespaces), (voters, &namespaces));
        assert!(cluster.map().groups.iter().all(|group| group.former.is_empty()));
    }
}

#[test]
fn a_move_whose_target_dies_is_rolled_back_and_made_to_another_node() {
    let mut cluster = Cluster::new("a1 a2 a3", 4);
    cluster.request(ScheduleRequest::SetPaused { paused: true });
    ["a4", "a5"].into_iter().for_each(|name| cluster.start(name));
    cluster.stalled = true;
    cluster.request(drain("a1"));
    cluster.run(2_000);
    cluster.kill("a4");
    cluster.stalled = false;
    cluster.run(ABANDON_AFTER_MS);
    cluster.settle();
    assert_eq!(cluster.loads(), [("a2", 8), ("a3", 8), ("a5", 8)].into());
}

#[test]
fn a_dead_node_is_replaced_after_the_set_time_unless_moves_are_paused() {
    let mut cluster = Cluster::new("a1 a2 a3 a4", 5);
    cluster.kill("a4");
    cluster.run(15_000);
    assert_eq!(cluster.loads()["a4"], 6);
    cluster.request(ScheduleRequest::SetPaused { paused: true });
    cluster.run(30_000);
    assert_eq!(cluster.loads()["a4"], 6);
    cluster.request(ScheduleRequest::SetPaused { paused: false });
    cluster.settle();
    assert_eq!(cluster.loads(), [("a1", 8), ("a2", 8), ("a3", 8)].into());
}

#[test]
fn what_would_break_the_spread_or_needs_a_lost_quorum_is_refused_or_waits() {
    let mut cluster = Cluster::new("a1 a2 b1 b2 c1", 6);
    for (request, words) in [
        (drain("c1"), "would hold a majority"),
        (drain("z9"), "no node `z9`"),
        (alter(Some(4), None, None), "use 1, 3 or 5"),
        (alter(None, Some("a z"), None), "no datacenter `z`"),
        (alter(None, Some("a"), None), "add a node"),
        (alter(None, Some("a b"), Some("c")), "not among the allowed"),
        (ScheduleRequest::Cancel { operation: 99 }, "no operation 99"),
    ] {
        let records = cluster.world.records.clone();
        let reason = cluster.try_request(request).unwrap_err();
        assert!(reason.contains(words), "{reason}");
        assert_eq!(cluster.world.records, records);
    }
    cluster.kill("c1");
    cluster.run(25_000);
    let schedule = cluster.schedule();
    let waiting = schedule.active().next().unwrap();
    assert_eq!(waiting.kind, OperationKind::Replace { node: "c1".into() });
    assert!(waiting.detail.contains("would hold a majority"), "{waiting:?}");
    ["b1", "b2"].into_iter().for_each(|name| cluster.kill(name));
    cluster.run(SILENCE_MS + 500);
    assert!(cluster.try_request(drain("a1")).unwrap_err().contains("needs a majority"));
    ["b1", "b2", "c2"].into_iter().for_each(|name| cluster.start(name));
    cluster.settle();
    assert_eq!(cluster.loads()["c2"], 8);
}

#[test]
fn a_namespace_changes_its_replica_count_datacenters_and_leaders() {
    let mut cluster = Cluster::new("a1 a2 a3 b1 b2 c1", 7);
    for replicas in [5, 1, 3] {
        cluster.request(alter(Some(replicas), None, Some("b")));
        cluster.settle();
        assert!(cluster.voters().iter().all(|voters| voters.len() == usize::from(replicas)));
        assert!(cluster.leader_nodes().iter().all(|node| datacenter(node) == "b"));
        assert!(!cluster.request(alter(Some(replicas), None, None)).changed);
    }
    cluster.spread = false;
    cluster.request(alter(None, Some("a"), Some("")));
    cluster.settle();
    assert_eq!(cluster.loads(), [("a1", 8), ("a2", 8), ("a3", 8)].into());
    assert_eq!(cluster.world.state.status().problems, [""; 0]);
    let (recovered, _) = recover::recovered(&cluster.map(), &cluster.world.settings).unwrap();
    assert_eq!(recovered.schedule.rules, cluster.map().placement);
    cluster.request(alter(None, Some(""), None));
    cluster.settle();
    assert_eq!(cluster.loads()["c1"], 8);
}

#[test]
fn a_leader_that_an_operator_chose_stays_until_it_is_released() {
    let mut cluster = Cluster::new("a1 a2 a3", 8);
    let transfer = |group, node: Option<&str>| ScheduleRequest::TransferLeader {
        group: GroupId(group),
        node: node.map(String::from),
    };
    for group in 1..=8 {
        let plan = cluster.request(transfer(group, Some("a2")));
        cluster.settle();
        assert_eq!(cluster.state_of(&plan), OperationState::Done);
    }
    assert_eq!(cluster.leader_nodes(), ["a2"; 8]);
    assert!(!cluster.request(transfer(1, Some("a2"))).changed);
    assert!(cluster.try_request(transfer(9, Some("a2"))).unwrap_err().contains("no group 9"));
    (1..=8).for_each(|group| assert!(cluster.request(transfer(group, None)).changed));
    cluster.settle();
    assert!(cluster.leader_nodes().iter().filter(|node| **node == "a2").count() <= 3);
}

#[test]
fn a_wiped_node_returns_with_new_replicas_only_beside_a_majority() {
    let mut cluster = Cluster::new("a1 a2 a3", 9);
    let refusal = |cluster: &mut Cluster| match cluster.start_on("a3", 0) {
        PdResponse::Taken { reason, .. } => reason,
        other => panic!("{other:?}"),
    };
    assert!(refusal(&mut cluster).contains("stop the process with the old directory"));
    ["a2", "a3"].into_iter().for_each(|name| cluster.kill(name));
    cluster.run(SILENCE_MS + 500);
    assert!(refusal(&mut cluster).contains("without a leader and a majority"));
    cluster.start("a2");
    cluster.run(3_000);
    let next = ReplicaId(cluster.world.state.durable.counters.replica);
    assert!(matches!(cluster.start_on("a3", 0), PdResponse::Registered { .. }));
    cluster.world.restart();
    cluster.settle();
    let voters = cluster.groups.values().flat_map(|raft| &raft.voters);
    assert_eq!(voters.filter(|it| it.node == "a3" && it.id >= next).count(), 8);
    let rebuild = cluster.schedule().operations.remove(0);
    assert_eq!((rebuild.kind, rebuild.done), (OperationKind::Rebuild { node: "a3".into() }, 8));
}

#[test]
fn a_wiped_node_without_data_keeps_its_leaders_and_is_no_part_of_a_quorum() {
    let mut cluster = Cluster::new("a1 a2 a3", 9);
    cluster.kill("a3");
    cluster.run(SILENCE_MS + 500);
    cluster.stalled = true;
    assert!(matches!(cluster.start_on("a3", 0), PdResponse::Registered { .. }));
    cluster.start("a4");
    cluster.run(3_000);
    let led = |cluster: &Cluster| cluster.leader_nodes().iter().filter(|it| **it == "a1").count();
    let before = led(&cluster);
    cluster.request(drain("a1"));
    cluster.run(10_000);
    assert!(before > 0 && led(&cluster) == before, "a transfer would start the snapshots over");
    cluster.kill("a1");
    cluster.run(SILENCE_MS + 5_000);
    let problems = cluster.world.state.status().cluster.problems.join("\n");
    assert!(problems.contains("1 of 3 replicas are up: start a1;"), "{problems}");
}

#[test]
fn nothing_is_scheduled_or_stored_at_format_level_1() {
    let mut cluster = Cluster::new("a1 a2 a3", 10);
    cluster.start("a4");
    // A node that is down holds the level back.
    cluster.kill("a1");
    let mut durable = Durable::load(&cluster.world.records).unwrap();
    (durable.meta.format, durable.schedule) = (1, Default::default());
    cluster.world.records.clear();
    store(&mut cluster.world.records, &Durable::default().changes(&durable));
    cluster.world.restart();
    cluster.run(60_000);
    assert!(cluster.try_request(drain("a2")).unwrap_err().contains("format level 2"));
    assert!(matches!(cluster.start_on("a1", 0), PdResponse::Taken { may_pass: false, .. }));
    assert!(cluster.schedule().is_default() && !cluster.world.records.contains_key("schedule"));
}

#[test]
fn a_database_that_cannot_be_created_is_reported_and_holds_back_default() {
    let mut settings = settings(2, 1);
    (settings.bootstrap.partitions, settings.bootstrap.databases) = (1_020, 16);
    let mut world = World::new(settings);
    world.register("n1", "e1");
    world.ask(PdRequest::CreateNamespace { spec: spec("large", 1_024, 1) });
    world.register("n2", "e1");
    assert_eq!(world.state.map().namespaces.len(), 1);
    let problem = &world.state.status().problems[0];
    assert!(problem.contains("database 5: a cluster can have at most"), "{problem}");
}

/// One random action of an operator, or an accident.
fn disturb(cluster: &mut Cluster, nodes: &[&str]) {
    let node = nodes[cluster.below(nodes.len())];
    let request = match cluster.below(12) {
        0 | 1 if !cluster.up.contains_key(node) => return cluster.start(node),
        2 => return cluster.kill(node),
        3 => return cluster.world.restart(),
        4 => return cluster.stalled = cluster.below(2) == 0,
        5 | 6 => drain(node),
        7 => ScheduleRequest::Undrain { node: node.into() },
        8 => {
            let leader = ["", datacenter(node)][cluster.below(2)];
            alter(Some([1, 3, 3, 5][cluster.below(4)]), None, Some(leader))
        }
        9 => ScheduleRequest::SetPaused { paused: cluster.below(3) == 0 },
        _ => match cluster.schedule().active().last() {
            Some(operation) => ScheduleRequest::Cancel { operation: operation.id },
            None => return,
        },
    };
    if cluster.try_request(request.clone()).is_ok() {
        assert!(!cluster.request(request).changed, "a request is safe to repeat");
    }
}

#[test]
fn quorum_and_spread_hold_through_random_operations_deaths_and_pd_failovers() {
    let seeds = std::env::var("FLOTILLA_SCHEDULE_SEEDS").map_or(40, |text| text.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        let (first, later) = [
            ("a1 a2 a3", "a4 a5 a6"),
            ("a1 a2 b1", "a3 b2 b3"),
            ("a1 b1 c1", "a2 b2 c2 a3"),
            ("a1 b1 c1 d1", "a2 b2 c2"),
        ][seed as usize % 4];
        let nodes: Vec<&str> = first.split(' ').chain(later.split(' ')).collect();
        let mut cluster = Cluster::new(first, seed);
        later.split(' ').take(2).for_each(|name| cluster.start(name));
        for _ in 0..60 {
            disturb(&mut cluster, &nodes);
            let ms = [0, 250, 500, 1_000, 2_000, 12_000][cluster.below(6)];
            cluster.run(ms);
            let stored = Durable::load(&cluster.world.records).unwrap();
            assert_eq!(stored, *cluster.world.state.durable);
        }
        cluster.stalled = false;
        nodes.iter().for_each(|name| cluster.start(name));
        for node in &nodes {
            cluster.request(ScheduleRequest::Undrain { node: (*node).into() });
        }
        cluster.request(ScheduleRequest::SetPaused { paused: false });
        cluster.run(5_000);
        cluster.settle();
        let (map, loads) = (cluster.map(), cluster.loads());
        let replicas = usize::from(map.namespaces[0].spec.replicas);
        assert!(cluster.voters().iter().all(|voters| voters.len() == replicas));
        assert!(map.groups.iter().all(|group| group.former.is_empty()));
        for name in ["a", "b"].into_iter().filter(|name| first.contains(name)) {
            let here = nodes.iter().filter(|node| datacenter(node) == name);
            assert!(gap(here.map(|node| loads.get(node).copied().unwrap_or(0))) <= 1, "{loads:?}");
        }
    }
}

#[test]
fn the_drain_of_a_dead_node_shows_the_progress_of_its_copies() {
    let mut cluster = Cluster::new("a1 a2 a3 a4", 1);
    (cluster.stalled, cluster.index) = (true, 700);
    cluster.kill("a1");
    cluster.run(SILENCE_MS + 2_000);
    cluster.request(drain("a1"));
    cluster.run(8_000);
    let (progress, schedule) = ("entry 0 of 700, ETA unknown", cluster.schedule());
    assert!(schedule.active().any(|it| it.detail.contains(progress)), "{schedule:?}");
    assert!(cluster.world.state.health().notices.concat().contains(progress));
    cluster.stalled = false;
    cluster.settle();
    assert!(cluster.schedule().operations.iter().all(|it| !it.detail.contains("ETA")));
}
