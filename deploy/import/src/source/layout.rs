//! The servers that hold the source's data: one server, or the masters of a Redis Cluster.

use crate::client::SOURCE;
use crate::cluster::{self, Node, Slots};
use crate::options::{Existing, Options};
use crate::server::Info;
use flotilla_client::blocking::{Connection, Endpoint, Error, Result, SilenceCheck};
use flotilla_client::resp;
use flotilla_topology::slot::Slot;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Each master takes a thread, a few files, and a connection for each worker.
const MASTERS_MAX: usize = 512;
/// The nodes that may be asked about a master that does not answer.
const NODES_ASKED_MAX: usize = 3;

/// A server with a part of the keys, or with all.
pub(crate) struct Shard {
    pub(crate) endpoint: Endpoint,
    /// The cluster's ID of the node, and its slots. Both are empty outside a cluster.
    id: String,
    slots: Slots,
    pub(crate) run_id: Option<String>,
}

/// The default is the layout of a file, which has no shards.
#[derive(Default)]
pub(crate) struct Layout {
    /// In the order of their slots.
    pub(crate) shards: Vec<Shard>,
    pub(crate) is_flotilla: bool,
    /// The IDs of all nodes, if a whole cluster is imported.
    pub(crate) nodes: BTreeSet<String>,
    /// The masters that are not imported.
    pub(crate) left_out: Vec<String>,
}

pub(crate) fn resharded() -> Error {
    Error::Failed(
        "the Redis Cluster was resharded during the import: when no more slots move, copy it again \
         with --restart --flush (with --merge: --restart)"
            .to_owned(),
    )
}

fn read_nodes(source: &mut Connection) -> Result<Vec<Node>> {
    let reply = source.ask(&[b"CLUSTER", b"NODES"])?;
    let what = || "CLUSTER NODES, which the import of a Redis Cluster needs".to_owned();
    let text = resp::text(&source.check(reply, what)?);
    cluster::parse(&String::from_utf8_lossy(&text))
        .ok_or_else(|| source.unexpected("CLUSTER NODES"))
}

fn failed_over(master: &str) -> Error {
    Error::Failed(format!(
        "the master {master} has failed over: run the command again, with a working node in --from"
    ))
}

fn endpoint_of(node: &Node, seed: &Endpoint) -> Endpoint {
    let mut endpoint = seed.clone();
    if !node.is_myself {
        // A certificate is issued for the name.
        let name = node.hostname.as_ref().filter(|_| seed.tls.is_some());
        (endpoint.host, endpoint.port) = (name.unwrap_or(&node.ip).clone(), node.port);
    }
    endpoint
}

/// Ends the wait for a master once another node says that it has failed or was replaced.
fn silence_check(master: &Node, nodes: &[Node], seed: &Endpoint) -> SilenceCheck {
    let no_wait: SilenceCheck = Arc::new(|| Err(Error::Unavailable("no answer".to_owned())));
    // Replicas come first in `nodes`, but only the masters must be reachable.
    let others = nodes.iter().rev().filter(|node| node.id != master.id && !node.has_failed);
    let others: Vec<_> = others
        .take(NODES_ASKED_MAX)
        .map(|node| Endpoint { silence_check: Some(no_wait.clone()), ..endpoint_of(node, seed) })
        .collect();
    let (id, name) = (master.id.clone(), endpoint_of(master, seed).to_string());
    Arc::new(move || {
        let ask = |other| read_nodes(&mut Connection::open(SOURCE, other).ok()?).ok();
        let Some(nodes) = others.iter().find_map(ask) else { return Ok(()) };
        match nodes.iter().find(|node| node.id == id && !node.slots.is_empty()) {
            None => Err(failed_over(&name)),
            Some(node) if node.has_failed => Err(Error::Unavailable(format!(
                "the master {name} has failed, and no replica has taken over"
            ))),
            Some(_) => Ok(()),
        }
    })
}

fn shard_of(node: &Node, nodes: &[Node], seed: &Endpoint) -> Shard {
    let silence_check = Some(silence_check(node, nodes, seed));
    let endpoint = Endpoint { silence_check, ..endpoint_of(node, seed) };
    Shard { endpoint, id: node.id.clone(), slots: node.slots.clone(), run_id: None }
}

impl Layout {
    /// Asks `seed` for the shards, and checks each of them.
    pub(crate) fn discover(seed: &Endpoint, options: &Options) -> Result<Layout> {
        let mut source = Connection::open(SOURCE, seed)?;
        let info = Info::of_source(&mut source)?;
        let mut layout = Layout { is_flotilla: info.is_flotilla(), ..Layout::default() };
        if seed.namespace().is_some() && !layout.is_flotilla {
            return Err(Error::Usage("a database of the source must be a number".to_owned()));
        }
        if info.is("cluster_enabled", "1") {
            // Scripts run one import with --merge for each master. These must not overlap.
            let only_one = options.existing == Existing::Merge && !options.all_masters;
            match read_nodes(&mut source) {
                Err(Error::Failed(_)) if only_one && info.is("role", "master") => {
                    layout.left_out.push(format!("all but {seed}"));
                }
                nodes => return Layout::of_cluster(&nodes?, seed, only_one),
            }
        }
        let (endpoint, run_id) = (seed.clone(), info.field("run_id"));
        layout.shards.push(Shard { endpoint, id: String::new(), slots: Slots::new(), run_id });
        Ok(layout)
    }

    fn of_cluster(nodes: &[Node], seed: &Endpoint, only_one: bool) -> Result<Layout> {
        cluster::check_whole(nodes)?;
        let (mut layout, myself) = (Layout::default(), nodes.iter().find(|node| node.is_myself));
        for node in nodes.iter().filter(|node| !node.slots.is_empty()) {
            let shard = shard_of(node, nodes, seed);
            match !only_one || node.is_myself || myself.is_some_and(|me| me.master == node.id) {
                true => layout.shards.push(shard),
                false => layout.left_out.push(shard.endpoint.to_string()),
            }
        }
        if !(1..=MASTERS_MAX).contains(&layout.shards.len()) {
            return Err(Error::Failed(format!(
                "the source {seed} leads to {} masters with slots, and an import takes 1 to \
                 {MASTERS_MAX}: import each master that has slots with --merge",
                layout.shards.len()
            )));
        }
        if layout.shards.len() > 1 {
            layout.nodes = nodes.iter().map(|node| node.id.clone()).collect();
        }
        for shard in 0..layout.shards.len() {
            let mut source = Connection::open(SOURCE, &layout.shards[shard].endpoint)?;
            layout.shards[shard].run_id = layout.check(&mut source)?.field("run_id");
        }
        Ok(layout)
    }

    /// Fails unless a shard's data is current, and the shard agrees with this layout.
    pub(crate) fn check(&self, source: &mut Connection) -> Result<Info> {
        if self.is_cluster() {
            let nodes = read_nodes(source)?;
            cluster::check_whole(&nodes)?;
            for shard in &self.shards {
                let owner = nodes.iter().find(|node| node.slots == shard.slots);
                if owner.ok_or_else(resharded)?.id != shard.id {
                    return Err(failed_over(&shard.endpoint.to_string()));
                }
            }
        }
        Info::of_source(source)
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.shards.iter().any(|shard| !shard.slots.is_empty())
    }

    /// The slots of each master; nothing outside a cluster.
    pub(crate) fn slots(&self) -> Vec<Slots> {
        self.shards.iter().map(|shard| shard.slots.clone()).filter(|all| !all.is_empty()).collect()
    }

    pub(crate) fn has_same_masters(&self, other: &Layout) -> bool {
        self.shards.iter().map(|shard| &shard.id).eq(other.shards.iter().map(|shard| &shard.id))
    }

    /// Whether a key of this name belongs to the shard.
    pub(crate) fn owns(&self, shard: usize, key: &[u8]) -> bool {
        let (slots, Slot(slot)) = (&self.shards[shard].slots, Slot::of(key));
        slots.is_empty() || slots.iter().any(|(first, last)| (*first..=*last).contains(&slot))
    }
}
