//! The sending side of a full sync: takes a sync snapshot on one of the group's replicas, compares
//! digests with the peer, and sends what differs.

mod changes;

use super::{FullSyncError, FullSyncRequest, pin};
use crate::divergence;
use crate::link::dial::Link;
use crate::link::progress::Progress;
use crate::link::stream::Wire;
use crate::link::{LinkError, served};
use crate::local::Failure;
use crate::local::leaders::Leaders;
use crate::route::Route;
use crate::wire::full_sync::FullSyncMessage;
use crate::wire::{HOMES_VERSION, Message};
use bytes::Bytes;
use flotilla_base::codec::WireValue;
use flotilla_group::messages::sync::AckedPosition;
use flotilla_group::replica::export::SNAPSHOT_IDLE_MAX;
use flotilla_group::sync::full::compare::{Different, RangeDigest, RangeKeys, States, Wanted};
use flotilla_group::sync::full::export_request::{
    PARTS_MAX, ROWS_MAX, SourceAnswer, SourceRequest,
};
use flotilla_group::sync::full::import_request::SyncSnapshotMeta;
use flotilla_group::sync::full::merge_id::merge_id;
use flotilla_model::full_state::{RangeRows, Resume, RowRange};
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::ids::{ClusterId, LogId};
use flotilla_topology::slot::{Slot, SlotRange};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The deadline of one request to a replica, which reads some tens of thousands of rows from disk.
const ASK_DEADLINE: Duration = Duration::from_secs(20);
/// The full sync ends when no byte moves for this long. The peer may have to elect leaders first.
const ANSWER_DEADLINE: Duration = Duration::from_secs(60);
/// The full sync is reported as stalled after this long.
const STALLED_AFTER: Duration = Duration::from_secs(7);
/// How often progress is checked while an answer is awaited.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How often the sync snapshot is touched meanwhile: a replica drops one that is not read.
const TOUCH_INTERVAL: Duration = Duration::from_secs(SNAPSHOT_IDLE_MAX.as_secs() / 4);
/// How often the pin is renewed while the full sync progresses.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// A refusal after this much silence means that the peer's syncer found no leader for its groups.
const LEADERLESS: Duration = Duration::from_secs(25);
/// The limits of the chunks in flight, of at most 512 KiB each: one per MiB of the link's memory.
const CHUNKS_IN_FLIGHT: (usize, usize) = (8, 32);
/// The attempts to find a replica that can take a sync snapshot, and the pause between them.
const SNAPSHOT_TRIES: usize = 20;
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(250);
/// The changed keys of a full sync that has skipped the queue.
const SMALL_KEYS_MAX: usize = 1024;

/// The progress of a full sync.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct FullSyncProgress {
    /// Share of the slots or changed keys that are done, 0 to 1.
    pub done: f64,
    /// The rows that were sent.
    pub rows: u64,
    /// Their bytes.
    pub bytes: u64,
    /// An estimate of all bytes, from that share.
    pub total_bytes: Option<u64>,
    /// When the peer accepted the full sync.
    pub started: Option<Instant>,
    /// No byte has moved for [`STALLED_AFTER`].
    pub stalled: bool,
    /// The peer waits for its clock, which reaches our timestamps at this time.
    pub parked_until: Option<Instant>,
    /// The full sync has skipped the queue, and gives up unless it turns out to be small.
    pub skipped_queue: bool,
}

/// Counts this process's full syncs, so that consecutive attempts get different ids.
static ATTEMPTS: AtomicU16 = AtomicU16::new(0);

/// Runs a full sync of a route's group to its peer, and records the completed request in the group.
/// With `all_rows` it does not look for the changed keys. Retrying after any error is safe.
pub async fn run(
    route: Route,
    link: Arc<Link>,
    leaders: Leaders,
    order: FullSyncRequest,
    all_rows: bool,
    progress: watch::Sender<FullSyncProgress>,
) -> Result<(), FullSyncError> {
    route.check_shape(&link).map_err(FullSyncError::remote)?;
    divergence::check(&link, &route, &leaders).await?;
    let mut after = order.after;
    for _ in 0..SNAPSHOT_TRIES {
        let cut = take_snapshot(&leaders, &route, after, true).await;
        let (node, cut, state) = cut.map_err(FullSyncError::local)?;
        let kept = SnapshotGuard { leaders: leaders.clone(), node, cut };
        let acked = pin::position(&state, route.peer, order.had_ms);
        let wire = open(&link, &route).await.map_err(FullSyncError::remote)?;
        let (route, link, progress) = (&route, &link, &progress);
        let (in_flight, taken, rejoining, touched) = (0, None, false, Instant::now());
        let sending =
            Sending { route, link, kept, wire, progress, in_flight, taken, rejoining, touched };
        match sending.run(state, &acked, all_rows).await {
            Ok(()) => {
                let done = AckedPosition { merged: Some(order.request), ..acked };
                return write(&leaders, &done).await.map_err(FullSyncError::local);
            }
            Err(SendError::Older(cursor)) => after = cursor,
            Err(SendError::TooLarge) => return Err(FullSyncError::too_large()),
            Err(SendError::Local(reason)) => return Err(FullSyncError::local(reason)),
            Err(SendError::Remote(reason)) => return Err(FullSyncError::remote(reason)),
        }
        sleep(SNAPSHOT_PAUSE).await;
    }
    Err(FullSyncError::local("the peer is ahead of every snapshot taken here".into()))
}

/// A sync snapshot that a replica keeps for this full sync. It is released on drop, because a
/// replica keeps only a few and would otherwise hold this one for another minute.
struct SnapshotGuard {
    leaders: Leaders,
    node: String,
    cut: u64,
}

impl SnapshotGuard {
    async fn ask(&self, request: SourceRequest) -> Result<SourceAnswer, String> {
        ask(&self.leaders, &self.node, request).await
    }
}

impl Drop for SnapshotGuard {
    fn drop(&mut self) {
        let Ok(runtime) = Handle::try_current() else { return };
        let (leaders, node, cut) = (self.leaders.clone(), self.node.clone(), self.cut);
        runtime.spawn(async move { ask(&leaders, &node, SourceRequest::Drop { cut }).await });
    }
}

/// Records a position in the group. The wait is bounded, because other groups need this full sync's
/// permit.
async fn write(leaders: &Leaders, acked: &AckedPosition) -> Result<(), String> {
    let (group, payload) = (acked.group, acked.encode());
    let written = leaders.ask_until_answered::<()>(group, kinds::LINK_FLOOR, payload, ASK_DEADLINE);
    let nobody = |_| format!("no leader of group {group} here for {ANSWER_DEADLINE:?}");
    timeout(ANSWER_DEADLINE, written).await.map_err(nobody)?
}

/// Renews `pinned` for as long as it is polled, except while the peer takes nothing.
async fn renew_pin(
    leaders: Leaders,
    own: ClusterId,
    pinned: &AckedPosition,
    progress: &watch::Sender<FullSyncProgress>,
) -> Infallible {
    let mut count = 0_u8;
    loop {
        sleep(RENEW_INTERVAL).await;
        let FullSyncProgress { stalled, parked_until, .. } = progress.borrow().clone();
        if stalled || parked_until.is_some() {
            continue;
        }
        count = count.wrapping_add(1);
        if let Err(reason) = write(&leaders, &pin::renewed(pinned, own, count)).await {
            tracing::warn!(group = %pinned.group, reason, "cannot renew a full sync's log pin");
        }
    }
}

/// Takes a sync snapshot on a replica that has applied `after`, preferably a follower. With `keep`
/// (for a full sync), each replica is asked only once, because other groups are waiting for the
/// permit.
pub async fn take_snapshot(
    leaders: &Leaders,
    route: &Route,
    after: LogId,
    keep: bool,
) -> Result<(String, u64, SyncSnapshotMeta), String> {
    let mut last = "its group is not in the map".to_owned();
    for left in (0..if keep { 1 } else { SNAPSHOT_TRIES }).rev() {
        for node in leaders.replicas(route.group) {
            let peer = if keep { route.peer } else { ClusterId(0) };
            let mesh = leaders.map().filter(|_| keep).map_or(0, |map| map.mesh_version);
            let request = SourceRequest::Cut { group: route.group, after, keep, peer, mesh };
            match ask(leaders, &node, request).await {
                Ok(SourceAnswer::Cut { cut, state }) => return Ok((node, cut, state)),
                Ok(other) => last = format!("{node} answered a snapshot request with {other:?}"),
                Err(reason) => last = format!("{node}: {reason}"),
            }
        }
        if left > 0 {
            sleep(SNAPSHOT_PAUSE).await;
        }
    }
    Err(format!("cannot snapshot group {}: {last}", route.group))
}

pub(crate) async fn ask(
    leaders: &Leaders,
    node: &str,
    request: SourceRequest,
) -> Result<SourceAnswer, String> {
    call(leaders, node, kinds::FULL_STATE, request.encode()).await
}

async fn call<T: WireValue>(
    leaders: &Leaders,
    node: &str,
    kind: u16,
    payload: Bytes,
) -> Result<T, String> {
    let asked = leaders.ask_node(node, Class::Forward, kind, payload, ASK_DEADLINE);
    asked.await.map_err(|failure| match failure {
        Failure::Again => "no answer".into(),
        Failure::Refused(reason) => reason,
    })
}

async fn open(link: &Link, route: &Route) -> Result<Wire, String> {
    let (send, receive) = link.connection.open_bi().await.map_err(|error| error.to_string())?;
    let peer = route.peer_name.clone();
    let sent = metrics::counter!("flotilla_merge_sent_bytes_total", "peer" => peer);
    let wire = Wire::start(send, receive, move |bytes| sent.increment(bytes as u64));
    wire.limit(link.limiter.clone());
    Ok(wire)
}

enum SendError {
    /// The peer is already at this position, so a newer snapshot is needed.
    Older(LogId),
    /// See [`FullSyncError::too_large`].
    TooLarge,
    /// The failure is in the local nodes.
    Local(String),
    /// The failure is on the peer's side.
    Remote(String),
}

impl From<LinkError> for SendError {
    fn from(error: LinkError) -> SendError {
        SendError::Remote(error.to_string())
    }
}

struct Sending<'a> {
    route: &'a Route,
    link: &'a Link,
    kept: SnapshotGuard,
    wire: Wire,
    progress: &'a watch::Sender<FullSyncProgress>,
    /// Chunks that the peer has not committed yet.
    in_flight: usize,
    /// Set while the peer's nodes have accepted the full sync and keep answering.
    taken: Option<served::FullSyncGuard<'a>>,
    /// The peer is rejoining after a fence.
    rejoining: bool,
    /// When the sync snapshot was last touched.
    touched: Instant,
}

fn unexpected(answer: impl std::fmt::Debug) -> SendError {
    SendError::Remote(super::unexpected(answer))
}

impl Sending<'_> {
    fn send(&self, message: FullSyncMessage) {
        self.wire.send(Message::FullSync(message));
    }

    /// Reads the next message. Handles `Merged` and `Parked` itself, and returns `None` for them.
    async fn next(&mut self) -> Result<Option<FullSyncMessage>, SendError> {
        let (received, silence) = self.receive().await?;
        let parked_until = match received {
            Message::FullSync(FullSyncMessage::Parked { ahead_ms }) => {
                Instant::now().checked_add(Duration::from_millis(ahead_ms))
            }
            _ => None,
        };
        self.progress.send_modify(|now| (now.stalled, now.parked_until) = (false, parked_until));
        match received {
            Message::Refused { .. } if silence > LEADERLESS => {
                self.timed_out();
            }
            _ => self.link.served.note(),
        }
        match received {
            Message::FullSync(FullSyncMessage::Merged) if self.in_flight > 0 => self.in_flight -= 1,
            Message::FullSync(FullSyncMessage::Parked { .. }) => {}
            Message::FullSync(FullSyncMessage::Older { cursor }) => {
                return Err(SendError::Older(cursor));
            }
            Message::FullSync(message) => return Ok(Some(message)),
            Message::Refused { reason } => return Err(SendError::Remote(reason)),
            other => return Err(unexpected(other)),
        }
        Ok(None)
    }

    /// Waits for a message for as long as bytes move. Also returns the silence before it.
    async fn receive(&mut self) -> Result<(Message, Duration), SendError> {
        let (mut progress, mut moved) = (Progress::start(self.link, &self.wire), Instant::now());
        loop {
            if self.touched.elapsed() >= TOUCH_INTERVAL {
                self.touched = Instant::now();
                let touch = SourceRequest::Keys { cut: self.kept.cut, stretches: Vec::new() };
                self.kept.ask(touch).await.map_err(SendError::Local)?;
            }
            if let Ok(received) = timeout(PROGRESS_INTERVAL, self.wire.next()).await {
                return Ok((received?, moved.elapsed()));
            }
            if progress.moved(self.link, &self.wire) {
                moved = Instant::now();
            }
            self.progress.send_modify(|now| now.stalled = moved.elapsed() >= STALLED_AFTER);
            if moved.elapsed() >= ANSWER_DEADLINE {
                self.timed_out();
                return Err(SendError::Remote(format!("no answer for {ANSWER_DEADLINE:?}")));
            }
        }
    }

    fn timed_out(&mut self) {
        self.taken = None; // nothing to keep the connection for
        self.link.served.timed_out();
    }

    /// Sends a request and waits for its reply. Only one request is outstanding at a time.
    async fn ask(&mut self, question: FullSyncMessage) -> Result<FullSyncMessage, SendError> {
        self.send(question);
        loop {
            if let Some(answer) = self.next().await? {
                return Ok(answer);
            }
        }
    }

    /// Waits until at most `most` chunks are in flight.
    async fn wait_for_window(&mut self, most: usize) -> Result<(), SendError> {
        while self.in_flight > most {
            if let Some(message) = self.next().await? {
                return Err(unexpected(message));
            }
        }
        Ok(())
    }

    async fn source(&self, request: SourceRequest) -> Result<SourceAnswer, SendError> {
        self.kept.ask(request).await.map_err(SendError::Local)
    }

    /// `acked` pins the log after the snapshot until the peer has passed it.
    async fn run(
        mut self,
        state: SyncSnapshotMeta,
        acked: &AckedPosition,
        all_rows: bool,
    ) -> Result<(), SendError> {
        let slots = state.slots;
        let id = merge_id(self.route.assignment_epoch, ATTEMPTS.fetch_add(1, Ordering::Relaxed));
        let namespace = self.route.namespace.clone();
        match self
            .ask(FullSyncMessage::Open {
                namespace,
                id,
                cut: state.into(),
                shape: self.route.shape,
            })
            .await?
        {
            FullSyncMessage::Opened { rejoining } => {
                (self.rejoining, self.taken) = (rejoining, Some(self.link.served.full_sync()));
            }
            other => return Err(unexpected(other)),
        }
        // Before the pin, which lets the log up to the snapshot be purged.
        let changed = if all_rows { Err("requested") } else { self.changed_keys().await? };
        let is_small = changed.as_ref().is_ok_and(|keys| keys.iter().len() <= SMALL_KEYS_MAX);
        if !is_small && self.progress.borrow().skipped_queue {
            return Err(SendError::TooLarge);
        }
        let (group, peer) = (self.route.group, &self.route.peer_name);
        match &changed {
            Ok(keys) => {
                tracing::info!(%group, %peer, keys = keys.iter().len(), "comparing changes")
            }
            Err(reason) => tracing::info!(%group, %peer, reason, "comparing all rows"),
        }
        // Pin only after the peer has accepted. If it refuses because a later assignment is running
        // a full sync, our position could allow the log after that one's snapshot to be purged.
        write(&self.kept.leaders, acked).await.map_err(SendError::Local)?;
        self.progress.send_modify(|now| now.started = Some(Instant::now()));
        let (leaders, own) = (self.kept.leaders.clone(), self.route.origin.cluster);
        let renewing = renew_pin(leaders, own, acked, self.progress);
        let sending = async {
            match changed {
                Ok(keys) => self.send_keys(keys).await?,
                Err(_) => self.send_slots(slots).await?,
            }
            self.close().await
        };
        tokio::select! {
            sent = sending => sent,
            never = renewing => match never {},
        }
    }

    /// Sends what differs in `slots`.
    async fn send_slots(&mut self, slots: SlotRange) -> Result<(), SendError> {
        let mut done = 0;
        for part in self.parts(slots) {
            let mut next = Some(RowRange::of_slot(part.first));
            while let Some(at) = next {
                let here = at.slot.0.saturating_sub(part.first.0);
                let share = f64::from(done + here) / f64::from(slots.last.0 - slots.first.0 + 1);
                self.report_share(share);
                next = self.step(SlotRange { first: at.slot, last: part.last }, at.from).await?;
            }
            done += part.last.0 - part.first.0 + 1;
        }
        Ok(())
    }

    fn report_share(&self, done: f64) {
        self.progress.send_modify(|now| {
            now.done = done;
            now.total_bytes = (done > 0.0).then(|| (now.bytes as f64 / done) as u64);
        });
    }

    async fn close(&mut self) -> Result<(), SendError> {
        self.wait_for_window(0).await?;
        match self.ask(FullSyncMessage::Close).await? {
            FullSyncMessage::Closed => Ok(()),
            other => Err(unexpected(other)),
        }
    }

    /// The slots in the order in which they are synced. Each cluster starts at a different slot, so
    /// that concurrent full syncs into one peer can skip what the others have already sent.
    fn parts(&self, slots: SlotRange) -> Vec<SlotRange> {
        let map = self.kept.leaders.map();
        let others = map.iter().flat_map(|map| &map.peers).map(|peer| peer.id);
        let mut sources: Vec<ClusterId> = others.filter(|id| *id != self.route.peer).collect();
        sources.push(self.route.origin.cluster);
        sources.sort_unstable();
        let rank = sources.iter().position(|id| *id == self.route.origin.cluster);
        rotate_slots(slots, rank.unwrap_or(0), sources.len())
    }

    /// Compares one read's worth of rows and sends those that differ. Returns where to continue.
    async fn step(
        &mut self,
        slots: SlotRange,
        from: Option<Resume>,
    ) -> Result<Option<RowRange>, SendError> {
        let (cut, all) = (self.kept.cut, self.rejoining);
        let States { states, next } =
            match self.source(SourceRequest::States { cut, slots, from, all }).await? {
                SourceAnswer::States(states) => states,
                other => return Err(unexpected(other)),
            };
        self.send_different(states).await.map(|()| next)
    }

    /// Sends the rows of the ranges whose digests differ at the peer.
    async fn send_different(&mut self, states: Vec<RangeDigest>) -> Result<(), SendError> {
        let (mut absent, mut different) = self.compare(states).await?;
        if !self.rejoining {
            absent.extend(self.wanted_keys(&different).await?);
            return self.rows(absent, false).await;
        }
        // Only a whole range shows a rejoining peer which of its rows must go. Most ranges that
        // differ just lack some writes, and are equal once they have them.
        if self.link.version >= HOMES_VERSION && !different.is_empty() {
            // The rest of a split slot may hold elements whose metadata has not been sent yet.
            let (first, rest): (Vec<_>, Vec<_>) =
                different.into_iter().partition(|state| state.stretch.from.is_none());
            let wanted = self.wanted_keys(&first).await?;
            self.rows(wanted, false).await?;
            let (emptied, remaining) = self.compare(first).await?;
            absent.extend(emptied);
            different = [remaining, rest].concat();
        }
        absent.extend(different.into_iter().map(|state| Wanted::all(state.stretch)));
        self.rows(absent, true).await
    }

    /// The ranges in which the peer has nothing, and those in which it has other rows.
    async fn compare(
        &mut self,
        states: Vec<RangeDigest>,
    ) -> Result<(Vec<Wanted>, Vec<RangeDigest>), SendError> {
        let (mut absent, mut other) = (Vec::new(), Vec::new());
        if states.is_empty() {
            return Ok((absent, other));
        }
        let different = match self.ask(FullSyncMessage::States(states.clone())).await? {
            FullSyncMessage::Different(different) => different,
            other => return Err(unexpected(other)),
        };
        for Different { at, empty } in different {
            let state = states.get(at).cloned();
            let state = state.ok_or_else(|| unexpected("a row range that was not offered"))?;
            match empty {
                true => absent.push(Wanted::all(state.stretch)),
                false => other.push(state),
            }
        }
        Ok((absent, other))
    }

    /// The keys of these ranges that differ at the peer.
    async fn wanted_keys(&mut self, states: &[RangeDigest]) -> Result<Vec<Wanted>, SendError> {
        let compared: Vec<RowRange> = states.iter().map(|state| state.stretch.clone()).collect();
        let mut wanted = Vec::new();
        let mut compared = &compared[..];
        while !compared.is_empty() {
            let keys = self.keys(compared).await?;
            compared = &compared[keys.len()..];
            match self.ask(FullSyncMessage::Keys(keys)).await? {
                FullSyncMessage::Wanted(some) => wanted.extend(some),
                other => return Err(unexpected(other)),
            }
        }
        Ok(wanted)
    }

    /// The key digests of a non-empty prefix of `ranges`.
    async fn keys(&self, ranges: &[RowRange]) -> Result<Vec<RangeKeys>, SendError> {
        let request = SourceRequest::Keys { cut: self.kept.cut, stretches: ranges.to_vec() };
        match self.source(request).await? {
            SourceAnswer::Keys(keys) if (1..=ranges.len()).contains(&keys.len()) => Ok(keys),
            other => Err(unexpected(other)),
        }
    }

    /// Reads the wanted rows from the snapshot, and sends each read as one chunk.
    /// `whole` says that a rejoining peer gets whole ranges.
    async fn rows(&mut self, mut wanted: Vec<Wanted>, whole: bool) -> Result<(), SendError> {
        // A key's metadata must arrive before the ranges with the rest of its elements.
        wanted.sort_by_cached_key(|it| (it.stretch.heads().start, it.stretch.elements().start));
        wanted.reverse(); // consumed from the end
        while !wanted.is_empty() {
            let request = SourceRequest::Rows { cut: self.kept.cut, wanted: next_wanted(&wanted) };
            let rows = match self.source(request).await? {
                SourceAnswer::Rows(rows) if (1..=wanted.len()).contains(&rows.len()) => rows,
                other => return Err(unexpected(other)),
            };
            let left = wanted.split_off(wanted.len() - rows.len());
            if let (Some(mut want), Some(last)) = (left.into_iter().next(), rows.last())
                && want.stretch.to != last.stretch.to
            {
                want.stretch.from = last.stretch.to.clone();
                wanted.push(want);
            }
            self.chunk(rows, whole).await?;
        }
        Ok(())
    }

    /// Sends rows once the window has space. Each chunk costs the peer a log entry and an fsync.
    async fn chunk(&mut self, rows: Vec<RangeRows>, whole: bool) -> Result<(), SendError> {
        let level = self.link.known_level();
        for range in &rows {
            self.route.check_effects(level, range.effects.iter()).map_err(SendError::Remote)?;
        }
        let effects = rows.iter().flat_map(|one| &one.effects);
        let (count, bytes) =
            effects.fold((0, 0), |(count, bytes), effect| (count + 1, bytes + effect.len() as u64));
        if count == 0 && !whole {
            return Ok(());
        }
        self.progress.send_modify(|now| {
            now.rows += count;
            now.bytes += bytes;
        });
        let window = (self.route.memory >> 20).clamp(CHUNKS_IN_FLIGHT.0, CHUNKS_IN_FLIGHT.1);
        self.wait_for_window(window - 1).await?;
        self.in_flight += 1;
        self.send(match self.rejoining && !whole {
            true => FullSyncMessage::KeyRows(rows),
            false => FullSyncMessage::Rows(rows),
        });
        Ok(())
    }
}

/// Rotates `slots` so that they start at part `rank` of `parts` equal parts.
fn rotate_slots(slots: SlotRange, rank: usize, parts: usize) -> Vec<SlotRange> {
    let total = usize::from(slots.last.0 - slots.first.0) + 1;
    let begin = slots.first.0 + (total * rank / parts) as u16;
    if begin == slots.first.0 {
        return vec![slots];
    }
    vec![
        SlotRange { first: Slot(begin), last: slots.last },
        SlotRange { first: slots.first, last: Slot(begin - 1) },
    ]
}

/// Copies as many items from the end of `wanted` as one reply can hold.
fn next_wanted(wanted: &[Wanted]) -> Vec<Wanted> {
    let mut keys = 0;
    let next = wanted.iter().rev().take(PARTS_MAX).take_while(|want| {
        let fits = keys < ROWS_MAX;
        keys += want.keys.as_ref().map_or(0, Vec::len);
        fits
    });
    next.cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_source_starts_at_a_different_slot_and_visits_all_slots() {
        for (first, last) in [(0, 16383), (5, 5), (7, 9), (8192, 12287)] {
            let slots = SlotRange { first: Slot(first), last: Slot(last) };
            for sources in 1..5 {
                let mut begins = Vec::new();
                for rank in 0..sources {
                    let parts = rotate_slots(slots, rank, sources);
                    begins.push(parts[0].first);
                    let all = parts.iter().flat_map(|part| part.first.0..=part.last.0);
                    let mut all: Vec<u16> = all.collect();
                    all.sort_unstable();
                    assert_eq!(all, (first..=last).collect::<Vec<_>>());
                }
                begins.dedup();
                let different = sources.min(usize::from(last - first) + 1);
                assert_eq!(begins.len(), different);
            }
        }
    }

    #[test]
    fn a_request_for_rows_is_bounded() {
        let stretch = || RowRange::of_slot(Slot(1));
        let of = |keys: usize| Wanted { stretch: stretch(), keys: Some(vec![7; keys]) };
        assert_eq!(next_wanted(&[of(1), of(1), of(5000)]).len(), 1, "a large one alone");
        assert_eq!(
            next_wanted(&[of(5000), of(1), of(1)]).len(),
            3,
            "the last item may exceed the limit"
        );
        assert_eq!(next_wanted(&vec![Wanted::all(stretch()); 2000]).len(), PARTS_MAX);
    }
}
