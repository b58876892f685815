//! What a request may touch. Both clusters check it, because their namespaces can differ: a
//! forwarded FLUSHALL must not empty a database that the home keeps for itself.

use crate::server::other_databases;
use flotilla_group::messages::forwarding::Step;
use flotilla_protocol::command::{Id, Place};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::NamespaceId;

/// The namespaces that the steps write, if one cluster takes the writes of all.
pub(super) fn namespaces(
    map: &ClusterMap,
    selected: NamespaceId,
    steps: &[Step],
) -> Result<Vec<NamespaceId>, Reply> {
    let writer = |id| map.home_of(id).map_or(map.cluster, |it| it.home.cluster);
    let mut all = vec![selected];
    for name in steps.iter().flat_map(Step::commands).flat_map(other_databases) {
        let Some(info) = map.namespace_named(name) else { continue };
        if writer(info.id) != writer(selected) {
            return Err(different_homes());
        }
        if !all.contains(&info.id) {
            all.push(info.id);
        }
    }
    Ok(all)
}

/// As [`namespaces`], for the steps of another cluster.
pub(super) fn namespaces_for_peer(
    map: &ClusterMap,
    selected: NamespaceId,
    steps: &[Step],
) -> Result<Vec<NamespaceId>, Reply> {
    for step in steps {
        if let Step::Command(command) = step
            && command.spec.place != Place::Group
            && !matches!(command.spec.id, Id::FlushDb | Id::FlushAll | Id::Move | Id::Function)
            && !command.is_clean()
        {
            return Err(Reply::error(format!("ERR '{}' cannot be forwarded", command.spec.name)));
        }
    }
    let all = namespaces(map, selected, steps)?;
    if all.iter().all(|id| map.home_of(*id).is_some()) { Ok(all) } else { Err(different_homes()) }
}

fn different_homes() -> Reply {
    Reply::error(
        "ERR on the forwarding port, all databases that a command writes need the same home: use \
         FLUSHDB, or DUMP and RESTORE",
    )
}
