//! Lets forwarded writes finish before a stopping node stops its groups.
//!
//! Stopping a group leaves the outcome of its in-flight proposals unknown. There can be some even
//! after the leadership transfers: a transfer may fail on a busy node, and a former leader learns
//! the outcome of its last entries only from its successor.

use crate::router::{FORWARD_DEADLINE, RoutingTable};
use flotilla_net::transport::Server;
use flotilla_topology::ids::LogId;
use std::time::Duration;
use tokio::time::Instant;

/// How long all replicas together may take to apply the entries that they have. After this long
/// their proposals end as unknown anyway.
const APPLY_MAX: Duration = Duration::from_secs(5);
/// How long all former leaders together wait to hear from their successors. After this long they
/// release the commands that they hold anyway.
const SUCCESSOR_MAX: Duration = Duration::from_millis(500);
/// How often a waiting replica checks that the other voters are still there.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Closes the RPC port once the requests that it has accepted are answered. Later ones are refused,
/// so their senders retry them elsewhere.
pub async fn close_rpc(routes: &RoutingTable, rpc: Server) {
    // First, because a former leader hears from its successor through this port. A group that still
    // leads needs only its outgoing connections.
    let deadline = Instant::now() + APPLY_MAX;
    let successors_by = Instant::now() + SUCCESSOR_MAX;
    let (led, followed): (Vec<_>, Vec<_>) = routes
        .groups()
        .into_iter()
        .partition(|group| group.leads() && !group.raft.has_handed_over(group.term()));
    for group in followed {
        // A former leader holds forwarded commands until it can name the new leader, which may also
        // need this replica to acknowledge its first entry.
        group
            .raft
            .wait_for_successor(successors_by.saturating_duration_since(Instant::now()))
            .await;
        let last = LogId { term: group.term(), index: group.raft.last_index() };
        // The last node of a stopping cluster has entries that nobody will commit.
        while Instant::now() < deadline && routes.reaches_majority(&group) {
            if group.is_stopped() || group.raft.wait_applied(last, RECHECK_INTERVAL).await {
                break;
            }
        }
    }
    match led.is_empty() {
        true => rpc.shutdown().await,
        // The node was too busy to transfer these leaderships, so its writes get as long as their
        // senders wait.
        false => rpc.shutdown_within(FORWARD_DEADLINE).await,
    }
}
