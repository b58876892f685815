//! Release 0.2.0, at format level 2. The tests of exports resume those that it wrote.

use super::fixture::{Namespace, Step, await_indexes, holds, replays, unpack};
use super::{Linked, connect};
use crate::backup::{Node, json, path};
use crate::harness::{Demo, Redis, busy, eventually, flotilla, light};
use serde::Deserialize;
use serde_json::Value as Json;
use std::collections::BTreeMap;

#[derive(Deserialize)]
struct Standalone {
    namespaces: BTreeMap<String, Namespace>,
    users: Vec<Step>,
}

#[derive(Deserialize)]
struct Clusters {
    #[serde(flatten)]
    data: Linked,
    /// By cluster; see [`has_settings`].
    settings: BTreeMap<String, Vec<String>>,
    /// A cluster, a namespace, and the commands of one connection.
    sessions: Vec<(String, String, Vec<Step>)>,
    after_switchover: Vec<Step>,
}

#[derive(Deserialize)]
struct Backups {
    backup: BTreeMap<String, Namespace>,
    /// The namespace `earlier` is `orders` at `earlier_ms`.
    archive: BTreeMap<String, Namespace>,
    earlier_ms: u64,
    settings: Vec<String>,
}

/// Checks lines such as `orders.partitions = 3` against the namespaces in a cluster's map.
fn has_settings(demo: &Demo, cluster: &str, lines: &[String]) {
    let namespaces = demo.status_of(cluster).map.namespaces;
    let by_name: Json =
        namespaces.iter().map(|it| (&it.spec.name, serde_json::json!(it))).collect();
    for line in lines {
        let (key, value) = line.split_once(" = ").unwrap();
        let found = key.split('.').fold(&by_name, |table, part| &table[part]);
        assert_eq!(found.to_string(), value, "{cluster}: {key}");
    }
}

#[test]
fn a_standalone_directory_of_the_second_release_opens_whole() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let expected: Standalone = unpack("0.2.0/standalone", temp.path());
    let mut node = Node::start_in(temp, "standalone", &[]);
    for (name, namespace) in &expected.namespaces {
        let mut redis = node.database(name);
        holds(&mut redis, namespace);
        replays(&mut redis, &namespace.writes);
        replays(&mut redis, &namespace.reads_after_writes);
    }
    replays(&mut Redis::new(&node.address), &expected.users);
    assert!(node.process.terminate().success(), "{}", node.process.output());
}

#[test]
fn linked_clusters_of_the_second_release_open_whole_and_converge() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let expected: Clusters = unpack("0.2.0/demo", temp.path());
    let demo = expected.data.opens(temp);
    for (cluster, lines) in &expected.settings {
        has_settings(&demo, cluster, lines);
    }
    for (cluster, namespace, steps) in &expected.sessions {
        let mut redis = match namespace.as_str() {
            "default" => demo.redis(cluster, 0), // a SELECT would override a user's default
            _ => connect(&demo, cluster, namespace),
        };
        replays(&mut redis, steps);
    }
    expected.data.replicates_new_writes(&demo);
    assert_eq!(demo.moves_home(&["switchover", "--to", "east", "--force"])["changed"], true);
    replays(&mut connect(&demo, "east", "jobs"), &expected.after_switchover);

    // The defaults stay those of that release: automatic moves, and one master for each shard.
    assert!(!demo.status_of("east").map.placement.paused);
    eventually("one cluster port is the master of `default`", || {
        let role = |node: &Json| Redis::new(node["cluster_resp"].as_str().unwrap()).call(&["ROLE"]);
        let roles =
            Vec::from_iter(demo.cluster("east")["nodes"].as_array().unwrap().iter().map(role));
        let masters = roles.iter().filter(|role| role.starts_with("master")).count();
        (masters == 1).then_some(()).ok_or(format!("{roles:?}"))
    });
    demo.stop();
}

#[test]
fn a_backup_and_an_archive_of_the_second_release_restore_whole() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let expected: Backups = unpack("0.2.0/backups", temp.path());
    let [backup, archive] = ["backup", "archive"].map(|name| path(&temp, name));
    for location in [&backup, &archive] {
        assert_eq!(json(flotilla(&["backup", "--verify", location, "--json"]))["verified"], true);
    }
    let is_restored = |mut redis: Redis, namespace: &Namespace| {
        await_indexes(&mut redis);
        holds(&mut redis, namespace);
    };

    let node = Node::ready();
    json(node.tool(&["restore", "--from", &backup]));
    for (name, namespace) in &expected.backup {
        is_restored(node.database(name), namespace);
    }

    let demo = Demo::start_colocated(&["--datacenters", "east", "--nodes", "1"]);
    let (restore, at) = (["restore", "--from", &archive], expected.earlier_ms.to_string());
    demo.does(&restore);
    demo.does(
        &[&restore[..], &["--namespace", "orders", "--into", "earlier", "--at", &at]].concat(),
    );
    for (name, namespace) in &expected.archive {
        is_restored(connect(&demo, "east", name), namespace);
    }
    has_settings(&demo, "east", &expected.settings);
    demo.stop();
}
