//! Log purging, and tracking which part of a leader's log other members still need.
//!
//! Snapshots in flight count, because their receivers will need the entries that follow. OpenRaft
//! protects only the entries that a stream is sending. If the log were purged faster than a
//! snapshot is sent and installed, the receiver would need one snapshot after another, forever.
//!
//! OpenRaft postpones a purge while any member is being sent entries that it would remove. If the
//! purge index kept rising, a member that is slower than the log grows would never get past it, and
//! the log would fill the disk. So a pending purge is not raised, and one that has been pending for
//! long closes the streams that block it.

use crate::types::RaftStatus;
use flotilla_topology::ids::ReplicaId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A group's snapshot transfers and its pending purge.
#[derive(Clone, Default)]
pub(crate) struct Transfers(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// For each member, the snapshot that it is being sent, or was sent last.
    snapshots: Mutex<BTreeMap<ReplicaId, SnapshotProgress>>,
    /// The index and time of the last purge request.
    asked: Mutex<Option<(u64, Instant)>>,
    /// See [`Transfers::forced_purge_index`].
    forced_purge_index: AtomicU64,
}

/// How far a snapshot that a leader sends has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotProgress {
    /// The index of the snapshot. Its receiver needs the entries after it.
    pub index: u64,
    /// When the transfer started.
    pub started: Instant,
    /// When the receiver last accepted something; `None` if it has not answered yet.
    pub advanced: Option<Instant>,
    /// The bytes that the receiver has acknowledged.
    pub done_bytes: u64,
    /// An estimate of all its bytes.
    pub total_bytes: Option<u64>,
}

/// A snapshot transfer in flight. Dropping it unfinished releases the log that its receiver needed.
pub(crate) struct Transfer {
    of: Transfers,
    to: ReplicaId,
    /// Distinguishes it from a later transfer to the same member.
    started: Instant,
    arrived: bool,
}

impl Transfers {
    /// Records that a snapshot at `index` is being sent to `to`.
    pub(crate) fn begin(&self, to: ReplicaId, index: u64) -> Transfer {
        let started = Instant::now();
        let progress =
            SnapshotProgress { index, started, advanced: None, done_bytes: 0, total_bytes: None };
        self.0.snapshots.lock().insert(to, progress);
        Transfer { of: self.clone(), to, started, arrived: false }
    }

    /// The snapshots that members are being sent. A delivered one counts until the member's match
    /// index shows it, which takes a moment.
    pub(crate) fn snapshots(&self, status: &RaftStatus) -> BTreeMap<ReplicaId, SnapshotProgress> {
        let mut sent = self.0.snapshots.lock();
        sent.retain(|to, it| status.replication.get(to).is_some_and(|has| has.index < it.index));
        sent.clone()
    }

    /// The part of the log that other members need.
    pub(crate) fn lags(&self, status: &RaftStatus) -> Lags {
        let sent = self.snapshots(status);
        let served = |member: &ReplicaId| sent.contains_key(member);
        let others = status.replication.iter().filter(|(member, _)| !served(member));
        let log = others.map(|(_, has)| has.index).filter(|has| *has >= status.purged.index).min();
        Lags { log, snapshot: sent.values().map(|it| it.index).min() }
    }

    /// Entries up to this index are no longer sent, because their purge has timed out.
    pub(crate) fn forced_purge_index(&self) -> u64 {
        self.0.forced_purge_index.load(Ordering::Relaxed)
    }

    /// Whether the last requested purge is still pending, in a log that is purged up to `purged`.
    /// After `timeout`, stops the streams that block it.
    pub(crate) fn holds_purge(&self, purged: u64, now: Instant, timeout: Duration) -> bool {
        let asked = *self.0.asked.lock();
        let Some((upto, since)) = asked.filter(|(upto, _)| purged < *upto) else { return false };
        if now.saturating_duration_since(since) >= timeout {
            self.0.forced_purge_index.fetch_max(upto, Ordering::Relaxed);
        }
        true
    }

    pub(crate) fn ask_purge(&self, upto: u64, now: Instant) {
        *self.0.asked.lock() = Some((upto, now));
    }
}

impl Transfer {
    /// Records that the receiver has accepted the transfer, and `bytes` more of it.
    pub(crate) fn advance(&self, bytes: usize, total_bytes: Option<u64>) {
        let mut sent = self.of.0.snapshots.lock();
        if let Some(progress) = sent.get_mut(&self.to).filter(|it| it.started == self.started) {
            progress.done_bytes += bytes as u64;
            (progress.advanced, progress.total_bytes) = (Some(Instant::now()), total_bytes);
        }
    }

    /// Records that the receiver has the whole snapshot, and needs the log after it.
    pub(crate) fn arrived(mut self) {
        self.arrived = true;
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        let mut sent = self.of.0.snapshots.lock();
        if !self.arrived && sent.get(&self.to).is_some_and(|it| it.started == self.started) {
            sent.remove(&self.to);
        }
    }
}

/// The index up to which other members no longer need a leader's log. `None`: no such member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lags {
    /// For members that are sent entries, however long they have been away. A member that needs
    /// purged entries does not count.
    pub log: Option<u64>,
    /// For members that are being sent a snapshot.
    pub snapshot: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::LogId;

    fn status(purged: u64, has: &[(u64, u64)]) -> RaftStatus {
        let at = |index| LogId { index, ..LogId::default() };
        let replication = has.iter().map(|(id, index)| (ReplicaId(*id), at(*index))).collect();
        RaftStatus { replication, purged: at(purged), ..RaftStatus::default() }
    }

    #[test]
    fn a_snapshot_in_flight_retains_the_log_after_it() {
        let transfers = Transfers::default();
        let lags = |purged, has: &[(u64, u64)]| transfers.lags(&status(purged, has));
        assert_eq!(lags(0, &[]), Lags::default());
        assert_eq!(lags(50, &[(2, 90), (3, 40)]), Lags { log: Some(90), snapshot: None });
        let transfer = transfers.begin(ReplicaId(3), 80);
        assert_eq!(lags(50, &[(2, 90), (3, 40)]), Lags { log: Some(90), snapshot: Some(80) });
        transfer.arrived();
        assert_eq!(lags(50, &[(2, 90), (3, 40)]).snapshot, Some(80), "not seen yet");
        assert_eq!(lags(50, &[(2, 90), (3, 80)]), Lags { log: Some(80), snapshot: None });
    }

    #[test]
    fn a_purge_waits_for_members_but_not_for_ever() {
        let (transfers, start) = (Transfers::default(), Instant::now());
        let timeout = Duration::from_secs(30);
        let holds = |purged, seconds| {
            transfers.holds_purge(purged, start + Duration::from_secs(seconds), timeout)
        };
        assert!(!holds(0, 0), "none was asked for");
        transfers.ask_purge(100, start);
        assert!(holds(0, 29));
        assert_eq!(transfers.forced_purge_index(), 0);
        assert!(!holds(100, 29), "it is done");
        assert!(holds(40, 30));
        assert_eq!(transfers.forced_purge_index(), 100);
    }

    #[test]
    fn a_snapshot_that_fails_or_whose_member_is_gone_holds_nothing() {
        let transfers = Transfers::default();
        drop(transfers.begin(ReplicaId(3), 80));
        assert_eq!(transfers.lags(&status(50, &[(3, 40)])), Lags::default());
        transfers.begin(ReplicaId(3), 80).arrived();
        assert_eq!(transfers.lags(&status(50, &[(2, 60)])), Lags { log: Some(60), snapshot: None });
    }
}
