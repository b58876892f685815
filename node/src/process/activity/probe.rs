//! Measures how long a task waits for a command thread, by how late a timer wakes it. That covers
//! a busy node, a busy machine, a CPU quota and a paused process alike.

use flotilla_base::ticks::next_tick;
use flotilla_base::waits::{WAIT_MIN, Waits};
use flotilla_topology::api::{Cause, WaitSpan};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The pause between two probes while commands are slow, and at other times.
const ALERT_INTERVAL: Duration = Duration::from_millis(4);
const CALM_INTERVAL: Duration = Duration::from_millis(250);
const ALERT_TIME: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Probe {
    waits: Waits,
    longest_us: AtomicU64,
    alert_until: Mutex<Option<Instant>>,
}

impl Probe {
    pub(super) async fn run(&self) {
        // When the last probe ran, if it was late.
        let mut last_late = None;
        loop {
            let is_alert = self.alert_until.lock().is_some_and(|until| Instant::now() < until);
            let sleep = if is_alert {
                tokio::time::sleep(ALERT_INTERVAL)
            } else {
                next_tick(CALM_INTERVAL)
            };
            let due = sleep.deadline().into_std();
            sleep.await;
            let now = Instant::now();
            let late = now.saturating_duration_since(due);
            self.longest_us.fetch_max(late.as_micros() as u64, Relaxed);
            // The threads were hardly free between two close probes that were both late.
            let from = last_late.filter(|_| is_alert).unwrap_or(due);
            last_late = (late >= WAIT_MIN).then_some(now);
            last_late.inspect(|_| self.waits.record(Cause::Cpu, from, now));
        }
    }

    /// Probes often enough to explain requests, for the next seconds.
    pub(super) fn alert(&self) {
        *self.alert_until.lock() = Some(Instant::now() + ALERT_TIME);
    }

    pub(super) fn spans(&self) -> Vec<WaitSpan> {
        self.waits.spans()
    }

    /// The microseconds of the longest wait since the last call.
    pub(super) fn take_longest(&self) -> u64 {
        self.longest_us.swap(0, Relaxed)
    }
}
