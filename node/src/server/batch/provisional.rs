//! The replies of a batch whose transactions are applied, but still wait for a peer cluster.
//!
//! Invariant: no answer leaves the batch before `await_releases`.
//!
//! A transaction starts when the one before it is committed in the home, and each reply is sent
//! once it is confirmed. These take a round trip to the peer of their own:
//! * each run of plain writes or scripts between two transactions;
//! * a transaction that contains `SELECT` or changes subscriptions, or whose connection has
//!   subscriptions or `CLIENT TRACKING`;
//! * below format level 4, a transaction that is forwarded to another node.
//!
//! `SLOWLOG` and the latency statistics leave out the wait that a transaction shares with later
//! commands.

use super::Batch;
use crate::server::{Deadline, failures, unknown_outcome};
use flotilla_group::replica::provisional::Release;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;

/// The provisional replies of a batch.
#[derive(Default)]
pub(super) struct ProvisionalReplies {
    /// Their positions among the batch's answers, in ascending order.
    positions: Vec<usize>,
    /// Yields the positions of those that are released.
    released: Option<JoinHandle<Vec<usize>>>,
}

impl ProvisionalReplies {
    pub(super) fn is_empty(&self) -> bool {
        self.positions.is_empty()
    }

    /// Awaits a release in the background, so that a slow later command cannot use up its time.
    /// Releases are awaited in turn, so a connection has at most one call for them in flight.
    pub(super) fn push(&mut self, position: usize, release: Release, deadline: Option<Deadline>) {
        self.positions.push(position);
        let earlier = self.released.take();
        self.released = Some(tokio::spawn(async move {
            let mut released = join(earlier).await;
            let is_released = match deadline {
                Some(deadline) => deadline.limit(release).await == Some(true),
                None => release.await,
            };
            released.extend(is_released.then_some(position));
            released
        }));
    }

    /// Waits for all releases, and returns the positions of the replies that must not be sent.
    async fn take_unreleased(&mut self) -> Vec<usize> {
        let released = join(self.released.take()).await;
        self.positions.retain(|position| released.binary_search(position).is_err());
        std::mem::take(&mut self.positions)
    }
}

async fn join(task: Option<JoinHandle<Vec<usize>>>) -> Vec<usize> {
    let Some(task) = task else { return Vec::new() };
    task.await.unwrap_or_default()
}

impl<S: AsyncRead + AsyncWrite + Unpin> Batch<'_, S> {
    /// Makes every answer final: a provisional reply that is not released becomes `-UNKNOWN`.
    pub(super) async fn await_releases(&mut self) {
        if self.provisional.is_empty() {
            return;
        }
        self.hold();
        for position in self.provisional.take_unreleased().await {
            failures::count();
            let unknown = unknown_outcome(
                "UNKNOWN outcome: no confirmation arrived in time; this transaction may have been \
                 applied: read before you retry it; with --wait-regions, \
                 trust that read only if WAITDC 1 1000 then returns 1 or more",
            );
            self.session.shared.stats.error(&unknown);
            if let Some(reply) = &mut self.answers[position].reply {
                self.reply_bytes += unknown.size();
                *reply = unknown;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};
    use std::time::{Duration, Instant};

    #[tokio::test]
    async fn a_reply_is_unreleased_after_a_refusal_or_at_the_deadline() {
        let deadline = Some(Deadline::after(Instant::now(), Duration::from_millis(5)));
        let mut replies = ProvisionalReplies::default();
        replies.push(2, Box::pin(ready(true)), None);
        replies.push(5, Box::pin(ready(false)), None);
        replies.push(8, Box::pin(pending::<bool>()), deadline);
        replies.push(9, Box::pin(ready(true)), deadline);
        assert_eq!(replies.take_unreleased().await, [5, 8]);
        assert!(replies.is_empty());
    }
}
