//! Checks an operator's fence.

use flotilla_topology::api::{HomeState, HomeStatus, Status};

/// What a cluster could lose by fencing the peer with this name or id. A new home that has not
/// opened may still lack writes that only another survivor has confirmed to the old one. A
/// copy that was cut off goes on as it is once its last peer is fenced.
pub fn loss(own: &Status, peer: &str) -> Option<String> {
    let counted = || own.map.peers.iter().filter(|it| it.counts());
    let named = counted().find(|it| it.name == peer);
    let peer = named.or_else(|| counted().find(|it| it.id.to_string() == peer))?;
    let is_stale = |it: &&HomeStatus| own.cut_off_ms(own.map.cluster, &it.namespace).is_some();
    if let Some(home) = own.homes().iter().find(is_stale).filter(|_| counted().count() == 1) {
        return Some(format!(
            "`{}` may hold acknowledged writes to `{}` that the older copy in `{}` lacks",
            peer.name, home.namespace, own.map.name
        ));
    }
    let home = own.homes().iter().find(|home| {
        let old = own.map.home_named(&home.namespace).and_then(|it| it.failed_over_from);
        home.state == HomeState::Opening && old.is_some_and(|old| own.has_fenced(old))
    })?;
    Some(format!(
        "`{}` may hold acknowledged writes to `{}` that the new home `{}` has not received yet",
        peer.name, home.namespace, own.map.name
    ))
}
