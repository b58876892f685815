//! Detects a connection that is up but useless. A peer's syncer may answer pings yet reach none of
//! its cluster's nodes, while the peer's next syncer reaches all of them.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Idle groups are acknowledged each half minute: without that for so long nobody is served.
const UNSERVED_AFTER: Duration = Duration::from_secs(40);
/// A connection that serves some groups is given up for the others at most this often: maybe these have
/// no leader, whoever is asked. It doubles as long as the next syncer does not help ...
pub const KEPT_FOR: Duration = Duration::from_secs(300);
/// ... up to this.
const KEPT_FOR_MAX: Duration = Duration::from_secs(4 * 3600);

/// What the groups of a connection say of it.
pub struct Served {
    began: Instant,
    /// How long it is kept for those whom it serves.
    kept_for: Duration,
    last: Mutex<Option<Instant>>,
    /// How many groups are being merged over it.
    merges: AtomicUsize,
    in_vain: Notify,
}

/// A merge that the peer's nodes have taken up: it would begin anew over the next connection.
pub struct Merge<'a>(&'a Served);

impl Drop for Merge<'_> {
    fn drop(&mut self) {
        self.0.merges.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Served {
    /// Of a connection that stands since now. If it serves some groups it is kept for the time given.
    pub fn new(now: Instant, kept_for: Duration) -> Served {
        let (last, merges, in_vain) = Default::default();
        Served { began: now, kept_for, last, merges, in_vain }
    }

    /// Counts a merge as long as what is returned lives.
    pub fn merge(&self) -> Merge<'_> {
        self.merges.fetch_add(1, Ordering::Relaxed);
        Merge(self)
    }

    /// How long the next connection is kept, when this one is given up.
    pub fn next_kept_for(&self) -> Duration {
        match self.serves(Instant::now()) {
            true => (self.kept_for * 2).min(KEPT_FOR_MAX),
            false => self.kept_for,
        }
    }

    /// The peer's nodes have answered to a group.
    pub fn note(&self) {
        *self.last.lock() = Some(Instant::now());
    }

    /// A group has waited in vain for an answer of the peer's nodes.
    pub fn waited_in_vain(&self) {
        if self.is_over(Instant::now()) {
            self.in_vain.notify_one();
        }
    }

    /// Waits until another syncer should be tried.
    pub async fn over(&self) {
        self.in_vain.notified().await;
    }

    fn serves(&self, now: Instant) -> bool {
        self.last.lock().is_some_and(|at| now.saturating_duration_since(at) <= UNSERVED_AFTER)
    }

    fn is_over(&self, now: Instant) -> bool {
        let long = now.saturating_duration_since(self.began) > self.kept_for;
        !self.serves(now) || long && self.merges.load(Ordering::Relaxed) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_serves_some_groups_is_not_given_up_again_and_again() {
        let began = Instant::now();
        let after = |seconds| began + Duration::from_secs(seconds);
        let served = Served::new(began, KEPT_FOR);
        assert!(served.is_over(after(10)), "nobody was ever served");
        served.note();
        assert!(!served.is_over(after(10)), "others are");
        assert!(served.is_over(after(50)), "others are not any more");
        *served.last.lock() = Some(after(300));
        assert!(!served.is_over(after(300)));
        assert!(served.is_over(after(310)), "maybe the next one reaches more");
        let merge = served.merge();
        assert!(!served.is_over(after(310)), "a merge would begin anew");
        assert!(served.is_over(after(350)), "it gets no answer either");
        drop(merge);
        assert!(served.is_over(after(310)));
    }

    #[test]
    fn who_serves_no_more_than_the_one_before_is_kept_longer() {
        let next = |kept_for, serves: bool| {
            let served = Served::new(Instant::now(), kept_for);
            if serves {
                served.note();
            }
            served.next_kept_for()
        };
        assert_eq!(next(KEPT_FOR, true), 2 * KEPT_FOR);
        assert_eq!(next(KEPT_FOR, false), KEPT_FOR, "it was of no use at all");
        assert_eq!(next(KEPT_FOR_MAX, true), KEPT_FOR_MAX);
    }
}
