//! Serves backups, restores and splits: snapshots, log entries and steps.
//!
//! The caller finds each group's leader itself and pulls at its own pace, so nothing is forwarded
//! or queued here. A cluster member serves these requests on its RPC port, to operators'
//! certificates only. A standalone node has no such port, and serves them as Redis commands.

mod backpressure;
mod child_sizes;
mod copy_use;
mod unfinished;

use crate::router::RoutingTable;
use bytes::Bytes;
use flotilla_engine::rocks::Engine;
use flotilla_engine::rows::FrozenRows;
use flotilla_group::messages::backup::{
    Answer, Call, InPlaceStep, LogHold, Position, SAVED_KINDS, SPLIT_SESSION_MIN, Step,
};
use flotilla_group::messages::exec::Outcome;
use flotilla_group::messages::split::{SplitGate, SplitState, SplitStep, split_rows};
use flotilla_group::messages::transaction::Ask;
use flotilla_group::replica::Group;
use flotilla_group::replica::checkpoints::{KeptRows, RewindCheckpoints};
use flotilla_model::keys;
use flotilla_model::view::Rows;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_raft::log::{GroupLog, Log, LogStore};
use flotilla_topology::api::RewindStart;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, LogId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

/// The longest wait of [`Call::AwaitMap`].
const MAP_WAIT: Duration = Duration::from_secs(1);
/// Snapshots that a node keeps: two backups of the largest cluster.
const SNAPSHOTS_MAX: usize = 4096;
/// Of those, the ones from checkpoints. Each opens a RocksDB, and a backup reads four at a time.
const KEPT_SNAPSHOTS_MAX: usize = 16;
/// A snapshot pins deleted data on disk, so one that is not renewed for this long is released.
const SNAPSHOT_IDLE_MAX: Duration = Duration::from_secs(60);
/// How long a batch of an in-place restore waits for the writes of other clusters.
const CATCH_UP_MAX: Duration = Duration::from_secs(30);
/// How long a backup's check of an idle link waits for the peer's last writes.
const IDLE_CHECK_MAX: Duration = Duration::from_secs(3);
/// The bytes of rows or entries at which a response is full.
const ANSWER_BYTES: usize = 1 << 20;
/// A larger entry is sent in parts of this size, which fit a reply to a Redis client.
const ENTRY_PART_BYTES: usize = 8 << 20;

struct Snapshot {
    rows: Arc<dyn Rows + Send + Sync>,
    renewed: Instant,
    /// The checkpoint that has the rows, unless the live store does.
    checkpoint: Option<PathBuf>,
}

/// The node's stores, and the snapshots that backups are reading.
#[derive(Default)]
pub(crate) struct Backups {
    stores: OnceLock<Stores>,
    pub(crate) checkpoints: OnceLock<Arc<RewindCheckpoints>>,
    snapshots: Mutex<BTreeMap<(u64, GroupId), Snapshot>>,
}

struct Stores {
    engine: Weak<Engine>,
    logs: Weak<LogStore>,
    standalone: bool,
}

impl Backups {
    pub(crate) fn log_of(&self, group: GroupId) -> io::Result<GroupLog> {
        self.store(|stores| &stores.logs)?.group(group).map_err(io::Error::other)
    }

    /// Starts serving from these stores.
    pub(crate) fn attach(&self, engine: &Arc<Engine>, logs: &Arc<LogStore>, standalone: bool) {
        let (engine, logs) = (Arc::downgrade(engine), Arc::downgrade(logs));
        self.stores.get_or_init(|| Stores { engine, logs, standalone });
    }

    /// Releases the snapshots of backups that have stopped, and those of deleted checkpoints.
    pub(crate) fn trim(&self, now: Instant) {
        self.snapshots.lock().retain(|_, Snapshot { renewed, checkpoint, .. }| {
            now < *renewed + SNAPSHOT_IDLE_MAX && checkpoint.as_ref().is_none_or(|dir| dir.exists())
        });
    }

    fn store<T>(&self, pick: impl Fn(&Stores) -> &Weak<T>) -> io::Result<Arc<T>> {
        let store = self.stores.get().and_then(|stores| pick(stores).upgrade());
        store.ok_or_else(|| io::Error::other("the node is not running"))
    }

    /// Takes a snapshot. With `refills`, the group is a retired parent that a split copies again.
    async fn open(&self, session: u64, group: &Group, refills: bool) -> io::Result<Answer> {
        let barrier = match group.barrier().await {
            Ok(barrier) => barrier,
            Err(leader) => return Ok(Answer::Retry { leader }),
        };
        if group.is_closed_by_split() && !refills {
            return Ok(Answer::Retry { leader: None });
        }
        let (engine, id) = (self.store(|stores| &stores.engine)?, group.context.group);
        let (rows, meta) = blocking(move || FrozenRows::of_group(&engine, id)).await?;
        let reason = match refills {
            true => (!group.can_refill()).then(|| format!("the old group {id} has lost rows too")),
            false => unfinished::reason(group, &rows)?,
        };
        if let Some(reason) = reason {
            return Ok(Answer::Refused(reason));
        }
        let time_ms = barrier.clock_ms.max(meta.clock.ms());
        let position = Position { log_id: meta.applied, guard: meta.fence, time_ms };
        let snapshot = Snapshot { rows: Arc::new(rows), renewed: Instant::now(), checkpoint: None };
        Ok(self.hold((session, id), snapshot, position))
    }

    async fn open_kept(
        &self,
        session: u64,
        group: GroupId,
        before: RewindStart,
    ) -> io::Result<Answer> {
        let Some(checkpoints) = self.checkpoints.get().cloned() else { return Ok(Answer::Gone) };
        let kept = blocking(move || checkpoints.rows(group, before)).await?;
        let Some(KeptRows { rows, position, dir }) = kept else { return Ok(Answer::Gone) };
        let snapshot =
            Snapshot { rows: Arc::new(rows), renewed: Instant::now(), checkpoint: Some(dir) };
        Ok(self.hold((session, group), snapshot, position))
    }

    fn hold(&self, id: (u64, GroupId), snapshot: Snapshot, position: Position) -> Answer {
        let mut snapshots = self.snapshots.lock();
        let kept = snapshots.values().filter(|it| it.checkpoint.is_some());
        if snapshots.len() >= SNAPSHOTS_MAX
            || (snapshot.checkpoint.is_some() && kept.count() >= KEPT_SNAPSHOTS_MAX)
        {
            return Answer::Refused("too many backups are running".to_owned());
        }
        snapshots.insert(id, snapshot);
        Answer::At(position)
    }

    async fn rows(
        &self,
        snapshot: (u64, GroupId),
        read: impl FnOnce(&dyn Rows) -> io::Result<Answer> + Send + 'static,
    ) -> io::Result<Answer> {
        let rows = self.snapshots.lock().get(&snapshot).map(|it| it.rows.clone());
        let Some(rows) = rows else { return Ok(Answer::Gone) };
        blocking(move || read(&*rows)).await
    }

    fn renew(&self, session: u64) {
        let (now, mut snapshots) = (Instant::now(), self.snapshots.lock());
        let of_session = snapshots.range_mut((session, GroupId(0))..=(session, GroupId(u32::MAX)));
        of_session.for_each(|(_, snapshot)| snapshot.renewed = now);
    }

    async fn log(
        &self,
        (archive, group): (u64, &Group),
        (after, offset): (LogId, u64),
        any_replica: bool,
    ) -> io::Result<Answer> {
        let complete_ms = match group.barrier().await {
            Ok(barrier) => barrier.clock_ms,
            Err(_) if any_replica => 0,
            Err(leader) => return Ok(Answer::Retry { leader }),
        };
        let complete_ms = match group.split_gate() {
            SplitGate::Open => complete_ms,
            // A child gets its holds when it opens.
            SplitGate::Staged => return Ok(Answer::Retry { leader: None }),
            // Children may be writing, at any time after the freeze.
            SplitGate::Frozen(_) => complete_ms.min(group.applied().clock.ms()),
        };
        let applied = group.applied().log_id.index;
        // Without the hold this is another group with the same number, or the archive was released.
        let hold = LogHold::read(&group.rows())?.into_iter().find(|hold| hold.archive == archive);
        // An archive reads on, and records which times a restore had left incomplete.
        if hold.as_ref().is_some_and(|hold| hold.export) && group.applied().backup.loading {
            return Ok(Answer::Refused(unfinished::restore()));
        }
        let log = self.log_of(group.context.group)?;
        if hold.is_none() || after.index > applied || !contains(&log, after).await? {
            return Ok(Answer::Gone);
        }
        let mut records = Vec::new();
        if after.index < applied {
            records = log.read(after.index + 1, applied + 1, ANSWER_BYTES).await?;
            if records.first().is_none_or(|first| first.id.index != after.index + 1) {
                return Ok(Answer::Gone);
            }
        }
        let mut partial = false;
        match records.iter().position(|record| record.payload.len() > ENTRY_PART_BYTES) {
            Some(0) => {
                records.truncate(1);
                let payload = &mut records[0].payload;
                let from = usize::try_from(offset).unwrap_or(usize::MAX).min(payload.len());
                partial = payload.len() - from > ENTRY_PART_BYTES;
                *payload = payload.slice(from..payload.len().min(from + ENTRY_PART_BYTES));
            }
            Some(large) => records.truncate(large),
            None => {}
        }
        let is_all = !partial && after.index + records.len() as u64 == applied;
        Ok(Answer::Log { records, partial, complete_ms: if is_all { complete_ms } else { 0 } })
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Whether a log has this entry, or starts right after it. A group that has lost entries gives
/// their indexes to others, in a later term.
async fn contains(log: &impl Log, entry: LogId) -> io::Result<bool> {
    let found = log.read(entry.index, entry.index + 1, 1).await?;
    Ok(found.first().map_or_else(|| log.state().purged == entry, |record| record.id == entry))
}

fn read_rows(snapshot: &dyn Rows, from: &Bytes) -> io::Result<Answer> {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for range in SAVED_KINDS.map(keys::of_kind).into_iter().filter(|range| range.end > *from) {
        for row in snapshot.scan(range.start.max(from.clone())..range.end, false) {
            let (key, value) = row?;
            if bytes >= ANSWER_BYTES {
                return Ok(Answer::Rows { rows, next: Some(key) });
            }
            bytes += key.len() + value.len();
            rows.push((key, value));
        }
    }
    Ok(Answer::Rows { rows, next: None })
}

async fn step(group: &Group, step: Step) -> io::Result<Answer> {
    if !group.policy.get().allows(Feature::Archives) {
        let reason = "archives and restores need format level 2: upgrade every member first";
        return Ok(Answer::Refused(reason.to_owned()));
    }
    let holds = matches!(step, Step::Hold(_));
    let answer = match group.ask(Ask::Backup(Box::new(step))).await {
        Outcome::Done(Reply::Bulk(answer)) => Answer::decode(&answer).map_err(io::Error::other)?,
        Outcome::Done(Reply::Error(line)) => Answer::Refused(String::from_utf8_lossy(&line).into()),
        Outcome::NotApplied { leader } => Answer::Retry { leader },
        Outcome::Done(_) | Outcome::Unknown => Answer::Retry { leader: None },
    };
    let applied = group.applied();
    let time_ms = applied.clock.ms();
    let at = Position { log_id: applied.log_id, guard: applied.fence, time_ms };
    Ok(match answer {
        Answer::Done if holds => Answer::At(at),
        Answer::Split(state) => Answer::Split(SplitState { at, ..state }),
        answer => answer,
    })
}

/// Repeats a step for as long as it installs a staged key or a batch of a split; each round does a
/// part of that. A key is locked meanwhile, so this goes on even if the caller has gone.
async fn step_until_installed(group: Arc<Group>, asked: Step) -> io::Result<Answer> {
    let rounds = tokio::spawn(async move {
        loop {
            match step(&group, asked.clone()).await {
                Ok(Answer::Done) => {}
                answer => return answer,
            }
        }
    });
    // The task is cancelled when the node stops.
    rounds.await.unwrap_or(Ok(Answer::Retry { leader: None }))
}

impl RoutingTable {
    /// Serves a request from an authorized operator.
    pub(crate) async fn serve_backup(&self, call: Call) -> Answer {
        let answer = self.try_backup(call).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read this node's data for a backup");
            Some(Answer::Refused(format!("node {} cannot read its data: {error}", self.node)))
        });
        answer.unwrap_or(Answer::Retry { leader: None })
    }

    /// `None` if the map or the group is not here, or the store is too busy.
    async fn try_backup(&self, call: Call) -> io::Result<Option<Answer>> {
        let backups = &self.backups;
        if backpressure::may_wait(&call) {
            if let Some(reason) = self.copy_lacks_space(&call) {
                return Ok(Some(Answer::Refused(reason)));
            }
            if !backpressure::await_low_pressure(backups.store(|stores| &stores.engine)?).await? {
                return Ok(None);
            }
        }
        Ok(Some(match call {
            Call::Map => {
                let Some(map) = self.map() else { return Ok(None) };
                Answer::Map(serde_json::to_vec(&*map)?.into())
            }
            Call::AwaitMap(epoch) => {
                let awaited = tokio::time::timeout(MAP_WAIT, self.await_epoch(epoch)).await;
                return Ok(awaited.ok().map(|()| Answer::Done));
            }
            Call::Open { session, group } => {
                let Some(group) = self.group(group) else { return Ok(None) };
                let refills = session >= SPLIT_SESSION_MIN && self.is_retired_parent(&group);
                backups.open(session, &group, refills).await?
            }
            Call::OpenKept { session, group, before } => {
                backups.open_kept(session, group, before).await?
            }
            Call::Rows { session, group, from } => {
                backups.rows((session, group), move |rows| read_rows(rows, &from)).await?
            }
            Call::SplitRows { session, group, from } => {
                let read = move |rows: &dyn Rows| split_rows(rows, &from, ANSWER_BYTES);
                backups.rows((session, group), read).await?
            }
            Call::Renew { session } => {
                backups.renew(session);
                Answer::Done
            }
            Call::Close { session, group } => {
                backups.snapshots.lock().remove(&(session, group));
                Answer::Done
            }
            Call::Log { archive, group, after, offset, any_replica } => {
                let Some(group) = self.group(group) else { return Ok(None) };
                backups.log((archive, &*group), (after, offset), any_replica).await?
            }
            Call::Step { group, step: asked } => {
                if let Step::InPlace(InPlaceStep::Write { catches_up: true, .. }) = &asked
                    && let Some(map) = self.map()
                    && let Err(missing) =
                        self.catch_up(&map, group, Instant::now() + CATCH_UP_MAX).await
                {
                    return Ok(Some(Answer::Refused(format!(
                        "keeping existing keys needs {missing}: try again once `flotilla lag` shows \
                         a current link; if that cluster is lost, fence it first"
                    ))));
                }
                let Some(group) = self.group(group) else { return Ok(None) };
                if matches!(&asked, Step::InPlace(it) if it.may_install())
                    || matches!(&asked, Step::Split(SplitStep::Load { .. }))
                {
                    step_until_installed(group, asked).await?
                } else if let Step::Split(SplitStep::Drain { frozen }) = asked {
                    let answer = step(&group, asked).await?;
                    let leads = matches!(answer, Answer::Split(_));
                    match leads && !self.drain(group.context.group, frozen).await {
                        true => Answer::Retry { leader: Some(self.node.clone()) },
                        false => answer,
                    }
                } else {
                    step(&group, asked).await?
                }
            }
            Call::CatchUp { group, peer } => {
                let Some(map) = self.map() else { return Ok(None) };
                let info = map.group(group);
                let Some(namespace) = info.and_then(|it| map.owner_of(it)) else {
                    return Ok(None);
                };
                let caught_up = self.catch_up_with(&map, peer, namespace, None);
                match tokio::time::timeout(IDLE_CHECK_MAX, caught_up).await {
                    Ok(Ok(())) => Answer::Done,
                    Ok(Err(why)) => Answer::Refused(why),
                    Err(_) => Answer::Refused("the writes did not arrive in time".to_owned()),
                }
            }
        }))
    }

    /// Executes `FLOTILLA BACKUP` or `FLOTILLA RESTORE`, whose arguments together are one request.
    pub(super) async fn backup_command(&self, command: &Command) -> Reply {
        if !self.backups.stores.get().is_some_and(|stores| stores.standalone) {
            return Reply::error(
                "ERR this node is a member of a cluster, which is backed up and restored with an \
                 operator's certificate: pass --state or --pd-rpc instead of --node",
            );
        }
        let restores = command.args[1].eq_ignore_ascii_case(b"restore");
        match Call::decode(&command.args.get(2..).unwrap_or_default().concat().into()) {
            Ok(call) if call.restores() == restores || call == Call::Map => {
                Reply::Bulk(self.serve_backup(call).await.encode())
            }
            Ok(_) => Reply::error("ERR this request belongs to the other of BACKUP and RESTORE"),
            Err(error) => Reply::error(format!("ERR this is no request of `flotilla`: {error}")),
        }
    }
}

/// Whether a `FLOTILLA` command is for [`RoutingTable::backup_command`].
pub(super) fn is_backup(command: &Command) -> bool {
    let is = |name: &str| command.args[1].eq_ignore_ascii_case(name.as_bytes());
    is("backup") || is("restore")
}
