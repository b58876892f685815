//! Tests of the server with an in-memory backend, and against a real Redis.

mod acl;
mod admin;
mod against_redis;
mod blocking;
mod compatibility;
mod databases;
mod keyless;
mod large_commands;
mod limits;
mod pipelines;
mod protocol;
mod sentinel;
mod session;
mod tls;
mod transactions;
mod waiting;

use super::backend::{Backend, ClientPort, SessionView};
use super::blocked::BlockedClient;
use super::config::ServerConfig;
use super::discovery::{Directory, Endpoint};
use super::listener::Server;
use bytes::Bytes;
use flotilla_group::messages::transaction::{Transaction, Watch};
use flotilla_group::replica::provisional::Release;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{
    ClusterMap, GroupInfo, LeaderHint, NamespaceInfo, NamespaceSpec, NodeAddresses, NodeInfo,
    ReplicaInfo,
};
use flotilla_topology::ids::{ClusterId, Epoch, GroupId, NamespaceId, ReplicaId};
use flotilla_topology::slot::SlotRange;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot};

/// A timeout that no passing test reaches.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A backend that keeps keys in a map and records the batches it executes.
pub(super) struct Fake {
    data: Mutex<BTreeMap<(NamespaceId, Bytes), Bytes>>,
    pub(super) batches: Mutex<Vec<(SessionView, Vec<&'static str>)>>,
    /// Each batch consumes a permit, so a test can stall execution.
    pub(super) gate: Semaphore,
    /// The number of batches submitted.
    pub(super) begun: AtomicUsize,
    /// Releases the replies to transactions on the key `provisional`.
    releases: Mutex<Vec<oneshot::Sender<bool>>>,
    map: Option<Arc<ClusterMap>>,
}

impl Fake {
    pub(super) fn new() -> Arc<Fake> {
        Fake::build(Semaphore::MAX_PERMITS, Some(map()))
    }

    pub(super) fn build(permits: usize, map: Option<ClusterMap>) -> Arc<Fake> {
        let gate = Semaphore::new(permits);
        Arc::new(Fake {
            data: Mutex::default(),
            batches: Mutex::default(),
            gate,
            begun: AtomicUsize::new(0),
            releases: Mutex::default(),
            map: map.map(Arc::new),
        })
    }

    fn answer(&self, namespace: NamespaceId, command: &Command) -> Reply {
        let mut data = self.data.lock();
        let get = |data: &BTreeMap<_, Bytes>, key: &Bytes| {
            Reply::bulk_or_null(data.get(&(namespace, key.clone())).cloned())
        };
        match command.spec.id {
            Id::Get => get(&data, &command.args[1]),
            Id::Set => {
                data.insert((namespace, command.args[1].clone()), command.args[2].clone());
                Reply::Ok
            }
            Id::Mget => Reply::Array(command.keys().map(|key| get(&data, key)).collect()),
            Id::HgetAll => Reply::Map(vec![(Reply::bulk("f"), Reply::bulk("v"))]),
            Id::DbSize => Reply::Int(data.len() as i64),
            _ if command.spec.is_blocking() && command.args[1] == "leaderless" => {
                Reply::error("TRYAGAIN not applied: nobody leads")
            }
            _ if command.spec.is_blocking() => Reply::NullArray,
            _ => Reply::error("ERR the fake knows no such command"),
        }
    }
}

impl Backend for Fake {
    fn execute(
        self: Arc<Self>,
        session: SessionView,
        commands: Vec<Command>,
    ) -> BoxFuture<'static, Vec<Reply>> {
        async move {
            self.begun.fetch_add(1, Ordering::Relaxed);
            self.gate.acquire().await.unwrap().forget();
            let names = commands.iter().map(|command| command.spec.name).collect();
            self.batches.lock().push((session, names));
            commands.iter().map(|command| self.answer(session.namespace, command)).collect()
        }
        .boxed()
    }

    fn wait(
        self: Arc<Self>,
        _: SessionView,
        command: Command,
        mut blocked: BlockedClient,
    ) -> BoxFuture<'static, Option<Reply>> {
        async move {
            let ended = blocked.ended().await;
            // Simulates a pop that races with the end of the wait.
            let popped = command.args[1] == "popped";
            if popped { Some(Reply::bulk("element")) } else { ended.reply() }
        }
        .boxed()
    }

    fn may_queue(&self, _: SessionView, _: &Command) -> Result<(), Reply> {
        Ok(())
    }

    fn watch(
        self: Arc<Self>,
        _: SessionView,
        _: Vec<Bytes>,
    ) -> BoxFuture<'static, Result<Vec<Watch>, Reply>> {
        async { Err(Reply::error("ERR the fake watches nothing")) }.boxed()
    }

    fn transact(
        self: Arc<Self>,
        session: SessionView,
        transaction: Transaction,
    ) -> BoxFuture<'static, Reply> {
        let replies = self.execute(session, transaction.then);
        async move { Reply::Array(replies.await) }.boxed()
    }

    fn transact_provisionally(
        self: Arc<Self>,
        session: SessionView,
        transaction: Transaction,
    ) -> BoxFuture<'static, (Reply, Option<Release>)> {
        let is_provisional = transaction.keys().any(|key| key == "provisional");
        async move {
            let reply = self.clone().transact(session, transaction).await;
            if !is_provisional {
                return (reply, None);
            }
            let (sender, released) = oneshot::channel::<bool>();
            self.releases.lock().push(sender);
            let release: Release = Box::pin(async move { released.await.unwrap_or(false) });
            (reply, Some(release))
        }
        .boxed()
    }

    fn namespace(&self, name: &str) -> Option<NamespaceId> {
        self.map.as_ref().filter(|map| !map.groups.is_empty())?;
        match name {
            "default" => Some(NamespaceId(1)),
            "jobs" => Some(NamespaceId(2)),
            _ => None,
        }
    }

    fn map(&self) -> Option<Arc<ClusterMap>> {
        self.map.clone()
    }

    fn directory(&self, map: &ClusterMap, _: &NamespaceInfo) -> Directory {
        let own = Endpoint { cluster: map.cluster, name: "n1".into(), address: "n1:7000".into() };
        Directory { master: Some(own.clone()), nodes: vec![own], ..Directory::default() }
    }

    fn node(&self) -> &str {
        "n1"
    }

    fn datacenter(&self) -> &str {
        "east"
    }

    fn info(&self, section: &str) -> Vec<(String, String)> {
        match section {
            "keyspace" => vec![("db0".into(), "keys=1,expires=0,avg_ttl=0".into())],
            "replication" => vec![("master_repl_offset".into(), "77".into())],
            _ => vec![],
        }
    }

    fn settings(&self) -> Vec<(String, String)> {
        vec![("dir".into(), "/data".into())]
    }
}

pub(super) fn map() -> ClusterMap {
    let node = |name: &str, port: u16| NodeInfo {
        name: name.into(),
        datacenter: "east".into(),
        addresses: NodeAddresses {
            resp: format!("10.0.0.1:{port}"),
            cluster_resp: format!("10.0.0.1:{}", port + 1),
            rpc: format!("10.0.0.1:{}", port + 2),
            http: format!("10.0.0.1:{}", port + 3),
        },
        advertise: BTreeMap::new(),
        alive: true,
    };
    let replica = |id, node: &str| ReplicaInfo { id: ReplicaId(id), node: node.into() };
    let group = |id: u64, slots, leader: &str, other: &str| {
        let replicas = vec![replica(id * 10, leader), replica(id * 10 + 1, other)];
        GroupInfo {
            former: Vec::new(),
            id: GroupId(id as u32),
            namespace: NamespaceId(1),
            slots,
            birth: replicas.clone(),
            replicas,
            learners: vec![],
            preferred_leader: "n3".into(),
            leader: Some(LeaderHint { node: leader.into(), term: 3 }),
        }
    };
    let spec = NamespaceSpec { name: "default".into(), partitions: 2, replicas: 3, synced: true };
    ClusterMap {
        epoch: Epoch(5),
        revision: 9,
        nodes: vec![node("n1", 7000), node("n2", 7010), node("n3", 7020)],
        namespaces: vec![NamespaceInfo {
            id: NamespaceId(1),
            spec,
            switched: false,
            options: Default::default(),
        }],
        groups: vec![
            group(2, SlotRange::partition(1, 2), "n2", "n3"),
            group(1, SlotRange::partition(0, 2), "n1", "n2"),
        ],
        ..ClusterMap::new(ClusterId(1), "east")
    }
}

/// Starts a server on free ports, and returns it with its plain and cluster addresses.
pub(super) async fn start(
    backend: Arc<impl Backend>,
    config: ServerConfig,
) -> (Server, SocketAddr, SocketAddr) {
    let server = Server::new(backend, config).unwrap();
    let plain = server.listen(ClientPort::Plain, "127.0.0.1:0").await.unwrap();
    let cluster = server.listen(ClientPort::Cluster, "127.0.0.1:0").await.unwrap();
    (server, plain, cluster)
}

/// Sends `input`, half-closes the connection, and returns all output.
pub(super) async fn talk(address: SocketAddr, input: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let mut output = Vec::new();
    let work = async {
        stream.write_all(input).await.unwrap();
        stream.shutdown().await.unwrap();
        stream.read_to_end(&mut output).await.unwrap();
    };
    tokio::time::timeout(TIMEOUT, work).await.expect("the server answers and closes");
    String::from_utf8_lossy(&output).into_owned()
}

/// Encodes a request as a RESP array.
pub(super) fn request(words: &[&str]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        out.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
    }
    out
}

/// Waits until a condition holds.
pub(super) async fn until(what: &str, holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, wait).await.is_ok(), "{what}");
}

/// A client that reads as much as it expects.
pub(super) struct Client(pub(super) TcpStream);

impl Client {
    pub(super) async fn connect(address: SocketAddr) -> Client {
        Client(TcpStream::connect(address).await.unwrap())
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
    }

    /// Asserts that the next bytes are `text`.
    pub(super) async fn expect(&mut self, text: &str) {
        let mut bytes = vec![0; text.len()];
        let read = self.0.read_exact(&mut bytes);
        tokio::time::timeout(TIMEOUT, read).await.expect(text).expect(text);
        assert_eq!(String::from_utf8_lossy(&bytes), text);
    }

    /// Asserts that the server closes the connection without further output.
    pub(super) async fn expect_end(&mut self) {
        let mut rest = Vec::new();
        let read = self.0.read_to_end(&mut rest);
        let _ = tokio::time::timeout(TIMEOUT, read).await.expect("the server closes");
        assert_eq!(String::from_utf8_lossy(&rest), "");
    }
}
