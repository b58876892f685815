//! Decides the default of `cluster_port_keys`, and records it in the data directory.
//!
//! Clients of release 0.1.0 expect `all`, and those of release 0.2.0 `shard`. The format level at
//! which this release first sees the cluster tells them apart. The level rises later, so each node
//! records its decision, and a node that has not seen level 1 asks the others.

use crate::config::ClusterPortKeys;
use crate::router::RoutingTable;
use bytes::Bytes;
use flotilla_base::backoff::Backoff;
use flotilla_base::files;
use flotilla_net::transport::{Class, RpcError, RpcRefused, kinds};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::Role;
use flotilla_topology::policy::FormatLevel;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Holds the default's word. With any other content, the default is still to be decided.
const FILE: &str = "cluster-port-keys";
const CALL_DEADLINE: Duration = Duration::from_secs(2);
const RETRY: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// Sets the default now if the directory determines it, and otherwise as soon as the cluster does.
/// Must run before a map from PD replaces the `cached` one.
pub(super) fn start(
    dir: &Path,
    cached: Option<&ClusterMap>,
    routes: &Arc<RoutingTable>,
    stop: &CancellationToken,
) -> io::Result<()> {
    let file = dir.join(FILE);
    if let Some(keys) = recorded(&file, cached.map(|map| map.level))? {
        routes.cluster_port.default.get_or_init(|| keys);
    } else {
        tokio::spawn(stop.clone().run_until_cancelled_owned(inherit(file, routes.clone())));
    }
    Ok(())
}

/// Reads the file, or creates it if the cached map's `level` is 1. A higher level proves nothing:
/// it may have risen after another node was upgraded to this release.
fn recorded(file: &Path, level: Option<FormatLevel>) -> io::Result<Option<ClusterPortKeys>> {
    match std::fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        read => return Ok(ClusterPortKeys::from_word(read?.trim_ascii())),
    }
    if level != Some(FormatLevel::ONE) {
        return Ok(None);
    }
    files::replace(file, ClusterPortKeys::All.word().as_bytes())?;
    Ok(Some(ClusterPortKeys::All))
}

async fn inherit(file: PathBuf, routes: Arc<RoutingTable>) {
    let mut backoff = RETRY;
    let keys = loop {
        match default_of_cluster(&routes).await {
            Some(keys) => break keys,
            None => tokio::time::sleep(backoff.next_pause()).await,
        }
    };
    routes.cluster_port.default.get_or_init(|| keys);
    let written =
        tokio::task::spawn_blocking(move || files::replace(&file, keys.word().as_bytes()));
    if let Ok(Err(error)) = written.await {
        tracing::warn!(%error, "cannot write {FILE}: the next start asks the other nodes again");
    }
}

/// `None` without a map, and while only an unreachable node may know the default.
async fn default_of_cluster(routes: &RoutingTable) -> Option<ClusterPortKeys> {
    let map = routes.map()?;
    if map.level == FormatLevel::ONE {
        return Some(ClusterPortKeys::All);
    }
    let others = map.nodes.iter().filter(|node| node.name != routes.node);
    let mut replies = FuturesUnordered::from_iter(others.map(|node| ask(routes, &node.name)));
    let mut all_replied = true;
    while let Some(reply) = replies.next().await {
        all_replied &= reply.is_some();
        if let Some(keys) = reply.and_then(|word| ClusterPortKeys::from_word(&word)) {
            return Some(keys);
        }
    }
    all_replied.then_some(ClusterPortKeys::Shard)
}

async fn ask(routes: &RoutingTable, node: &str) -> Option<Bytes> {
    let client = routes.client(Role::Node, node)?;
    match client.call(Class::Forward, kinds::CLUSTER_PORT_KEYS, Bytes::new(), CALL_DEADLINE).await {
        // Release 0.2.0 does not know the request, and has recorded nothing.
        Err(RpcError::Refused(RpcRefused { code: RpcRefused::UNKNOWN_KIND, .. })) => {
            Some(Bytes::new())
        }
        reply => reply.ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_level_1_decides_without_the_other_nodes_and_that_decision_lasts() {
        for (first, keys) in [
            (Some(FormatLevel::ONE), Some(ClusterPortKeys::All)),
            (Some(FormatLevel::TWO), None),
            (None, None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            for level in [first, Some(FormatLevel::TWO), None] {
                assert_eq!(recorded(&dir.path().join(FILE), level).unwrap(), keys);
            }
        }
    }
}
