//! CLIENT PAUSE: holds back the commands of this node's clients, or only their writes.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;
use tokio::sync::Notify;

/// Until when commands are held back. Pauses overlap, and none shortens another.
#[derive(Default)]
struct Ends {
    reads: Option<Instant>,
    /// Never before `reads`.
    writes: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Pause {
    /// The only field that commands read while there is no pause.
    on: AtomicBool,
    ends: Mutex<Ends>,
    lifted: Notify,
}

impl Pause {
    /// False if there is certainly no pause.
    pub(super) fn may_be_on(&self) -> bool {
        self.on.load(Relaxed)
    }

    pub(super) fn begin(&self, until: Instant, writes_only: bool) {
        let mut ends = self.ends.lock();
        ends.writes = ends.writes.max(Some(until));
        if !writes_only {
            ends.reads = ends.reads.max(Some(until));
        }
        self.on.store(true, Relaxed);
    }

    pub(super) fn lift(&self) {
        *self.ends.lock() = Ends::default();
        self.lifted.notify_waiters();
    }

    /// Until when a command is held back, if it is now.
    pub(super) fn holds(&self, writes: bool) -> Option<Instant> {
        let (now, ends) = (Instant::now(), self.ends.lock());
        if ends.writes.is_none_or(|end| end <= now) {
            self.on.store(false, Relaxed);
        }
        (if writes { ends.writes } else { ends.reads }).filter(|end| *end > now)
    }

    /// Completes when such a command may run.
    pub(super) async fn over(&self, writes: bool) {
        loop {
            // Created before the check, so that it cannot miss an UNPAUSE.
            let lifted = self.lifted.notified();
            let Some(end) = self.holds(writes) else { return };
            let _ = tokio::time::timeout_at(end.into(), lifted).await;
        }
    }
}
