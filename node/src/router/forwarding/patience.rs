//! Decides how long a request waits for its home, and when an attempt may start. Sans-I/O.
//!
//! Default redis-py closes its connection after 5 s, and sends the write again on another one. An
//! attempt that is in flight at that moment would be applied twice. So attempts end before it, and
//! none starts until the node has had time to notice the closed connection.

use crate::server::Deadline;
use flotilla_group::messages::forward_frame::HOLD_MAX;
use flotilla_topology::ids::NamespaceId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

/// The age of a request at which its client may be about to resend it, or may just have done so.
pub(super) const RESEND_AGES: Range<Duration> =
    Duration::from_millis(4750)..Duration::from_millis(5500);
/// The time that an attempt needs before that, in another cluster and in this one.
pub(super) const REMOTE_ATTEMPT: Duration = Duration::from_secs(1);
pub(super) const LOCAL_ATTEMPT: Duration = Duration::from_millis(250);
/// An outage is forgotten after this long without a request.
const OUTAGE_MEMORY: Duration = Duration::from_secs(60);

/// The time limits of one request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Patience {
    pub(super) began: Instant,
    pub(super) deadline: Option<Deadline>,
}

impl Patience {
    /// Whether the client may resend the request within `length`.
    pub(super) fn ends_within(&self, length: Duration, now: Instant) -> bool {
        let age = now - self.began;
        age < RESEND_AGES.end && age + length >= RESEND_AGES.start
    }

    /// The time until its client may resend the request, unless that has passed.
    pub(super) fn until_resend(&self, now: Instant) -> Option<Duration> {
        RESEND_AGES.start.checked_sub(now - self.began)
    }

    /// A deadline for an attempt in this cluster that ends before then, unless the node's own does.
    pub(super) fn before_resend(&self, now: Instant) -> Option<Deadline> {
        let end = now + self.until_resend(now)?;
        let deadline = Deadline { last_attempt: end - LOCAL_ATTEMPT, end };
        self.deadline.is_none_or(|it| it.end > end).then_some(deadline)
    }

    /// For how long a reply may be held from now on.
    pub(super) fn hold(&self, now: Instant) -> Duration {
        let until_deadline = self.deadline.map(|it| it.end - now);
        self.until_resend(now).into_iter().chain(until_deadline).fold(HOLD_MAX, Duration::min)
    }
}

/// A namespace, and whether its reads are meant. They can succeed while its writes fail.
type Service = (NamespaceId, bool);

/// For `forwarding_wait`: when each present outage began, and when it was last met.
#[derive(Default)]
pub(super) struct Outages(Mutex<BTreeMap<Service, (Instant, Instant)>>);

impl Outages {
    /// Notes a failure of a request that `began` then, and returns for how long the outage has lasted.
    pub(super) fn extend(&self, of: Service, began: Instant, now: Instant) -> Duration {
        let mut all = self.0.lock();
        all.retain(|_, (_, last)| now < *last + OUTAGE_MEMORY);
        let (first, last) = all.entry(of).or_insert((began, now));
        *last = now;
        now - *first
    }

    pub(super) fn end(&self, of: Service) {
        self.0.lock().remove(&of);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_attempt_is_in_flight_when_a_client_resends() {
        let patience = Patience { began: Instant::now(), deadline: None };
        let at = |ms| patience.began + Duration::from_millis(ms);
        for ms in (0..10_000).filter(|ms| !patience.ends_within(REMOTE_ATTEMPT, at(*ms))) {
            let hold = patience.hold(at(ms));
            assert!(hold >= REMOTE_ATTEMPT && (ms > 5000 || at(ms) + hold < at(5000)), "{ms}");
        }
        assert!(!patience.ends_within(LOCAL_ATTEMPT, at(4400)), "the slowest takeover");
        assert_eq!(patience.hold(at(60_000)), HOLD_MAX, "after a long flush");
        let deadline = Some(Deadline::after(at(0), Duration::from_secs(2)));
        assert_eq!(Patience { deadline, ..patience }.hold(at(500)).as_millis(), 1500);
    }

    #[test]
    fn an_outage_lasts_from_its_first_request_until_a_success_or_a_long_pause() {
        let (outages, start, writes) =
            (Outages::default(), Instant::now(), (NamespaceId(1), false));
        let at = |seconds| start + Duration::from_secs(seconds);
        let fail = |began, now| outages.extend(writes, at(began), at(now)).as_secs();
        assert_eq!([fail(0, 3), fail(20, 20)], [3, 20]);
        outages.end((NamespaceId(1), true));
        assert_eq!([fail(21, 21), fail(100, 101)], [21, 1]);
        outages.end(writes);
        assert_eq!(fail(102, 102), 0);
    }
}
