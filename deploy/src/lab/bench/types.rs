//! The clusters of the sections `types` and `large-commands`.

use super::cluster::Clusters;
use flotilla_chaos::bench::Node;
use flotilla_chaos::bench::sections::{Deployment, Linked};
use std::path::{Path, PathBuf};

/// The target for Kvrocks' CPU time divided by Flotilla's.
const CPU_TARGET: f64 = 1.0;
/// The same for the build for measuring, which is slower than the package.
const MEASURE_BUILD_CPU_TARGET: f64 = 0.85;

/// The default of `--cpu-target`. The build of another `program` is unknown.
pub(super) fn cpu_target(program: Option<&Path>) -> f64 {
    let is_measure_build = program.is_none() && crate::build_kind::IS_FOR_MEASURING;
    if is_measure_build { MEASURE_BUILD_CPU_TARGET } else { CPU_TARGET }
}

/// A cluster of one node, with or without a peer.
pub(super) struct OneNode<'a> {
    clusters: Clusters,
    name: String,
    node: Node,
    linked: Option<Linked>,
    program: &'a Path,
    state: PathBuf,
}

impl<'a> OneNode<'a> {
    /// The first of `clusters`. Its state file is written into `dir`.
    pub(super) async fn new(
        clusters: Clusters,
        program: &'a Path,
        dir: &Path,
    ) -> anyhow::Result<OneNode<'a>> {
        let regions = clusters.regions();
        let linked = if regions.len() > 1 { Some(clusters.linked().await?) } else { None };
        let (name, node) = (regions[0].name.clone(), regions[0].nodes[0].clone());
        let state = dir.join(format!("types-{name}.json"));
        Ok(OneNode { clusters, name, node, linked, program, state })
    }
}

impl Deployment for OneNode<'_> {
    fn node(&self) -> &Node {
        &self.node
    }

    fn linked(&self) -> Option<&Linked> {
        self.linked.as_ref()
    }

    async fn flush(&self) -> anyhow::Result<()> {
        let words = ["namespace", "snapshot", "default", "--cluster", &self.name];
        self.clusters.run(self.program, &words, &self.state).await
    }

    async fn stop(self) {
        self.clusters.stop().await;
    }
}
