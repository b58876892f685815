//! Asks other nodes about their replicas: how far they have replicated, and their replica ports.

use crate::router::replan::is_replaced;
use crate::router::{Router, RoutingTable, Target};
use bytes::Bytes;
use flotilla_base::backoff::Backoff;
use flotilla_group::messages::exec::encode_barriers_request;
use flotilla_group::replica::transfer::decode_applied;
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, NamespaceId, Role};
use futures::future::join_all;
use futures::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long another node may take to answer.
const CALL_DEADLINE: Duration = Duration::from_millis(500);
/// The bounds of the backoff between two polling rounds of a WAIT.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(1);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long a node's replica port is cached. It changes only when that node restarts.
const PORT_AGE_MAX: Duration = Duration::from_secs(10);

/// The replica ports of all nodes, as far as they are known.
#[derive(Default)]
pub(crate) struct ReplicaPorts(Mutex<BTreeMap<String, (Option<u16>, Instant)>>);

impl ReplicaPorts {
    pub(crate) fn get(&self, node: &str) -> Option<u16> {
        self.0.lock().get(node)?.0
    }

    pub(crate) fn set(&self, node: &str, port: Option<u16>) {
        self.0.lock().insert(node.to_owned(), (port, Instant::now()));
    }

    fn is_fresh(&self, node: &str) -> bool {
        self.0.lock().get(node).is_some_and(|(_, at)| at.elapsed() < PORT_AGE_MAX)
    }
}

impl RoutingTable {
    /// The last index in the synced log of each other node that replicates a group. Empty unless
    /// this node leads it.
    pub(crate) fn replicated(&self, group: GroupId) -> Vec<u64> {
        let Some(group) = self.group(group) else { return Vec::new() };
        let status = group.raft.status();
        let members = status.membership.members.iter();
        let others = members.filter(|(id, one)| one.role == Role::Node && **id != group.replica);
        others.filter_map(|(id, _)| Some(status.replication.get(id)?.index)).collect()
    }

    /// Makes a call that is answered with a list of numbers.
    async fn ask_numbers(&self, node: &str, kind: u16, payload: Bytes) -> Option<Vec<u64>> {
        self.map().filter(|map| map.allows(Feature::CommandsOf020))?;
        let client = self.client(Role::Node, node)?;
        decode_applied(&client.call(Class::Forward, kind, payload, CALL_DEADLINE).await.ok()?).ok()
    }

    /// Asks the live nodes whose replica ports are unknown or old. All nodes are configured
    /// alike, so a node without such a port asks none.
    pub(in crate::router) async fn refresh_replica_ports(&self) {
        let ports = &self.replica_ports;
        let Some(map) = self.map().filter(|_| ports.get(&self.node).is_some()) else { return };
        let others = map.nodes.iter().filter(|node| node.alive && node.name != self.node);
        let asked = others.filter(|node| !ports.is_fresh(&node.name)).map(|node| async move {
            let answer = self.ask_numbers(&node.name, kinds::REPLICA_PORT, Bytes::new()).await;
            // A silent node is left out, and delays no more replies until it is asked again.
            let port = answer.and_then(|answer| u16::try_from(*answer.first()?).ok());
            ports.set(&node.name, port);
        });
        if map.allows(Feature::CommandsOf020) {
            join_all(asked).await;
        }
    }
}

/// One group's part of a WAIT.
struct Progress {
    namespace: NamespaceId,
    group: GroupId,
    /// An index at or after every write that was acknowledged before the WAIT.
    target: Option<u64>,
    /// Followers that are known to have reached `target`.
    reached: usize,
    followers: usize,
}

impl Progress {
    /// Starts from the majority that an acknowledgement implies. While replicas are added or moved,
    /// the map also lists non-voters, so this uses the smallest of the counts.
    fn new(map: &ClusterMap, group: &GroupInfo) -> Progress {
        let namespace = map.namespace(group.namespace);
        let configured = namespace.map_or(1, |namespace| usize::from(namespace.spec.replicas));
        let voters = configured.min(map.fewest_voters(group)).min(group.birth.len());
        let followers = group.replicas.len().saturating_sub(1);
        Progress {
            namespace: group.namespace,
            group: group.id,
            target: None,
            reached: voters / 2,
            followers,
        }
    }
}

/// Replaces the groups that a split has retired by their children, which have the same writes.
fn follow_splits(map: &ClusterMap, groups: &mut Vec<Progress>) {
    let mut firsts: Vec<_> = groups.iter().map(|it| (it.namespace, it.group)).collect();
    firsts.dedup_by_key(|(namespace, _)| *namespace);
    for (namespace, first) in firsts {
        if is_replaced(map, namespace, first) {
            groups.retain(|it| it.namespace != namespace);
            groups.extend(map.groups_of(namespace).map(|child| Progress::new(map, child)));
        }
    }
}

fn least(groups: &[Progress]) -> usize {
    groups.iter().map(|group| group.reached).min().unwrap_or(0)
}

impl Router {
    /// See [`Backend::replicas_with_writes`](crate::server::Backend::replicas_with_writes).
    pub(in crate::router) fn count_replicas(
        self: Arc<Self>,
        namespaces: &[NamespaceId],
    ) -> BoxStream<'static, usize> {
        let Some(map) = self.routes.map() else { return stream::empty().boxed() };
        let groups = map.groups.iter().filter(|group| namespaces.contains(&group.namespace));
        let groups: Vec<Progress> = groups.map(|group| Progress::new(&map, group)).collect();
        let first = least(&groups);
        let later = stream::unfold((self, groups), |(router, mut groups)| async move {
            let count = router.next_count(&mut groups).await?;
            Some((count, (router, groups)))
        });
        stream::iter([first]).chain(later).boxed()
    }

    /// Polls until each group has one more replica with the writes. `None` if one has no more.
    async fn next_count(&self, groups: &mut Vec<Progress>) -> Option<usize> {
        let before = least(groups);
        groups.iter().map(|group| group.followers).min().filter(|most| *most > before)?;
        let mut backoff = Backoff::new(POLL_PAUSE_MIN, POLL_PAUSE_MAX);
        loop {
            let behind = groups.iter_mut().filter(|group| group.reached <= before);
            let polls: Vec<_> = behind.map(|group| self.poll_replicas(group)).collect();
            join_all(polls).await;
            if least(groups) > before {
                return Some(least(groups));
            }
            tokio::time::sleep(backoff.next_pause()).await;
            let map = self.routes.map()?;
            follow_splits(&map, groups);
        }
    }

    /// Asks the group's leader once. `None` if it did not answer.
    async fn poll_replicas(&self, progress: &mut Progress) -> Option<()> {
        let (group, map) = (progress.group, self.routes.map()?);
        let leader = self.routes.leader(&map, group, None);
        if progress.target.is_none() {
            let barrier = match &leader {
                Target::Local(local) => local.barrier().await,
                Target::Node(node) => self.barriers.from(group, node).await,
                Target::Unknown => return None,
            };
            progress.target = Some(barrier.ok()?.log_id.index);
        }
        let indexes = match &leader {
            Target::Node(node) => {
                let request = encode_barriers_request(&[group]);
                self.routes.ask_numbers(node, kinds::REPLICATED, request).await?
            }
            _ => self.routes.replicated(group),
        };
        let reached = indexes.into_iter().filter(|index| Some(*index) >= progress.target).count();
        progress.reached = progress.reached.max(reached);
        Some(())
    }
}
