//! The work queue of a group's evaluator. Work waits here while the storage engine is throttled
//! (backpressure).

use crate::leader::Work;
use flotilla_engine::throttle::{Throttle, Writes};
use std::time::{Duration, Instant};

/// So long an evaluator takes no work behind an entry, at most: not all of it writes.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A write that has waited so long under pressure, or would, is refused. With the time that its entry may take it is
/// answered before a node that forwarded it gives up.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(2);

/// Work, and since when it waits.
pub(crate) struct Queued {
    pub(crate) work: Work,
    since: Instant,
}

impl From<Work> for Queued {
    fn from(work: Work) -> Queued {
        Queued { work, since: Instant::now() }
    }
}

impl Queued {
    /// Whether it is to be refused for the store's sake. Only what comes in bulk is, and what its sender repeats at
    /// little cost: a merge of full state would begin anew.
    pub(crate) fn is_shed(&self, throttle: &Throttle, now: Instant) -> bool {
        let waited = now.saturating_duration_since(self.since);
        matches!(self.work, Work::Exec { .. } | Work::Ask { .. } | Work::Remote { .. })
            && throttle.wait(Writes::Led, now).is_some_and(|wait| wait.max(waited) > WAIT_MAX)
    }
}

/// Counts an entry of so many bytes; until when its evaluator takes no further work.
pub(crate) fn pause_behind(bytes: usize, throttle: &Throttle, now: Instant) -> Option<Instant> {
    let wait = throttle.charge(Writes::Led, bytes, now).filter(|wait| !wait.is_zero())?;
    Some(now + wait.min(PAUSE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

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
