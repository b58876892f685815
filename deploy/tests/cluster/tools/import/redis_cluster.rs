//! Imports from a real Redis Cluster.

use super::parts::{
    assert_same_keys, cut_over, folder, follower, mixed_key, pipe, refused, report, start_writer,
    stops, wait_for_snapshot,
};
use super::{KEYS, LARGE, LIBRARY};
use crate::harness::{Node, Process, RedisServer, Server, eventually, free_ports, light, signal};
use std::path::Path;

/// A hash tag of each master.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];

/// Three masters with data, and a replica of the first.
fn cluster(dir: &Path) -> Vec<RedisServer> {
    let mut nodes: Vec<RedisServer> = Vec::new();
    for (n, slots) in ["0 5460", "5461 10922", "10923 16383", ""].into_iter().enumerate() {
        let bus = free_ports(1).to_string();
        let settings = ["--cluster-enabled", "yes", "--cluster-port", &bus];
        let node =
            RedisServer::start("redis-server", &folder(dir, &format!("redis{n}")), &settings);
        node.run("CONFIG SET cluster-require-full-coverage no");
        node.run(&format!("CLUSTER SET-CONFIG-EPOCH {}", n + 1));
        if !slots.is_empty() {
            node.run(&format!("CLUSTER ADDSLOTSRANGE {slots}"));
        }
        for other in &nodes {
            other.run(&format!("CLUSTER MEET 127.0.0.1 {} {bus}", node.port));
        }
        nodes.push(node);
    }
    for node in &nodes {
        node.shows("CLUSTER INFO", "cluster_state:ok\r\ncluster_slots_assigned:16384");
    }
    nodes[3].run(&format!("CLUSTER REPLICATE {}", nodes[0].run("CLUSTER MYID")));
    for (master, tag) in nodes.iter().zip(TAGS) {
        // Each master takes its own keys, and redirects the others.
        pipe(&master.address, (0..KEYS).map(mixed_key));
        pipe(&master.address, (0..LARGE).map(|n| format!("RPUSH {tag}jobs job-{n}")));
        master.client(0).call(&["FUNCTION", "LOAD", LIBRARY]);
    }
    nodes[3].shows("INFO replication", "master_link_status:up");
    nodes
}

fn caught_up(importer: &mut Process, masters: [&RedisServer; 3], target: &Node) {
    wait_for_snapshot(importer);
    for (master, tag) in masters.into_iter().zip(TAGS) {
        master.run(&format!("RPOPLPUSH {tag}jobs {tag}busy"));
        let mark = master.run(&format!("INCR {tag}mark"));
        eventually("the importer catches up", || {
            assert!(importer.ended().is_none(), "the importer ended: {}", importer.output());
            (target.run(&format!("GET {tag}mark")) == mark)
                .then_some(())
                .ok_or_else(|| importer.output())
        });
    }
}

fn assert_equal(masters: [&RedisServer; 3], target: &Node) {
    let count = |server: &dyn Server| server.run("DBSIZE").parse::<usize>().unwrap();
    assert_eq!(masters.into_iter().map(|master| count(master)).sum::<usize>(), count(target));
    for master in masters {
        assert_same_keys((&mut master.client(0), &mut target.client(0)), "*", false);
    }
    assert_eq!(target.run("FCALL hello 0"), "hi");
}

#[test]
fn three_masters_under_writes_end_equal_with_one_cut_over() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (dir, nodes) = (temp.path(), cluster(temp.path()));
    let (masters, target) = ([0, 1, 2].map(|n| &nodes[n]), Node::ready());
    let [first, second, third] = masters.map(|master| start_writer(&master.address, KEYS));
    let mut importer = follower(dir, &["--from", &nodes[3].url, "--to", &target.url]);
    caught_up(&mut importer, masters, &target);
    importer.kill();
    first.advance(10);
    let mut importer = follower(dir, &["--from", &nodes[1].url, "--to", &target.url]);
    masters[1].run("FLUSHALL");
    caught_up(&mut importer, masters, &target);
    drop((first, second));
    refused(dir, &["--cutover"], 6, "still being written to");
    drop(third);
    assert_eq!(cut_over(dir, &mut importer)["masters"].as_array().unwrap().len(), 3);
    assert_equal(masters, &target);
    assert!(masters[2].run("INFO stats").contains("sync_full:1\r"));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn every_mode_reads_all_slots_or_refuses() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (dir, nodes) = (temp.path(), cluster(temp.path()));
    let (masters, target) = ([0, 1, 2].map(|n| &nodes[n]), Node::ready());
    let args = ["--from", &nodes[0].url, "--to", &target.url, "--restart"];
    for mode in [&[][..], &["--scan"], &["--merge", "--all-masters"]] {
        report(dir, &[&args[..], mode].concat(), 0);
        assert_equal(masters, &target);
        target.run("FLUSHDB");
    }
    for master in masters {
        let args = ["--from", &master.url, "--to", &target.url, "--merge", "--restart"];
        refused(dir, &args, 0, "of one master only");
    }
    assert_equal(masters, &target);

    let last = ["--from", &masters[2].url, "--to", &target.url];
    refused(dir, &last, 1, "an import of only one master");

    let args = [&args[..], &["--flush"]].concat();
    let mut importer = follower(dir, &args);
    caught_up(&mut importer, masters, &target);
    let [from, to] = [1, 2].map(|n| nodes[n].run("CLUSTER MYID"));
    let slot = nodes[1].run("CLUSTER KEYSLOT {c}");
    nodes[2].run(&format!("CLUSTER SETSLOT {slot} IMPORTING {from}"));
    nodes[1].run(&format!("CLUSTER SETSLOT {slot} MIGRATING {to}"));
    let keys = nodes[1].run(&format!("CLUSTER GETKEYSINSLOT {slot} 100"));
    nodes[1].run(&format!("MIGRATE 127.0.0.1 {}  0 60000 KEYS {keys}", nodes[2].port));
    stops(&mut importer, 1, "is migrating");
    refused(dir, &args, 1, "is migrating");
    for n in [2, 1, 0] {
        nodes[n].run(&format!("CLUSTER SETSLOT {slot} NODE {to}"));
    }
    refused(dir, &[&args[..4], &["--follow"]].concat(), 1, "was resharded");
    assert_equal(masters, &target);
    report(dir, &args, 0);

    nodes[2].run("CLUSTER DELSLOTS 16383");
    refused(dir, &args, 3, "slot 16383 of the Redis Cluster has no working master");
    signal("-KILL", nodes[1].process.pid());
    refused(dir, &args, 3, &nodes[1].address);
    assert_eq!(target.run("EXISTS {a}jobs {b}jobs {c}jobs"), "3");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn following_continues_after_a_planned_failover_and_a_lost_master() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (dir, nodes) = (temp.path(), cluster(temp.path()));
    let target = Node::ready();
    let masters = |first: usize| [first, 1, 2].map(|n| &nodes[n]);
    masters(0).iter().for_each(|master| master.shows("CLUSTER NODES", "slave"));
    let writer = start_writer(&nodes[1].address, KEYS);
    let args = ["--from", &nodes[0].url, "--to", &target.url, "--timeout", "10s"];
    let mut importer = follower(dir, &args);
    caught_up(&mut importer, masters(0), &target);
    nodes[3].run("CLUSTER FAILOVER");
    nodes[0].shows("INFO replication", "master_link_status:up");
    caught_up(&mut importer, masters(3), &target);
    let mut client = nodes[3].client(0);
    client.call(&["INCR", "{b}mark"]);
    client.becomes(&["WAIT", "1", "1000"], "1");
    signal("-KILL", nodes[3].process.pid());
    nodes[0].run("CLUSTER FAILOVER TAKEOVER");
    caught_up(&mut importer, masters(0), &target);
    drop(writer);
    cut_over(dir, &mut importer);
    assert_equal(masters(0), &target);
    assert!(nodes[1].run("INFO stats").contains("sync_full:1\r"));
}

/// The first master fails while the importer has keys to read from it.
fn a_failed_master_delays_no_other(failure: &str) {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (dir, nodes) = (temp.path(), cluster(temp.path()));
    let target = Node::ready();
    let masters = |first: usize| [first, 1, 2].map(|n| &nodes[n]);
    masters(0).iter().for_each(|master| master.shows("CLUSTER NODES", "slave"));
    nodes[3].run("CONFIG SET cluster-replica-no-failover yes");
    // No wait of the importer's may end by its timeout.
    let args = ["--from", &nodes[0].url, "--to", &target.url, "--timeout", "1h"];
    let mut importer = follower(dir, &args);
    caught_up(&mut importer, masters(0), &target);
    signal("-STOP", importer.pid());
    nodes[0].run("SET {b}pending 1");
    let mut replica = nodes[3].client(0);
    replica.call(&["READONLY"]);
    replica.becomes(&["EXISTS", "{b}pending"], "1");
    signal(failure, nodes[0].process.pid());
    signal("-CONT", importer.pid());
    if failure == "-STOP" {
        // Only the cluster can tell a frozen master from a slow one.
        nodes[1..].iter().for_each(|node| drop(node.run("CONFIG SET cluster-node-timeout 2000")));
    }
    for round in ["1", "2"] {
        nodes[1].run(&format!("SET {{c}}meanwhile {round}"));
        target.client(0).becomes(&["GET", "{c}meanwhile"], round);
    }
    nodes[3].run("CLUSTER FAILOVER TAKEOVER");
    caught_up(&mut importer, masters(3), &target);
    cut_over(dir, &mut importer);
    assert_equal(masters(3), &target);
    assert_eq!(target.run("GET {b}pending"), "1");
}

#[test]
fn a_crashed_master_delays_no_other() {
    a_failed_master_delays_no_other("-KILL");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_frozen_master_delays_no_other_once_the_cluster_has_noticed() {
    a_failed_master_delays_no_other("-STOP");
}
