//! Release 0.2.0, at format level 2. The tests of exports resume those that it wrote.

use super::fixture::{Namespace, Step, replays, unpack};
use super::{Linked, connect, has_settings, is_restored, standalone_opens_whole, verified_backups};
use crate::harness::{Demo, Node, Redis, busy, eventually, json, light};
use serde::Deserialize;
use serde_json::Value as Json;
use std::collections::BTreeMap;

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

#[test]
fn a_standalone_directory_of_the_second_release_opens_whole() {
    standalone_opens_whole("0.2.0/standalone");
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
    let [backup, archive] = verified_backups(&temp);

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
