//! Test harness: a state machine that records its input, and a group of replicas that use it.

use super::net::{NodeNet, TestNet};
use super::real::RealNet;
use crate::completions::Completions;
use crate::group::{RaftGroup, Start};
use crate::log::{Log, LogConfig, LogStore, MemoryLog, Record};
use crate::machine::{SnapshotCut, SnapshotReceiver, SnapshotSink, SnapshotSource, StateMachine};
use crate::registry::RaftGroups;
use crate::types::{
    Applied, Body, Committed, Completion, Member, Membership, Outcome, RaftStatus, Settings,
    Verdict,
};
use bytes::Bytes;
use flotilla_base::codec::{Decoder, Encoder};
use flotilla_net::transport::Server;
use flotilla_topology::ids::{GroupId, LogId, ReplicaId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio_util::sync::{CancellationToken, DropGuard};

pub(super) const GROUP: GroupId = GroupId(1);

/// Timeout for anything that must happen, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// So short that groups park all the time in tests.
const PARK_AFTER_MS: u64 = 300;

/// Waits until a condition holds.
pub(super) async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < TIMEOUT, "still not: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A state machine's data. It outlives the replica, like a disk.
#[derive(Clone, Default)]
pub(super) struct Disk {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) applied: Applied,
    pub(super) entries: Vec<(LogId, Bytes)>,
    pub(super) installs: usize,
    pub(super) sinks_opened: usize,
    pub(super) keeps_no_data: bool,
    pub(super) throttled: bool,
}

impl Disk {
    /// A state that starts at `applied` and wants no snapshot data, like a syncer's.
    pub(super) fn seeded(applied: Applied) -> Disk {
        let disk = Disk::default();
        *disk.state() = State { applied, keeps_no_data: true, ..State::default() };
        disk
    }

    pub(super) fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn applied(&self) -> LogId {
        self.state().applied.log_id
    }

    pub(super) fn payloads(&self) -> Vec<Bytes> {
        self.state().entries.iter().map(|(_, bytes)| bytes.clone()).collect()
    }
}

struct TestMachine {
    disk: Disk,
}

impl StateMachine for TestMachine {
    fn applied(&mut self) -> io::Result<Applied> {
        Ok(self.disk.state().applied.clone())
    }

    fn apply(&mut self, entries: Vec<Committed>) -> io::Result<Vec<Outcome>> {
        let mut state = self.disk.state();
        let mut outcomes = Vec::new();
        for Committed { log_id, body } in entries {
            assert_eq!(log_id.index, state.applied.log_id.index + 1, "no gap, none twice");
            assert!(log_id.term >= state.applied.log_id.term);
            state.applied.log_id = log_id;
            let mut outcome = Outcome::TookEffect;
            match body {
                Body::Blank => {}
                Body::Normal(bytes) if bytes.starts_with(b"fenced") => outcome = Outcome::Fenced,
                Body::Normal(bytes) => state.entries.push((log_id, bytes)),
                Body::Membership(membership) => {
                    assert_eq!(membership.log_id, log_id);
                    state.applied.membership = membership;
                }
            }
            outcomes.push(outcome);
        }
        Ok(outcomes)
    }

    fn admit(&mut self, _bytes: usize) -> bool {
        !self.disk.state().throttled
    }

    fn durable(&mut self) -> io::Result<Applied> {
        self.applied()
    }

    fn snapshot(&mut self) -> io::Result<SnapshotCut> {
        let state = self.disk.state();
        let source = TestSource { entries: state.entries.clone(), at: 0 };
        Ok(SnapshotCut { applied: state.applied.clone(), source: Box::new(source) })
    }

    fn receiver(&self) -> Arc<dyn SnapshotReceiver> {
        Arc::new(TestReceiver { disk: self.disk.clone() })
    }

    fn install(&mut self, applied: Applied, sink: Box<dyn SnapshotSink>) -> io::Result<()> {
        sink.finish(&applied)
    }
}

struct TestSource {
    entries: Vec<(LogId, Bytes)>,
    at: usize,
}

/// Entries in one chunk of a test's snapshot.
pub(super) const CHUNK_ENTRIES: usize = 100;

impl SnapshotSource for TestSource {
    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        if self.at == self.entries.len() {
            return Ok(None);
        }
        let mut out = Encoder::new();
        for (log_id, bytes) in self.entries.iter().skip(self.at).take(CHUNK_ENTRIES) {
            out.put_log_id(*log_id);
            out.put_bytes(bytes);
            self.at += 1;
        }
        Ok(Some(out.into_bytes()))
    }
}

struct TestReceiver {
    disk: Disk,
}

impl SnapshotReceiver for TestReceiver {
    fn wants_data(&self) -> bool {
        !self.disk.state().keeps_no_data
    }

    fn open(&self, _applied: &Applied) -> io::Result<Box<dyn SnapshotSink>> {
        self.disk.state().sinks_opened += 1;
        Ok(Box::new(TestSink { disk: self.disk.clone(), entries: Vec::new() }))
    }
}

struct TestSink {
    disk: Disk,
    entries: Vec<(LogId, Bytes)>,
}

impl SnapshotSink for TestSink {
    fn write_chunk(&mut self, chunk: Bytes) -> io::Result<()> {
        let mut input = Decoder::shared(&chunk);
        while !input.is_empty() {
            let log_id = input.log_id().map_err(io::Error::other)?;
            self.entries.push((log_id, input.bytes(1 << 20).map_err(io::Error::other)?));
        }
        Ok(())
    }

    fn finish(self: Box<Self>, applied: &Applied) -> io::Result<()> {
        let mut state = self.disk.state();
        state.applied = applied.clone();
        state.entries = self.entries;
        state.installs += 1;
        Ok(())
    }
}

/// One replica, running.
pub(super) struct Node {
    pub(super) raft: RaftGroup,
    pub(super) completions: Completions,
    store: Option<Arc<LogStore>>,
    server: Option<Server>,
    /// Stops the parking coordinator when dropped.
    _rounds: DropGuard,
}

/// A group of replicas.
pub(super) struct Cluster {
    /// Bytes of its log that each replica keeps in memory.
    tail_bytes: usize,
    pub(super) net: TestNet,
    real: Option<RealNet>,
    dir: tempfile::TempDir,
    pub(super) disks: BTreeMap<ReplicaId, Disk>,
    pub(super) nodes: BTreeMap<ReplicaId, Node>,
    /// The round-trip time that each replica is configured for; 0 by default.
    pub(super) rtts: BTreeMap<ReplicaId, f64>,
}

pub(super) fn id(number: u64) -> ReplicaId {
    ReplicaId(number)
}

pub(super) fn member(replica: ReplicaId) -> Member {
    Member::node(format!("n{replica}"))
}

fn log_config(tail_bytes: usize) -> LogConfig {
    LogConfig {
        file_bytes: 4 << 20,
        reclaim_bytes: 16 << 20,
        prefill_bytes: 0,
        tail_bytes,
        group_tail_bytes: tail_bytes,
        ..LogConfig::default()
    }
}

impl Cluster {
    /// Three voters, one of them ready to lead.
    pub(super) async fn of_three() -> Cluster {
        Cluster::of_three_over(None).await
    }

    /// As `of_three`, over real sockets if given.
    pub(super) async fn of_three_over(real: Option<RealNet>) -> Cluster {
        Cluster::bootstrap(real, 512 << 10).await
    }

    /// As `of_three`, with all logs cached in memory. The log engine's read cache is per thread, so
    /// it can mix up the entries of several nodes in one process.
    pub(super) async fn of_three_in_memory() -> Cluster {
        Cluster::bootstrap(None, 1 << 30).await
    }

    async fn bootstrap(real: Option<RealNet>, tail_bytes: usize) -> Cluster {
        let mut cluster = Cluster {
            tail_bytes,
            net: TestNet::default(),
            real,
            dir: tempfile::tempdir().unwrap(),
            disks: BTreeMap::new(),
            nodes: BTreeMap::new(),
            rtts: BTreeMap::new(),
        };
        let voters: BTreeMap<_, _> = (1..=3).map(|n| (id(n), member(id(n)))).collect();
        for replica in voters.keys() {
            cluster.start(*replica).await;
        }
        for node in cluster.nodes.values() {
            node.raft.initialize(&Membership::of_voters(voters.clone())).await.unwrap();
        }
        cluster.leader().await;
        cluster
    }

    fn store(&self, replica: ReplicaId) -> Arc<LogStore> {
        let dir = self.dir.path().join(format!("{replica}"));
        LogStore::open(&dir, &log_config(self.tail_bytes)).unwrap()
    }

    /// Replaces the entries after `after` in a stopped replica's log with `tail`.
    pub(super) async fn rewrite_log(&self, replica: ReplicaId, after: u64, tail: Vec<Record>) {
        let store = self.store(replica);
        let log = store.group(GROUP).unwrap();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        log.truncate_after(after);
        log.append(tail, crate::log::tests::signal(sender)).await;
        receiver.await.unwrap();
    }

    /// Makes a stopped replica the only voter, and returns the end of its log.
    pub(super) async fn force(&self, replica: ReplicaId, barrier: ReplicaId) -> LogId {
        let store = self.store(replica);
        let log = store.group(GROUP).unwrap();
        let applied = self.disks.get(&replica).map(Disk::applied).unwrap_or_default();
        let order = flotilla_topology::api::ForcedRecovery { group: GROUP, replica, barrier };
        crate::force_sole_voter(&log, applied, &order, member(replica)).await.unwrap();
        log.state().last
    }

    pub(super) async fn start(&mut self, replica: ReplicaId) {
        let store = self.store(replica);
        let log = store.group(GROUP).unwrap();
        let disk = self.disks.entry(replica).or_default().clone();
        let machine = Box::new(TestMachine { disk });
        let started = RaftGroup::start(self.options(replica), log, machine).await;
        self.join(replica, started.unwrap(), Some(store)).await;
    }

    /// A learner whose log is in memory only.
    pub(super) async fn start_in_memory(&mut self, replica: ReplicaId, disk: Disk) {
        let log = MemoryLog::seeded(disk.applied());
        self.disks.insert(replica, disk.clone());
        let machine = Box::new(TestMachine { disk });
        let started = RaftGroup::start(self.options(replica), log, machine).await;
        self.join(replica, started.unwrap(), None).await;
    }

    fn options(&self, replica: ReplicaId) -> Start {
        Start {
            group: GROUP,
            me: replica,
            settings: Settings {
                snapshot_stall_ms: 2_000,
                purge_patience_ms: 1_000,
                park_after_ms: PARK_AFTER_MS,
                ..Settings::for_rtt(self.rtts.get(&replica).copied().unwrap_or_default())
            },
            network: match &self.real {
                Some(real) => real.of(replica),
                None => Arc::new(NodeNet { net: self.net.clone(), me: replica }),
            },
            runtime: Handle::current(),
        }
    }

    async fn join(
        &mut self,
        replica: ReplicaId,
        (raft, completions): (RaftGroup, Completions),
        store: Option<Arc<LogStore>>,
    ) {
        let groups = RaftGroups::default();
        groups.insert(raft.clone());
        let server = match &self.real {
            Some(real) => Some(real.listen(replica, groups.clone()).await),
            None => None,
        };
        let stop = CancellationToken::new();
        groups.park_idle(&Handle::current(), stop.clone());
        let _rounds = stop.drop_guard();
        self.net.attach(replica, groups);
        self.nodes.insert(replica, Node { raft, completions, store, server, _rounds });
    }

    /// Stops a replica, and returns the outcomes of its proposals in flight.
    pub(super) async fn stop(&mut self, replica: ReplicaId) -> Vec<Completion> {
        self.net.detach(replica);
        let mut node = self.nodes.remove(&replica).unwrap();
        node.raft.shutdown().await;
        if let Some(server) = node.server.take() {
            server.shutdown().await;
        }
        let store = node.store.as_ref().map(Arc::downgrade);
        let mut ends = Vec::new();
        while let Some(end) = node.completions.try_recv() {
            ends.push(end);
        }
        drop(node);
        // The replica's tasks release the store asynchronously.
        until("the store is closed", || store.as_ref().is_none_or(|it| it.strong_count() == 0))
            .await;
        ends
    }

    pub(super) fn raft(&self, replica: ReplicaId) -> &RaftGroup {
        &self.nodes[&replica].raft
    }

    pub(super) fn status(&self, replica: ReplicaId) -> RaftStatus {
        self.raft(replica).status()
    }

    fn ready(&self, among: &[ReplicaId]) -> Option<ReplicaId> {
        let ready = |replica: &&ReplicaId| {
            self.nodes.get(replica).is_some_and(|node| node.raft.status().ready())
        };
        among.iter().filter(ready).max_by_key(|replica| self.status(**replica).term).copied()
    }

    /// The replica that is ready to lead, once there is one.
    pub(super) async fn leader(&self) -> ReplicaId {
        let all: Vec<ReplicaId> = self.nodes.keys().copied().collect();
        self.leader_among(&all).await
    }

    pub(super) async fn leader_among(&self, among: &[ReplicaId]) -> ReplicaId {
        until("a leader is ready", || self.ready(among).is_some()).await;
        self.ready(among).unwrap()
    }

    /// Proposes through `leader` in its term and waits for all outcomes, which must come in order.
    pub(super) async fn propose(
        &mut self,
        leader: ReplicaId,
        payloads: Vec<Bytes>,
    ) -> Vec<Verdict> {
        let term = self.status(leader).term;
        let node = self.nodes.get_mut(&leader).unwrap();
        let count = payloads.len();
        for (tag, payload) in payloads.into_iter().enumerate() {
            node.raft.propose(payload, term, tag as u64).await.unwrap();
        }
        let mut verdicts = Vec::new();
        while verdicts.len() < count {
            let next = tokio::time::timeout(TIMEOUT, node.completions.recv()).await;
            let completion = next.expect("an outcome in time").unwrap();
            assert_eq!(completion.tag, verdicts.len() as u64, "outcomes come in order");
            verdicts.push(completion.verdict);
        }
        verdicts
    }

    /// As `propose`, with numbered payloads that must all take effect.
    pub(super) async fn write(&mut self, leader: ReplicaId, range: std::ops::Range<u64>) {
        let payloads = range.map(payload).collect();
        for verdict in self.propose(leader, payloads).await {
            assert!(matches!(verdict, Verdict::Applied(_, Outcome::TookEffect)), "{verdict:?}");
        }
    }

    /// Picks a follower, and waits until `leader` knows that it has the whole log.
    pub(super) async fn follower_with_all(&self, leader: ReplicaId) -> ReplicaId {
        let follower = *self.nodes.keys().find(|node| **node != leader).unwrap();
        let last = self.status(leader).last_index;
        until("a follower has all", || self.status(leader).matched(follower) == last).await;
        follower
    }

    /// Waits until these replicas have applied the same, and as much as `leader`.
    pub(super) async fn settle(&self, leader: ReplicaId, replicas: &[ReplicaId]) {
        let goal = self.raft(leader).applied();
        for replica in replicas {
            let reached = || self.disks[replica].applied().index >= goal.index;
            until(&format!("{replica} has applied {goal}"), reached).await;
        }
    }
}

/// Payload number `n`: long enough that some thousand do not fit into a tail.
pub(super) fn payload(n: u64) -> Bytes {
    let mut out = Encoder::new();
    out.put_u64(n);
    out.put_raw(&[n as u8; 500]);
    out.into_bytes()
}
