//! The handle of an embedded node.

use crate::config::Config;
use crate::error::{StartError, StopError};
use crate::supervisor::{Order, Started, Supervisor};
use bytes::Bytes;
use flotilla_node::kv::{
    Error, Kv, Member, MemberChange, Page, Reason, Scan, Txn, TxnResult, Write,
};
use flotilla_topology::api::NodeAddresses;
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// How long `add_node` and `remove_node` wait for replicas to move.
const MEMBERS_WAIT: Duration = Duration::from_secs(60);
/// How often `wait_ready` checks.
const READY_POLL: Duration = Duration::from_millis(25);

/// A running node. Any node of a cluster takes every call, and forwards it to the leader if it has
/// to. Share it between tasks in an `Arc`.
///
/// A write returns `Ok` once a majority of replicas has synced it, [`Error::NotApplied`] if it has
/// changed nothing, and [`Error::Unknown`] if it may have been applied. Dropping the future of a
/// write also leaves its outcome unknown.
///
/// The node repeats for 5 s what was certainly not applied, so an election usually shows only as a
/// delay.
///
/// Dropping the node starts a [`shutdown`](RaftNode::shutdown) in the background and does not wait
/// for it, so the ports and the directory stay in use for a moment.
pub struct RaftNode {
    supervisor: Supervisor,
    started: Started,
}

impl RaftNode {
    /// Starts a node, and returns once it listens. It may not serve yet: see
    /// [`wait_ready`](RaftNode::wait_ready). If PD is down, this takes about 10 s.
    pub async fn start(config: Config) -> Result<RaftNode, StartError> {
        let (supervisor, started) = Supervisor::start(config).await?;
        Ok(RaftNode { supervisor, started })
    }

    /// Waits until this node can serve every key. After `limit` the error says what is missing. A
    /// new cluster is ready once `pd.replicas` nodes have joined.
    pub async fn wait_ready(&self, limit: Duration) -> Result<(), Error> {
        let began = Instant::now();
        loop {
            let embedding = self.started.embedding.upgrade();
            let reasons = embedding.map(|embedding| embedding.reasons_not_ready());
            let why = match reasons.filter(|_| !self.supervisor.is_stopped()) {
                Some(reasons) if reasons.is_empty() => return Ok(()),
                Some(reasons) if began.elapsed() >= limit => reasons.join("; ") + self.hint(),
                None => "it has stopped".to_owned(),
                Some(_) => {
                    tokio::time::sleep(READY_POLL).await;
                    continue;
                }
            };
            let message = format!("the node is not ready: {why}");
            return Err(Error::not_applied(Reason::Unavailable, message));
        }
    }

    /// What to do about a cluster that has not formed.
    fn hint(&self) -> &'static str {
        match self.get_members() {
            Err(_) => " (PD has not answered: check that raft.join names its pd.address)",
            Ok(members) if members.iter().all(|member| member.replicas == 0) => {
                " (a new cluster waits until pd.replicas nodes have joined)"
            }
            Ok(_) => "",
        }
    }

    /// Sets or deletes one key.
    pub async fn write(&self, write: Write) -> Result<(), Error> {
        self.kv().write(write).await
    }

    /// Applies the writes in order, all or none.
    pub async fn batch_write(&self, writes: Vec<Write>) -> Result<(), Error> {
        self.kv().batch_write(writes).await
    }

    /// The value of a key. The read is linearizable.
    pub async fn read(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        self.kv().get(key).await
    }

    /// Tests the conditions and applies one of the two branches, in one atomic step.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResult, Error> {
        self.kv().txn(txn).await
    }

    /// Sets a key and returns its previous value, in one atomic step.
    pub async fn getset(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Option<Bytes>, Error> {
        self.kv().getset(key, value).await
    }

    /// One page of the keys that start with a prefix, in key order, with their values.
    ///
    /// Pass `Page::next` as `Scan::after` until it is `None`. A scan is not a snapshot.
    pub async fn scan_prefix(&self, scan: Scan) -> Result<Page, Error> {
        self.kv().scan_prefix(scan).await
    }

    /// Lets the node `name` hold replicas, and waits up to a minute until it has its share. Start
    /// that node first, with `raft.join`. This also takes back a node that
    /// [`remove_node`](RaftNode::remove_node) has drained. Needs PD.
    ///
    /// If `done` is false, PD goes on, and the call can be repeated. With one partition and three
    /// replicas, a fourth node is a spare: it forwards calls, and gets a replica when another node
    /// is removed or has been down for 10 minutes.
    pub async fn add_node(&self, name: &str) -> Result<MemberChange, Error> {
        self.kv().join(name, None, MEMBERS_WAIT).await
    }

    /// Moves the replicas of the node `name` to other nodes, and waits for that for up to a minute.
    /// A node that is down is then removed. One that runs stays listed as drained: stop it, and
    /// call this again. Refused if no other node can take a replica. Needs PD.
    pub async fn remove_node(&self, name: &str) -> Result<MemberChange, Error> {
        self.kv().leave(name, MEMBERS_WAIT).await
    }

    /// The nodes of the cluster, from the last map that this node got from PD.
    pub fn get_members(&self) -> Result<Vec<Member>, Error> {
        self.kv().members()
    }

    /// Stops gracefully: lets running calls finish, transfers leaderships, and flushes. When it
    /// returns, the ports, the threads and the directory are released. Later calls fail with
    /// [`Reason::Unavailable`]. It can be repeated, and goes on if its future is dropped.
    pub async fn shutdown(&self) -> Result<(), StopError> {
        self.supervisor.order(Order::Shutdown);
        self.stopped().await
    }

    /// Stops at once, so that the other nodes see a crash, and releases the same as
    /// [`shutdown`](RaftNode::shutdown). No acknowledged write is lost.
    pub async fn abort(&self) -> Result<(), StopError> {
        self.supervisor.order(Order::Abort);
        self.stopped().await
    }

    /// Waits until the node has stopped, for whatever reason. A node stops by itself where a node
    /// process would exit, so a program should wait for this beside its other work.
    ///
    /// If only the embedded PD fails, the node logs an error and goes on without it. When the
    /// cluster's incarnation is raised, the node reopens its groups and keeps running. After
    /// `StopError::DirectoryInUse`, restart the process.
    pub async fn stopped(&self) -> Result<(), StopError> {
        self.supervisor.stopped().await
    }

    /// The handle behind the calls above. It also reaches other namespaces, acts as an ACL user,
    /// and takes other time limits for changes of membership.
    pub fn kv(&self) -> &Kv {
        &self.started.kv
    }

    /// Where the node listens. A closed port is `0.0.0.0:0`, and a standalone node's `rpc` is empty.
    pub fn addresses(&self) -> &NodeAddresses {
        &self.started.node
    }

    /// Where the HTTP API listens, if `listen.api` is set.
    pub fn api_address(&self) -> Option<SocketAddr> {
        self.started.api
    }

    /// Where the PD beside this node listens, if there is one.
    pub fn pd_address(&self) -> Option<SocketAddr> {
        self.started.pd
    }
}

impl fmt::Debug for RaftNode {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = out.debug_struct("RaftNode");
        out.field("addresses", self.addresses()).field("pd", &self.pd_address());
        out.field("stopped", &self.supervisor.is_stopped()).finish_non_exhaustive()
    }
}
