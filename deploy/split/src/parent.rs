//! Copies one parent to its children. The next rows or entries are read while the last ones load.
//!
//! Any future here may be dropped: a batch stays in the [`Feed`] until it is acknowledged.

use super::Event;
use super::estimate::Estimate;
use super::feed::{Child, Feed, FeedError, batch_bytes};
use super::pace::Round;
use super::stop::stop_at;
use bytes::Bytes;
use flotilla_backup::Error;
use flotilla_backup::cluster::{Cluster, GroupLimit, LEADER_TIMEOUT, unexpected};
use flotilla_backup::log::{self, ENTRY_BYTES_MAX, Selection};
use flotilla_base::node_limit::NodeLimit;
use flotilla_group::messages::backup::{Answer, Call, LogHold, Position, Step};
use flotilla_group::messages::split::{SplitState, SplitStep};
use flotilla_model::view::Row;
use flotilla_topology::api::{GroupInfo, SplitProgress};
use flotilla_topology::ids::{Epoch, GroupId};
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;
use futures::{StreamExt, TryStreamExt, future, stream};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long rows are read from one snapshot. The log grows meanwhile.
const ROWS_TIME: Duration = Duration::from_secs(3);
/// Answers of about a mebibyte each that are read ahead.
const PAGES_AHEAD: usize = 4;
/// Batches in flight to one child.
const LOADS_AT_ONCE: usize = 3;
/// The size of the batches in flight to the replicas on one node. Groups share a node's log and
/// connections, so a client's write may queue behind all of them.
const WINDOW_BYTES: usize = 4 << 20;
/// Children of one parent that are sent requests at the same time.
const CHILDREN_AT_ONCE: usize = 256;
/// How often the hold is moved.
const HOLD_INTERVAL: Duration = Duration::from_secs(2);
/// A node releases a snapshot that is not renewed for a minute.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// During a pause, a group that does not take a request for this long ends the attempt.
const PAUSED_TIMEOUT: Duration = Duration::from_millis(400);
/// The limit of a freeze even if a node is silent.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a copy cannot go on.
#[derive(Debug)]
pub(super) enum Setback {
    /// This parent no longer has the log that the children need.
    Gap(GroupId),
    /// A group has left this run or this attempt.
    Superseded,
    /// This parent has not taken its freeze in time. That ends only the pause.
    NotFrozen(GroupId),
    Failed(Error),
}

impl From<Error> for Setback {
    fn from(error: Error) -> Setback {
        Setback::Failed(error)
    }
}

/// What the copies of all parents share.
pub(super) struct Shared<'a> {
    pub(super) cluster: &'a Cluster,
    /// Identifies this run to the children, and its snapshots to the parents.
    pub(super) run: u64,
    pub(super) routing: Routing,
    pub(super) estimate: RefCell<Estimate>,
    /// The bytes on disk of each group.
    sizes: BTreeMap<GroupId, u64>,
    /// Locked while an entry that takes several answers is in memory.
    large_entry: tokio::sync::Mutex<()>,
    /// The free part of each node's [`WINDOW_BYTES`].
    window: NodeLimit,
    /// Limits the parents whose rows are copied. Each has about 16 MiB in memory.
    pub(super) copies: GroupLimit,
}

impl<'a> Shared<'a> {
    pub(super) fn new(cluster: &'a Cluster, routing: Routing) -> Shared<'a> {
        let (estimate, large_entry) = Default::default();
        let (window, copies) = (NodeLimit::new(WINDOW_BYTES), cluster.copy_limit());
        let groups = cluster.recent_status().map(|it| it.facts.groups).unwrap_or_default();
        let sizes = groups.iter().map(|it| (it.group, it.bytes)).collect();
        Shared {
            cluster,
            run: rand::random(),
            routing,
            estimate,
            sizes,
            large_entry,
            window,
            copies,
        }
    }

    /// Shows the operator the progress of a run that began then, and returns it.
    pub(super) fn show_progress(
        &self,
        began: Instant,
        notify: &dyn Fn(Event<'_>),
    ) -> SplitProgress {
        let estimate = self.estimate.borrow();
        let progress = estimate.progress(began.elapsed());
        notify(Event::Copied { progress, bytes: estimate.copied() });
        progress
    }

    pub(super) async fn stop_at(&self, state: &str) {
        stop_at(&self.cluster.map().name, state).await;
    }

    /// Sends a batch once all nodes of a child have room for it. A larger one takes a whole window.
    async fn in_window<T>(&self, child: GroupId, batch: &Call, send: impl Future<Output = T>) -> T {
        let _permits =
            self.window.acquire_all(self.cluster.replicas(child), batch_bytes(batch)).await;
        send.await
    }
}

/// Runs so many futures at a time until one fails. The results are in no particular order.
pub(super) async fn all<T>(
    at_once: usize,
    work: impl Iterator<Item = impl Future<Output = Result<T, Setback>>>,
) -> Result<Vec<T>, Setback> {
    stream::iter(work).buffer_unordered(at_once).try_collect().await
}

fn state_in(answer: Answer) -> Result<SplitState, Setback> {
    match answer {
        Answer::Split(state) => Ok(state),
        Answer::Gone => Err(Setback::Superseded),
        _ => Err(unexpected().into()),
    }
}

pub(super) async fn step(
    cluster: &Cluster,
    group: GroupId,
    step: SplitStep,
    timeout: Duration,
) -> Result<SplitState, Setback> {
    state_in(cluster.step(group, Step::Split(step), timeout).await?)
}

async fn load(shared: &Shared<'_>, child: &mut Child, timeout: Duration) -> Result<(), Setback> {
    let (cluster, group, mut loaded) = (shared.cluster, child.group, 0);
    if let Some(node) = &child.leader {
        let calls =
            child.unsent.iter().map(|call| shared.in_window(group, call, cluster.call(node, call)));
        let mut answers = stream::iter(calls).buffered(LOADS_AT_ONCE);
        while let Some(Ok(Answer::Split(state))) = answers.next().await {
            (loaded, child.at) = (loaded + 1, state.at);
        }
    }
    // After a batch has arrived early or the leader has changed, the rest go one at a time.
    for call in &child.unsent[loaded..] {
        let send = cluster.at_leader(group, call, timeout);
        let (answer, node) =
            shared.in_window(group, call, send).await.map_err(|error| match error {
                Error::Unreachable(_) => error.within("", " (its node may be throttling writes)"),
                error => error,
            })?;
        (child.at, child.leader) = (state_in(answer)?.at, Some(node));
    }
    child.unsent.clear();
    Ok(())
}

/// The next rows of a snapshot, and the row after them.
async fn read_rows(
    shared: &Shared<'_>,
    (node, group): (&str, GroupId),
    from: Bytes,
) -> Result<(Vec<Row>, Option<Bytes>), Setback> {
    let (mut read, mut next_row) = (Vec::new(), Some(from));
    for _ in 0..PAGES_AHEAD {
        let Some(from) = next_row.take() else { break };
        let call = Call::SplitRows { session: shared.run, group, from };
        let Answer::Rows { mut rows, next } = shared.cluster.call(node, &call).await? else {
            let why = format!("node {node} has lost its snapshot of group {group}");
            return Err(Error::Unreachable(why).into());
        };
        read.append(&mut rows);
        next_row = next;
    }
    Ok((read, next_row))
}

/// The copy of one parent.
pub(super) struct Parent<'a> {
    shared: &'a Shared<'a>,
    group: GroupId,
    feed: Feed,
    hold_moved: Instant,
    /// The answer to the latest freeze.
    frozen: SplitState,
    /// Whether this is a refill after the swap.
    is_retired: bool,
}

impl<'a> Parent<'a> {
    /// Retains the parent's log, and takes its children over from any earlier run. `staged` has the
    /// children of all parents by slot, and is from the map with the epoch `since`.
    pub(super) async fn begin(
        shared: &'a Shared<'a>,
        info: &GroupInfo,
        (staged, since): (&[&GroupInfo], Epoch),
    ) -> Result<Parent<'a>, Setback> {
        let own =
            Vec::from_iter(staged.iter().copied().filter(|it| it.slots.intersects(&info.slots)));
        if own.is_empty() {
            return Err(unexpected().into());
        }
        let held =
            step(shared.cluster, info.id, SplitStep::Follow { since }, LEADER_TIMEOUT).await?;
        Parent::take_over(shared, info, &own, held.at).await
    }

    /// Begins this run in some children. If all are empty, the copy starts at `held`.
    pub(super) async fn take_over(
        shared: &'a Shared<'a>,
        info: &GroupInfo,
        children: &[&GroupInfo],
        held: Position,
    ) -> Result<Parent<'a>, Setback> {
        let (cluster, run, group) = (shared.cluster, shared.run, info.id);
        let children = Vec::from_iter(children.iter().map(|it| Child::new(it.id, it.slots)));
        let begin = SplitStep::Begin { parent: group, run };
        let begun =
            children.iter().map(|it| step(cluster, it.group, begin.clone(), LEADER_TIMEOUT));
        let states = all(CHILDREN_AT_ONCE, begun).await?;
        let stored = Vec::from_iter(states.into_iter().map(|it| it.checkpoint));
        let feed = Feed::resume(run, shared.routing, children, (held, &stored));
        let stored_bytes = shared.sizes.get(&group).copied().unwrap_or(0);
        shared.estimate.borrow_mut().add(group, info.slots.last, stored_bytes, &feed.checkpoint);
        let frozen = SplitState::default();
        Ok(Parent { shared, group, feed, hold_moved: Instant::now(), frozen, is_retired: false })
    }

    fn has_rows_left(&self) -> bool {
        self.feed.checkpoint.next_row.is_some()
    }

    /// As [`Parent::turn`], once the limit on copies allows it.
    pub(super) async fn limited_turn(&mut self) -> Result<Round, Setback> {
        self.shared.copies.run(self.group, self.turn()).await
    }

    /// Replays the log up to the present, and copies rows for a while if any are left.
    pub(super) async fn turn(&mut self) -> Result<Round, Setback> {
        let (cluster, group) = (self.shared.cluster, self.group);
        let round = if self.has_rows_left() {
            self.copy_from_snapshot().await?
        } else {
            let now = step(cluster, group, SplitStep::Inspect, LEADER_TIMEOUT).await?.at;
            self.replay(now, LEADER_TIMEOUT).await?
        };
        // The hold must not pass the checkpoint of any child.
        self.feed.checkpoint_all();
        self.flush(LEADER_TIMEOUT).await?;
        if self.hold_moved.elapsed() >= HOLD_INTERVAL {
            let at = self.feed.checkpoint.log;
            let (index, complete_ms) = (at.log_id.index, at.time_ms);
            let hold =
                LogHold { archive: LogHold::SPLIT, index, complete_ms, ..LogHold::default() };
            log::move_holds(cluster, vec![(group, hold)]).await;
            self.hold_moved = Instant::now();
        }
        Ok(round)
    }

    /// Copies the remaining rows of a retired parent, except those of the `skipped` slots.
    pub(super) async fn copy_retired(&mut self, skipped: Vec<SlotRange>) -> Result<(), Setback> {
        (self.is_retired, self.feed.skipped) = (true, skipped);
        while self.has_rows_left() {
            self.copy_from_snapshot().await?;
            self.feed.checkpoint_all();
        }
        self.flush(LEADER_TIMEOUT).await
    }

    async fn copy_from_snapshot(&mut self) -> Result<Round, Setback> {
        let (cluster, session, group) = (self.shared.cluster, self.shared.run, self.group);
        let opened =
            cluster.at_leader(group, &Call::Open { session, group }, LEADER_TIMEOUT).await?;
        let (Answer::At(at), node) = opened else { return Err(unexpected().into()) };
        let renew = async {
            loop {
                tokio::time::sleep(RENEW_INTERVAL).await;
                // The next read reports a lost snapshot.
                let _ = cluster.call(&node, &Call::Renew { session }).await;
            }
        };
        let round = tokio::select! {
            round = self.copy_rows(&node, at) => round?,
            never = renew => never,
        };
        // Otherwise the next snapshot replaces this one, or the node releases it by itself.
        let _ = cluster.call(&node, &Call::Close { session, group }).await;
        Ok(round)
    }

    async fn copy_rows(&mut self, node: &str, at: Position) -> Result<Round, Setback> {
        if self.is_retired {
            // Its log has changed no copied row since the freeze, and is not retained.
            self.feed.checkpoint.log = at;
        }
        let round = self.replay(at, LEADER_TIMEOUT).await?;
        self.check_position(at)?;
        let (shared, group, began) = (self.shared, self.group, Instant::now());
        while let Some(from) = self.feed.checkpoint.next_row.clone()
            && began.elapsed() < ROWS_TIME
        {
            let read = read_rows(shared, (node, group), from);
            let ((rows, next), ()) = future::try_join(read, self.flush(LEADER_TIMEOUT)).await?;
            if self.feed.checkpoint.bytes > 0 {
                shared.stop_at("copying").await;
            }
            self.feed.add_rows(rows, next).map_err(|error| self.cannot_copy(&error))?;
            shared.estimate.borrow_mut().advance(group, &self.feed.checkpoint);
        }
        Ok(Round { copied_rows: true, ..round })
    }

    /// Reads the log up to a position and no further. The last batches may be left unsent.
    async fn replay(&mut self, to: Position, timeout: Duration) -> Result<Round, Setback> {
        let (shared, group, through) = (self.shared, self.group, to.log_id.index);
        let (began, mut log_bytes) = (Instant::now(), 0);
        while self.feed.checkpoint.log.log_id.index < through {
            let from = self.feed.checkpoint.log;
            let read = |large_bytes_max| {
                let selection = Selection { all_ops: true, through, large_bytes_max };
                log::read(shared.cluster, (LogHold::SPLIT, group), from, selection, timeout)
            };
            let (tail, flushed) = future::join(read(0), self.flush(timeout)).await;
            flushed?;
            let (lock, tail) = match tail {
                Err(Error::Incomplete(_)) => {
                    (Some(shared.large_entry.lock().await), read(ENTRY_BYTES_MAX).await)
                }
                tail => (None, tail),
            };
            let Some(tail) = tail? else {
                // If another run has moved the hold, the children refuse this batch.
                self.feed.checkpoint_all();
                self.flush(timeout).await?;
                return Err(Setback::Gap(group));
            };
            if tail.end.log_id == from.log_id {
                self.check_position(to)?;
            }
            log_bytes += tail.bytes as u64;
            let entries = tail.entries.into_iter().map(|(_, entry)| entry.ops);
            self.feed.add_log(entries, tail.end).map_err(|error| self.cannot_copy(&error))?;
            if lock.is_some() {
                self.flush(timeout).await?;
            }
        }
        Ok(Round { copied_rows: false, log_bytes, replay: began.elapsed() })
    }

    fn check_position(&self, expected: Position) -> Result<(), Error> {
        let (group, read, expected) =
            (self.group, self.feed.checkpoint.log.log_id, expected.log_id);
        if read != expected {
            return Err(Error::Unreachable(format!(
                "group {group} is at entry {expected}, but its log was read up to entry {read}"
            )));
        }
        Ok(())
    }

    fn cannot_copy(&self, error: &FeedError) -> Error {
        Error::Refused(format!("group {} has {error}", self.group))
    }

    async fn flush(&mut self, timeout: Duration) -> Result<(), Setback> {
        let shared = self.shared;
        let waiting = self.feed.children.iter_mut().filter(|it| !it.unsent.is_empty());
        all(CHILDREN_AT_ONCE, waiting.map(|child| load(shared, child, timeout))).await.map(drop)
    }

    pub(super) async fn freeze(&mut self, attempt: Epoch) -> Result<(), Setback> {
        let (cluster, group) = (self.shared.cluster, self.group);
        let freeze = step(cluster, group, SplitStep::Freeze { attempt }, PAUSED_TIMEOUT);
        self.frozen = match tokio::time::timeout(FREEZE_TIMEOUT, freeze).await {
            Ok(Err(Setback::Failed(Error::Unreachable(_)))) | Err(_) => {
                return Err(Setback::NotFrozen(group));
            }
            Ok(frozen) => frozen?,
        };
        Ok(())
    }

    /// The group and the timestamp of its latest freeze, if it is synced.
    pub(super) fn last_timestamp(&self) -> Option<(GroupId, Hlc)> {
        Some((self.group, self.frozen.frozen?))
    }

    /// Copies the rest of the frozen parent, and seals its children.
    pub(super) async fn seal(&mut self, attempt: Epoch) -> Result<(), Setback> {
        let inheritance = self.frozen.inheritance.take().ok_or_else(unexpected)?;
        self.replay(self.frozen.at, PAUSED_TIMEOUT).await?;
        self.check_position(self.frozen.at)?;
        self.seal_children(attempt, &inheritance, PAUSED_TIMEOUT).await
    }

    pub(super) async fn seal_children(
        &mut self,
        attempt: Epoch,
        inheritance: &Bytes,
        timeout: Duration,
    ) -> Result<(), Setback> {
        let (shared, run) = (self.shared, self.feed.run);
        let seals = self.feed.children.iter_mut().map(|child| async move {
            load(shared, child, timeout).await?;
            let (batches, start, inheritance) = (child.batches, child.at, inheritance.clone());
            let seal = SplitStep::Seal { run, batches, attempt, inheritance, start };
            step(shared.cluster, child.group, seal, timeout).await
        });
        all(CHILDREN_AT_ONCE, seals).await.map(drop)
    }
}
