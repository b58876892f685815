//! Data that earlier releases stored opens whole, accepts further writes, and keeps replicating.

mod fifth;
mod first;
pub mod fixture;
mod fourth;
mod interfaces;
mod second;
mod surface;
mod third;
mod witnessed;

use crate::harness::{Demo, Node, Redis, flotilla, json, light, path, select};
use fixture::{Namespace, Step, await_indexes, call, holds, replays, unpack};
use serde::Deserialize;
use serde_json::Value as Json;
use std::collections::BTreeMap;
use tempfile::TempDir;

/// What a stored standalone node holds, from 0.2.0 on.
#[derive(Deserialize)]
struct Standalone {
    namespaces: BTreeMap<String, Namespace>,
    users: Vec<Step>,
}

/// What the stored clusters of a demo hold.
#[derive(Deserialize)]
struct Linked {
    arguments: Vec<String>,
    namespaces: BTreeMap<String, Namespace>,
}

impl Linked {
    /// Starts the clusters in `dir`. Each must end up with its own writes and those of the other.
    fn opens(&self, dir: TempDir) -> Demo {
        let arguments: Vec<&str> = self.arguments.iter().map(String::as_str).collect();
        let demo = Demo::start_in(dir, &arguments);
        demo.verify_equal();
        for (name, namespace) in &self.namespaces {
            for cluster in &namespace.clusters {
                let mut redis = connect(&demo, cluster, name);
                holds(&mut redis, namespace);
                for key in namespace.unshipped.get(cluster).into_iter().flatten() {
                    assert_eq!(call(&mut redis, &["EXISTS", key]), 1, "{key:?} reaches {cluster}");
                }
            }
        }
        demo
    }

    fn replicates_new_writes(&self, demo: &Demo) {
        for (name, namespace) in &self.namespaces {
            replays(&mut connect(demo, &namespace.clusters[0], name), &namespace.writes);
        }
        demo.verify_equal();
        for (name, namespace) in &self.namespaces {
            let last = namespace.clusters.last().unwrap();
            replays(&mut connect(demo, last, name), &namespace.reads_after_writes);
        }
    }
}

fn connect(demo: &Demo, cluster: &str, namespace: &str) -> Redis {
    select(demo.redis(cluster, 0), namespace)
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

fn standalone_opens_whole(fixture: &str) {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let expected: Standalone = unpack(fixture, temp.path());
    let mut node = Node::with(&[]).data(temp.path().join("standalone")).spawn();
    for (name, namespace) in &expected.namespaces {
        let mut redis = node.database(name);
        holds(&mut redis, namespace);
        replays(&mut redis, &namespace.writes);
        replays(&mut redis, &namespace.reads_after_writes);
    }
    replays(&mut Redis::new(&node.address), &expected.users);
    assert!(node.process.terminate().success(), "{}", node.process.output());
}

/// Verifies the backup and the archive in `dir`, and returns their locations.
fn verified_backups(dir: &TempDir) -> [String; 2] {
    let locations = ["backup", "archive"].map(|name| path(dir, name));
    for location in &locations {
        assert_eq!(json(flotilla(&["backup", "--verify", location, "--json"]))["verified"], true);
    }
    locations
}

fn is_restored(mut redis: Redis, namespace: &Namespace) {
    await_indexes(&mut redis);
    holds(&mut redis, namespace);
}
