//! Release 0.1.0, at format level 1.

use super::Linked;
use super::fixture::{Namespace, call, holds, replays, scan, unpack};
use crate::harness::{Demo, Node, Redis, light};
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize)]
struct Clusters {
    #[serde(flatten)]
    data: Linked,
    /// By cluster: keys in its conflict log.
    conflicts: BTreeMap<String, Vec<String>>,
}

#[test]
fn a_standalone_directory_of_the_first_release_opens_whole() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let expected: Namespace = unpack("0.1.0/standalone", temp.path());
    let mut node = Node::with(&[]).data(temp.path().join("standalone")).spawn();
    let mut redis = node.database("0");
    holds(&mut redis, &expected);
    replays(&mut redis, &expected.writes);
    replays(&mut redis, &expected.reads_after_writes);
    assert!(node.process.terminate().success(), "{}", node.process.output());
}

#[test]
fn linked_clusters_of_the_first_release_open_whole_and_converge() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let expected: Clusters = unpack("0.1.0/demo", temp.path());
    let demo = expected.data.opens(temp);
    for (cluster, keys) in &expected.conflicts {
        for key in keys {
            let found = call(&mut demo.redis(cluster, 0), &["FLOTILLA", "CONFLICTS", "KEY", key]);
            assert!(found.as_array().is_some_and(|all| !all.is_empty()), "{cluster}: {key}");
        }
    }
    expected.data.replicates_new_writes(&demo);
    defaults_are_those_of_the_first_release(&demo);
    demo.stop();
}

fn defaults_are_those_of_the_first_release(demo: &Demo) {
    demo.status_says("paused since the upgrade");
    let restart = |name| ["kill", "restart"].map(|verb| demo.ctl(&[verb, name]));
    let cluster_port = |node: usize| {
        Redis::new(demo.cluster("east")["nodes"][node]["cluster_resp"].as_str().unwrap())
    };
    let keys = scan(&mut demo.redis("east", 0));
    // The default outlasts a restart at level 2, and a new node inherits it.
    restart("east-n1");
    (0..2).for_each(|_| drop(demo.ctl(&["add-node", "east"])));
    demo.does(&["status", "--wait", "--timeout", "60s"]);
    demo.does(&["namespace", "alter", "default", "--replicas", "3", "--cluster", "east"]);
    let group = demo.status_of("east").map.groups[0].id.0.to_string();
    demo.does(&["operations", "transfer-leader", &group, "east-n2", "--cluster", "east"]);
    demo.ctl(&["add-node", "east"]);
    demo.does(&["status", "--wait", "--timeout", "60s"]);
    for mut port in (0..4).map(cluster_port) {
        port.becomes(&["DBSIZE"], &keys.len().to_string());
        assert_eq!(scan(&mut port), keys);
        assert_eq!(port.call(&["CONFIG", "GET", "cluster-port-keys"]), "cluster-port-keys all");
        port.call(&["CLIENT", "SETINFO", "LIB-NAME", "redis-py"]);
        assert_eq!(call(&mut port, &["KEYS", "*"]).as_array().unwrap().len(), keys.len());
        assert!(port.call(&["INFO", "replication"]).contains("role:master"));
        let slots = call(&mut port, &["CLUSTER", "SLOTS"]);
        let rows = slots.as_array().unwrap();
        assert!(rows.is_sorted_by_key(|row| row[0].as_u64()), "{slots}");
        assert!(rows.iter().all(|row| row.as_array().unwrap().len() == 2 + 3), "{slots}");
    }

    // The setting overrides the default. The spare node has got no replica, so its shard is empty.
    let file = demo.config("east-n4");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, format!("cluster_port_keys = \"shard\"\n{text}")).unwrap();
    restart("east-n4");
    cluster_port(3).becomes(&["DBSIZE"], "0");
}
