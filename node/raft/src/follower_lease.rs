//! Follower read leases. Nothing is written to the group until the leases that its leader granted
//! expire, so one read barrier serves all reads in that period.
//!
//! Leases are short and never revoked. Anything that could lead to a write takes a [`Hold`] and
//! waits for them to expire: a proposal, a membership change, a leadership transfer, and this
//! replica's vote. No other leader can be elected without one of the last three, because the rest
//! of a majority has acknowledged a longer leader lease (see `leader_lease`).
//!
//! A hold waits a fifth longer than the lease, for clock drift, and the leader's own lease outlasts
//! both. `TTL`, `PTTL` and reads of keys that are about to expire still ask the leader, whose clock
//! decides. A leader that does not support read leases is asked twice per barrier.

use crate::leader_lease::{LEASE, Moment, with_drift};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The longest read lease.
pub const READ_LEASE_MAX: Duration = Duration::from_millis(100);
const _: () = assert!(2 * READ_LEASE_MAX.as_millis() < LEASE.as_millis());
/// The quiet period before a lease is granted, in lease lengths. During it the group must have been
/// read and not written, and no group of this process may have waited for a lease. So writes are
/// blocked for about a twentieth of the time at most, and never in a frequently written group.
const QUIET_LEASES: u32 = 20;
/// The quiet period restarts after this many lease lengths without a request, so a client that
/// reads a key and then writes it does not wait.
const GAP_LEASES: u32 = 4;

/// When any group of this process last waited for a read lease. If this were not shared, a client
/// that writes to many quiet groups in turn would wait at each, and thereby keep them quiet.
#[derive(Clone, Default)]
pub struct LeaseWaits(Arc<Mutex<Option<Moment>>>);

/// The read leases that one replica has granted.
#[derive(Clone, Default)]
pub(crate) struct Grants(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// When the last lease expires.
    until: Option<Moment>,
    holds: usize,
    /// The first and the last request since the last hold or gap.
    asked: Option<(Moment, Moment)>,
    waits: LeaseWaits,
}

/// A guard that prevents new leases until it is dropped.
pub(crate) struct Hold(Grants);

impl Grants {
    pub(crate) fn new(waits: LeaseWaits) -> Grants {
        Grants(Arc::new(Mutex::new(State { waits, ..State::default() })))
    }

    /// Tries to grant a lease of `length` from `now`. `leads` returns whether the replica leads
    /// until the lease expires; no hold begins or ends during that call.
    pub(crate) fn grant(
        &self,
        length: Duration,
        now: Moment,
        leads: impl FnOnce() -> bool,
    ) -> bool {
        let mut state = self.0.lock();
        if state.holds > 0 || length > READ_LEASE_MAX {
            return false;
        }
        let streak = state.asked.filter(|(_, last)| now.since(*last) <= length * GAP_LEASES);
        let first = streak.map_or(now, |(first, _)| first);
        state.asked = Some((first, now));
        let quiet = state.waits.0.lock().map_or(first, |waited| waited.max(first));
        let granted = now.since(quiet) >= length * QUIET_LEASES && leads();
        if granted {
            state.until = state.until.max(Some(now.after(with_drift(length))));
        }
        granted
    }

    /// Stops granting leases, and waits for the granted ones to expire.
    pub(crate) async fn hold(&self) -> Hold {
        let (hold, until) = {
            let mut state = self.0.lock();
            state.holds += 1;
            state.asked = None;
            state.until.take_if(|until| *until <= Moment::now());
            if state.until.is_some() {
                *state.waits.0.lock() = state.until;
            }
            (Hold(self.clone()), state.until)
        };
        if let Some(until) = until {
            metrics::counter!("flotilla_read_lease_waits_total").increment(1);
            tokio::time::sleep(until.since(Moment::now())).await;
        }
        hold
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.0.lock().holds -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: Duration = Duration::from_millis(1);

    /// Requests a lease every `apart` lease lengths, and returns the number of the first request
    /// that succeeds.
    fn first_granted(grants: &Grants, apart: u32, leads: bool) -> Option<u32> {
        let start = Moment::now();
        (0..100).find(|n| grants.grant(LENGTH, start.after(LENGTH * apart * *n), || leads))
    }

    #[test]
    fn only_a_leader_with_steady_reads_grants_a_lease() {
        assert_eq!(first_granted(&Grants::default(), 1, true), Some(QUIET_LEASES));
        assert_eq!(first_granted(&Grants::default(), 1, false), None);
        assert_eq!(first_granted(&Grants::default(), GAP_LEASES + 1, true), None);
        assert!(!Grants::default().grant(Duration::MAX, Moment::now(), || true));
    }

    #[tokio::test]
    async fn holds_wait_for_expiry_and_restart_the_quiet_period() {
        let grants = Grants::default();
        let end = Moment::now().after(LENGTH * (first_granted(&grants, 1, true).unwrap() + 1));
        let hold = async || (grants.hold().await, Moment::now());
        let (first, second) = tokio::join!(hold(), hold());
        for (hold, began) in [first, second] {
            assert!(began >= end);
            assert_eq!(first_granted(&grants, 1, true), None);
            drop(hold);
        }
        assert_eq!(first_granted(&grants, 1, true), Some(QUIET_LEASES));
    }

    #[tokio::test]
    async fn a_wait_in_one_group_restarts_every_quiet_period() {
        let waits = LeaseWaits::default();
        let [written, other] = [waits.clone(), waits].map(Grants::new);
        written.0.lock().until = Some(Moment::now().after(Duration::from_secs(60)));
        assert!(futures::FutureExt::now_or_never(written.hold()).is_none());
        assert_eq!(first_granted(&other, 1, true), None);
    }
}
