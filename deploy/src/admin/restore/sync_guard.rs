//! Keeps `flotilla namespace sync` from merging a restored copy with another cluster's old one.
//!
//! The check needs the state file to ask the other clusters. With `--pd-rpc` it can only warn.

use crate::admin::backup::access::{self, exit};
use crate::admin::pds::{self, Operator};
use anyhow::bail;
use flotilla_backup::cluster::Cluster;
use flotilla_backup::restore::{self, Contents};
use flotilla_procedures::clusters::Clusters;
use flotilla_topology::ids::ClusterId;
use std::time::Duration;

/// `namespace sync` itself needs only PD, so the check does not wait long for nodes.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The contents of a namespace, if it exists and its sync is as given.
async fn contents(cluster: &Cluster, name: &str, synced: bool) -> anyhow::Result<Contents> {
    let map = cluster.map();
    let Some(info) = map.namespace_named(name).filter(|info| info.spec.synced == synced) else {
        return Ok(Contents::default());
    };
    tokio::time::timeout(INSPECT_TIMEOUT, restore::contents(cluster, info)).await?.map_err(exit)
}

async fn of_peer(listed: &Clusters, peer: ClusterId, name: &str) -> anyhow::Result<Contents> {
    contents(&super::connect_to(listed, peer).await?, name, true).await
}

/// Refuses if both sides have keys, and one of them has them from a restore.
pub async fn check(operator: &Operator, name: &str) -> anyhow::Result<()> {
    let (pds, _) = operator.find(None)?;
    let cluster = access::connect(&pds).await?;
    let map = cluster.map();
    if map.peers.is_empty() {
        return Ok(());
    }
    let own = contents(&cluster, name, false).await.unwrap_or_else(|error| {
        eprintln!("warning: cannot check whether `{name}` was restored: {error}");
        Contents::default()
    });
    let Ok(listed) = pds::clusters(operator.state()) else {
        // No refusal: release 0.2.0 advised this command after a restore, also with --pd-rpc.
        if own.was_restored {
            eprintln!(
                "warning: `{name}` comes from a restore, and is merged with any older copy in a \
                 linked cluster; with --state, this command checks that there is none"
            );
        }
        return Ok(());
    };
    for peer in map.peers.iter().filter(|_| own.has_keys) {
        let other = &peer.name;
        match of_peer(&listed, peer.id, name).await {
            Ok(theirs) if theirs.has_keys && (own.was_restored || theirs.was_restored) => {
                let restored = if own.was_restored { &map.name } else { other };
                bail!(
                    "`{name}` has keys here and in `{other}`, and one copy comes from a restore. \
                     Merging them would repeat list items and bring undone writes back. That copy \
                     may have newer writes, so stop its clients and save it first: `flotilla \
                     backup --cluster {restored} --namespace {name} --out DIR`. Then drop it in \
                     `{restored}`, create it again with --synced, and run `flotilla restore --from \
                     DIR --namespace {name} --in-place`. --force merges them all the same"
                )
            }
            Err(error) if own.was_restored => bail!(
                "`{name}` comes from a restore, and `{other}` cannot be asked whether it has an \
                 older copy ({error}): pass --force if it has none"
            ),
            _ => {}
        }
    }
    Ok(())
}
