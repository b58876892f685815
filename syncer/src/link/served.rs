//! Detects a connection that is up but useless. A peer's syncer may answer pings yet reach none of
//! its cluster's nodes, while the peer's next syncer reaches all of them.
//!
//! If a group gets no answer from those nodes for 10 s, the sender tries the next syncer. It does
//! so at once if no group has been served in the last 40 s. Otherwise it does so at most every 5
//! minutes, and not during a full sync that is making progress. That interval doubles, up to 4
//! hours, while switching does not help.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Even idle groups are acknowledged every 30 s, so a connection without an answer for this long
/// serves no group.
const UNSERVED_AFTER: Duration = Duration::from_secs(40);
/// The minimum lifetime of a connection that serves only some groups. The others may have no
/// leader, in which case no syncer can serve them. It doubles while switching syncers does not
/// help.
pub const KEPT_FOR: Duration = Duration::from_secs(300);
/// The limit to which [`KEPT_FOR`] doubles.
const KEPT_FOR_MAX: Duration = Duration::from_secs(4 * 3600);

/// Tracks whether the groups on a connection get answers from the peer's nodes.
pub struct Served {
    began: Instant,
    /// The connection's minimum lifetime while it serves any group.
    kept_for: Duration,
    last: Mutex<Option<Instant>>,
    /// The number of full syncs that are running over the connection.
    full_syncs: AtomicUsize,
    should_switch: Notify,
}

/// Counts a full sync that the peer's nodes have accepted. Switching connections would restart it.
pub struct FullSyncGuard<'a>(&'a Served);

impl Drop for FullSyncGuard<'_> {
    fn drop(&mut self) {
        self.0.full_syncs.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Served {
    /// For a connection that was established at `now`.
    pub fn new(now: Instant, kept_for: Duration) -> Served {
        let (last, full_syncs, should_switch) = Default::default();
        Served { began: now, kept_for, last, full_syncs, should_switch }
    }

    /// Counts a full sync until the guard is dropped.
    pub fn full_sync(&self) -> FullSyncGuard<'_> {
        self.full_syncs.fetch_add(1, Ordering::Relaxed);
        FullSyncGuard(self)
    }

    /// Whether a full sync is running over the connection.
    pub fn has_full_sync(&self) -> bool {
        self.full_syncs.load(Ordering::Relaxed) > 0
    }

    /// The minimum lifetime of the connection that replaces this one.
    pub fn next_kept_for(&self) -> Duration {
        match self.serves(Instant::now()) {
            true => (self.kept_for * 2).min(KEPT_FOR_MAX),
            false => self.kept_for,
        }
    }

    /// Records that the peer's nodes have answered a group.
    pub fn note(&self) {
        *self.last.lock() = Some(Instant::now());
    }

    /// Records that a group has timed out waiting for the peer's nodes.
    pub fn timed_out(&self) {
        if self.is_switch_due(Instant::now()) {
            self.should_switch.notify_one();
        }
    }

    /// Waits until another syncer should be tried.
    pub async fn switch_due(&self) {
        self.should_switch.notified().await;
    }

    fn serves(&self, now: Instant) -> bool {
        self.last.lock().is_some_and(|at| now.saturating_duration_since(at) <= UNSERVED_AFTER)
    }

    fn is_switch_due(&self, now: Instant) -> bool {
        let long = now.saturating_duration_since(self.began) > self.kept_for;
        !self.serves(now) || long && !self.has_full_sync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_that_serves_some_groups_has_a_minimum_lifetime() {
        let began = Instant::now();
        let after = |seconds| began + Duration::from_secs(seconds);
        let served = Served::new(began, KEPT_FOR);
        assert!(served.is_switch_due(after(10)), "no group was ever served");
        served.note();
        assert!(!served.is_switch_due(after(10)), "other groups are served");
        assert!(served.is_switch_due(after(50)), "no group is served any more");
        *served.last.lock() = Some(after(300));
        assert!(!served.is_switch_due(after(300)));
        assert!(served.is_switch_due(after(310)), "the next syncer may reach more nodes");
        let full_sync = served.full_sync();
        assert!(!served.is_switch_due(after(310)), "the full sync would have to restart");
        assert!(served.is_switch_due(after(350)), "the full sync gets no answer either");
        drop(full_sync);
        assert!(served.is_switch_due(after(310)));
    }

    #[test]
    fn the_minimum_lifetime_doubles_while_switching_syncers_does_not_help() {
        let next = |kept_for, serves: bool| {
            let served = Served::new(Instant::now(), kept_for);
            if serves {
                served.note();
            }
            served.next_kept_for()
        };
        assert_eq!(next(KEPT_FOR, true), 2 * KEPT_FOR);
        assert_eq!(next(KEPT_FOR, false), KEPT_FOR, "the connection served no group");
        assert_eq!(next(KEPT_FOR_MAX, true), KEPT_FOR_MAX);
    }
}
