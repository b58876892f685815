//! Follows the committed log of a group, for archives, exports and splits.
//!
//! A follower is no member of the group. It pulls applied entries at its own pace, and stores a
//! [`LogHold`] in the group, from which on all replicas retain their logs within the backlog budget.

use crate::cluster::{Cluster, GROUPS_AT_ONCE, LEADER_TIMEOUT, unexpected};
use crate::error::{Error, Result};
use flotilla_base::codec::DecodeError;
use flotilla_group::messages::backup::{
    Answer, Call, InPlaceRun, LABEL_BYTES_MAX, LogHold, Position, Progress, SAVED_KINDS, Step,
};
use flotilla_group::sync::home::LocalRow;
use flotilla_group::sync::incarnation::IncarnationState;
use flotilla_model::entry::{Entry, RowOp};
use flotilla_model::keys;
use flotilla_model::view::{Overlay, View};
use flotilla_raft::log::{Record, RecordKind};
use flotilla_topology::api::{ClusterMap, SplitRole};
use flotilla_topology::ids::{GroupId, LogId};
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A group without a leader holds up a round for about this long.
pub const GROUP_TIMEOUT: Duration = Duration::from_millis(500);
/// Groups that are polled at the same time.
pub const POLLS_AT_ONCE: usize = 16;
/// How often holds are moved. Each move is a log entry.
const HOLD_INTERVAL: Duration = Duration::from_secs(10);
/// A failure that persists is logged this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// How often a release looks for groups that a split has added meanwhile.
const RELEASE_ROUNDS_MAX: usize = 40;
/// The pause between those rounds while a swap is undecided.
const SWAP_PAUSE: Duration = Duration::from_millis(250);
/// One poll reads about so many bytes at most.
const POLL_BYTES: usize = 4 << 20;
/// No entry is larger: it must fit a message between replicas.
pub const ENTRY_BYTES_MAX: usize = flotilla_net::transport::PAYLOAD_BYTES_MAX;

/// Consecutive entries of a group's log.
#[derive(Debug, Clone, Default)]
pub struct Tail {
    /// The position after them.
    pub end: Position,
    /// Those that took effect on rows that a backup holds, with their log indexes. Their
    /// operations on other rows, and their messages, are left out.
    pub entries: Vec<(u64, Entry)>,
    /// The bytes of all of them in the log.
    pub bytes: usize,
    /// Whether the group has more.
    pub more: bool,
    /// For each step of a restore: its time, and whether it left the group incomplete.
    pub restoring: Vec<(u64, bool)>,
}

/// What [`read`] returns of a log.
#[derive(Debug, Clone, Copy)]
pub struct Selection {
    /// Whether to return what a backup leaves out: other rows, rewinds and rejoins.
    pub all_ops: bool,
    /// The index of the last entry to read.
    pub through: u64,
    /// An entry that takes several answers is [`Error::Incomplete`] beyond this size.
    pub large_bytes_max: usize,
}

/// Reads the entries after a position, for the follower with this id. `None` is a gap: no replica
/// has the next entry any more, the group lacks the follower's hold, or the next entry belongs to
/// a rewind or a rejoin, whose intermediate states must not be copied.
pub async fn poll(
    cluster: &Cluster,
    (follower, group): (u64, GroupId),
    from: Position,
    timeout: Duration,
) -> Result<Option<Tail>> {
    let saved = Selection { all_ops: false, through: u64::MAX, large_bytes_max: usize::MAX };
    read(cluster, (follower, group), from, saved, timeout).await
}

/// As [`poll`], for a selection of the log.
pub async fn read(
    cluster: &Cluster,
    (follower, group): (u64, GroupId),
    from: Position,
    Selection { all_ops, through, large_bytes_max }: Selection,
    timeout: Duration,
) -> Result<Option<Tail>> {
    let mut tail = Tail { end: from, ..Tail::default() };
    loop {
        let fetched =
            fetch(cluster, (follower, group), tail.end.log_id, large_bytes_max, timeout).await;
        // What was read before a failure is kept. The next poll meets the failure again.
        let (records, complete_ms) = match fetched {
            Ok(Some(fetched)) => fetched,
            _ if tail.more => return Ok(Some(tail)),
            // It is no gap if another cluster has answered.
            Ok(None) => return cluster.confirm().await.map(|()| None),
            Err(error) => return Err(error),
        };
        for record in &records {
            if record.id.index != tail.end.log_id.index + 1 {
                return Err(unexpected());
            }
            let is_taken = take(&mut tail, record, all_ops).map_err(|error| {
                Error::Refused(format!("entry {} of group {group}: {error}", record.id))
            })?;
            if !is_taken {
                return Ok((tail.end != from).then_some(Tail { more: true, ..tail }));
            } else if record.id.index == through {
                return Ok(Some(Tail { more: true, ..tail }));
            }
        }
        tail.end.time_ms = tail.end.time_ms.max(complete_ms);
        tail.more = complete_ms == 0 && !records.is_empty();
        if !tail.more || tail.bytes >= POLL_BYTES {
            return Ok(Some(tail));
        }
    }
}

/// The entries after a position, and the time that they complete or 0; `None` if there is a gap.
async fn fetch(
    cluster: &Cluster,
    (archive, group): (u64, GroupId),
    after: LogId,
    large_bytes_max: usize,
    timeout: Duration,
) -> Result<Option<(Vec<Record>, u64)>> {
    let call = |offset, any_replica| Call::Log { archive, group, after, offset, any_replica };
    let (mut answer, mut node) = cluster.at_leader(group, &call(0, false), timeout).await?;
    // A leader that has started from a snapshot lacks entries that older replicas still hold.
    let mut others = cluster.replicas(group).into_iter();
    while answer == Answer::Gone {
        let Some(other) = others.next() else { return Ok(None) };
        if let Ok(found) = cluster.call(&other, &call(0, true)).await
            && matches!(&found, Answer::Log { records, .. } if !records.is_empty())
        {
            (answer, node) = (found, other);
        }
    }
    let mut start = Vec::new();
    loop {
        let Answer::Log { mut records, partial, complete_ms } = answer else {
            return Err(Error::Unreachable(format!("node {node} stopped sending a large entry")));
        };
        if let Some(first) = records.first_mut().filter(|_| partial || !start.is_empty()) {
            start.extend_from_slice(&first.payload);
            if !partial {
                first.payload = std::mem::take(&mut start).into();
            }
        }
        if !partial {
            return Ok(Some((records, complete_ms)));
        } else if records.is_empty() || start.len() > ENTRY_BYTES_MAX {
            return Err(unexpected());
        } else if start.len() > large_bytes_max {
            return Err(Error::Incomplete(format!("the next entry of group {group} is large")));
        }
        answer = cluster.call(&node, &call(start.len() as u64, true)).await?;
    }
}

/// Adds the next record of the log to a tail, by the same sequence guard as a replica. Returns
/// false, and does not move the tail, if the group is refilled from there on, unless `all_ops`.
fn take(tail: &mut Tail, record: &Record, all_ops: bool) -> std::result::Result<bool, DecodeError> {
    let Tail { end, entries, bytes, restoring, .. } = tail;
    *bytes += record.bytes();
    match record.kind {
        RecordKind::Membership => {}
        RecordKind::Blank => end.guard.blank(record.id.term),
        RecordKind::Normal => {
            let mut entry = Entry::decode(&record.payload)?;
            let guard = end.guard;
            if end.guard.admit(record.id.term, entry.header.evaluation) {
                if !all_ops && refills(&entry) {
                    end.guard = guard;
                    return Ok(false);
                }
                let steps = entry.ops.iter().filter_map(leaves_restoring);
                restoring.extend(steps.map(|loading| (entry.header.clock.ms(), loading)));
                // The group's clock never falls, so no later entry has an earlier millisecond.
                end.time_ms = end.time_ms.max(entry.header.clock.ms().saturating_sub(1));
                if !all_ops {
                    entry.ops.retain(is_saved);
                }
                if !entry.ops.is_empty() {
                    entries.push((record.id.index, entry));
                }
            }
        }
    }
    end.log_id = record.id;
    Ok(true)
}

/// Whether an entry records that its group is rewinding or rejoining.
fn refills(entry: &Entry) -> bool {
    entry.ops.iter().any(|op| {
        let RowOp::Put { key, value, .. } = op else { return false };
        if !matches!(key[..], [keys::LIFE | keys::HOME_LOCAL]) {
            return false;
        }
        let (rows, mut overlay) = (BTreeMap::from([(key.clone(), value.clone())]), Overlay::new());
        let view = View::new(&rows, &mut overlay);
        // Below format level 3 a rewind begins by deleting all keys.
        let deletes = entry.ops.iter().any(|op| matches!(op, RowOp::DeleteRange { .. }));
        LocalRow::read(&view).is_ok_and(|row| row.rewinding)
            || matches!(IncarnationState::read(&view), Ok(Some(it)) if deletes || !it.is_whole())
    })
}

/// Whether a restore is unfinished after this operation, if it records a restore's progress.
fn leaves_restoring(op: &RowOp) -> Option<bool> {
    match op {
        RowOp::Put { key, value, .. } if key[..] == Progress::ROW => {
            Progress::decode(value).ok().map(|progress| progress.loading)
        }
        RowOp::Put { key, value, .. } if key[..] == InPlaceRun::ROW => {
            InPlaceRun::decode(value).ok().map(|run| run.is_rebuilding())
        }
        RowOp::Delete { key } if key[..] == Progress::ROW => Some(false),
        _ => None,
    }
}

pub(crate) fn is_saved(op: &RowOp) -> bool {
    match op {
        RowOp::Put { key, .. } | RowOp::Delete { key } => {
            key.first().is_some_and(|kind| SAVED_KINDS.contains(kind))
        }
        RowOp::DeleteRange { .. } => true,
        RowOp::Message(_) => false,
    }
}

/// A follower's hold at the start of the log, which [`hold`] creates.
pub fn new_hold(follower: u64, location: &str, lag_max: Duration) -> LogHold {
    LogHold {
        archive: follower,
        label: location[..location.floor_char_boundary(LABEL_BYTES_MAX)].to_owned(),
        complete_ms: flotilla_base::clock::wall_ms(),
        lag_max_ms: u64::try_from(lag_max.as_millis()).unwrap_or(u64::MAX),
        needs_base: true,
        ..LogHold::default()
    }
}

/// Creates a hold in each group. Returns the positions from which on their logs are retained.
pub async fn hold(
    cluster: &Cluster,
    groups: &[GroupId],
    hold: &LogHold,
    timeout: Duration,
) -> Vec<Result<Position>> {
    // A hold proves that a cluster is the one that was followed, so no other may get one.
    if !groups.is_empty()
        && let Err(error) = cluster.confirm().await
    {
        return vec![Err(error); groups.len()];
    }
    let steps = groups.iter().map(|group| async move {
        match cluster.step(*group, Step::Hold(hold.clone()), timeout).await? {
            Answer::At(position) => Ok(position),
            _ => Err(unexpected()),
        }
    });
    stream::iter(steps).buffered(GROUPS_AT_ONCE).collect().await
}

/// The time between two calls of [`move_holds`], which also report the follower's lag.
pub fn hold_interval(lag_max: Duration) -> Duration {
    HOLD_INTERVAL.min(lag_max / 4)
}

/// Lets groups purge their logs up to these holds.
pub async fn move_holds(cluster: &Cluster, holds: Vec<(GroupId, LogHold)>) {
    let steps =
        holds.into_iter().map(|(group, hold)| cluster.step(group, Step::Hold(hold), GROUP_TIMEOUT));
    // A hold that is not moved only retains more of the log, until the next time.
    stream::iter(steps).buffer_unordered(GROUPS_AT_ONCE).count().await;
}

/// The groups that can have holds: all but the children of a split before its swap.
fn holders(map: &ClusterMap) -> Vec<GroupId> {
    let groups = map.groups.iter();
    groups
        .filter(|it| map.split_order(it.namespace).role != SplitRole::Staged)
        .map(|it| it.id)
        .collect()
}

/// Removes a follower's hold from a group. PD may drop the parent of a split at any time.
async fn release_in(
    cluster: &Cluster,
    group: GroupId,
    archive: u64,
    dry_run: bool,
) -> Result<Answer> {
    match cluster.step(group, Step::Release { archive, dry_run }, LEADER_TIMEOUT).await {
        Err(_) if cluster.map().group(group).is_none() => Ok(Answer::Gone),
        answer => answer,
    }
}

/// Whether any group has a hold of this follower.
pub(crate) async fn is_held(cluster: &Cluster, archive: u64) -> Result<bool> {
    let groups = holders(&cluster.map());
    let steps = groups.into_iter().map(|group| release_in(cluster, group, archive, true));
    let (mut answers, mut held) = (stream::iter(steps).buffer_unordered(GROUPS_AT_ONCE), Ok(false));
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(Answer::Done) => return Ok(true),
            Ok(_) => {}
            Err(error) => held = Err(error),
        }
    }
    held
}

/// Removes a follower's holds from all groups. Returns how many groups had one.
pub async fn release(cluster: &Cluster, archive: u64, dry_run: bool) -> Result<usize> {
    let (mut asked, mut released) = (BTreeSet::new(), 0);
    for _ in 0..RELEASE_ROUNDS_MAX {
        let map = cluster.map();
        let mut groups = holders(&map);
        groups.retain(|group| asked.insert(*group));
        if groups.is_empty() {
            // The children of a frozen parent inherit its earlier holds if the swap follows.
            let mut roles = map.namespaces.iter().map(|it| map.split_order(it.id).role);
            if !roles.any(|role| matches!(role, SplitRole::Pausing(_))) {
                return Ok(released);
            }
            tokio::time::sleep(SWAP_PAUSE).await;
        }
        let steps = groups.into_iter().map(|group| release_in(cluster, group, archive, dry_run));
        let answers: Vec<Answer> =
            stream::iter(steps).buffer_unordered(GROUPS_AT_ONCE).try_collect().await?;
        released += answers.iter().filter(|answer| **answer == Answer::Done).count();
        cluster.refresh().await;
    }
    Err(Error::Unreachable("a namespace is paused for its split: repeat the command".to_owned()))
}

/// Logs the failures that a follower retries, at a limited rate.
#[derive(Debug, Default)]
pub struct Warnings {
    last: Option<Instant>,
}

impl Warnings {
    /// Logs a failure, unless another one was logged lately.
    pub fn retrying(&mut self, error: &Error) {
        if self.last.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.last = Some(Instant::now());
            tracing::warn!(%error, "falling behind the log; retrying");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::testing::Solo;

    #[test]
    fn a_rewind_is_a_gap_for_an_archive_but_a_split_replays_it() {
        let mut solo = Solo::new(false);
        solo.line("SET a 1");
        let (mut entry, merges) = (solo.log[0].clone(), keys::of_kind(keys::MERGE));
        // Version 1 of the row, with incarnation 2 and no full sync to wait for.
        let mut row = flotilla_base::codec::Encoder::new();
        row.put_u8(1);
        row.put_u32(2);
        row.put_varint(0);
        row.seal(0);
        let value = row.into_bytes();
        entry.ops = vec![
            RowOp::DeleteRange { from: merges.start, to: merges.end },
            RowOp::Put { key: keys::single(keys::LIFE), value, parts: 0 },
        ];
        let id = LogId { term: 1, index: 2 };
        let record = Record { id, kind: RecordKind::Normal, payload: entry.encode() };
        for all_ops in [false, true] {
            let mut tail = Tail::default();
            tail.end.guard.blank(1);
            assert_eq!(take(&mut tail, &record, all_ops), Ok(all_ops));
            assert_eq!(tail.entries.first().map(|it| &it.1.ops), all_ops.then_some(&entry.ops));
        }
    }

    #[test]
    fn only_entries_that_took_effect_on_saved_rows_are_archived() {
        let mut solo = Solo::new(false);
        for line in ["SET a 1 PX 5000", "PUBLISH news hi", "SET b 2"] {
            solo.line(line);
        }
        let mut tail = Tail::default();
        let [first, message, last] = &solo.log[..] else { panic!("{:?}", solo.log) };
        // The early copy of the last entry is out of sequence.
        let entries = [None, Some(first), Some(last), Some(message), Some(last)];
        for (index, entry) in (1..).zip(entries) {
            let kind = if entry.is_some() { RecordKind::Normal } else { RecordKind::Blank };
            let payload = entry.map(Entry::encode).unwrap_or_default();
            take(&mut tail, &Record { id: LogId { term: 1, index }, kind, payload }, false)
                .unwrap();
        }
        let kept: Vec<_> = tail.entries.iter().map(|(index, it)| (*index, it.ops.len())).collect();
        assert_eq!((kept, tail.end.log_id.index), (vec![(2, 1), (5, 1)], 5));
    }
}
