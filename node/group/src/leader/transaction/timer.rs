//! Limits the CPU time of a transaction. Its size does not: a few bytes can ask for the intersection
//! of two huge sets, and the group takes no other write meanwhile.

use flotilla_protocol::resp::Reply;
use flotilla_script::TimeLimit;
use std::time::Duration;

/// How often the CPU time is read, which takes a system call. A short transaction never reads it.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Each executed command extends the limit by this much, so that quick commands are limited only by
/// their bytes.
const TIME_PER_COMMAND: Duration = Duration::from_micros(500);

/// The CPU time since the first reading, without the longest interval between two readings: one
/// slow command would take as long outside a transaction.
#[derive(Default)]
pub(super) struct Timer {
    last: Option<Duration>,
    longest: Duration,
    counted: Duration,
}

impl Timer {
    /// Takes a reading of the thread's CPU time.
    pub(super) fn record(&mut self, cpu_time: Duration) {
        let took = cpu_time.saturating_sub(self.last.replace(cpu_time).unwrap_or(cpu_time));
        self.counted += took.min(self.longest);
        self.longest = self.longest.max(took);
    }

    /// An error if no further command may begin. A low limit for scripts does not apply here.
    pub(super) fn refusal(&self, limit: &TimeLimit, executed: usize) -> Option<Reply> {
        if self.counted <= TimeLimit::DEFAULT {
            return None;
        }
        let max = limit.duration().max(TimeLimit::DEFAULT) + TIME_PER_COMMAND * executed as u32;
        (self.counted > max).then(|| {
            let (used, max) = (self.counted.as_millis(), max.as_millis());
            Reply::error(format!(
                "ERR not executed: this transaction takes over {used} ms of CPU time, but the \
                 limit is {max} ms: split it, or raise lua-time-limit"
            ))
        })
    }
}
