//! Replaces a copy that has stored nothing with one that has other partitions or another routing.
//!
//! A client may write at any moment, so the check alone is not enough. The order is:
//! 1. Check, so that a copy with data goes on serving.
//! 2. Close the copy: PD marks it as loading in the map.
//! 3. Check again. Every replica confirms that it has that map, so none that leads later accepts a
//!    write. The leader answers once its earlier writes are applied.
//! 4. PD replaces the copy, unless the map has changed.
//!
//! After a failure the copy is opened again. After an interruption it stays closed, until a later
//! run replaces it or its peers fill it.

use crate::clusters::{Clusters, POLL_INTERVAL};
use anyhow::{Context, bail};
use flotilla_client::leader::NodeClients;
use flotilla_client::poll::{Polled, poll_until};
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::{
    ClusterMap, CopyStep, CopyUse, CopyUseRequest, GroupInfo, NamespaceInfo,
};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use futures::future::try_join_all;
use std::time::{Duration, Instant};

/// How long one node may take to answer.
const CALL_DEADLINE: Duration = Duration::from_secs(5);
/// How long the groups may take to find leaders, and the map to settle.
const SETTLE_MAX: Duration = Duration::from_secs(15);

/// The error for a copy that can never be replaced. Other causes may pass.
#[derive(Debug)]
pub(crate) struct Irreplaceable(String);

impl std::fmt::Display for Irreplaceable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Irreplaceable {}

/// One copy in a cluster.
pub struct LocalCopy<'a> {
    /// The access to the cluster.
    pub clusters: &'a Clusters,
    /// The cluster.
    pub cluster: ClusterId,
    /// The copy as it was found.
    pub info: &'a NamespaceInfo,
    /// Whether a peer will fill its replacement, and so bring back what it has taken from there.
    pub is_refilled: bool,
}

impl LocalCopy<'_> {
    /// Fails with the reason if the copy has stored anything, or if that is not known.
    pub async fn check_unused(&self) -> anyhow::Result<()> {
        let nodes = NodeClients::new(self.clusters.tls(self.cluster)?);
        poll_until(Instant::now() + SETTLE_MAX, POLL_INTERVAL, async || {
            self.inspect(&nodes, &self.clusters.status(self.cluster).await?.map).await
        })
        .await
    }

    /// Replaces the copy with an empty one like `new`. Fails as [`LocalCopy::check_unused`] does.
    pub async fn replace(&self, new: &NamespaceInfo) -> anyhow::Result<()> {
        self.check_unused().await?;
        let replaced = self.close_and_replace(new).await;
        if replaced.is_err() && !self.info.options.from_peers {
            let (name, step) = (&self.info.spec.name, CopyStep::Open { namespace: self.info.id });
            let opened = self.clusters.change_copy(self.cluster, name, step).await;
            opened.context("it cannot be replaced, and is still closed")?;
        }
        replaced
    }

    async fn close_and_replace(&self, new: &NamespaceInfo) -> anyhow::Result<()> {
        let LocalCopy { clusters, cluster, info, .. } = *self;
        let (nodes, name) = (NodeClients::new(clusters.tls(cluster)?), &info.spec.name);
        poll_until(Instant::now() + SETTLE_MAX, POLL_INTERVAL, async || {
            let map = clusters.status(cluster).await?.cluster.map;
            let step = match map.namespace(info.id) {
                // The answer to an earlier attempt was lost, or another run was faster.
                None => return Ok(Polled::Ready(())),
                Some(now) if !now.options.from_peers => CopyStep::Close,
                Some(_) => match self.inspect(&nodes, &map).await? {
                    Polled::Ready(()) => {
                        let (partitions, options) = (new.spec.partitions, new.options);
                        CopyStep::Replace { partitions, options, epoch: map.epoch }
                    }
                    pending => return Ok(pending),
                },
            };
            Ok(match clusters.change_copy(cluster, name, step).await {
                Ok(()) if step == CopyStep::Close => {
                    Polled::Pending(anyhow::anyhow!("it does not stay closed"))
                }
                Ok(()) => Polled::Ready(()),
                Err(error) => Polled::Pending(error),
            })
        })
        .await
    }

    /// Ready if every group is unused under this map. An error is final.
    async fn inspect(&self, nodes: &NodeClients, map: &ClusterMap) -> anyhow::Result<Polled<()>> {
        if let Err(missing) = map.require(Feature::ReplacedCopies) {
            bail!(Irreplaceable(format!("replacing it needs {missing}")));
        }
        for group in map.groups_of(self.info.id) {
            let mut names = group.replicas.iter().map(|it| &it.node);
            if let Some(node) = names.find(|it| !map.node(it).is_some_and(|it| it.alive)) {
                bail!("node `{node}` is down: start or replace it");
            }
            let why = match ask_replicas(nodes, map, group).await {
                Ok(all) if all.contains(&CopyUse::Used) => {
                    bail!(Irreplaceable("it has taken writes".to_owned()))
                }
                Ok(all) if all.contains(&CopyUse::Configured) && !self.is_refilled => {
                    bail!(Irreplaceable(
                        "it has functions, indexes or notify-keyspace-events".to_owned()
                    ))
                }
                Ok(all) if all.contains(&CopyUse::OlderMap) => {
                    anyhow::anyhow!("a node of group {} has an old map", group.id)
                }
                Ok(all) if all.iter().any(|it| *it != CopyUse::NotLeader) => continue,
                Ok(_) => anyhow::anyhow!("group {} has no leader", group.id),
                Err(error) => error,
            };
            return Ok(Polled::Pending(why));
        }
        Ok(Polled::Ready(()))
    }
}

/// The answers of all replicas. The first round ensures that all have the map before the leader is
/// asked: leadership could otherwise move to one that does not.
async fn ask_replicas(
    nodes: &NodeClients,
    map: &ClusterMap,
    group: &GroupInfo,
) -> anyhow::Result<Vec<CopyUse>> {
    let request = serde_json::to_vec(&CopyUseRequest { group: group.id, epoch: map.epoch })?;
    let ask = async |node: &str| {
        let payload = request.clone().into();
        let answer = nodes.call(map, node, Class::Control, kinds::COPY_USE, payload, CALL_DEADLINE);
        let answer = answer.await.with_context(|| format!("node `{node}`"))?;
        anyhow::Ok(serde_json::from_slice::<CopyUse>(&answer)?)
    };
    let round = || try_join_all(group.replicas.iter().map(|it| ask(&it.node)));
    let first = round().await?;
    if first.contains(&CopyUse::OlderMap) { Ok(first) } else { round().await }
}
