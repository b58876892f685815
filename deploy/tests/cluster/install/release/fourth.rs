//! Release 0.4.0, at format level 4. The tests of exports resume those that it wrote.

use super::fixture::{Namespace, Step, replays, unpack};
use super::witnessed::{
    CLUSTERS, CUT_OFF_FILE, Clusters, Policy, await_health, has_automatic_homes,
    witness_keeps_its_votes,
};
use super::{connect, is_restored, standalone_opens_whole, verified_backups};
use crate::harness::{Demo, Node, busy, eventually, json, light, path};
use serde::Deserialize;
use std::collections::BTreeMap;

/// The databases that share a strict automatic home.
const SET: [&str; 2] = ["1", "2"];

/// By namespace: reads of the stream entries that arrived behind a consumer group's position.
type LateEntries = BTreeMap<String, Vec<Step>>;

#[derive(Deserialize)]
struct Stored {
    #[serde(flatten)]
    clusters: Clusters,
    /// Reads of concurrent writes to database 4, which the binary under test merges.
    contested: Vec<Step>,
    late: LateEntries,
}

#[derive(Deserialize)]
struct Backups {
    namespaces: BTreeMap<String, Namespace>,
    users: Vec<Step>,
    policy: Policy,
    late: LateEntries,
}

fn delivers(demo: &Demo, late: &LateEntries) {
    for (name, reads) in late {
        replays(&mut connect(demo, "west", name), reads);
    }
}

/// East takes the set over, and refuses writes for as long as it is strict.
fn fails_over_strictly(demo: &Demo, after_takeover: &[Step]) {
    let write = ["SET", "home", "east"];
    connect(demo, "west", SET[0]).call(&["SET", "last", "1"]);
    await_health(demo);
    let mut east = SET.map(|name| connect(demo, "east", name));
    demo.ctl(&["kill", "west"]);
    for redis in &mut east {
        eventually("east is the home", || {
            let error = redis.try_call(&write).expect_err("no standby confirms it");
            error.starts_with("NOREPLICAS").then_some(()).ok_or(error)
        });
    }
    demo.moves_home(&["namespace", "home", "1-2", "east", "--auto", "--no-strict"]);
    for redis in &mut east {
        redis.becomes(&write, "OK");
    }
    replays(&mut east[0], after_takeover);
}

#[test]
fn a_standalone_directory_of_the_fourth_release_opens_whole() {
    standalone_opens_whole("0.4.0/standalone");
}

#[test]
fn linked_clusters_of_the_fourth_release_open_whole_converge_and_fail_over() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let Stored { clusters, contested, late } = unpack("0.4.0/demo", temp.path());
    let cut_off = path(&temp, CUT_OFF_FILE);
    let demo = Demo::start_in(temp, &Vec::from_iter(clusters.arguments.iter().map(String::as_str)));
    clusters.converge(&demo);
    for cluster in CLUSTERS {
        replays(&mut connect(&demo, cluster, "4"), &contested);
    }
    delivers(&demo, &late);
    has_automatic_homes(&demo, &SET, &clusters.policy);
    clusters.apply_cut_off_writes(&demo, &cut_off);
    clusters.replicate_new_writes(&demo);
    fails_over_strictly(&demo, &clusters.after_takeover);
    demo.stop();
}

#[test]
fn a_witness_of_the_fourth_release_keeps_its_votes() {
    witness_keeps_its_votes("0.4.0/demo", 2);
}

#[test]
fn a_backup_of_the_fourth_release_rebuilds_two_regions_with_their_strict_home() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let expected: Backups = unpack("0.4.0/backups", temp.path());
    let [backup, _] = verified_backups(&temp);
    let demo = Demo::start(&["--nodes", "1", "--partitions", "2", "--witness", "--rtt", "2ms"]);
    demo.does(&["restore", "--from", &backup, "--rebuild"]);
    for cluster in CLUSTERS {
        for (name, namespace) in &expected.namespaces {
            is_restored(connect(&demo, cluster, name), namespace);
        }
    }
    // These steps write a key, so they follow the comparison of both clusters.
    for cluster in CLUSTERS {
        replays(&mut demo.redis(cluster, 0), &expected.users);
    }
    has_automatic_homes(&demo, &SET, &expected.policy);
    delivers(&demo, &expected.late);
    demo.verify_equal();
    demo.stop();
}

#[test]
fn an_archive_of_the_fourth_release_restores_whole() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let expected: Backups = unpack("0.4.0/backups", temp.path());
    let (archive, node) = (path(&temp, "archive"), Node::ready());
    for (number, (name, namespace)) in expected.namespaces.iter().enumerate() {
        let into = (number + 4).to_string();
        let redis = node.database(&into);
        json(node.tool(&["restore", "--from", &archive, "--namespace", name, "--into", &into]));
        is_restored(redis, namespace);
        if let Some(reads) = expected.late.get(name) {
            replays(&mut node.database(&into), reads);
        }
    }
}
