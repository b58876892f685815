//! Leader discovery for processes that are not members of a group.
//!
//! A tool calls [`ask_leader`]. A caller that remembers leaders between requests keeps a
//! [`LeaderSearch`] for each group: it asks that for a node, calls it through [`NodeClients`], and
//! reports the result back to the search.

mod call;

pub use call::{CallError, ask_leader, read_answer};

use anyhow::Context;
use bytes::Bytes;
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, Client, Expect};
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::Role;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::runtime::Handle;

/// One RPC client for each node of a cluster, created on first use.
pub struct NodeClients {
    tls: Tls,
    datacenter: Option<String>,
    runtime: Option<Handle>,
    clients: Mutex<HashMap<String, Client>>,
}

impl NodeClients {
    /// For a tool: uses each node's default address, and the caller's runtime.
    pub fn new(tls: Tls) -> NodeClients {
        NodeClients { tls, datacenter: None, runtime: None, clients: Mutex::default() }
    }

    /// For a server: uses the addresses that apply in `datacenter`, and connects on `runtime`.
    pub fn in_datacenter(tls: Tls, datacenter: String, runtime: Handle) -> NodeClients {
        NodeClients {
            datacenter: Some(datacenter),
            runtime: Some(runtime),
            ..NodeClients::new(tls)
        }
    }

    /// The client for a node at its current address, or `None` if the map lacks the node.
    pub fn get(&self, map: &ClusterMap, node: &str) -> Option<Client> {
        let info = map.node(node)?;
        let address = match &self.datacenter {
            Some(datacenter) => &info.addresses_from(datacenter).rpc,
            None => &info.addresses.rpc,
        };
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(node).filter(|client| client.addr() == address) {
            return Some(client.clone());
        }
        let expect = Expect { cluster: map.cluster, role: Role::Node, name: Some(node.into()) };
        let runtime = self.runtime.clone().unwrap_or_else(Handle::current);
        let client = Client::on(&runtime, address.clone(), &self.tls, expect);
        clients.insert(node.to_owned(), client.clone());
        Some(client)
    }

    /// Sends a request to a node, once.
    pub fn call(
        &self,
        map: &ClusterMap,
        node: &str,
        class: Class,
        kind: u16,
        payload: Bytes,
        deadline: Duration,
    ) -> impl Future<Output = anyhow::Result<Bytes>> + Send + use<> {
        let call = self.get(map, node).map(|client| client.call(class, kind, payload, deadline));
        async move { Ok(call.context("the node is not in the map")?.await?) }
    }
}

/// The node that the map shows as a group's leader, or else the one that PD prefers.
pub fn likely_leader(group: &GroupInfo) -> &str {
    group.leader.as_ref().map_or(&group.preferred_leader, |leader| &leader.node)
}

/// The nodes that may lead a group: the leader according to the map, then the other replicas.
pub fn candidates(group: &GroupInfo) -> Vec<String> {
    let leader = group.leader.as_ref().map(|leader| &leader.node);
    let replicas = group.replicas.iter().map(|replica| &replica.node);
    leader.into_iter().chain(replicas.filter(|node| Some(*node) != leader)).cloned().collect()
}

/// Chooses the node to call for one group: the leader that a reply has identified, or else the
/// [`candidates`] in round-robin order. Concurrent calls may share a search, and report in any
/// order.
#[derive(Debug, Clone, Default)]
pub struct LeaderSearch {
    /// The node that last answered as leader, or that a redirect named.
    leader: Option<String>,
    /// The highest term of a redirect that was followed.
    term: u64,
    /// The candidates tried since the last answer. A redirect does not reset it, so a replica that
    /// keeps naming a dead leader cannot hide the others.
    tried: usize,
}

impl LeaderSearch {
    /// The node to call next; `None` if there is no candidate.
    pub fn target(&self, candidates: &[String]) -> Option<String> {
        self.leader.as_ref().or_else(|| self.next_candidate(candidates)).cloned()
    }

    /// Whether the target comes from a reply.
    pub fn knows_leader(&self) -> bool {
        self.leader.is_some()
    }

    /// Whether every candidate has been tried, and no redirect is left to follow.
    pub fn is_exhausted(&self, candidates: &[String]) -> bool {
        self.leader.is_none() && self.tried >= candidates.len()
    }

    /// Records that `node` answered as the leader.
    pub fn answered(&mut self, node: String) {
        (self.leader, self.tried) = (Some(node), 0);
    }

    /// Records that `node` did not answer. Several failed calls to it advance the search once.
    pub fn failed(&mut self, node: &str, candidates: &[String]) {
        self.leader.take_if(|leader| leader == node);
        if self.next_candidate(candidates).is_some_and(|next| next == node) {
            self.tried += 1;
        }
    }

    /// Records that `node` is not the leader, and which leader it named for `term`. A redirect from
    /// an older term than an earlier one is not followed.
    pub fn redirected(
        &mut self,
        node: &str,
        leader: Option<String>,
        term: u64,
        candidates: &[String],
    ) {
        self.failed(node, candidates);
        if term >= self.term && leader.as_ref().is_some_and(|leader| leader != node) {
            (self.leader, self.term) = (leader, term);
        }
    }

    fn next_candidate<'c>(&self, candidates: &'c [String]) -> Option<&'c String> {
        candidates.get(self.tried.checked_rem(candidates.len())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{LeaderHint, ReplicaInfo};
    use flotilla_topology::ids::{GroupId, NamespaceId, ReplicaId};
    use flotilla_topology::slot::SlotRange;

    /// The candidates of a group on n1, n2 and n3.
    fn nodes(leader: Option<&str>) -> Vec<String> {
        let replica = |id: u64| ReplicaInfo { id: ReplicaId(id), node: format!("n{id}") };
        let replicas: Vec<_> = (1..=3).map(replica).collect();
        candidates(&GroupInfo {
            former: Vec::new(),
            id: GroupId(1),
            namespace: NamespaceId(1),
            slots: SlotRange::ALL,
            birth: replicas.clone(),
            replicas,
            learners: vec![],
            preferred_leader: "n1".into(),
            leader: leader.map(|node| LeaderHint { node: node.into(), term: 3 }),
        })
    }

    #[test]
    fn an_answer_overrides_the_map_and_failures_rotate_through_the_replicas() {
        let mut search = LeaderSearch::default();
        assert_eq!(search.target(&[]), None);
        assert_eq!(search.target(&nodes(None)).unwrap(), "n1");
        let nodes = nodes(Some("n2"));
        search.answered("n9".into());
        for node in ["n9", "n2", "n1", "n3"] {
            assert!(!search.is_exhausted(&nodes));
            assert_eq!(search.target(&nodes).unwrap(), node);
            // Three calls were in flight.
            (0..3).for_each(|_| search.failed(node, &nodes));
        }
        assert!(search.is_exhausted(&nodes));
        assert_eq!(search.target(&nodes).unwrap(), "n2");
    }

    #[test]
    fn late_results_do_not_replace_a_newer_leader() {
        let (mut search, nodes) = (LeaderSearch::default(), nodes(None));
        search.redirected("n1", Some("n3".into()), 5, &nodes);
        search.redirected("n1", Some("n2".into()), 4, &nodes);
        search.redirected("n1", None, 6, &nodes);
        search.failed("n1", &nodes);
        assert_eq!(search.target(&nodes).unwrap(), "n3");
    }

    #[test]
    fn a_replica_that_names_a_dead_leader_does_not_hide_the_others() {
        let (mut search, nodes) = (LeaderSearch::default(), nodes(Some("n1")));
        search.failed("n1", &nodes);
        search.redirected("n2", Some("n1".into()), 3, &nodes);
        assert_eq!(search.target(&nodes).unwrap(), "n1");
        search.failed("n1", &nodes);
        assert_eq!(search.target(&nodes).unwrap(), "n3");
    }
}
