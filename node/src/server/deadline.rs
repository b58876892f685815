//! The reply deadline (`reply_deadline_ms`): a client gets an answer before its own timeout makes
//! it resend a write that may have been applied.
//!
//! In a pipeline, the time counts from when the node starts on a batch of up to 1024 commands, or
//! from the last replies that it sent. The deadline does not limit the wait of a blocking command,
//! and cannot interrupt a read that is being evaluated.
//!
//! Without a deadline, a leader that is the only voter or is still applying waits 60 s, and one
//! that replicates a large write waits up to 60 s. Each wait restarts on progress.

use super::failures;
use flotilla_protocol::resp::Reply;
use std::time::{Duration, Instant};

/// The last `1 / LAST_ATTEMPT_PARTS` of the time is left for the attempt in flight. An attempt that
/// is cut off has an unknown outcome, whereas one that never starts is certainly not applied.
const LAST_ATTEMPT_PARTS: u32 = 5;

/// When a client must have its reply.
#[derive(Debug, Clone, Copy)]
pub struct Deadline {
    /// No attempt starts after this.
    pub last_attempt: Instant,
    /// An attempt still in flight is abandoned.
    pub end: Instant,
}

impl Deadline {
    /// The deadline of a client that has been waiting since `start`.
    pub fn after(start: Instant, length: Duration) -> Deadline {
        let end = start + length;
        Deadline { last_attempt: end - length / LAST_ATTEMPT_PARTS, end }
    }

    /// Returns an error reply if it is too late to start an attempt, and counts it as a failure.
    pub fn refusal(self) -> Option<Reply> {
        let line = "TRYAGAIN not applied: no leader accepted it within reply_deadline_ms";
        self.has_no_attempt_left().then(|| {
            failures::count();
            Reply::error(line)
        })
    }

    pub(crate) fn has_no_attempt_left(self) -> bool {
        Instant::now() >= self.last_attempt
    }

    /// Waits for an attempt; `None` if it was abandoned.
    pub async fn limit<T>(self, attempt: impl Future<Output = T>) -> Option<T> {
        tokio::time::timeout_at(self.end.into(), attempt).await.ok()
    }

    /// The reply to a command whose attempt was abandoned. Counts it as failed.
    pub fn missed(writes: bool) -> Reply {
        failures::count();
        match writes {
            true => super::unknown_outcome(
                "UNKNOWN outcome: no result within reply_deadline_ms; this command may have been \
                 applied or may yet be: read before you retry it; with --wait-regions, \
                 trust that read only if WAITDC 1 1000 then returns 1 or more",
            ),
            false => Reply::error("TRYAGAIN not read: no result within reply_deadline_ms"),
        }
    }
}

/// Runs `work` within the deadline. The error is the reply if it cannot start or finish in time.
pub(crate) async fn within_deadline<T>(
    deadline: Option<Deadline>,
    work: impl Future<Output = T>,
    writes: bool,
) -> Result<T, Reply> {
    let Some(deadline) = deadline else { return Ok(work.await) };
    match deadline.refusal() {
        Some(refusal) => Err(refusal),
        None => deadline.limit(work).await.ok_or_else(|| Deadline::missed(writes)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other tests share the counter, so only its growth is checked.
    #[test]
    fn requests_that_the_deadline_ends_count_as_failed() {
        let before = failures::total();
        assert!(Deadline::after(Instant::now(), Duration::ZERO).refusal().is_some());
        let refused = failures::total();
        assert!(refused > before);
        assert!(Deadline::missed(true).may_have_written());
        assert!(failures::total() > refused);
    }
}
