//! Collects a digest from every replica of every group, for the `replicas_equal` checker.

use crate::admin::find::{self, Known};
use crate::admin::regions::verify::ask::DigestClient;
use anyhow::{Context, Result};
use flotilla_chaos::checkers::replicas_equal::ReplicaDigest;
use flotilla_net::tls::Tls;
use std::collections::BTreeSet;

/// Collects the digests of all groups in all clusters, except those in `but`. It queries one group
/// at a time and its replicas concurrently, so they read at about the same moment and answer in
/// time however many groups there are. Every replica must answer: an unreachable one could be the
/// one that differs.
pub async fn replicas(known: Vec<Known>, but: &BTreeSet<String>) -> Result<Vec<ReplicaDigest>> {
    let mut all = Vec::new();
    for report in find::ask_all(known).await.all()? {
        let map = &report.status.map;
        let files = report.known.certificate();
        let files = files.with_context(|| format!("no certificate for {} is known", map.name))?;
        let client = &DigestClient::new(Tls::load(files)?);
        for group in &map.groups {
            let name = &format!("{}/{}", map.name, group.id);
            if but.contains(name) {
                continue;
            }
            let asked = group.replicas.iter().map(|replica| async move {
                let state = client.replica(map, group, &replica.node).await;
                let state = state.with_context(|| {
                    format!("cannot get the digest of {name} on {}", replica.node)
                })?;
                anyhow::Ok(ReplicaDigest {
                    group: name.clone(),
                    replica: replica.node.clone(),
                    applied: state.at.index,
                    digest: format!("{:032x} ({} rows)", state.sum, state.rows),
                })
            });
            all.extend(futures::future::try_join_all(asked).await?);
        }
    }
    Ok(all)
}
