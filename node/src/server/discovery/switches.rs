//! Publishes `+switch-master` when a node that was named as a master no longer takes writes.
//!
//! A change of leader alone is no switch: the old one forwards commands, and some clients reconnect
//! at every message. As in Sentinel, a node tells only its own subscribers. Patterns do not match,
//! because applications share these channels.

use super::{Directory, Endpoint, masters};
use crate::server::listener::Shared;
use crate::server::local::cluster::split_address;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::NamespaceId;
use std::collections::BTreeMap;

pub(super) const CHANNEL: &str = "+switch-master";

/// For each namespace, the nodes that clients may have been sent to, each once and the latest last.
/// They are tracked without subscribers too, so that a new one misses no switch.
#[derive(Default)]
pub(super) struct Named(BTreeMap<NamespaceId, Vec<Endpoint>>);

impl Named {
    /// Does nothing if the round `can_wait` and there is no subscriber.
    pub(super) fn publish_switches(&mut self, shared: &Shared, map: &ClusterMap, can_wait: bool) {
        let spaces = shared.backend.spaces();
        let subscribers: Vec<_> = spaces.iter().flat_map(|it| it.subscribers(CHANNEL)).collect();
        if can_wait && subscribers.is_empty() {
            return;
        }
        let (mut before, mut switches) = (std::mem::take(&mut self.0), BTreeMap::new());
        for info in map.served_namespaces() {
            let mut named = before.remove(&info.id).unwrap_or_default();
            let switch = follow(&mut named, &shared.backend.directory(map, info));
            switches.extend(switch.map(|switch| (info.id, switch)));
            self.0.insert(info.id, named);
        }
        for client in subscribers.iter().filter(|_| !switches.is_empty()) {
            let Some(account) = client.state().account else { continue };
            for (name, info) in masters(map, &account.user) {
                let Some(switch) = switches.get(&info.id) else { continue };
                let [old, new] = switch.each_ref().map(|node| split_address(&node.address));
                let text = format!("{name} {} {} {} {}", old.0, old.1, new.0, new.1);
                let parts = [Reply::bulk("message"), Reply::bulk(CHANNEL), Reply::bulk(text)];
                client.mailbox.push_frame(Reply::Push(parts.into()));
            }
        }
    }
}

/// Updates the named nodes. Returns the old and the new master if clients must move.
pub(super) fn follow(named: &mut Vec<Endpoint>, now: &Directory) -> Option<[Endpoint; 2]> {
    let master = now.master.clone()?;
    let takes_writes = |node: &Endpoint| node.cluster == master.cluster && now.nodes.contains(node);
    let old = named.iter().rfind(|node| !takes_writes(node)).cloned();
    named.retain(|node| takes_writes(node) && *node != master);
    named.push(master.clone());
    Some([old?, master])
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::ClusterId;

    #[test]
    fn a_switch_is_published_once_when_any_node_that_was_named_stops_taking_writes() {
        // Node 12 is the second node of cluster 1.
        let node = |id: u8| Endpoint {
            cluster: ClusterId(id / 10),
            name: id.to_string(),
            address: format!("h:{id}"),
        };
        let mut named = Vec::new();
        let mut step = |master: Option<u8>, live: &[u8]| {
            let nodes = live.iter().copied().map(node).collect();
            let now = Directory { master: master.map(node), nodes, ..Directory::default() };
            follow(&mut named, &now).map(|[old, new]| format!("{} {}", old.name, new.name))
        };
        assert_eq!(step(Some(11), &[11, 12, 21]), None);
        assert_eq!(step(Some(12), &[11, 12, 21]), None, "only the leader has changed");
        assert_eq!(step(Some(12), &[12, 21]).unwrap(), "11 12");
        assert_eq!(step(Some(12), &[12, 21]), None);
        assert_eq!(step(None, &[12, 21]), None);
        assert_eq!(step(Some(21), &[12, 21]).unwrap(), "12 21");
    }
}
