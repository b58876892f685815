//! Nodes whose disks fill up: moves, leaders, rebuilds in place, and what the status advises.

use super::model::Disk;
use super::*;
use flotilla_topology::api::GroupLoad;

const GIB: u64 = 1 << 30;
const RESERVE: u64 = 2 * GIB;

impl Cluster {
    /// Eight groups of 10 GiB, on nodes with disks of 1,000 GiB.
    fn with_disks(nodes: &str, seed: u64) -> Cluster {
        let mut cluster = Cluster::new(nodes, seed);
        cluster.resize([10; 8]);
        nodes.split(' ').for_each(|node| cluster.give_disk(node, 1_000 * GIB));
        cluster.run(3_000);
        cluster.settle();
        cluster
    }

    fn resize(&mut self, sizes: [u64; 8]) {
        let groups = self.groups.keys().zip(sizes);
        self.figures = groups.map(|(id, n)| (*id, GroupLoad::new(*id, n * GIB, 0))).collect();
    }

    fn give_disk(&mut self, node: &str, total: u64) {
        self.disks.insert(node.to_owned(), Disk { total, other: 0, reserve: RESERVE });
    }

    /// Shrinks a node's disk until this much is free.
    fn leave_free(&mut self, node: &str, bytes: u64) {
        self.give_disk(node, self.stored(node) + bytes);
    }

    /// Fills a node's disk, so that all its replicas stop and the others go on.
    fn stop_replicas(&mut self, node: &str) {
        self.leave_free(node, RESERVE / 4);
        self.run(5_000);
        for (id, raft) in &self.groups {
            let here = raft.voters.iter().filter(|it| it.node == node);
            self.stale.extend(here.map(|it| (it.id, self.figures[id].bytes)));
        }
        self.index += 1;
        self.run(1_000);
    }

    fn problems(&self) -> Vec<String> {
        self.world.state.status().cluster.problems
    }

    #[track_caller]
    fn only_problem(&self) -> String {
        let problems = self.problems();
        assert_eq!(problems.len(), 1, "{problems:#?}");
        problems.concat()
    }

    fn issued(&self) -> u64 {
        self.world.state.durable.counters.replica
    }

    /// No replica is created for a minute, nor by the next PD leader.
    #[track_caller]
    fn assert_nothing_moves(&mut self) {
        let before = self.issued();
        self.run(30_000);
        self.world.restart();
        self.run(30_000);
        assert_eq!(self.issued(), before, "{:#?}", self.schedule());
    }
}

#[track_caller]
fn assert_says(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "no {part:?} in: {text}"));
}

#[test]
fn one_replica_leaves_a_node_before_it_reaches_its_reserve_and_does_not_return() {
    for seed in 0..3 {
        let mut cluster = Cluster::with_disks("a1 a2 a3 a4", seed);
        cluster.leave_free("a1", RESERVE + 8 * GIB);
        cluster.assert_nothing_moves();

        cluster.leave_free("a1", RESERVE + 4 * GIB);
        cluster.deletion_ms = 5_000;
        cluster.run(3_000);
        assert_eq!(cluster.problems(), [""; 0]);
        cluster.run(30_000);
        assert_eq!(cluster.stored("a1"), 50 * GIB, "seed {seed}");
        let kind = OperationKind::FreeSpace { node: "a1".into() };
        let operations = cluster.schedule().operations;
        assert!(operations.iter().any(|it| it.kind == kind && it.done == 1), "{operations:?}");
        cluster.assert_nothing_moves();
    }
}

#[test]
fn no_replica_moves_to_a_node_that_it_would_make_short_or_against_the_spread_rule() {
    let mut tight = Cluster::with_disks("a1 a2 a3 a4", 1);
    ["a2", "a3", "a4"].into_iter().for_each(|node| tight.leave_free(node, RESERVE + 16 * GIB));
    let spread = Cluster::with_disks("a1 b1 b2 c1", 1);
    for mut cluster in [tight, spread] {
        cluster.leave_free("a1", RESERVE + GIB);
        cluster.assert_nothing_moves();
        assert!(cluster.schedule().is_idle());
        let notices = cluster.world.state.health().notices.concat();
        assert_says(
            &notices,
            &["node `a1` is close to its disk reserve", "no other node can take"],
        );
    }
}

#[test]
fn a_node_below_its_reserve_waits_for_moves_unless_they_are_paused() {
    let mut cluster = Cluster::with_disks("a1 a2 a3 a4", 2);
    cluster.request(ScheduleRequest::SetPaused { paused: true });
    cluster.leave_free("a1", RESERVE - GIB / 2);
    cluster.assert_nothing_moves();
    assert_says(&cluster.only_problem(), &["run `flotilla operations resume`"]);

    cluster.stalled = true;
    cluster.request(ScheduleRequest::SetPaused { paused: false });
    for _ in 0..10 {
        let problem = cluster.only_problem();
        assert_says(&problem, &["`a1` refuses writes", "has 1.5 GiB free", "wait for PD to move"]);
        assert!(!problem.contains("delete"), "{problem}");
        cluster.tick();
    }
    cluster.stalled = false;
    cluster.settle();
    cluster.tick();
    assert_eq!((cluster.problems(), cluster.stored("a1")), (vec![], 50 * GIB));
}

#[test]
fn leaders_avoid_a_node_below_its_reserve_and_return_only_after_a_while() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 3);
    let before: Vec<String> = cluster.leader_nodes().into_iter().map(String::from).collect();
    cluster.leave_free("a1", RESERVE - 1);
    cluster.run(5_000);
    assert!(!cluster.leader_nodes().contains(&"a1"));
    for free in [RESERVE, RESERVE - 1, RESERVE] {
        cluster.leave_free("a1", free);
        cluster.run(5_000);
        assert!(cluster.map().groups.iter().all(|it| it.preferred_leader != "a1"));
    }
    cluster.run(10_000);
    assert_eq!(cluster.leader_nodes(), before);

    // If no voter has room, one that can still append is better than one that cannot.
    ["a1", "a2"].into_iter().for_each(|node| cluster.leave_free(node, RESERVE / 4));
    cluster.leave_free("a3", RESERVE - 1);
    cluster.run(8_000);
    assert_eq!(cluster.leader_nodes(), ["a3"; 8]);
}

#[test]
fn a_drain_waits_for_a_node_below_its_reserve_even_with_empty_groups() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 4);
    cluster.resize([0; 8]);
    cluster.give_disk("a4", RESERVE - 1);
    cluster.start("a4");
    cluster.run(2_000);
    let plan = cluster.request(drain("a1"));
    assert_says(&plan.lines.concat(), &["group 1 has to wait", "needs 0.0 MiB on node `a4`"]);
    cluster.assert_nothing_moves();
    assert!(cluster.schedule().active().any(|it| it.detail.contains("`a4`, whose disk is nearly")));
    cluster.give_disk("a4", 100 * GIB);
    cluster.settle();
    assert_eq!(cluster.state_of(&plan), OperationState::Done);
}

#[test]
fn stopped_replicas_that_fit_only_together_are_rebuilt_once_after_the_advised_deletion() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 5);
    let before = cluster.issued();
    cluster.stop_replicas("a3");
    cluster.assert_nothing_moves();
    let problem = cluster.only_problem();
    assert_says(
        &problem,
        &["replicas of 8 groups", "have stopped", "delete about 21.9 GiB", "`default`"],
    );
    assert_eq!(cluster.world.state.health().unready_replicas.len(), 8);
    assert_eq!(cluster.world.state.under_replicated(), 8);

    // That deletes 24 GiB. No single group frees the 1.5 GiB that are missing.
    cluster.resize([7; 8]);
    cluster.run(15_000);
    assert_eq!(cluster.issued(), before + 8);
    assert_eq!((cluster.problems(), cluster.stored("a3")), (vec![], 56 * GIB));
    cluster.assert_nothing_moves();
}

#[test]
fn attempts_at_a_snapshot_do_not_postpone_a_rebuild_for_ever() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 14);
    let before = cluster.issued();
    cluster.stop_replicas("a3");
    cluster.resize([1; 8]);
    for is_receiving in [false, true, false, true, false] {
        cluster.receives_snapshots = is_receiving;
        cluster.run(4_000);
    }
    assert_eq!(cluster.issued(), before + 8);
}

#[test]
fn only_the_stopped_replicas_that_would_shrink_are_rebuilt() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 6);
    let before = cluster.issued();
    cluster.stop_replicas("a3");
    cluster.resize([0, 10, 10, 10, 10, 10, 10, 11]);
    cluster.run(1_000);
    assert_says(&cluster.only_problem(), &["wait for PD to rebuild them"]);
    cluster.stalled = true;
    cluster.run(40_000);
    assert_eq!(cluster.issued(), before + 1);
    assert_eq!(cluster.map().groups[0].former.len(), 1);
}

#[test]
fn a_stopped_replica_is_kept_while_its_group_needs_it_or_moves_are_paused() {
    let harms: [fn(&mut Cluster); 3] = [
        |cluster| cluster.kill("a2"),
        |cluster| cluster.stop_replicas("a2"),
        |cluster| drop(cluster.request(ScheduleRequest::SetPaused { paused: true })),
    ];
    for harm in harms {
        let mut cluster = Cluster::with_disks("a1 a2 a3", 7);
        cluster.stop_replicas("a3");
        harm(&mut cluster);
        cluster.resize([1; 8]);
        cluster.assert_nothing_moves();
    }
}

#[test]
fn groups_that_need_a_stopped_replica_get_a_remedy_that_needs_no_commit() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 7);
    cluster.stop_replicas("a3");
    cluster.kill("a2");
    cluster.run(SILENCE_MS + 2_000);
    let problems = cluster.problems().concat();
    assert_says(&problems, &["not even deletes: start `a2`, or make room for about"]);
    assert!(!problems.contains("delete about") && !problems.contains("wait for"), "{problems}");
}

#[test]
fn no_election_is_promised_to_a_group_that_needs_a_stopped_replica() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 7);
    cluster.stop_replicas("a3");
    cluster.kill("a2");
    cluster.is_leaderless = true;
    cluster.run(SILENCE_MS + 2_000);
    let problems = cluster.problems().concat();
    assert_says(&problems, &["2 of 3 replicas are up: follow the remedy for the full disk"]);
    assert!(!problems.contains("should elect"), "{problems}");
}

#[test]
fn a_node_whose_ballast_is_gone_is_to_be_restarted_first() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 14);
    cluster.leave_free("a2", 0);
    cluster.run(1_000);
    assert_says(&cluster.only_problem(), &["first stop what fills that disk and restart the node"]);
}

#[test]
fn a_node_at_an_exhausted_quota_is_not_to_be_restarted() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 14);
    cluster.has_quotas = true;
    cluster.leave_free("a2", 0);
    cluster.run(1_000);
    let problem = cluster.only_problem();
    assert_says(&problem, &["free within its quota", "first raise the quota"]);
    assert!(!problem.contains("restart"), "{problem}");
}

#[test]
fn a_stopped_replica_is_not_given_up_just_after_another_voter_has_died() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 8);
    cluster.stop_replicas("a3");
    cluster.run(15_000);
    cluster.kill("a2");
    cluster.run(1_750);
    cluster.resize([1; 8]);
    cluster.assert_nothing_moves();
}

#[test]
fn stopped_replicas_move_if_another_node_has_room() {
    let mut cluster = Cluster::with_disks("a1 a2 a3 a4", 9);
    cluster.stalled = true;
    cluster.stop_replicas("a3");
    cluster.resize([1; 8]);
    cluster.run(30_000);
    assert_says(&cluster.only_problem(), &["wait for PD to move"]);
    let map = cluster.map();
    let on_a3 =
        |it: &GroupInfo| it.replicas.iter().chain(&it.former).filter(|it| it.node == "a3").count();
    assert!(map.groups.iter().all(|group| on_a3(group) <= 1), "{:?}", map.groups);
}

#[test]
fn a_voter_that_was_deleted_for_a_rebuild_never_runs_again() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 10);
    cluster.stop_replicas("a3");
    cluster.stalled = true;
    cluster.resize([1; 8]);
    cluster.run(15_000);
    assert!(cluster.map().groups.iter().all(|group| group.former.len() == 1));
    cluster.give_disk("a4", 1_000 * GIB);
    cluster.start("a4");
    cluster.request(drain("a3"));
    cluster.run(10_000);
    for group in &cluster.map().groups {
        let here = group.replicas.iter().chain(&group.former).filter(|it| it.node == "a3");
        assert!(here.map(|it| it.id).max().is_some_and(|id| !cluster.stale.contains_key(&id)));
    }
    assert!(!cluster.schedule().moves.is_empty());
    cluster.stalled = false;
    cluster.settle();
    assert_eq!([cluster.stored("a3"), cluster.stored("a4")], [0, 8 * GIB]);
}

#[test]
fn the_remedy_depends_on_what_fills_the_disk() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 11);
    let mut problem = |total: u64, other: u64, reserve: u64| {
        cluster.disks.insert("a1".into(), Disk { total: total * GIB, other: other * GIB, reserve });
        cluster.run(1_000);
        cluster.only_problem()
    };
    let own = problem(91, 10, RESERVE);
    let figures = "`/data/a1 'x' <b>` has 1.0 GiB free, with a reserve of 2.0 GiB";
    assert_says(&own, &[figures, "delete about 9.", "or drop a namespace"]);
    assert_eq!(
        crate::state::summary(&own),
        "node `a1` refuses writes because its disk is nearly full"
    );
    let others = problem(281, 200, RESERVE);
    assert_says(&others, &["of the 200.0 GiB that other files take on that disk, or delete about"]);
    assert!(!own.contains("other files"), "{own}");
    assert_says(&problem(91, 10, 100 * GIB), &["lower `limits.disk_reserve`"]);
    assert_eq!(cluster.world.state.status().facts.disks["a2"].stored_bytes, 80 * GIB);
}

#[test]
fn a_full_node_and_a_dead_one_refuse_data_until_either_is_repaired() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 12);
    cluster.leave_free("a2", RESERVE - 1);
    cluster.run(1_000);
    assert!(!cluster.only_problem().contains("no node can add data"));
    cluster.kill("a3");
    cluster.run(SILENCE_MS + 2_000);
    let parts = ["no node can add data to 8 groups", "delete about", "starting `a3` also"];
    assert_says(&cluster.problems().concat(), &parts);
    cluster.start("a3");
    cluster.run(5_000);
    assert!(!cluster.only_problem().contains("no node can add data"));
}

#[test]
fn nodes_that_died_of_full_disks_are_to_be_started_and_not_given_up() {
    let mut cluster = Cluster::with_disks("a1 a2 a3", 13);
    cluster.leave_free("a2", 0);
    cluster.run(1_000);
    ["a2", "a3"].into_iter().for_each(|node| cluster.kill(node));
    cluster.run(SILENCE_MS + 2_000);
    let problems = cluster.problems();
    assert_says(&problems[0], &["`a2`", "nearly full", "had 0.0 MiB free", "nothing is lost"]);
    assert!(problems[0].contains("member replace a2") && problems[1].contains("member replace a3"));
    assert_says(&problems[2], &["has no leader", "free disk space on a2, and start a"]);
    assert!(!problems.concat().contains("force-recover"), "{problems:#?}");

    cluster.world.restart();
    cluster.run(SILENCE_MS + 2_000);
    let problems = cluster.problems().concat();
    assert!(
        problems.contains("nothing is lost") && !problems.contains("force-recover"),
        "{problems}"
    );
}
