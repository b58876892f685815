//! Slowly reads all rows and log entries, so that damage in data that no client reads is found
//! while the other replicas are still intact. The stores record what the reads find.

use super::Integrity;
use crate::router::Places;
use flotilla_raft::log::Log;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// One step reads this much and then pauses: 1 MiB a second, or 84 GiB a day.
const STEP_BYTES: usize = 256 << 10;
const STEP_PAUSE: Duration = Duration::from_millis(250);
/// Replicas start and catch up first.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(3);
const PASS_PAUSE: Duration = Duration::from_secs(600);

impl Integrity {
    /// Scrubs in the background until `stop`.
    pub fn scrub(self: Arc<Self>, places: Arc<Places>, stop: CancellationToken) {
        tokio::spawn(stop.run_until_cancelled_owned(async move {
            tokio::time::sleep(FIRST_PASS_AFTER).await;
            loop {
                let engine = self.engine.clone();
                pass(Vec::new(), move |from| engine.scrub(&from, STEP_BYTES)).await;
                for group in
                    places.groups().iter().map(|group| group.context.group).collect::<Vec<_>>()
                {
                    let Some(Ok(log)) = places.group(group).map(|_| self.logs.group(group)) else {
                        continue;
                    };
                    // Not beyond the present end: a busy log grows faster than it is scrubbed.
                    let end = log.state().last.index;
                    pass(0, move |from| log.scrub(from, STEP_BYTES).filter(|next| *next <= end))
                        .await;
                }
                tokio::time::sleep(PASS_PAUSE).await;
            }
        }));
    }
}

/// Runs `step` on a blocking thread, from one position to the next, until it returns none.
async fn pass<P: Send + 'static>(first: P, step: impl Fn(P) -> Option<P> + Clone + Send + 'static) {
    let mut next = Some(first);
    while let Some(from) = next {
        let step = step.clone();
        next = tokio::task::spawn_blocking(move || step(from)).await.ok().flatten();
        tokio::time::sleep(STEP_PAUSE).await;
    }
}
