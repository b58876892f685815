//! Routes: the address that each process dials. Within a datacenter that is the target itself;
//! across datacenters it is the relay's address for the target.

use super::layout::{Cluster, Layout, Node};
use super::witness;
use anyhow::Context;
use flotilla_chaos::wan::Relay;
use flotilla_topology::api::NodeAddresses;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Addresses as seen from each datacenter.
#[derive(Debug, Clone, Default)]
pub struct Routes {
    /// By viewing datacenter and own address.
    seen: BTreeMap<(String, String), String>,
}

impl Routes {
    /// Opens the relay's ports for everything that is dialed across datacenters.
    pub async fn open(relay: &Relay, layout: &Layout) -> anyhow::Result<Routes> {
        let mut routes = Routes::default();
        for cluster in &layout.clusters {
            for from in &layout.datacenters {
                routes.open_cluster(relay, cluster, from).await?;
            }
            if let Some([(a, a_zone), (b, b_zone)]) = layout.zones(cluster) {
                routes.open_tcp(relay, &a_zone, &b_zone, &b.at.rpc).await?;
                routes.open_tcp(relay, &b_zone, &a_zone, &a.at.rpc).await?;
            }
        }
        if let Some(witness) = &layout.witness {
            for from in &layout.datacenters {
                routes.open_tcp(relay, from, witness::NAME, &witness.rpc).await?;
            }
        }
        Ok(routes)
    }

    async fn open_cluster(
        &mut self,
        relay: &Relay,
        cluster: &Cluster,
        from: &str,
    ) -> anyhow::Result<()> {
        // Nodes and PDs dial the PDs of all clusters, and syncers their own.
        self.open_tcp(relay, from, &cluster.pd.datacenter, &cluster.pd.rpc).await?;
        if cluster.datacenters.iter().any(|own| own == from) {
            for node in &cluster.nodes {
                self.open_node(relay, from, node).await?;
            }
        }
        for syncer in &cluster.syncers {
            let target = parse(&syncer.link)?;
            let address = relay.forward_udp(from, &syncer.datacenter, target).await;
            let address = address.with_context(|| format!("cannot relay {target}"))?;
            self.seen.insert((from.to_owned(), syncer.link.clone()), address.to_string());
        }
        Ok(())
    }

    /// Opens the relay's ports by which the datacenter `from` reaches a node.
    pub async fn open_node(
        &mut self,
        relay: &Relay,
        from: &str,
        node: &Node,
    ) -> anyhow::Result<()> {
        let NodeAddresses { resp, cluster_resp, rpc, .. } = &node.at;
        for target in [resp, cluster_resp, rpc] {
            self.open_tcp(relay, from, &node.datacenter, target).await?;
        }
        Ok(())
    }

    async fn open_tcp(
        &mut self,
        relay: &Relay,
        from: &str,
        to: &str,
        target: &str,
    ) -> anyhow::Result<()> {
        let address = relay.forward_tcp(from, to, parse(target)?).await;
        let address = address.with_context(|| format!("cannot relay {target}"))?;
        self.seen.insert((from.to_owned(), target.to_owned()), address.to_string());
        Ok(())
    }

    /// What processes in datacenter `from` dial to reach `target`.
    pub fn seen_from(&self, from: &str, target: &str) -> String {
        let route = self.seen.get(&(from.to_owned(), target.to_owned()));
        route.map_or(target, String::as_str).to_owned()
    }

    /// The same for all addresses of a node. Metrics are not for other datacenters.
    pub fn node_seen_from(&self, from: &str, at: &NodeAddresses) -> NodeAddresses {
        NodeAddresses {
            resp: self.seen_from(from, &at.resp),
            cluster_resp: self.seen_from(from, &at.cluster_resp),
            rpc: self.seen_from(from, &at.rpc),
            http: at.http.clone(),
        }
    }
}

fn parse(address: &str) -> anyhow::Result<SocketAddr> {
    address.parse().with_context(|| format!("{address} is not an address"))
}
