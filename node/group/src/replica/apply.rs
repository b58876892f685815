//! Applies committed entries: one chunk of entries per step, without reads.
//!
//! Invariants:
//! * An entry takes effect only if the sequence guard (`SequenceGuard`) admits it; replicas and syncers use
//!   the same rule.
//! * The applied position, the sequence guard and the clock are written in the same batch as the
//!   rows.
//! * Within a chunk the last write to a row wins, and a range delete precedes the rows written
//!   after it.
//! * An entry that cannot be decoded stops the replica, which would otherwise diverge silently.
//! * The entry that starts a rewind is written only after a checkpoint of the state before it.

use crate::messages::split::SplitRecord;
use crate::replica::backup::BackupFlags;
use crate::replica::checkpoints::{RewindCheckpoints, expects_rewind, rewind_started_by};
use crate::replica::feed::Feed;
use crate::sync::incomplete::{self, LossNote};
use bytes::Bytes;
use flotilla_base::threads::may_block;
use flotilla_engine::meta::GroupMeta;
use flotilla_engine::rocks::{Engine, EngineError};
use flotilla_engine::rows::TabletRows;
use flotilla_engine::snapshot::{RowStream, TabletSink};
use flotilla_engine::tablet::TabletId;
use flotilla_engine::throttle::Writes;
use flotilla_engine::write_behind::SHARED_BYTES_MIN;
use flotilla_model::entry::{Entry, RowOp, SequenceGuard};
use flotilla_model::view::{Overlay, View};
use flotilla_model::{keys, synced};
use flotilla_raft::{
    Applied, Body, Committed, Outcome, SnapshotCut, SnapshotReceiver, SnapshotSink, StateMachine,
};
use flotilla_topology::api::{ClusterMap, RewindStart};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, LogId, Origin, ReplicaId};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::io;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::watch;

/// A summary of a replica's applied state, published after each apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppliedState {
    /// The tablet that holds the rows.
    pub tablet: TabletId,
    /// Last applied position; index 0 before the first.
    pub log_id: LogId,
    /// The sequence guard: the term and sequence number that the next entry must have.
    pub fence: SequenceGuard,
    /// The group's clock.
    pub clock: Hlc,
    /// The highest timestamp of this cluster's own effects.
    pub own: Stamp,
    /// The timestamp of the entry that enabled sync, if there is one.
    pub since: Option<Stamp>,
    /// Bytes of entries that this process has applied.
    pub bytes: u64,
    /// The highest format level among the entries that it has applied since the last snapshot.
    pub level: FormatLevel,
    /// Whether the group is archived, or being restored.
    pub backup: BackupFlags,
}

/// The state machine of a replica with data.
pub struct Machine {
    engine: Arc<Engine>,
    group: GroupId,
    home: Origin,
    meta: GroupMeta,
    since: Option<Stamp>,
    bytes: u64,
    published: watch::Sender<AppliedState>,
    feed: Arc<Feed>,
    checkpoints: Option<Arc<RewindCheckpoints>>,
    /// The next entries may wait for a checkpoint.
    expects_rewind: bool,
}

impl Machine {
    /// Loads or creates the state of this node's `replica` of a group.
    pub fn open(
        engine: &Arc<Engine>,
        group: GroupId,
        replica: ReplicaId,
        home: Origin,
    ) -> io::Result<(Machine, watch::Receiver<AppliedState>)> {
        let meta = match engine.group(group)? {
            Some(meta) => meta,
            None => {
                let meta = GroupMeta::new(engine.new_tablet()?, replica);
                engine.write(|batch| engine.put_group(batch, group, &meta))?;
                meta
            }
        };
        if meta.replica != replica {
            return Err(io::Error::other(format!(
                "group {group} is stored here as replica {}, not {replica}: this directory \
                 belongs to another member; start with the right `dir`",
                meta.replica
            )));
        }
        let since = since(engine, meta.tablet)?;
        let backup = BackupFlags::read(&TabletRows::new(engine, meta.tablet))?;
        let (published, watch) =
            watch::channel(AppliedState { backup, ..state_of(&meta, since, 0) });
        let engine = engine.clone();
        let feed = Arc::new(Feed::after(meta.applied.index));
        let machine = Machine {
            engine,
            group,
            home,
            meta,
            since,
            bytes: 0,
            published,
            feed,
            checkpoints: None,
            expects_rewind: false,
        };
        Ok((machine, watch))
    }

    /// Has the replica keep its rows there before each rewind.
    pub fn with_checkpoints(self, checkpoints: Option<Arc<RewindCheckpoints>>) -> Machine {
        let expects_rewind = expects_rewind(&self.rows(), self.home.incarnation);
        Machine { checkpoints, expects_rewind, ..self }
    }

    fn rows(&self) -> TabletRows {
        TabletRows::new(&self.engine, self.meta.tablet)
    }

    /// Keeps the rows that have been written so far.
    #[cold]
    fn keep_before_rewind(&self, start: RewindStart) {
        let Some(checkpoints) = &self.checkpoints else { return };
        let (group, rows) = (self.group, self.rows());
        if let Err(error) = may_block(|| checkpoints.keep(&self.engine, (group, &rows), start)) {
            tracing::warn!(%group, %error, "rewinding this replica without a checkpoint");
        }
    }

    /// The feed that receives the messages of applied entries.
    pub fn feed(&self) -> Arc<Feed> {
        self.feed.clone()
    }

    /// Notes durably that this stopped replica has lost rows, if other clusters have copies of them
    /// or a split is making one.
    pub fn note_loss(&self, map: &ClusterMap, note: LossNote) -> io::Result<()> {
        let namespace = map.group(self.group).map(|it| it.namespace);
        let is_synced = namespace.and_then(|id| map.namespace(id)).is_some_and(|it| it.spec.synced);
        let is_marked =
            is_synced && !map.peers.is_empty() && map.level.has(Feature::IncompleteCopies);
        let rows = TabletRows::new(&self.engine, self.meta.tablet);
        let is_marked = is_marked || SplitRecord::read(&rows)?.is_copying();
        if !is_marked || flotilla_base::flaws::leaves_incomplete_unmarked() {
            return Ok(());
        }
        let earlier = LossNote::read(&View::new(&rows, &mut Overlay::new()), self.meta.clock)?;
        let holes = incomplete::union(&note.holes, &earlier.map(|it| it.holes).unwrap_or_default());
        let is_shared = note.is_shared || namespace.is_some_and(|id| map.home_of(id).is_some());
        let value = LossNote { holes, is_shared, ..note }.encode();
        let row = (self.meta.tablet.key(&LossNote::ROW), Some(value));
        self.engine.write_rows(self.group, &self.meta, &[row]);
        Ok(self.engine.flush()?)
    }

    /// Writes rows atomically with the group's applied position.
    fn write(
        &self,
        meta: &GroupMeta,
        ops: Vec<RowOp>,
        backup: BackupFlags,
    ) -> Result<(), EngineError> {
        if backup.loading {
            // Before the rows, so that a read that has seen one of them sees this too.
            self.published.send_modify(|state| state.backup.loading = true);
        }
        let Machine { engine, group, .. } = self;
        let full = |key: Bytes| meta.tablet.key(&key);
        if !ops.iter().any(|op| matches!(op, RowOp::DeleteRange { .. })) {
            let changes = ops.into_iter().filter_map(|op| match op {
                RowOp::Put { key, value, .. } => Some((full(key), Some(value))),
                RowOp::Delete { key } => Some((full(key), None)),
                RowOp::DeleteRange { .. } | RowOp::Message(_) => None,
            });
            engine.write_rows(*group, meta, &changes.collect::<Vec<_>>());
            return Ok(());
        }
        engine.write_ops(*group, meta, ops)
    }

    fn position(&self) -> Applied {
        Applied { log_id: self.meta.applied, membership: self.meta.membership.clone() }
    }
}

/// The write-behind buffer shares large values with their entries, and counts only those values.
/// Copies them if they would keep much else of entries with `entry_bytes` in memory.
fn detach_sparse_values(ops: &mut [RowOp], entry_bytes: usize) {
    fn shared(op: &mut RowOp) -> Option<&mut Bytes> {
        match op {
            RowOp::Put { value, .. } if value.len() >= SHARED_BYTES_MIN => Some(value),
            _ => None,
        }
    }
    let shared_bytes: usize = ops.iter_mut().filter_map(shared).map(|value| value.len()).sum();
    if (1..entry_bytes / 8 * 7).contains(&shared_bytes) {
        ops.iter_mut().filter_map(shared).for_each(|value| *value = Bytes::copy_from_slice(value));
    }
}

/// The timestamp of the entry that enabled sync for this tablet's group, if there is one.
fn since(engine: &Engine, tablet: TabletId) -> io::Result<Option<Stamp>> {
    synced::read(engine.get(&tablet.key(&[keys::SYNCED]))?)
}

fn state_of(meta: &GroupMeta, since: Option<Stamp>, bytes: u64) -> AppliedState {
    AppliedState {
        tablet: meta.tablet,
        log_id: meta.applied,
        fence: meta.fence,
        clock: meta.clock,
        own: meta.own,
        since,
        bytes,
        level: FormatLevel::ONE,
        backup: BackupFlags::default(),
    }
}

impl StateMachine for Machine {
    fn applied(&mut self) -> io::Result<Applied> {
        Ok(self.position())
    }

    fn apply(&mut self, entries: Vec<Committed>) -> io::Result<Vec<Outcome>> {
        let (mut all, bytes_before) = (Vec::new(), self.bytes);
        let AppliedState { mut level, mut backup, .. } = *self.published.borrow();
        let mut outcomes = Vec::with_capacity(entries.len());
        let (term, mut has_events) = (self.meta.fence.term, false);
        for committed in entries {
            if let Body::Normal(bytes) = &committed.body {
                self.bytes += bytes.len() as u64;
                level = level.max(Entry::level_of(bytes));
            }
            let GroupMeta { applied, fence: guard, clock, own, .. } = self.meta;
            let (outcome, mut ops) = self
                .meta
                .take(self.home, committed)
                .map_err(|error| io::Error::other(format!("group {}: {error}", self.group)))?;
            assert!(self.meta.clock >= clock, "applying an entry never moves the clock back");
            if matches!(outcome, Outcome::Fenced) {
                assert!(
                    ops.is_empty() && (self.meta.fence, self.meta.clock) == (guard, clock),
                    "an entry that the sequence guard rejects has no effect"
                );
            }
            if let Some(incarnation) = rewind_started_by(&ops) {
                let before = GroupMeta { applied, fence: guard, clock, own, ..self.meta.clone() };
                self.write(&before, std::mem::take(&mut all), backup)?;
                self.keep_before_rewind(RewindStart::new(incarnation, self.meta.clock.ms()));
            }
            if let Some(since) = synced::switched_by(&ops)? {
                tracing::info!(group = %self.group, stamp = %since, "sync is enabled");
                self.since = Some(since);
            }
            backup.follow(&ops)?;
            has_events |= self.feed.record(self.meta.applied.index, &mut ops);
            all.extend(ops);
            outcomes.push(outcome);
        }
        detach_sparse_values(&mut all, (self.bytes - bytes_before) as usize);
        self.write(&self.meta, all, backup)?;
        if self.expects_rewind {
            self.expects_rewind = expects_rewind(&self.rows(), self.home.incarnation);
        }
        let state = state_of(&self.meta, self.since, self.bytes);
        self.published.send_replace(AppliedState { level, backup, ..state });
        // In a new term readers must move on to the new leader.
        if has_events || self.meta.fence.term != term {
            self.feed.wake_readers();
        }
        Ok(outcomes)
    }

    fn admit(&mut self, bytes: usize) -> bool {
        let (throttle, now) = (self.engine.throttle(), Instant::now());
        let may = throttle.wait(Writes::Followed, now).is_none_or(|wait| wait.is_zero());
        if may {
            throttle.charge(Writes::Followed, bytes, now);
        }
        may
    }

    fn may_wait(&self, entries: &[Committed]) -> bool {
        let ranges = |entry: &Committed| matches!(&entry.body, Body::Normal(bytes) if Entry::deletes_ranges(bytes));
        self.expects_rewind || self.engine.is_full() || entries.iter().any(ranges)
    }

    fn make_room(&mut self) -> io::Result<()> {
        Ok(self.engine.make_room()?)
    }

    fn durable(&mut self) -> io::Result<Applied> {
        match self.engine.group_on_disk(self.group)? {
            Some(meta) => Ok(Applied { log_id: meta.applied, membership: meta.membership }),
            // Nothing of the group is on disk yet, so the flush has little to write.
            None => {
                let position = self.position();
                self.engine.flush()?;
                Ok(position)
            }
        }
    }

    fn snapshot(&mut self) -> io::Result<SnapshotCut> {
        let (meta, stream) = RowStream::cut(&self.engine, self.group)?
            .ok_or_else(|| io::Error::other("the group's meta row is missing"))?;
        let applied = Applied { log_id: meta.applied, membership: meta.membership };
        Ok(SnapshotCut { applied, source: Box::new(stream) })
    }

    fn receiver(&self) -> Arc<dyn SnapshotReceiver> {
        Arc::new(Receiver {
            engine: self.engine.clone(),
            group: self.group,
            replica: self.meta.replica,
        })
    }

    fn install(&mut self, applied: Applied, sink: Box<dyn SnapshotSink>) -> io::Result<()> {
        let old = self.meta.tablet;
        sink.finish(&applied)?;
        self.meta = self
            .engine
            .group(self.group)?
            .ok_or_else(|| io::Error::other("the installed snapshot has no meta row"))?;
        assert!(self.meta.tablet != old, "a snapshot is installed into a new tablet");
        self.since = since(&self.engine, self.meta.tablet)?;
        self.feed.restart_after(self.meta.applied.index);
        let backup = BackupFlags::read(&TabletRows::new(&self.engine, self.meta.tablet))?;
        let state = state_of(&self.meta, self.since, self.bytes);
        self.published.send_replace(AppliedState { backup, ..state });
        // Drop the old tablet only after publishing the new one, so that a concurrent read that
        // finds it empty notices the change and retries.
        self.engine.drop_tablet(old)?;
        tracing::info!(group = %self.group, at = %applied.log_id, "installed a snapshot");
        Ok(())
    }
}

struct Receiver {
    engine: Arc<Engine>,
    group: GroupId,
    replica: ReplicaId,
}

impl SnapshotReceiver for Receiver {
    fn open(&self, _applied: &Applied) -> io::Result<Box<dyn SnapshotSink>> {
        Ok(Box::new(TabletSink::open(&self.engine, self.group, self.replica)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_copied_only_if_it_would_keep_a_much_larger_entry_in_memory() {
        let value = Bytes::from(vec![7; 8192]);
        for (entry_bytes, is_shared) in [(8300, true), (16_384, false)] {
            let mut ops = [RowOp::Put { key: Bytes::new(), value: value.clone(), parts: 0 }];
            detach_sparse_values(&mut ops, entry_bytes);
            let [RowOp::Put { value: kept, .. }] = ops else { panic!("the put is gone") };
            assert_eq!((kept == value, kept.as_ptr() == value.as_ptr()), (true, is_shared));
        }
    }
}
