//! Refuses commands of several steps up front if one step would write outside a namespace's home,
//! or in a home without its lease.
//!
//! The leader of each group decides in the end. Without this check, such a command could finish
//! its first steps before a later one is refused.

use crate::router::RoutingTable;
use crate::server::SessionView;
use flotilla_eval::admission::{no_lease, no_region, read_only};
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::NamespaceId;

pub(super) fn check_steps(
    (routes, map): (&RoutingTable, &ClusterMap),
    session: SessionView,
    command: &Command,
) -> Result<(), Reply> {
    let check = |namespace: NamespaceId| match map.home_of(namespace) {
        Some(home) if home.home.cluster != map.cluster => Err(read_only(&home.name)),
        Some(_) => check_home((routes, map), namespace),
        None => Ok(()),
    };
    match command.spec.id {
        Id::Move | Id::Migrate => check(session.namespace),
        Id::FlushAll => map.databases().try_for_each(|(_, info)| check(info.id)),
        _ => Ok(()),
    }
}

/// Refuses a change of functions or indexes that would wait for a standby in vain.
pub(super) fn check_definitions(
    (routes, map): (&RoutingTable, &ClusterMap),
    namespace: NamespaceId,
) -> Result<(), Reply> {
    routes.awaited_home(map, namespace).map_or(Ok(()), |_| check_home((routes, map), namespace))
}

fn check_home(
    (routes, map): (&RoutingTable, &ClusterMap),
    namespace: NamespaceId,
) -> Result<(), Reply> {
    if routes.unleased.lock().contains(&namespace) {
        return Err(no_lease());
    }
    // Only a leader knows that, so the leaders on other nodes may still refuse a later step.
    let all = map.groups_of(namespace);
    match all.filter_map(|info| routes.group(info.id)).any(|group| group.lease.get().refuses) {
        true => Err(no_region()),
        false => Ok(()),
    }
}
