//! The interface between client connections and the rest of the node.

use super::batch_limits::{BatchLimits, Executed};
use super::blocked::BlockedClient;
use super::discovery::{Directory, Writability};
use super::memory::Budget;
use super::push::Space;
use bytes::Bytes;
use flotilla_group::messages::forwarding::Step;
use flotilla_group::messages::marks::Peers;
use flotilla_group::messages::token::Token;
use flotilla_group::messages::transaction::{Transaction, Watch};
use flotilla_group::replica::provisional::Release;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::{Protocol, Reply};
use flotilla_topology::api::{ClusterMap, NamespaceInfo};
use flotilla_topology::ids::{ClusterId, NamespaceId};
use flotilla_topology::routing::Routing;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use std::sync::Arc;
use std::time::Duration;

/// Redis' two names for the time limit of scripts.
pub(crate) const SCRIPT_TIME_LIMIT_NAMES: [&str; 2] = ["busy-reply-threshold", "lua-time-limit"];

/// The port that a client connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientPort {
    /// For any client: commands are forwarded to the right node.
    Plain,
    /// For Redis Cluster clients: commands for other nodes get a MOVED redirection.
    Cluster,
}

impl ClientPort {
    /// The label in metrics and logs.
    pub fn as_str(self) -> &'static str {
        match self {
            ClientPort::Plain => "plain",
            ClientPort::Cluster => "cluster",
        }
    }
}

/// The connection state that is needed to execute a batch of commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionView {
    /// The connection's id, unique within the process.
    pub client: u64,
    /// The selected namespace.
    pub namespace: NamespaceId,
    /// The port that the client connected to.
    pub door: ClientPort,
    /// Whether READONLY allows stale reads of replicas (cluster port only).
    pub readonly: bool,
    /// The version of the protocol, where a reply depends on it.
    pub protocol: Protocol,
    /// Once the replies of a batch that includes a write take more bytes than this, its remaining
    /// commands are refused.
    pub reply_bytes_max: usize,
}

/// The rest of the node, as connections see it. Only methods that return a future may wait.
pub trait Backend: Send + Sync + 'static {
    /// Executes data commands of one connection in order, and returns one reply for each. Different
    /// groups execute in parallel, but a command that may wake a blocked client waits for earlier
    /// writes to other groups. A connection submits one batch at a time. A command over all groups
    /// ([`Place::EveryGroup`](flotilla_protocol::command::Place)) is a batch of its own.
    fn execute(
        self: Arc<Self>,
        session: SessionView,
        commands: Vec<Command>,
    ) -> BoxFuture<'static, Vec<Reply>>;

    /// As [`Backend::execute`], passing every reply through `limits`. This default does so only at
    /// the end; a backend whose replies can be large should do it as each one is built.
    fn execute_within(
        self: Arc<Self>,
        session: SessionView,
        commands: Vec<Command>,
        limits: BatchLimits,
    ) -> BoxFuture<'static, Executed> {
        let replies = self.execute(session, commands.clone());
        Box::pin(async move {
            let replies = replies.await.into_iter().zip(&commands);
            let replies = replies.map(|(reply, one)| limits.admit(reply, one.spec.is_write()));
            let replies = replies.collect();
            limits.finish(replies, || commands)
        })
    }

    /// The clients' memory budget, if the backend has one that the server is to share.
    fn clients_memory(&self) -> Option<Arc<Budget>> {
        None
    }

    /// How long a client may wait for a reply, if that is limited.
    fn reply_deadline(&self) -> Option<Duration> {
        None
    }

    /// Blocks until a key of the command is ready, executes the command and returns its reply. A
    /// timeout or CLIENT UNBLOCK also yields a reply. `None` if the client disconnected, in which
    /// case nothing was popped.
    fn wait(
        self: Arc<Self>,
        session: SessionView,
        command: Command,
        blocked: BlockedClient,
    ) -> BoxFuture<'static, Option<Reply>>;

    /// Checks whether a data command may be queued after MULTI, as far as is known now. The error
    /// is its reply.
    fn may_queue(&self, session: SessionView, command: &Command) -> Result<(), Reply>;

    /// Watches keys of one group. Completes once all previously acknowledged writes are readable.
    /// The error is the reply to the client.
    fn watch(
        self: Arc<Self>,
        session: SessionView,
        keys: Vec<Bytes>,
    ) -> BoxFuture<'static, Result<Vec<Watch>, Reply>>;

    /// Executes a transaction atomically.
    fn transact(
        self: Arc<Self>,
        session: SessionView,
        transaction: Transaction,
    ) -> BoxFuture<'static, Reply>;

    /// As [`Backend::transact`] for a transaction that writes, without waiting for a peer cluster.
    /// A reply that comes with a release must not reach the client unless that yields true.
    fn transact_provisionally(
        self: Arc<Self>,
        session: SessionView,
        transaction: Transaction,
    ) -> BoxFuture<'static, (Reply, Option<Release>)> {
        let reply = self.transact(session, transaction);
        Box::pin(async move { (reply.await, None) })
    }

    /// As [`Backend::transact`] or [`Backend::transact_provisionally`], for a client whose deadline
    /// and connection are in `limits`.
    fn transact_within(
        self: Arc<Self>,
        session: SessionView,
        transaction: Transaction,
        _limits: BatchLimits,
        is_provisional: bool,
    ) -> BoxFuture<'static, (Reply, Option<Release>)> {
        if is_provisional {
            return self.transact_provisionally(session, transaction);
        }
        let reply = self.transact(session, transaction);
        Box::pin(async move { (reply.await, None) })
    }

    /// Executes the first commands and transactions in order, as far as they can share a request,
    /// and returns their replies. The other steps are certainly not applied.
    fn execute_series(
        self: Arc<Self>,
        _session: SessionView,
        _steps: &mut dyn Iterator<Item = Step>,
        _limits: BatchLimits,
    ) -> BoxFuture<'static, Vec<Reply>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// How many replicas besides the leader have, in their synced logs, every write that was
    /// acknowledged in these namespaces. The first count comes at once; later ones are higher.
    fn replicas_with_writes(self: Arc<Self>, _: Vec<NamespaceId>) -> BoxStream<'static, usize> {
        Box::pin(futures::stream::empty())
    }

    /// Executes an `FT.*` command. A search finds only keys that the encoded rights may read.
    fn search(self: Arc<Self>, _: SessionView, _: Command, _: Bytes) -> BoxFuture<'static, Reply> {
        Box::pin(async { Reply::error("ERR this server has no indexes") })
    }

    /// Waits until a takeover would keep the stored change of these users, if a home asks for that.
    fn confirm_users(self: Arc<Self>, _: Vec<String>) -> BoxFuture<'static, Result<(), Reply>> {
        Box::pin(async { Ok(()) })
    }

    /// Whether this node belongs to no cluster. The next three methods are then not called.
    fn is_standalone(&self) -> bool {
        true
    }

    /// The peer clusters that have committed every write acknowledged so far in these namespaces.
    /// The first set comes without waiting for a peer; later ones are supersets.
    fn peers_with_writes(&self, _: &[NamespaceId]) -> Result<BoxStream<'static, Peers>, Reply> {
        Err(no_peers())
    }

    /// A token for every write acknowledged so far in these namespaces. It waits for their leaders.
    fn token(self: Arc<Self>, _: Vec<NamespaceId>) -> BoxFuture<'static, Result<Token, Reply>> {
        Box::pin(async { Err(no_peers()) })
    }

    /// Waits until reads see the writes of a token; with `stale_reads`, also those after READONLY.
    fn await_token(
        self: Arc<Self>,
        _token: Token,
        _stale_reads: bool,
    ) -> BoxFuture<'static, Result<(), Reply>> {
        Box::pin(async { Err(no_peers()) })
    }

    /// Whether the cluster port answers for all keys: `cluster_port_keys = "all"`.
    fn cluster_port_has_all_keys(&self) -> bool {
        false
    }

    /// The port under which cluster clients know a node as a replica, if it has one.
    fn replica_port(&self, _node: &str) -> Option<u16> {
        None
    }

    /// Refreshes the cache that [`Backend::replica_port`] reads.
    fn refresh_replica_ports(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// The channel space of a namespace. The error is the answer to the client.
    fn space(&self, _namespace: NamespaceId) -> Result<Arc<Space>, Reply> {
        Err(Reply::error("ERR this server has no pub/sub"))
    }

    /// The channel spaces that are in use.
    fn spaces(&self) -> Vec<Arc<Space>> {
        Vec::new()
    }

    /// Where a namespace takes writes.
    fn writability(&self, _map: &ClusterMap, _namespace: &NamespaceInfo) -> Writability {
        Writability::Anywhere
    }

    /// Whether the replica port may serve a read now. In an automatic home, that needs the lease.
    fn serves_replica_reads(&self, _namespace: NamespaceId) -> bool {
        true
    }

    /// The nodes that `SENTINEL` names for a namespace.
    fn directory(&self, _map: &ClusterMap, _namespace: &NamespaceInfo) -> Directory {
        Directory::default()
    }

    /// Whether readers of a namespace may be sent to the standby in this cluster.
    fn is_readable(&self, _map: &ClusterMap, _namespace: &NamespaceInfo, _id: ClusterId) -> bool {
        true
    }

    /// Starts the task that delivers the messages and changed keys of a space.
    fn follow(&self, _space: Arc<Space>) {}

    /// Records that the client with this description is about to flush or clean.
    fn note_deletion(
        self: Arc<Self>,
        _session: SessionView,
        _command: Command,
        _client: String,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// Prepares a scripting command of a client with these access `rights`. Returns the command to
    /// execute or to put into a transaction. The error is its reply, if no group is needed.
    fn prepare_script(
        self: Arc<Self>,
        _session: SessionView,
        _command: Command,
        _rights: Bytes,
    ) -> BoxFuture<'static, Result<Command, Reply>> {
        Box::pin(async { Err(Reply::error("ERR this server does not run scripts")) })
    }

    /// Whether a command calls a script or a function that has the flag `no-writes`.
    fn is_read_only_call(self: Arc<Self>, _: SessionView, _: Command) -> BoxFuture<'static, bool> {
        Box::pin(async { false })
    }

    /// Sets `lua-time-limit`, which [`Backend::settings`] shows. The error is the reply.
    fn set_script_time_limit(self: Arc<Self>, _ms: u64) -> BoxFuture<'static, Result<(), Reply>> {
        Box::pin(async { Err(Reply::error("ERR this server does not run scripts")) })
    }

    /// Sets the flags of `notify-keyspace-events` if they are given, and returns them. The error is
    /// the answer to the client.
    fn keyspace_events(
        self: Arc<Self>,
        _session: SessionView,
        flags: Option<u16>,
    ) -> BoxFuture<'static, Result<u16, Reply>> {
        let refusal = || Reply::error("ERR this server has no keyspace notifications");
        Box::pin(std::future::ready(if flags.unwrap_or(0) == 0 { Ok(0) } else { Err(refusal()) }))
    }

    /// The namespace of that name, if there is one.
    fn namespace(&self, name: &str) -> Option<NamespaceId>;

    /// Like [`Backend::namespace`], with the namespace's routing.
    fn routed_namespace(&self, name: &str) -> Option<(NamespaceId, Routing)> {
        Some((self.namespace(name)?, Routing::Key))
    }

    /// The newest partition map; `None` before the first has arrived.
    fn map(&self) -> Option<Arc<ClusterMap>>;

    /// This node's name in the map.
    fn node(&self) -> &str;

    /// This node's datacenter. Clients get the addresses that are advertised there.
    fn datacenter(&self) -> &str;

    /// Fields that extend or override the server's own in an INFO section (named in lower case).
    /// Called for `flotilla` and every Redis section.
    fn info(&self, section: &str) -> Vec<(String, String)>;

    /// Settings that CONFIG GET shows, in addition to those of the server.
    fn settings(&self) -> Vec<(String, String)>;
}

fn no_peers() -> Reply {
    Reply::error("ERR this server has no peer clusters")
}
