//! A child that loses rows between its seal and its opening is copied again from its parent.

use super::command::{Diagnosis, Splitting, expect_partitions, has_split, map, partitions_in};
use crate::failover::gates::assert_told_of;
use crate::harness::{
    Connection, Demo, Process, busy, ensure, eventually, json, output_text, pipeline, send, signal,
    succeeds, words,
};
use crate::members::damage::{flip, newest_log};
use flotilla_topology::regions::Gate;
use flotilla_topology::slot::Slot;

const KEYS: u64 = 200;
/// The start of every value. Compression leaves its first occurrence in a log as it is.
const MARKER: &str = "qZ7wXj3KvB9yHm5T";

/// A node with children, but without the parent, which a damaged log would make incomplete too.
fn node_with_only_children(demo: &Demo) -> String {
    let map = map(demo);
    let target = map.namespace_named("default").expect("the namespace").id;
    let parent = map.groups_of(target).next().expect("a parent");
    let children = map.groups_of(map.split_of(target).expect("a split").0.id);
    let mut nodes = children.map(|child| &child.replicas[0].node);
    nodes.find(|node| **node != parent.replicas[0].node).expect("the children are spread").clone()
}

/// Kills such a node after the seals, so that it never learns of the swap. Returns its name.
fn swap_without_a_node(demo: &Demo) -> String {
    let mut command = Splitting::start(demo, 4, Some("sealed"));
    let node = node_with_only_children(demo);
    signal("-STOP", demo.pid(&node));
    command.resume();
    eventually("the groups are swapped", || ensure(partitions_in(demo, "east") == 4, "not yet"));
    drop(command);
    demo.ctl(&["kill", &node]);
    node
}

/// Damages the first copied rows in a node's log, repairs the node, and starts it.
fn lose_rows(demo: &Demo, node: &str) -> Process {
    let log = newest_log(&demo.file(&format!("demo/data/{node}")));
    let bytes = std::fs::read(&log).unwrap();
    let at = bytes.windows(MARKER.len()).position(|it| it == MARKER.as_bytes());
    flip(&log, at.expect("the log has copied rows") as u64, 0);
    let config = demo.config(node).display().to_string();
    let report = succeeds(&["node", "repair", "--yes", "--config", &config]);
    assert!(report.contains("are lost too"), "{report}");
    Process::start(&["node", "--config", &config], &demo.file("repaired.log"))
}

#[test]
fn a_child_that_loses_rows_before_it_opens_stays_closed_until_the_command_refills_it() {
    refill_with("namespace split default --partitions 4 --json");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_split_of_all_clusters_reports_a_refill_as_a_change() {
    refill_with("namespace split default --partitions 4 --json --all-clusters");
}

fn refill_with(line: &str) {
    let _machine = busy();
    let demo = Demo::start(&words("--datacenters east --nodes 1 --partitions 1"));
    let (diagnosis, address) = (Diagnosis(&demo), demo.address("east", 0, "resp"));
    // That leaves time to stop a node within the pause.
    demo.restart_with_rtt("east-n1", 400);
    demo.ctl(&["add-node", "east"]);
    demo.wait_healthy();
    let (key, value) = (|n: u64| format!("k:{n}"), |n: u64| format!("{MARKER}{n}"));
    pipeline(&address, "0", 0..KEYS, |n| vec![b"SET".to_vec(), key(n).into(), value(n).into()]);
    eventually("the new node would get children", || {
        let plan = output_text(&demo.tool(&words("namespace split default --partitions 4")));
        ensure(plan.contains("node `east-n2` gets"), plan)
    });
    let node = swap_without_a_node(&demo);
    let mut repaired = lose_rows(&demo, &node);

    let status = demo.status_says("does not serve the slots of");
    assert!(status.contains("namespace split default --partitions 4"), "{status}");
    let child = map(&demo).groups.into_iter().find(|it| it.replicas[0].node == node).unwrap();
    let mut absent = (0..).map(|n| format!("absent:{n}"));
    let absent = absent.find(|key| child.slots.contains(Slot::of(key.as_bytes()))).unwrap();
    assert_told_of(&demo, Gate::Refill, &format!("DEL {absent}"));
    // An open child would answer at once, without the lost keys.
    let mut early = Connection::new(&address);
    early.send_line(&format!("EXISTS {}", Vec::from_iter((0..KEYS).map(key)).join(" ")));
    assert!(!demo.tool(&["status"]).status.success());
    assert!(has_split(&demo, "east"), "the parent is kept");

    assert_eq!(json(demo.tool(&words(line)))["changed"], true, "the dry run");
    let output = demo.tool(&words(&format!("{line} --yes")));
    let text = output_text(&output);
    assert!(output.status.success() && text.contains("lacks rows: refilling it"), "{text}");
    assert_eq!(json(output)["changed"], true, "{text}");
    let reply = early.next_line();
    assert!(reply.starts_with('-') || reply.trim_end() == format!(":{KEYS}"), "{reply}");
    expect_partitions(&demo, 4);
    let mut redis = demo.redis("east", 0);
    for n in 0..KEYS {
        assert_eq!(redis.call(&["GET", &key(n)]), value(n));
    }
    assert_eq!(send(&mut redis, "DBSIZE"), KEYS.to_string());
    eventually("the status has no problem", || {
        let status = demo.tool(&["status"]);
        ensure(status.status.success(), output_text(&status))
    });
    assert!(repaired.terminate().success(), "{}", repaired.output());
    drop(diagnosis);
    demo.stop();
}
