//! RPCs to the leaders of the local cluster's groups.
//!
//! The node to call comes from the map's leader hints and from the replies of non-leaders; after a
//! failure the next call goes to another node. Requests to one group are sent in call order as long
//! as its leader stays the same. After a leader change, callers that depend on order must start
//! over.

use crate::local::{Failure, PROMPT_RETRIES_FOR, RETRY_FIRST, RETRY_LAST, splits};
use bytes::Bytes;
use flotilla_base::backoff::Backoff;
use flotilla_base::codec::WireValue;
use flotilla_client::leader::{self, CallError, LeaderSearch, NodeClients, read_answer};
use flotilla_group::sync::home::notice::{Notice, NoticeRequest};
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, Client, RpcError, RpcRefused, kinds};
use flotilla_raft::{Member, Network, Peer};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, Incarnation, ReplicaId, Role};
use flotilla_topology::refusal;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// How long a notice waits for a leader.
const NOTICE_DEADLINE: Duration = Duration::from_secs(2);

/// The latest cluster map from PD; `None` until the first one arrives.
pub type MapWatch = watch::Receiver<Option<Arc<ClusterMap>>>;

/// Calls the nodes of this cluster. Clones share connections and leader hints.
#[derive(Clone)]
pub struct Leaders {
    shared: Arc<Shared>,
}

struct Shared {
    map: MapWatch,
    nodes: NodeClients,
    searches: Mutex<HashMap<GroupId, LeaderSearch>>,
}

impl Leaders {
    /// Creates the client for a syncer in `datacenter`.
    pub fn new(tls: Tls, datacenter: String, map: MapWatch, runtime: Handle) -> Leaders {
        let nodes = NodeClients::in_datacenter(tls, datacenter, runtime);
        Leaders { shared: Arc::new(Shared { map, nodes, searches: Mutex::default() }) }
    }

    /// The latest cluster map.
    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        self.shared.map.borrow().clone()
    }

    /// Asks the leader of `group` once. The request is queued when this returns, before the future
    /// is polled.
    pub fn ask<T: WireValue>(
        &self,
        group: GroupId,
        class: Class,
        kind: u16,
        payload: Bytes,
        deadline: Duration,
    ) -> impl Future<Output = Result<T, Failure>> + Send + use<T> {
        let leaders = self.clone();
        let node = self.target(group);
        let client = node.as_ref().and_then(|node| self.client(node));
        let call = client.map(|client| client.call(class, kind, payload, deadline));
        async move {
            let node = node.ok_or(Failure::Again)?;
            let Some(call) = call else {
                leaders.search(group, |search, nodes| search.failed(&node, nodes));
                return Err(Failure::Again);
            };
            match read_answer(call.await) {
                Ok(outcome) => {
                    leaders.shared.searches.lock().entry(group).or_default().answered(node);
                    Ok(outcome)
                }
                Err(CallError::NotLeader(leader)) => {
                    leaders.search(group, |search, nodes| {
                        search.redirected(&node, leader.node, leader.term, nodes);
                    });
                    Err(Failure::Again)
                }
                Err(CallError::Refused(reason)) => Err(Failure::Refused(reason)),
                Err(CallError::Rpc(RpcError::Refused(RpcRefused {
                    code: RpcRefused::UNKNOWN_KIND,
                    ..
                }))) => Err(Failure::Refused(refusal::node_too_old())),
                Err(CallError::Rpc(error)) => {
                    tracing::debug!(%group, %node, kind, %error, "leader did not answer");
                    leaders.search(group, |search, nodes| search.failed(&node, nodes));
                    Err(Failure::Again)
                }
            }
        }
    }

    /// Asks one node once, whether or not it is the leader.
    pub async fn ask_node<T: WireValue>(
        &self,
        node: &str,
        class: Class,
        kind: u16,
        payload: Bytes,
        deadline: Duration,
    ) -> Result<T, Failure> {
        let Some(client) = self.client(node) else { return Err(Failure::Again) };
        read_answer(client.call(class, kind, payload, deadline).await).map_err(
            |error| match error {
                CallError::Rpc(error) => {
                    tracing::debug!(%node, kind, %error, "node did not answer");
                    Failure::Again
                }
                CallError::NotLeader(_) => Failure::Again,
                CallError::Refused(reason) => Failure::Refused(reason),
            },
        )
    }

    /// The nodes with replicas of a group, followers first.
    pub fn replicas(&self, group: GroupId) -> Vec<String> {
        let Some(map) = self.map() else { return Vec::new() };
        let Some(info) = map.group(group) else {
            return Vec::new();
        };
        let leader = self.target(group);
        let mut nodes: Vec<String> = info.replicas.iter().map(|r| r.node.clone()).collect();
        nodes.sort_by_key(|node| Some(node) == leader.as_ref());
        nodes
    }

    /// Repeats [`Leaders::ask`] with backoff until the leader answers or refuses.
    pub async fn ask_until_answered<T: WireValue>(
        &self,
        group: GroupId,
        kind: u16,
        payload: Bytes,
        deadline: Duration,
    ) -> Result<T, String> {
        let (began, mut backoff) = (Instant::now(), Backoff::new(RETRY_FIRST, RETRY_LAST));
        loop {
            match self.ask(group, Class::Control, kind, payload.clone(), deadline).await {
                Ok(outcome) => return Ok(outcome),
                Err(Failure::Refused(reason)) => return Err(reason),
                Err(Failure::Again) => tokio::time::sleep(backoff.next_pause()).await,
            }
            let opens_soon = self.map().is_some_and(|map| splits::may_open_soon(&map, group));
            if opens_soon && began.elapsed() < PROMPT_RETRIES_FOR {
                backoff.reset();
            }
        }
    }

    /// Tries for a short time to commit a notice. The caller repeats it while its cause lasts.
    /// Returns whether the group has committed it.
    pub async fn notify(&self, group: GroupId, incarnation: Incarnation, notice: Notice) -> bool {
        // Notices came with this feature. The leader checks the level of later ones.
        if self.map().is_some_and(|map| map.level.has(Feature::LostState)) {
            let payload = NoticeRequest { group, incarnation, notice }.encode();
            let asked =
                self.ask_until_answered::<()>(group, kinds::NOTICE, payload, NOTICE_DEADLINE);
            return matches!(tokio::time::timeout(NOTICE_DEADLINE, asked).await, Ok(Ok(())));
        }
        false
    }

    fn target(&self, group: GroupId) -> Option<String> {
        self.search(group, |search, nodes| search.target(nodes))?
    }

    /// Runs `step` on a group's search and candidates. Returns `None` if the map lacks the group.
    fn search<T>(
        &self,
        group: GroupId,
        step: impl FnOnce(&mut LeaderSearch, &[String]) -> T,
    ) -> Option<T> {
        let nodes = leader::candidates(self.map()?.group(group)?);
        Some(step(self.shared.searches.lock().entry(group).or_default(), &nodes))
    }

    fn client(&self, node: &str) -> Option<Client> {
        self.shared.nodes.get(&*self.map()?, node)
    }
}

impl Network for Leaders {
    fn peer(&self, _replica: ReplicaId, member: &Member) -> Option<Arc<dyn Peer>> {
        let node = (member.role == Role::Node).then(|| self.client(&member.name))??;
        Some(Arc::new(node))
    }
}
