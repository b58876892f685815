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

/// Of one group: who is sent what, as far as purges depend on it.
#[derive(Clone, Default)]
pub(crate) struct Transfers(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Who is sent, or was sent as last, the state at which index.
    snapshots: Mutex<BTreeMap<ReplicaId, u64>>,
    /// Up to where the log was to be purged as last, and since when.
    asked: Mutex<Option<(u64, Instant)>>,
    /// See [`Transfers::floor`].
    floor: AtomicU64,
}

/// One that is under way. Dropped, its receiver needs nothing more.
pub(crate) struct Transfer {
    of: Transfers,
    to: ReplicaId,
    arrived: bool,
}

impl Transfers {
    /// The state at `index` is sent to `to` from now on.
    pub(crate) fn begin(&self, to: ReplicaId, index: u64) -> Transfer {
        self.0.snapshots.lock().insert(to, index);
        Transfer { of: self.clone(), to, arrived: false }
    }

    /// What others lack. Who has what was sent is seen to have it some moments later: until then it is kept
    /// in mind.
    pub(crate) fn lags(&self, status: &RaftStatus) -> Lags {
        let mut sent = self.0.snapshots.lock();
        sent.retain(|to, index| status.replication.get(to).is_some_and(|has| has.index < *index));
        let served = |member: &ReplicaId| sent.contains_key(member);
        let others = status.replication.iter().filter(|(member, _)| !served(member));
        let log = others.map(|(_, has)| has.index).filter(|has| *has >= status.purged.index).min();
        Lags { log, snapshot: sent.values().copied().min() }
    }

    /// Entries up to here are sent to nobody any more: their purge has waited for too long.
    pub(crate) fn floor(&self) -> u64 {
        self.0.floor.load(Ordering::Relaxed)
    }

    /// Whether the last purge that was asked for still waits for somebody, in a log that is purged up to `purged`.
    /// From the end of `patience` on, for nobody.
    pub(crate) fn holds_purge(&self, purged: u64, now: Instant, patience: Duration) -> bool {
        let asked = *self.0.asked.lock();
        let Some((upto, since)) = asked.filter(|(upto, _)| purged < *upto) else { return false };
        if now.saturating_duration_since(since) >= patience {
            self.0.floor.fetch_max(upto, Ordering::Relaxed);
        }
        true
    }

    pub(crate) fn ask_purge(&self, upto: u64, now: Instant) {
        *self.0.asked.lock() = Some((upto, now));
    }
}

impl Transfer {
    /// The receiver has it all, and goes on from there.
    pub(crate) fn arrived(mut self) {
        self.arrived = true;
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        if !self.arrived {
            self.of.0.snapshots.lock().remove(&self.to);
        }
    }
}

/// Up to which index a leader's log is not needed by other members. None: nobody needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lags {
    /// By those that are sent entries, however long they have been away. Who lacks what is purged does not
    /// count.
    pub log: Option<u64>,
    /// By those that are sent a snapshot.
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
    fn who_is_sent_a_snapshot_needs_the_log_behind_it_until_it_has_it() {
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
        let patience = Duration::from_secs(30);
        let holds = |purged, seconds| {
            transfers.holds_purge(purged, start + Duration::from_secs(seconds), patience)
        };
        assert!(!holds(0, 0), "none was asked for");
        transfers.ask_purge(100, start);
        assert!(holds(0, 29));
        assert_eq!(transfers.floor(), 0);
        assert!(!holds(100, 29), "it is done");
        assert!(holds(40, 30));
        assert_eq!(transfers.floor(), 100);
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
