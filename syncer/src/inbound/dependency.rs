//! Waits for the writes of another group, on which the rest of an incoming stream depends.
//!
//! A dependency names writes that were committed before it, and always starts a batch. Two streams
//! therefore never wait for each other.

use super::with_owners;
use crate::local::leaders::{Leaders, MapWatch};
use crate::local::{Failure, RETRY_FIRST};
use flotilla_group::messages::marks::{Arrival, ArrivalRequest, POLL_MAX};
use flotilla_group::messages::token::WriteMark;
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::ids::{GroupId, Origin};
use flotilla_topology::slot::SlotRange;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The stream is reopened after this long, so that its sender can drop a dependency on a namespace
/// that it no longer has.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Returns once the writes of a mark have arrived in a namespace, or never will.
pub(super) async fn wait(
    leaders: Leaders,
    map: MapWatch,
    (origin, namespace, mark): (Origin, String, WriteMark),
) -> Result<(), String> {
    let work = |groups| arrival(&leaders, groups, origin, mark);
    let waited = timeout(WAIT_MAX, with_owners(&map, &namespace, mark.slots, work)).await;
    waited.map(drop).map_err(|_| format!("a MOVE waits for its copy in namespace `{namespace}`"))
}

async fn arrival(
    leaders: &Leaders,
    groups: Vec<(GroupId, SlotRange)>,
    origin: Origin,
    mark: WriteMark,
) {
    for (group, _) in groups {
        let request = ArrivalRequest { group, origin, mark, any_history: true, wait: true };
        let ask =
            || leaders.ask(group, Class::Wait, kinds::ARRIVAL, request.encode(), 2 * POLL_MAX);
        while let Ok(Arrival::Pending) | Err(Failure::Again) = ask().await {
            sleep(RETRY_FIRST).await;
        }
    }
}
