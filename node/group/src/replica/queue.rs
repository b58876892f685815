//! The work queue of a group's evaluator. Work waits here while the storage engine is throttled
//! (backpressure).

use crate::leader::Work;
use crate::leader::blocking::{self, Wait, WaitResult};
use crate::messages::claim::Claim;
use crate::messages::exec::Outcome;
use crate::messages::lock_poll::Waiter;
use crate::messages::recorded::Recording;
use flotilla_engine::rocks::Prefetch;
use flotilla_engine::throttle::{Throttle, Writes};
use flotilla_model::Type;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The longest pause of an evaluator after an entry. It is limited because not all queued work
/// writes.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Under backpressure, a write is refused if it has waited this long, or would have to. Even with
/// the time that its entry may take, it is thus answered before a forwarding node times out.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(2);

/// Work, with the time at which it was queued.
pub(crate) struct Queued {
    pub(crate) work: Work,
    /// Receives the replies ahead of their release, if they have to wait for a peer cluster.
    pub(super) provisional: Option<oneshot::Sender<Vec<Outcome>>>,
    /// Set if the work is the one command or transaction of a claim.
    pub(super) claim: Option<Box<Claim>>,
    /// Set if the work is the poll of a request that waits for a large command.
    pub(super) waiter: Option<Box<Waiter>>,
    /// Set if its reply is to be recorded.
    pub(super) recording: Option<Box<Recording>>,
    /// Set if the work is a poll that also waits outside an open home.
    pub(super) waits_anywhere: bool,
    /// The rows that other threads are loading for it, until this is dropped.
    pub(super) prefetch: Option<Prefetch>,
    since: Instant,
}

impl From<Work> for Queued {
    fn from(work: Work) -> Queued {
        Queued {
            work,
            provisional: None,
            claim: None,
            waiter: None,
            recording: None,
            waits_anywhere: false,
            prefetch: None,
            since: Instant::now(),
        }
    }
}

impl Queued {
    /// A blocked client's poll, and the receiver of its result.
    pub(super) fn of_wait(wait: Wait, anywhere: bool) -> (Queued, oneshot::Receiver<WaitResult>) {
        let (answer, result) = oneshot::channel();
        (Queued { waits_anywhere: anywhere, ..Queued::from(Work::Wait { wait, answer }) }, result)
    }

    /// The poll of a request that waits for a large command, and the receiver of its result.
    pub(super) fn of_waiter(waiter: Waiter) -> (Queued, oneshot::Receiver<WaitResult>) {
        let (keys, waited) = (Vec::new(), Duration::ZERO);
        let wait = Wait { keys, ty: Type::String, waited, max: blocking::WAIT_MAX };
        let (queued, result) = Queued::of_wait(wait, false);
        (Queued { waiter: Some(Box::new(waiter)), ..queued }, result)
    }

    /// Whether to shed this work to relieve the storage engine. Only high-volume work that is cheap
    /// to retry is shed. A full sync is not, because it would start over.
    pub(crate) fn is_shed(&self, throttle: &Throttle, now: Instant) -> bool {
        let waited = now.saturating_duration_since(self.since);
        matches!(self.work, Work::Exec { .. } | Work::Ask { .. } | Work::Remote { .. })
            && throttle.wait(Writes::Led, now).is_some_and(|wait| wait.max(waited) > WAIT_MAX)
    }
}

/// Charges an entry of this size to the throttle, and returns until when the evaluator must pause.
pub(crate) fn pause_after(bytes: usize, throttle: &Throttle, now: Instant) -> Option<Instant> {
    let wait = throttle.charge(Writes::Led, bytes, now).filter(|wait| !wait.is_zero())?;
    Some(now + wait.min(PAUSE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_that_waited_too_long_are_shed_under_pressure_only() {
        let throttle = Throttle::new(1 << 20);
        let write = Queued::from(Work::Exec { commands: Vec::new(), answer: oneshot::channel().0 });
        let tick = Queued::from(Work::Tick { at_ms: 1, answer: oneshot::channel().0 });
        let (soon, late) = (write.since + WAIT_MAX, tick.since + 2 * WAIT_MAX);
        assert!(!write.is_shed(&throttle, late));
        throttle.set(0.1, soon);
        assert!(!write.is_shed(&throttle, soon));
        assert!(write.is_shed(&throttle, late));
        assert!(!tick.is_shed(&throttle, late), "a read waits for it");
    }
}
