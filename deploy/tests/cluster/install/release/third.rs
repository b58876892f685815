//! Release 0.3.0, at format level 3. The tests of exports resume those that it wrote.

use super::fixture::{Namespace, Step, call, replays, unpack};
use super::witnessed::{
    CLUSTERS, CUT_OFF_FILE, Clusters, await_health, has_automatic_homes, has_home,
    witness_keeps_its_votes,
};
use super::{connect, has_settings, is_restored, standalone_opens_whole, verified_backups};
use crate::harness::{Demo, Node, busy, flotilla, json, light, path};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

#[derive(Deserialize)]
struct Stored {
    #[serde(flatten)]
    clusters: Clusters,
    /// Reads of concurrent writes to database 2, each with the replies that a merge may give.
    contested: Vec<(Vec<String>, Vec<Json>)>,
}

#[derive(Deserialize)]
struct Backups {
    namespaces: BTreeMap<String, Namespace>,
    settings: Vec<String>,
    users: Vec<Step>,
    homes: BTreeMap<String, String>,
    /// Database 1 at `earlier_ms`, before its flush.
    earlier: Namespace,
    earlier_ms: u64,
}

impl Stored {
    fn merge_concurrent_writes(&self, demo: &Demo) {
        let mut both = CLUSTERS.map(|cluster| connect(demo, cluster, "2"));
        for (command, allowed) in &self.contested {
            let words = Vec::from_iter(command.iter().map(String::as_str));
            let [east, west] = both.each_mut().map(|redis| call(redis, &words));
            assert!(east == west && allowed.contains(&east), "{words:?}: {east} and {west}");
        }
    }

    fn fail_over(&self, demo: &Demo) {
        connect(demo, "west", "jobs").call(&["SET", "last", "1"]);
        await_health(demo);
        let mut east = connect(demo, "east", "jobs");
        demo.ctl(&["kill", "west"]);
        east.becomes(&["SET", "home", "east"], "OK");
        replays(&mut east, &self.clusters.after_takeover);
    }
}

#[test]
fn a_standalone_directory_of_the_third_release_opens_whole() {
    standalone_opens_whole("0.3.0/standalone");
}

#[test]
fn linked_clusters_of_the_third_release_open_whole_converge_and_fail_over() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let stored: Stored = unpack("0.3.0/demo", temp.path());
    let clusters = &stored.clusters;
    let cut_off = path(&temp, CUT_OFF_FILE);
    let demo = Demo::start_in(temp, &Vec::from_iter(clusters.arguments.iter().map(String::as_str)));
    clusters.converge(&demo);
    stored.merge_concurrent_writes(&demo);
    has_automatic_homes(&demo, &["jobs"], &clusters.policy);
    clusters.apply_cut_off_writes(&demo, &cut_off);
    clusters.replicate_new_writes(&demo);
    stored.fail_over(&demo);
    demo.stop();
}

#[test]
fn a_witness_of_the_third_release_keeps_its_votes() {
    witness_keeps_its_votes("0.3.0/demo", 1);
}

#[test]
fn backups_of_the_third_release_rebuild_two_regions_and_undo_a_flush() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let expected: Backups = unpack("0.3.0/backups", temp.path());
    let [backup, archive] = verified_backups(&temp);
    let demo = Demo::start(&["--nodes", "1", "--partitions", "2", "--rtt", "2ms"]);
    demo.does(&["restore", "--from", &backup, "--rebuild"]);
    demo.verify_equal();
    for cluster in CLUSTERS {
        for (name, namespace) in &expected.namespaces {
            is_restored(connect(&demo, cluster, name), namespace);
        }
        has_settings(&demo, cluster, &expected.settings);
    }
    // These steps write a key, so they follow the comparison of both clusters.
    for cluster in CLUSTERS {
        replays(&mut demo.redis(cluster, 0), &expected.users);
    }
    for (name, home) in &expected.homes {
        has_home(&demo, name, home);
    }

    let undo = "restore --in-place --namespace 1 --cluster west --force".split(' ');
    let at = expected.earlier_ms.to_string();
    demo.does(&Vec::from_iter(undo.chain(["--from", &archive, "--at", &at])));
    demo.verify_equal();
    for cluster in CLUSTERS {
        is_restored(connect(&demo, cluster, "1"), &expected.earlier);
    }
    demo.stop();
}

#[test]
fn an_archive_of_the_third_release_lists_its_flush_and_restores_whole() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let expected: Backups = unpack("0.3.0/backups", temp.path());
    let archive = path(&temp, "archive");
    let listed = json(flotilla(&["backup", "--list", &archive, "--json"]));
    let [flush] = &listed["deletions"].as_array().unwrap()[..] else { panic!("{listed}") };
    assert!(flush["command"] == "FLUSHDB" && flush["namespaces"] == json!(["1"]), "{flush}");

    let node = Node::ready();
    for (number, (name, namespace)) in expected.namespaces.iter().enumerate() {
        let into = (number + 4).to_string();
        let redis = node.database(&into);
        json(node.tool(&["restore", "--from", &archive, "--namespace", name, "--into", &into]));
        is_restored(redis, namespace);
    }
}
