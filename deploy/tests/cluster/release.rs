//! Data that earlier releases stored opens whole, accepts further writes, and keeps replicating.

mod first;
pub mod fixture;
mod second;

use crate::backup::select;
use crate::harness::{Demo, Redis};
use fixture::{Namespace, call, holds, replays};
use serde::Deserialize;
use std::collections::BTreeMap;
use tempfile::TempDir;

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
