//! Clusters grow, shrink and repair themselves while they serve.
//!
//! `FLOTILLA_SCALING_GROUPS` sets the number of groups (16).

use crate::harness::{Demo, TIMEOUT, binary, busy, eventually, light, output_text};
use flotilla_chaos::checkers::{acked_survives, linearizable};
use flotilla_chaos::workload::{Config, Load, Ran};
use flotilla_topology::api::OperationKind;
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const KEYS: usize = 200;
/// How long a command may wait for its operation.
const TIMEOUT_FLAG: [&str; 2] = ["--timeout", "120s"];

impl Demo {
    /// The replicas on each node of a cluster that has any.
    fn replica_counts(&self, cluster: &str) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for group in self.status_of(cluster).map.groups {
            for replica in group.replicas.into_iter().chain(group.former) {
                *counts.entry(replica.node).or_default() += 1;
            }
        }
        counts
    }

    /// Runs a command that waits for an operation, and returns whether it changed anything.
    fn operate(&self, words: &[&str]) -> bool {
        let report = self.does(&[words, &TIMEOUT_FLAG, &["--json"]].concat());
        serde_json::from_str::<Json>(&report).unwrap()["changed"].as_bool().unwrap()
    }

    fn await_operations(&self) -> String {
        self.does(&[&["operations", "--wait"][..], &TIMEOUT_FLAG].concat())
    }

    fn write_keys(&self, cluster: &str, value: &str) {
        let mut redis = self.redis(cluster, 0);
        (0..KEYS).for_each(|n| redis.becomes(&["SET", &format!("key:{n}"), value], "OK"));
    }

    fn expect_keys(&self, cluster: &str, node: usize, value: &str) {
        let mut redis = self.redis(cluster, node);
        (0..KEYS).for_each(|n| redis.becomes(&["GET", &format!("key:{n}")], value));
    }

    /// Waits until a node has deleted the data of this many replicas.
    fn await_deletions(&self, node: &str, count: usize) {
        eventually("the node deletes its replicas", || {
            let log = self.log(node);
            (log.matches("dropping its data").count() >= count).then_some(()).ok_or(log)
        });
    }
}

fn assert_even(counts: &BTreeMap<String, usize>, nodes: &[&str]) {
    assert_eq!(Vec::from_iter(counts.keys()), nodes);
    assert!(counts.values().max().unwrap() - counts.values().min().unwrap() <= 1, "{counts:?}");
}

fn addresses(demo: &Demo) -> Vec<String> {
    let nodes = demo.cluster("east")["nodes"].as_array().unwrap().clone();
    nodes.iter().map(|node| node["resp"].as_str().unwrap().to_owned()).collect()
}

/// Starts clients that record their history, at all nodes of east.
fn start_load(runtime: &Runtime, demo: &Demo) -> Load {
    let pause = Duration::from_millis(5);
    let config = Config { clients: 4, pause, ..Config::new(38, addresses(demo), "scale") };
    runtime.block_on(async { Load::start(config) })
}

/// The history is linearizable, and the nodes at `addresses` return every acknowledged write.
pub fn assert_nothing_lost(runtime: &Runtime, ran: Ran, addresses: &[String]) {
    let finals = runtime.block_on(ran.read_finals(addresses, TIMEOUT)).unwrap();
    let (history, counts) = (ran.history(), ran.counts);
    let report = linearizable::check(&history);
    println!("{counts:?}; {} operations on {} keys checked", report.operations, report.keys);
    assert_eq!(acked_survives::check(&history, &finals), []);
    assert_eq!((report.violations, report.undecided, ran.unexpected), (vec![], vec![], vec![]));
}

#[test]
fn a_node_is_added_and_another_one_is_drained_under_load_and_removed() {
    let _machine = busy();
    let demo = Demo::start(&["--datacenters", "east"]);
    demo.write_keys("east", "v");
    let refused = demo.tool(&["member", "drain", "east-n1"]);
    assert_eq!(refused.status.code(), Some(1), "{}", output_text(&refused));
    assert!(output_text(&refused).contains("add a node"), "{}", output_text(&refused));

    let runtime = Runtime::new().unwrap();
    let load = start_load(&runtime, &demo);
    assert!(runtime.block_on(load.more_writes(100, TIMEOUT)), "no writes before the drain");
    let mut add = std::process::Command::new(binary());
    add.args(["demo-ctl", "add-node", "east"]).env("FLOTILLA_STATE", &demo.state);
    let added = add.output().unwrap();
    assert!(added.status.success(), "{}", output_text(&added));
    assert!(demo.does(&["member", "drain", "east-n1", "--dry-run"]).contains("`east-n4` gets"));
    assert!(demo.operate(&["member", "drain", "east-n1"]));
    assert!(!demo.operate(&["member", "drain", "east-n1"]));
    assert_even(&demo.replica_counts("east"), &["east-n2", "east-n3", "east-n4"]);
    demo.await_deletions("east-n1", 4);
    demo.expect_keys("east", 0, "v");
    assert!(demo.operate(&["operations", "transfer-leader", "1", "east-n4"]));
    assert_eq!(demo.status_of("east").map.groups[0].leader.as_ref().unwrap().node, "east-n4");
    assert!(demo.does(&["operations"]).contains("drain node east-n1"));
    let heartbeats = || {
        let members = demo.status_of("east").health.unwrap().members;
        members.iter().find(|it| it.name == "east-n4").unwrap().heartbeats
    };
    let before = heartbeats();
    demo.await_operations();
    assert!(heartbeats() >= before + 2, "a status after the wait rests on new heartbeats");
    assert!(runtime.block_on(load.more_writes(100, TIMEOUT)), "no writes after the drain");
    let ran = runtime.block_on(load.stop());

    // The new replicas must be voters, or the groups would now have no majority.
    demo.ctl(&["kill", "east-n1"]);
    demo.ctl(&["kill", "east-n2"]);
    demo.expect_keys("east", 3, "v");
    assert_nothing_lost(&runtime, ran, &addresses(&demo)[2..]);
    demo.does_when_possible(&["member", "remove", "east-n1"]);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn no_acknowledged_write_is_lost_while_a_cluster_grows_drains_and_loses_a_node() {
    let _machine = busy();
    let groups = std::env::var("FLOTILLA_SCALING_GROUPS").unwrap_or_else(|_| "16".to_owned());
    let demo =
        Demo::start(&["--datacenters", "east", "--partitions", &groups, "--replace-after", "10s"]);
    let runtime = Runtime::new().unwrap();
    let load = start_load(&runtime, &demo);
    let began = Instant::now();
    let phase = |name: &str| {
        assert!(runtime.block_on(load.more_writes(100, TIMEOUT)), "no writes after: {name}");
        let (latency, counts) = (load.take_latency(), demo.replica_counts("east"));
        println!(
            "{:>5.1?} {name}: {} writes, longest pause {:.0?}, replicas {counts:?}",
            began.elapsed(),
            latency.writes,
            latency.silence
        );
        counts
    };
    let restart_pd_during = |is_it: fn(&OperationKind) -> bool| {
        eventually("replicas are being moved", || {
            let schedule = demo.status_of("east").schedule().unwrap().clone();
            let mut own = schedule.active().filter(|operation| is_it(&operation.kind));
            let moves = own.any(|it| schedule.moves.iter().any(|step| step.operation == it.id));
            moves.then_some(()).ok_or_else(|| format!("{schedule:?}"))
        });
        demo.ctl(&["kill", "east-pd"]);
        assert!(runtime.block_on(load.more_writes(100, TIMEOUT)), "no writes without PD");
        demo.ctl(&["restart", "east-pd"]);
    };
    phase("3 nodes");

    (0..2).for_each(|_| drop(demo.ctl(&["add-node", "east"])));
    restart_pd_during(|kind| *kind == OperationKind::Rebalance);
    demo.await_operations();
    assert_even(&phase("5 nodes"), &["east-n1", "east-n2", "east-n3", "east-n4", "east-n5"]);

    demo.does(&["member", "drain", "east-n1", "--no-wait"]);
    restart_pd_during(|kind| matches!(kind, OperationKind::Drain { .. }));
    demo.operate(&["member", "drain", "east-n1"]);
    demo.operate(&["member", "drain", "east-n2"]);
    assert_even(&phase("2 drained"), &["east-n3", "east-n4", "east-n5"]);

    demo.ctl(&["add-node", "east"]);
    demo.ctl(&["kill", "east-n4"]);
    eventually("the dead node is replaced", || {
        let counts = demo.replica_counts("east");
        (!counts.contains_key("east-n4")).then_some(()).ok_or_else(|| format!("{counts:?}"))
    });
    println!("{}", demo.await_operations());
    assert_even(&phase("1 lost"), &["east-n3", "east-n5", "east-n6"]);

    // Without the last of the first replicas, only moved ones can answer. The drained nodes must
    // find their leaders without PD.
    let ran = runtime.block_on(load.stop());
    ["east-pd", "east-n3"].into_iter().for_each(|name| drop(demo.ctl(&["kill", name])));
    assert_nothing_lost(&runtime, ran, &addresses(&demo)[..2]);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_paused_link_resumes_without_a_full_sync_after_its_groups_have_moved() {
    let _machine = light();
    let demo = Demo::start(&[]);
    demo.write_keys("east", "first");
    demo.expect_keys("west", 0, "first");
    demo.does(&["link", "pause", "west", "--cluster", "east"]);
    demo.write_keys("east", "second");
    for cluster in ["east", "west"] {
        demo.ctl(&["add-node", cluster]);
        demo.operate(&["member", "drain", &format!("{cluster}-n1"), "--cluster", cluster]);
    }
    demo.operate(&["operations", "transfer-leader", "1", "east-n4", "--cluster", "east"]);
    // A new syncer has nothing in memory, and must read the retained log.
    demo.ctl(&["kill", "east-syncer"]);
    demo.ctl(&["restart", "east-syncer"]);
    let syncs = |demo: &Demo| {
        let name = "flotilla_merge_sent_bytes_total";
        crate::harness::metric(&demo.cluster("east")["syncers"][0], name).iter().sum::<f64>()
    };
    demo.does(&["link", "resume", "west", "--cluster", "east"]);
    demo.expect_keys("west", 3, "second");
    assert_eq!(syncs(&demo), 0.0);
    demo.write_keys("west", "third");
    demo.expect_keys("east", 3, "third");
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_wiped_node_returns_and_a_namespace_changes_its_replicas_and_datacenters() {
    let _machine = light();
    let layout = ["--mode", "stretched", "--datacenters", "a,b,c", "--rtt", "2ms"];
    let demo = Demo::start(&layout);
    demo.write_keys("demo", "v");
    demo.ctl(&["kill", "c-n1"]);
    demo.ctl(&["wipe", "c-n1"]);
    demo.ctl(&["restart", "c-n1"]);
    assert!(demo.await_operations().contains("rebuild wiped node c-n1"));
    demo.ctl(&["kill", "b-n1"]);
    demo.write_keys("demo", "w");
    demo.ctl(&["restart", "b-n1"]);

    ["a", "b"].into_iter().for_each(|name| drop(demo.ctl(&["add-node", name])));
    let refused = output_text(&demo.tool(&["member", "drain", "c-n1"]));
    assert!(refused.contains("would hold a majority"), "{refused}");
    let alter = |words: &[&str]| {
        assert!(demo.operate(&[&["namespace", "alter", "default"], words].concat()));
        demo.expect_keys("demo", 0, "w");
        demo.replica_counts("demo")
    };
    assert_eq!(alter(&["--replicas", "5", "--leader-datacenter", "c"]).values().sum::<usize>(), 20);
    let groups = demo.status_of("demo").map.groups;
    assert!(groups.iter().all(|group| group.leader.as_ref().unwrap().node == "c-n1"), "{groups:?}");
    assert_eq!(alter(&["--replicas", "1"]), [("c-n1".to_owned(), 4)].into());
    ["a-n2", "b-n2"].into_iter().for_each(|name| demo.await_deletions(name, 4));
    assert_even(&alter(&["--datacenters", "a", "--any-leader-datacenter"]), &["a-n1", "a-n2"]);
    assert_eq!(alter(&["--replicas", "3", "--all-datacenters"])["c-n1"], 4);
    demo.await_operations();
    demo.does(&["status", "--wait", "--timeout", "60s"]);
    demo.stop();
}
