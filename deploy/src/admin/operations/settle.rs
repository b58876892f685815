//! Waits until the status reflects an operation that has ended.
//!
//! A move ends with a heartbeat of the group's leader. The new replica's last heartbeat is older,
//! so a `status` that followed at once would report it as behind.

use crate::admin::find::{Answers, Known};
use crate::admin::fresh;
use flotilla_topology::api::ClusterStatus;
use std::time::{Duration, Instant};

/// A replica that still lags after this does so for another reason, and the wait just ends.
const SETTLE_MAX: Duration = Duration::from_secs(10);

/// Waits for new heartbeats that show no lagging replica, within the command's `timeout`.
pub(super) async fn settle(known: &[Known], began: Instant, timeout: Option<Duration>) {
    let left = timeout.map_or(SETTLE_MAX, |it| it.saturating_sub(began.elapsed()).min(SETTLE_MAX));
    let good = |answers: &Answers| answers.reports.iter().all(|one| is_settled(&one.status));
    let _ = tokio::time::timeout(left, fresh::wait_until(known, left, good)).await;
}

/// Under load a replica is often unready for a moment without being a problem. One on a dead node
/// is not worth waiting for.
fn is_settled(status: &ClusterStatus) -> bool {
    let Some(health) = &status.health else { return true };
    let replicas = status.map.groups.iter().flat_map(|group| &group.replicas);
    let mut unready = replicas.filter(|it| health.unready_replicas.contains(&it.id));
    status.problems.is_empty()
        || !unready.any(|it| status.map.node(&it.node).is_some_and(|node| node.alive))
}
