//! Operations in a cluster whose nodes report sizes, loads and disk space.

use super::*;
use flotilla_topology::api::{GroupLoad, StorageReport};

const GIB: u64 = 1 << 30;

impl Cluster {
    /// Three nodes whose groups have these sizes in GiB.
    fn with_sizes(sizes: [u64; 8], seed: u64) -> Cluster {
        let mut cluster = Cluster::new("a1 a2 a3", seed);
        let groups = cluster.groups.keys().zip(sizes);
        cluster.figures = groups.map(|(id, n)| (*id, GroupLoad::new(*id, n * GIB, 0))).collect();
        cluster.tick();
        cluster
    }

    /// The replicas that the map gives a node.
    fn placed_on(&self, node: &str) -> usize {
        let map = self.map();
        map.groups.iter().flat_map(|it| &it.replicas).filter(|it| it.node == node).count()
    }

    fn notices(&self) -> String {
        self.world.state.health().notices.join("\n")
    }

    fn assert_at_rest_across_a_restart(&mut self) {
        let operations = self.schedule().operations;
        self.run(STEADY_MS);
        self.world.restart();
        self.run(3 * STEADY_MS);
        assert_eq!(self.schedule().operations, operations);
    }
}

#[test]
fn bytes_even_out_and_stay_so_across_changes_of_pd() {
    for seed in 0..4 {
        let mut cluster = Cluster::with_sizes([16, 13, 10, 8, 6, 4, 2, 1], seed);
        ["a4", "a5"].into_iter().for_each(|name| cluster.start(name));
        cluster.run(STEADY_MS + 500 * (1 + seed));
        cluster.world.restart();
        cluster.settle();
        let mut stored = Vec::from_iter(cluster.up.keys().map(|node| cluster.stored(node)));
        stored.sort_unstable();
        assert!(stored[4] * 5 <= stored[0] * 6, "seed {seed}: {stored:?}");
        assert_eq!(cluster.world.state.status().facts.groups[0].bytes / GIB, 16);
        cluster.assert_at_rest_across_a_restart();
    }
}

#[test]
fn busy_groups_get_different_leaders() {
    let mut cluster = Cluster::with_sizes([1; 8], 1);
    let leaders = cluster.leader_nodes();
    let busy = Vec::from_iter((0..8).filter(|n| leaders[*n] == "a1"));
    for (n, load) in cluster.figures.values_mut().enumerate() {
        load.commands_per_second = if busy.contains(&n) { 50_000 } else { 0 };
    }
    cluster.run(3_000);
    cluster.settle();
    let leaders = cluster.leader_nodes();
    assert_eq!(BTreeSet::from_iter(busy.iter().map(|n| leaders[*n])).len(), busy.len());
    cluster.assert_at_rest_across_a_restart();
}

#[test]
fn drains_and_repairs_wait_for_disk_space_and_say_so() {
    for is_drain in [true, false] {
        let mut cluster = Cluster::with_sizes([10; 8], 2);
        cluster.capacities.insert("a4".into(), 5 * GIB);
        cluster.start("a4");
        cluster.settle();
        assert!(cluster.notices().contains("rebalancing waits for disk space"));
        let output = if is_drain {
            cluster.request(drain("a1")).lines.join("\n")
        } else {
            cluster.kill("a1");
            cluster.run(25_000);
            cluster.notices()
        };
        assert!(output.contains("`a4`, whose disk has 5.0 GiB to spare"), "{output}");

        // A new PD counts the moves in flight too.
        cluster.stalled = true;
        cluster.capacities.insert("a4".into(), 29 * GIB);
        cluster.run(2_000);
        cluster.world.restart();
        cluster.run(25_000);
        assert_eq!(cluster.schedule().moves.len(), 2);
        cluster.stalled = false;
        cluster.run(15_000);
        assert_eq!(cluster.stored("a4"), 20 * GIB);
        assert!(cluster.schedule().active().any(|it| it.detail.contains("add disk space")));

        cluster.capacities.clear();
        cluster.settle();
        assert_eq!([cluster.stored("a1"), cluster.stored("a4")], [0, 80 * GIB]);
    }
}

#[test]
fn a_repair_that_fits_waits_neither_for_headroom_nor_for_the_garbage_of_other_replicas() {
    for (bloated, capacity) in [(vec![], 21), (vec!["a1", "a3"], 21), (vec!["a1", "a2", "a3"], 41)]
    {
        let mut cluster = Cluster::with_sizes([10, 10, 0, 0, 0, 0, 0, 0], 3);
        cluster.bloated = bloated;
        cluster.tick();
        cluster.kill("a1");
        cluster.run(25_000);
        cluster.capacities.insert("a4".into(), capacity * GIB);
        cluster.start("a4");
        cluster.settle();
        assert_eq!(cluster.stored("a4"), 20 * GIB, "{:?}", cluster.bloated);
    }
}

#[test]
fn member_replace_overrides_sizes_that_are_too_high() {
    let mut cluster = Cluster::with_sizes([10, 0, 0, 0, 0, 0, 0, 0], 4);
    cluster.bloated = vec!["a1", "a2", "a3"];
    cluster.kill("a1");
    cluster.run(25_000);
    cluster.capacities.insert("a4".into(), 15 * GIB);
    cluster.start("a4");
    cluster.run(15_000);
    assert!(cluster.notices().contains("run `flotilla member replace a1`"));
    let answer = cluster.world.ask(PdRequest::ReplaceNode { name: "a1".into(), dry_run: false });
    let PdResponse::LinkPlan { lines, done: true } = &answer else { panic!("{answer:?}") };
    assert!(lines.concat().contains("may fill a disk"), "{lines:?}");
    cluster.run(15_000);
    assert_eq!(cluster.stored("a4"), 10 * GIB);
}

#[test]
fn a_node_without_room_gets_empty_groups_only_if_they_need_it() {
    let mut cluster = Cluster::with_sizes([0; 8], 5);
    cluster.capacities.insert("a4".into(), 0);
    ["a4", "a5"].into_iter().for_each(|name| cluster.start(name));
    cluster.run(2 * STEADY_MS);
    cluster.settle();
    assert_eq!(cluster.placed_on("a4"), 0);
    assert!(cluster.notices().contains("rebalancing waits for disk space"));

    cluster.world.ask(PdRequest::CreateNamespace { spec: spec("three", 4, 3) });
    assert_eq!((cluster.map().groups.len(), cluster.placed_on("a4")), (12, 0));
    cluster.world.ask(PdRequest::CreateNamespace { spec: spec("five", 1, 5) });
    assert_eq!(cluster.placed_on("a4"), 1);
}

#[test]
fn a_node_that_rebuilds_a_replica_counts_once_in_the_figures_of_its_group() {
    let mut cluster = Cluster::with_sizes([10; 8], 6);
    cluster.figures.values_mut().for_each(|load| load.commands_per_second = 600);
    cluster.kill("a3");
    cluster.run(SILENCE_MS + 500);
    (cluster.stalled, cluster.bloated) = (true, vec!["a3"]);
    assert!(matches!(cluster.start_on("a3", 0), PdResponse::Registered { .. }));
    cluster.run(10_000);
    assert_eq!(cluster.map().groups[0].former.len(), 1);
    let load = cluster.world.state.status().facts.groups[0];
    assert_eq!((load.bytes / GIB, load.commands_per_second / 100), (10, 6));
}

#[test]
fn a_repair_passes_over_a_node_whose_directory_is_doubtful() {
    for doubtful in ["a2", "a3"] {
        let mut cluster = Cluster::new("a1 a2 a3 a4 a5", 7);
        let before = ["a1", doubtful].map(|node| cluster.placed_on(node));
        cluster.kill("a1");
        cluster.run(SILENCE_MS + 500);
        let report = StorageReport { doubtful: true, ..StorageReport::default() };
        let answer =
            cluster.world.ask_as(1, PdRequest::NodeStorage { name: doubtful.into(), report });
        assert!(format!("{answer:?}").contains("Undecided"), "{answer:?}");
        cluster.run(30_000);
        assert!(cluster.placed_on("a1") < before[0], "groups with a majority are repaired");
        assert_eq!(cluster.placed_on(doubtful), before[1]);
    }
}
