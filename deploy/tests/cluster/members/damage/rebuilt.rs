//! A cluster rebuilds damaged and rolled-back replicas without an operator.

use super::{Cluster, flip, largest_table, missing, newest_log, used, write};
use crate::harness::{copy, flotilla, light, output_text};
use std::ops::Range;

impl Cluster {
    /// Writes `keys` to nodes 1 and 2 only, and kills both. After `harm` to node 1, that starts
    /// with node 3, which must not make a quorum. When node 2 is back, node 1 is rebuilt.
    fn survives(&mut self, keys: Range<usize>, cause: &str, harm: impl FnOnce(&Cluster)) {
        self.stop(3);
        write(&mut self.redis(2), keys.clone());
        self.kill(&[1, 2]);
        harm(self);
        self.run(&[1, 3]);
        self.reports(&["node `east-n1`", cause, "start the other nodes"]);
        self.run(&[2]);
        self.heals();
        assert_eq!(missing(&mut self.redis(1), 0..keys.end), [0; 0]);
    }

    /// The rebuilt node 1 makes a quorum with node 3.
    fn does_without_node_2(&mut self, keys: Range<usize>) {
        self.kill(&[2]);
        write(&mut self.redis(3), keys.clone());
        assert_eq!(missing(&mut self.redis(1), 0..keys.end), [0; 0]);
        self.run(&[2]);
    }

    fn repair(&self, node: usize, more: &[&str]) -> String {
        let output =
            flotilla(&[&["node", "repair", "--config", &self.config(node)], more].concat());
        assert!(output.status.success(), "{}", output_text(&output));
        output_text(&output)
    }
}

#[test]
fn a_replica_with_a_damaged_log_or_an_older_directory_does_not_vote_and_is_rebuilt() {
    let _machine = light();
    let mut cluster = Cluster::start();
    cluster.survives(0..1000, ".raftlog is damaged", |cluster| {
        let log = newest_log(&cluster.dir(1));
        flip(&log, used(&log) / 10, 4);
    });

    let older = cluster.scratch.path().join("older");
    cluster.stop(1);
    copy(&cluster.dir(1), &older);
    cluster.run(&[1]);
    // In place, as a snapshot of the file system comes back: only PD can tell.
    cluster.survives(1000..1200, "is an older copy", |cluster| copy(&older, &cluster.dir(1)));
    cluster.does_without_node_2(1200..1240);
}

#[test]
fn reads_avoid_a_damaged_table_file_and_its_node_is_rebuilt_in_the_same_process() {
    let _machine = light();
    let mut cluster = Cluster::start();
    write(&mut cluster.redis(1), 0..1000);
    assert_eq!(missing(&mut cluster.redis(1), 0..1000), [0; 0]);
    cluster.stop(1);
    let table = largest_table(&cluster.dir(1));
    flip(&table, used(&table) / 3, 2);
    cluster.run(&[1]);
    let (keys, mut redis): (Vec<usize>, _) = ((0..1000).collect(), cluster.redis(1));
    while !cluster.nodes[&1].output().contains("all replicas of this node are stopped") {
        // The connection closes when the node restarts, but no read gets an error reply.
        match super::try_missing(&mut redis, &keys) {
            Ok(gone) => assert_eq!(gone, [0; 0]),
            Err(why) => assert!(!why.starts_with("ERR"), "{why}"),
        }
    }
    cluster.reports(&["node `east-n1`", table.to_str().unwrap()]);
    cluster.logs(1, "all replicas are rebuilt");
    cluster.heals();
    cluster.does_without_node_2(1000..1040);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_copy_of_a_running_node_waits_for_a_witness_and_moved_directories_keep_working() {
    let _machine = light();
    let mut cluster = Cluster::start();
    let aside = cluster.scratch.path().join("aside");
    let relocate = |cluster: &Cluster, node| {
        copy(&cluster.dir(node), &aside);
        std::fs::remove_dir_all(cluster.dir(node)).unwrap();
        std::fs::rename(&aside, cluster.dir(node)).unwrap();
    };
    // It happens to be complete, which nothing can show.
    cluster.survives(0..200, "copied without a clean shutdown", |cluster| relocate(cluster, 1));
    cluster.logs(1, "all replicas are rebuilt");

    cluster.stop(1);
    relocate(&cluster, 1);
    cluster.run(&[1]);
    cluster.does_without_node_2(200..240);
    assert!(!cluster.nodes[&1].output().contains("rebuil"));

    cluster.kill(&[1, 2, 3]);
    (1..=3).for_each(|node| relocate(&cluster, node));
    cluster.run(&[1, 2, 3]);
    assert_eq!(missing(&mut cluster.redis(2), 0..240), [0; 0]);
    cluster.heals();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_older_directory_that_starts_while_pd_is_down_is_rebuilt_when_pd_is_back() {
    let _machine = light();
    let mut cluster = Cluster::start();
    let older = cluster.scratch.path().join("older");
    cluster.stop(1);
    copy(&cluster.dir(1), &older);
    cluster.run(&[1]);
    write(&mut cluster.redis(1), 0..200);
    let pd = cluster.demo.cluster("east")["pd"][0]["name"].as_str().unwrap().to_owned();
    cluster.demo.ctl(&["kill", &pd]);
    cluster.kill(&[1]);
    copy(&older, &cluster.dir(1));
    cluster.run(&[1]);
    cluster.logs(1, "group started");
    assert_eq!(missing(&mut cluster.redis(1), 0..200), [0; 0]);
    cluster.demo.ctl(&["restart", &pd]);
    cluster.logs(1, "all replicas are rebuilt");
    cluster.heals();
    cluster.does_without_node_2(200..240);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_damaged_majority_stays_stopped_until_one_node_is_repaired() {
    let _machine = light();
    let mut cluster = Cluster::start();
    write(&mut cluster.redis(3), 0..500);
    assert_eq!(missing(&mut cluster.redis(3), 0..500), [0; 0]);
    cluster.kill(&[1, 2]);
    for log in [1, 2].map(|node| newest_log(&cluster.dir(node))) {
        flip(&log, used(&log) / 2, 0);
    }
    cluster.run(&[1, 2]);
    for node in ["node `east-n1`", "node `east-n2`"] {
        cluster.reports(&[node, "flotilla node repair"]);
    }
    assert!(cluster.redis(3).try_call(&["SET", "k", "v"]).is_err());
    cluster.stop(1);
    let plan = cluster.repair(1, &[]);
    assert!(plan.contains("keeps the writes up to") && plan.contains("--yes"), "{plan}");
    cluster.repair(1, &["--yes"]);
    cluster.run(&[1]);
    cluster.heals();
    assert!(cluster.dir(1).join("before-repair-1").exists());
    cluster.kill(&[3]);
    assert_eq!(missing(&mut cluster.redis(1), 0..500), [0; 0]);
}
