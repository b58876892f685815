//! Adapts a `StateMachine` to OpenRaft's state machine interface.
//!
//! State machine calls can block on the disk for seconds, and the heartbeats of other groups share
//! the Raft thread, so the calls run on a separate thread. That costs two thread switches, so a
//! small chunk of entries is applied inline unless the state machine reports that it may block.

use crate::config::{C, RaftLogId, SnapshotMeta, StoredMembership};
use crate::convert::{self, invalid};
use crate::machine::{SnapshotCut, SnapshotReceiver, SnapshotSink, StateMachine};
use crate::types::{Applied, Body, RaftRole};
use flotilla_base::threads::TaskCpu;
use flotilla_topology::ids::LogId;
use futures::{FutureExt, Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Limits on the entries and bytes that are applied as one batch.
const CHUNK_ENTRIES_MAX: usize = 256;
const CHUNK_BYTES_MAX: usize = 4 << 20;
/// A chunk up to this size is applied inline, which takes less than a millisecond.
const APPLY_INLINE_BYTES_MAX: usize = 256 << 10;
/// Retry interval while the state machine does not [admit](StateMachine::admit) entries.
const ADMIT_AGAIN_AFTER: Duration = Duration::from_millis(20);

/// The state machine's progress, shared with other tasks.
pub(crate) struct Progress {
    pub(crate) applied: watch::Sender<LogId>,
    /// Term of the last blank entry that was applied.
    pub(crate) blank_term: AtomicU64,
    /// Notified when `blank_term` changes.
    pub(crate) began: Notify,
    /// Whether applying may be deferred: never on a leader, nor while the replica starts or stops.
    follows: AtomicBool,
}

impl Progress {
    pub(crate) fn note_role(&self, role: RaftRole) {
        let follows = matches!(role, RaftRole::Follower | RaftRole::Learner);
        self.follows.store(follows, Ordering::Relaxed);
    }
}

/// The snapshot data that OpenRaft passes around, on the sender or the receiver.
pub(crate) enum SnapshotData {
    /// A snapshot of the local state, to be sent.
    Local(SnapshotCut),
    /// Received completely, to be installed.
    Received(Box<dyn SnapshotSink>),
    /// Marks only how far the log may be purged.
    Marker,
}

pub(crate) type Snapshot = openraft::alias::SnapshotOf<C, SnapshotData>;

/// A [`StateMachine`] as OpenRaft sees it.
pub(crate) struct Machine {
    // The mutex is never contended: one call ends before the next begins.
    inner: Arc<Mutex<Box<dyn StateMachine>>>,
    cpu: Arc<Mutex<TaskCpu>>,
    progress: Arc<Progress>,
    /// Reports the applied position to the log.
    log: Box<dyn Fn(LogId) + Send + Sync>,
}

impl Machine {
    pub(crate) fn new(
        mut inner: Box<dyn StateMachine>,
        log: Box<dyn Fn(LogId) + Send + Sync>,
    ) -> io::Result<(Machine, Arc<Progress>, Arc<dyn SnapshotReceiver>)> {
        let applied = inner.applied()?.log_id;
        let receiver = inner.receiver();
        let progress = Arc::new(Progress {
            applied: watch::Sender::new(applied),
            // A blank entry from before the restart does not count: leading again takes a new term.
            blank_term: AtomicU64::new(0),
            began: Notify::new(),
            follows: AtomicBool::new(false),
        });
        let cpu = Arc::new(Mutex::new(TaskCpu::new("apply")));
        let machine =
            Machine { inner: Arc::new(Mutex::new(inner)), cpu, progress: progress.clone(), log };
        Ok((machine, progress, receiver))
    }

    async fn call<T: Send + 'static>(
        &mut self,
        call: impl FnOnce(&mut dyn StateMachine) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let inner = self.inner.clone();
        tokio::task::spawn_blocking(move || call(inner.lock().as_mut())).await?
    }

    async fn apply_chunk(&mut self, chunk: Vec<EntryResponder<C>>, bytes: usize) -> io::Result<()> {
        let mut entries = Vec::with_capacity(chunk.len());
        let mut waiting: Vec<Option<ApplyResponder<C>>> = Vec::with_capacity(chunk.len());
        let mut blank_term = None;
        let mut previous = self.progress.applied.borrow().index;
        for (entry, responder) in chunk {
            let entry = convert::committed(entry);
            // Gaps are allowed only because OpenRaft's storage test suite leaves some.
            assert!(entry.log_id.index > previous, "entries are applied in order, and only once");
            previous = entry.log_id.index;
            if entry.body == Body::Blank {
                blank_term = Some(entry.log_id.term);
            }
            entries.push(entry);
            waiting.push(responder);
        }
        let Some(last) = entries.last().map(|entry| entry.log_id) else { return Ok(()) };
        let count = entries.len();
        let takes_long = bytes > APPLY_INLINE_BYTES_MAX || self.inner.lock().may_wait(&entries);
        let outcomes = match takes_long {
            true => {
                let cpu = self.cpu.clone();
                self.call(move |inner| {
                    cpu.lock().run(|| inner.make_room().and_then(|()| inner.apply(entries)))
                })
                .await?
            }
            false => self.cpu.lock().run(|| self.inner.lock().apply(entries))?,
        };
        assert_eq!(outcomes.len(), count, "apply gives one outcome per entry");
        if let Some(term) = blank_term {
            self.progress.blank_term.store(term, Ordering::Release);
            self.progress.began.notify_one();
        }
        self.progress.applied.send_replace(last);
        (self.log)(last);
        for (responder, outcome) in waiting.into_iter().zip(outcomes) {
            if let Some(responder) = responder {
                responder.send(outcome);
            }
        }
        Ok(())
    }
}

fn entry_bytes((entry, _): &EntryResponder<C>) -> usize {
    match &entry.payload {
        openraft::EntryPayload::Normal(payload) => payload.0.len(),
        _ => 0,
    }
}

impl RaftStateMachine<C> for Machine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = MarkerBuilder;

    async fn applied_state(&mut self) -> Result<(Option<RaftLogId>, StoredMembership), io::Error> {
        let Applied { log_id, membership } = self.call(|inner| inner.applied()).await?;
        let membership = convert::stored_membership(&membership).map_err(invalid)?;
        Ok((convert::raft_log_id(log_id), membership))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<C>, io::Error>> + Unpin + OptionalSend,
    {
        let mut entries = entries.fuse();
        while let Some(first) = entries.next().await {
            let first = first?;
            let mut bytes = entry_bytes(&first);
            let mut chunk = vec![first];
            while chunk.len() < CHUNK_ENTRIES_MAX
                && bytes < CHUNK_BYTES_MAX
                && let Some(Some(next)) = entries.next().now_or_never()
            {
                let next = next?;
                bytes += entry_bytes(&next);
                chunk.push(next);
            }
            while self.progress.follows.load(Ordering::Relaxed) && !self.inner.lock().admit(bytes) {
                tokio::time::sleep(ADMIT_AGAIN_AFTER).await;
            }
            self.apply_chunk(chunk, bytes).await?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> MarkerBuilder {
        // Read here, between two applies: the builder runs concurrently with them.
        MarkerBuilder(Some(self.call(|inner| inner.durable()).await))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let sink = match snapshot {
            SnapshotData::Received(sink) => sink,
            SnapshotData::Local(cut) => {
                self.call(|inner| pump(cut, inner.receiver().as_ref())).await?
            }
            SnapshotData::Marker => {
                return Err(io::Error::other("cannot install a snapshot marker: it holds no data"));
            }
        };
        let applied = convert::applied(meta);
        let log_id = applied.log_id;
        let previous = self.progress.applied.borrow().index;
        assert!(log_id.index >= previous, "a snapshot never takes the applied state back");
        self.call(|inner| inner.install(applied, sink)).await?;
        self.progress.applied.send_replace(log_id);
        Ok(())
    }

    /// Takes a new snapshot each time, since an older one would leave the receiver more to catch up
    /// on. Never `None` once anything is applied: a leader that needs a snapshot and gets none
    /// stops permanently.
    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        if self.call(|inner| inner.applied()).await?.log_id.index == 0 {
            return Ok(None);
        }
        let cut = self.call(|inner| inner.snapshot()).await?;
        let meta = convert::snapshot_meta(&cut.applied)?;
        Ok(Some(Snapshot { meta, snapshot: SnapshotData::Local(cut) }))
    }
}

/// Copies a local snapshot into a sink, as the network does between processes.
fn pump(
    mut cut: SnapshotCut,
    receiver: &dyn SnapshotReceiver,
) -> io::Result<Box<dyn SnapshotSink>> {
    let mut sink = receiver.open(&cut.applied)?;
    while let Some(chunk) = cut.source.next_chunk()? {
        sink.write_chunk(chunk)?;
    }
    Ok(sink)
}

/// OpenRaft's snapshot builder. It builds nothing, and only reports how far the state is durable,
/// which is how far the log may be purged.
pub(crate) struct MarkerBuilder(Option<io::Result<Applied>>);

impl RaftSnapshotBuilder<C> for MarkerBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let applied = self
            .0
            .take()
            .ok_or_else(|| io::Error::other("the snapshot marker was already built"))??;
        let meta = convert::snapshot_meta(&applied)?;
        Ok(Snapshot { meta, snapshot: SnapshotData::Marker })
    }
}
