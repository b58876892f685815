//! `/serving`, the check for load balancers: it fails only if another node would do better.
//!
//! `/ready` fails on all nodes at once when a single group has lost its majority. Here each node
//! publishes a penalty for its faults, and a node with faults asks the others for theirs. Penalties
//! are totally ordered, so the best of the nodes that reach each other passes.

use super::{GroupFault, Observed, group_faults};
use crate::process::groups::GroupKeeper;
use crate::router::probe::ProbeAnswer;
use crate::router::{DiskState, RoutingTable};
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Json;
use axum::routing::get;
use bytes::Bytes;
use flotilla_net::http::Health;
use flotilla_net::transport::{Class, RpcError, kinds};
use flotilla_topology::api::{ClusterMap, NodeInfo};
use flotilla_topology::ids::Role;
use flotilla_topology::policy::DiskLevel;
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The penalty of a node that serves no client. Nodes of different releases compare these numbers.
const UNUSABLE: u64 = u64::MAX;
/// Added for each group whose majority or leader is out of reach.
const GROUP_UNAVAILABLE: u64 = 4;
const DISK_FULL: u64 = 2;
const CATCHING_UP: u64 = 1;
/// A node judges itself by the best of this many samples, because the others may notice a common
/// fault a few seconds later.
const SAMPLES: usize = 4;
/// Below the one second that load balancers allow a check by default.
const ASK_TIMEOUT: Duration = Duration::from_millis(700);

/// Stalled or unfilled groups and failed requests do not count: they would follow the clients to
/// any node.
fn penalty(node: &str, map: Option<&ClusterMap>, observed: &Observed) -> u64 {
    let is_up = !observed.stopping && !observed.users_unknown;
    let Some(map) = map.filter(|map| is_up && !map.groups.is_empty()) else { return UNUSABLE };
    let disk = if observed.disk_full.is_some() { DISK_FULL } else { 0 };
    group_faults(node, map, observed).fold(disk, |penalty, (_, fault)| match fault {
        GroupFault::NoMajority | GroupFault::NoLeader => penalty + GROUP_UNAVAILABLE,
        GroupFault::NotRunning | GroupFault::Behind => penalty | CATCHING_UP,
        GroupFault::Stalled | GroupFault::Unfilled => penalty,
    })
}

/// Samples this node's penalty, and publishes it to the other nodes.
pub(super) fn sample(keeper: &GroupKeeper) {
    let (routes, map) = (&keeper.routes, keeper.routes.map());
    let mut observed = keeper.monitor.sampled(routes);
    let penalty = penalty(&routes.node, map.as_deref(), &observed);
    observed.penalties.truncate(SAMPLES - 1);
    observed.penalties.push_front(penalty);
    routes.penalty.store(penalty, Ordering::Relaxed);
}

/// The route `/serving`.
pub fn route(keeper: Arc<GroupKeeper>) -> Router {
    Router::new().route("/serving", get(serving)).with_state(keeper)
}

async fn serving(State(keeper): State<Arc<GroupKeeper>>) -> (StatusCode, Json<Health>) {
    let (routes, map) = (&keeper.routes, keeper.routes.map());
    let own = {
        let observed = keeper.monitor.sampled(routes);
        match penalty(&routes.node, map.as_deref(), &observed) {
            UNUSABLE => UNUSABLE,
            now => observed.penalties.iter().copied().fold(now, u64::min),
        }
    };
    let refusal = match map.filter(|_| own != UNUSABLE) {
        None => Some("this node serves no clients now".to_owned()),
        Some(_) if own == 0 => None,
        Some(map) => {
            let others = map.nodes.iter().filter(|node| node.name != routes.node);
            let asked: Vec<_> = others.map(|node| ask(routes, node)).collect();
            better_choice(own, &join_all(asked).await)
        }
    };
    let ok = refusal.is_none();
    let reasons: Vec<_> = refusal.into_iter().chain(keeper.reasons_not_ready()).collect();
    let health = Health::new(ok, serde_json::json!({ "node": routes.node, "reasons": reasons }));
    (if ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, Json(health))
}

struct OtherNode<'m> {
    name: &'m str,
    /// According to the last map from PD.
    alive: bool,
    /// `None` if it did not answer.
    penalty: Option<u64>,
}

async fn ask<'m>(routes: &RoutingTable, node: &'m NodeInfo) -> OtherNode<'m> {
    let penalty = probe(routes, &node.name, ASK_TIMEOUT).await.map(|answer| answer.penalty);
    OtherNode { name: &node.name, alive: node.alive, penalty }
}

/// Asks another node for its penalty and its disk. `None` if it does not answer.
pub(super) async fn probe(
    routes: &RoutingTable,
    node: &str,
    timeout: Duration,
) -> Option<ProbeAnswer> {
    let client = routes.client(Role::Node, node)?;
    match client.call(Class::Control, kinds::PENALTY, Bytes::new(), timeout).await {
        Ok(answer) => ProbeAnswer::decode(&answer).ok(),
        // An earlier release counts as faultless, so that an upgrade waits for this node.
        Err(RpcError::Refused(_)) => Some(ProbeAnswer::default()),
        Err(_) => None,
    }
}

/// The disk of the node that sent this answer. Releases before 0.5.0 show it only in their penalty.
pub(super) fn disk_of(answer: ProbeAnswer) -> DiskState {
    answer.disk.unwrap_or_else(|| match shows_full_disk(answer.penalty) {
        true => DiskState { level: DiskLevel::BelowReserve, ..DiskState::default() },
        false => DiskState::default(),
    })
}

/// Whether a node with this penalty is known to be below its disk reserve.
fn shows_full_disk(penalty: u64) -> bool {
    penalty != UNUSABLE && penalty & DISK_FULL != 0
}

/// Why clients should leave a node that has faults, if they should.
fn better_choice(own: u64, others: &[OtherNode<'_>]) -> Option<String> {
    if let Some(better) = others.iter().find(|it| it.penalty.is_some_and(|theirs| theirs < own)) {
        return Some(format!("node {} has fewer faults", better.name));
    }
    let this_side = 1 + others.iter().filter(|it| it.penalty.is_some()).count();
    let other_side = others.iter().filter(|it| it.alive && it.penalty.is_none()).count();
    (other_side > this_side).then(|| "this node is cut off from most live nodes".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(own: u64, others: [(bool, Option<u64>); 2]) -> bool {
        let others = others.map(|(alive, penalty)| OtherNode { name: "n", alive, penalty });
        better_choice(own, &others).is_none()
    }

    #[test]
    fn no_other_fault_looks_like_a_full_disk() {
        for others in [0, CATCHING_UP, 3 * GROUP_UNAVAILABLE + CATCHING_UP] {
            assert!(!shows_full_disk(others) && shows_full_disk(others + DISK_FULL));
        }
        assert!(!shows_full_disk(UNUSABLE));
    }

    #[test]
    fn a_node_gives_way_only_to_a_better_one_or_to_the_larger_side_of_a_partition() {
        let (lost, silent, dead) = (GROUP_UNAVAILABLE, (true, None), (false, None));
        assert!(passes(lost, [(true, Some(lost)), silent]));
        assert!(passes(DISK_FULL, [(true, Some(DISK_FULL)), (true, Some(UNUSABLE))]));
        assert!(!passes(lost + CATCHING_UP, [(true, Some(lost)), dead]));
        assert!(!passes(lost, [silent, silent]));
        assert!(passes(lost, [dead, dead]));
    }
}
