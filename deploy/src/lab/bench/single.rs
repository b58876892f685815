//! Starts the single node of `ingest`, `growth`, `ycsb` and the server `standalone`.
//!
//! A standalone node takes no settings. So where there are any, a cluster of one node takes its
//! place, which works with every build.

use super::cluster::Clusters;
use crate::demo::layout::{ClusterOptions, DemoSpec};
use crate::demo::overrides::Overrides;
use std::path::Path;
use std::time::Duration;

/// Starts a cluster of one node. Its default `memory` is that of a standalone node.
pub(super) async fn cluster_of_one(
    program: &Path,
    overrides: &Overrides,
    groups: u32,
    memory: Option<u64>,
    dir: &Path,
) -> anyhow::Result<Clusters> {
    let spec = spec(program, overrides, groups, memory);
    Clusters::start(spec, Duration::ZERO, &dir.join("single")).await
}

/// The layout of [`cluster_of_one`].
pub(super) fn spec(
    program: &Path,
    overrides: &Overrides,
    groups: u32,
    memory: Option<u64>,
) -> DemoSpec {
    let memory = memory.or(Some(flotilla_node::config::available_memory_bytes() / 4));
    DemoSpec {
        datacenters: vec!["single".to_owned()],
        nodes: Some(1),
        options: ClusterOptions { partitions: Some(groups), memory, ..ClusterOptions::default() },
        program: Some(program.to_owned()),
        overrides: overrides.clone(),
        ..DemoSpec::default()
    }
}
