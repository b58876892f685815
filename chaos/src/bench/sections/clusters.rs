//! The clusters under test, and how to find out that a peer has received everything.
//!
//! Clusters have three nodes and four groups, and the relay puts 60 ms of round trip between them.
//! Clients use the plain port of one node, and write to one cluster only. A control stays up beside
//! the cluster under test, and the rounds alternate between them.

use super::super::Node;
use super::super::load::Target;
use super::{Method, REPLY_TIMEOUT, plain};
use crate::resp::{Client, Value};
use crate::wan::Relay;
use anyhow::{Result, bail, ensure};
use flotilla_net::http_client;
use flotilla_topology::slot::{Slot, SlotRange};
use std::time::{Duration, Instant};

/// How long a peer may take to receive a backlog.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(300);
/// How often it is asked meanwhile.
const ARRIVAL_POLL: Duration = Duration::from_millis(10);

/// A syncer process.
#[derive(Debug, Clone)]
pub struct Syncer {
    /// Process ID.
    pub pid: u32,
    /// `host:port` of its metrics.
    pub http: String,
}

/// A cluster in one datacenter. Clients use the plain port of its first node.
#[derive(Debug, Clone)]
pub struct Region {
    /// The datacenter's name in the relay.
    pub name: String,
    /// At least one node.
    pub nodes: Vec<Node>,
    /// None in a cluster without peers.
    pub syncers: Vec<Syncer>,
}

impl Region {
    /// Writes every key of the method once.
    pub async fn fill(&self, method: &Method) -> Result<()> {
        method.fill(&self.name, &self.target()).await
    }

    pub(super) fn target(&self) -> Target {
        plain(&self.nodes[0].resp)
    }

    pub(super) async fn connect(&self) -> Result<Client> {
        Ok(Client::connect(&self.nodes[0].resp, REPLY_TIMEOUT).await?)
    }

    /// The metrics of all its syncers, one text after the other.
    pub(super) async fn syncer_metrics(&self) -> Result<String> {
        let mut text = String::new();
        for syncer in &self.syncers {
            let answer = http_client::get(&syncer.http, "/metrics", REPLY_TIMEOUT).await?;
            text.push_str(&String::from_utf8_lossy(&answer.body));
        }
        Ok(text)
    }
}

/// Clusters that replicate to each other. Only `source` is written.
#[derive(Clone)]
pub struct Linked {
    /// The cluster that takes the load.
    pub source: Region,
    /// The other clusters; at least one.
    pub peers: Vec<Region>,
    /// The slots of each of the source's groups.
    pub groups: Vec<SlotRange>,
    /// The network between them.
    pub relay: Relay,
}

impl Linked {
    /// Writes every key of the method once, and waits until the peers have them.
    pub async fn fill(&self, method: &Method) -> Result<()> {
        self.source.fill(method).await?;
        self.drain().await
    }

    /// Waits until every peer has everything that was written so far.
    pub(super) async fn drain(&self) -> Result<()> {
        let marker = self.mark().await?;
        self.arrival_of(&marker).await
    }

    /// Writes a new value into each group. A group's writes arrive in order, so a peer that shows
    /// the value in every group has all earlier writes.
    pub(super) async fn mark(&self) -> Result<String> {
        let marker = format!("{:016x}", rand::random::<u64>());
        let sets: Vec<_> =
            self.marker_keys().map(|key| ["SET".to_owned(), key, marker.clone()]).collect();
        all_ok(&self.source.connect().await?.pipeline(&sets).await?)?;
        Ok(marker)
    }

    pub(super) async fn arrival_of(&self, marker: &str) -> Result<()> {
        let gets: Vec<_> = self.marker_keys().map(|key| ["GET".to_owned(), key]).collect();
        let is_marker = |reply: &Value| reply.text().as_deref() == Some(marker);
        let deadline = Instant::now() + ARRIVAL_TIMEOUT;
        for peer in &self.peers {
            let mut client = peer.connect().await?;
            while !client.pipeline(&gets).await?.iter().all(is_marker) {
                let name = &peer.name;
                ensure!(Instant::now() < deadline, "{name} is behind after {ARRIVAL_TIMEOUT:?}");
                tokio::time::sleep(ARRIVAL_POLL).await;
            }
        }
        Ok(())
    }

    /// Bytes that the source has sent through the relay so far, on average per peer.
    pub(super) fn relayed_bytes(&self) -> u64 {
        let to = |peer: &Region| self.relay.traffic(&self.source.name, &peer.name).bytes;
        self.peers.iter().map(to).sum::<u64>() / self.peers.len() as u64
    }

    fn marker_keys(&self) -> impl Iterator<Item = String> {
        self.groups.iter().filter_map(|slots| {
            let mut keys = (0u32..).map(|number| format!("bench:marker:{number}"));
            keys.find(|key| slots.contains(Slot::of(key.as_bytes())))
        })
    }
}

/// Fails with the first error reply.
pub(super) fn all_ok(replies: &[Value]) -> Result<()> {
    match replies.iter().find(|reply| matches!(reply, Value::Error(_))) {
        Some(error) => bail!("a request failed: {}", error.text().unwrap_or_default()),
        None => Ok(()),
    }
}
