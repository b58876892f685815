//! What the Sentinel port knows about each namespace, and the events that report its changes.
//!
//! Replies and events come from one state, so a client that asks after an event sees its effect.
//! Neither needs a group or PD.
//!
//! The last known master is flagged `s_down` once its home has been silent for 3 s, or while this
//! node is cut off from its cluster. Its replicas are then flagged too. If no master has been known
//! since this node started, the reply is `-IDONTKNOW`. `SENTINEL SENTINELS` lists the other
//! Sentinel ports of this cluster and, with a home, of its peers.
//!
//! A standby that is *down* is not offered. It is down while it is fenced, cut off or rejoining,
//! its link with the home has been paused or stopped for 3 s, or its safe time is unknown or over
//! 90 s old. Its `INFO replication` then says `master_link_status:down`. While the home does not
//! answer or a syncer is down, a standby reports its link as down but is still offered, so that
//! readers keep a copy.
//!
//! The events are `+switch-master`, `+sdown`, `-sdown`, `+slave` and `+sentinel`, in Sentinel's
//! formats. Each node publishes them to its own subscribers, once for every name that is affected.
//! All replicas are announced again after a switch.
//!
//! A *candidate* is the plain port of a node that can become the master. StackExchange.Redis leaks
//! its connections at a switch to an address that `SENTINEL REPLICAS` has not listed. Candidates
//! are listed as down and have no events, so other clients do not read there. That client ignores
//! flags, and would send its replica reads to standbys too, which is why this is an option.

use super::switches::{CHANNEL, follow};
use super::{ALIASES, Directory, Endpoint, Following};
use crate::server::backend::Backend;
use crate::server::clients::ClientRecord;
use crate::server::local::cluster::{node_id, split_address};
use crate::server::login::home_of;
use crate::server::push::Space;
use arc_swap::ArcSwap;
use bytes::Bytes;
use flotilla_model::MessageKind;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{ClusterId, NamespaceId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a replica or Sentinel that is no longer offered stays listed as down.
const DOWN_LISTED_MAX: Duration = Duration::from_secs(600);

/// The run id of a node's Sentinel port.
pub(in crate::server) fn sentinel_id(cluster: ClusterId, node: &str) -> String {
    node_id(&format!("{cluster}/{node}/sentinel"))
}

/// A master, a replica or another Sentinel.
#[derive(Debug, Clone)]
pub(in crate::server) struct Instance {
    pub(in crate::server) at: Endpoint,
    pub(in crate::server) listed_since: Instant,
    pub(in crate::server) down_since: Option<Instant>,
    pub(in crate::server) is_candidate: bool,
}

impl Instance {
    fn new(at: Endpoint, now: Instant) -> Instance {
        Instance { at, listed_since: now, down_since: None, is_candidate: false }
    }

    /// Returns the channel that reports the change, if it is one.
    fn set_up(&mut self, is_up: bool, now: Instant) -> Option<&'static str> {
        if is_up == self.down_since.is_none() {
            return None;
        }
        self.down_since = (!is_up).then_some(now);
        Some(if is_up { "-sdown" } else { "+sdown" })
    }
}

/// A message whose text has the master's name between two parts.
struct Event {
    channel: &'static str,
    before: String,
    after: String,
}

impl Event {
    fn text(&self, name: &str) -> String {
        format!("{}{name} {}", self.before, self.after)
    }
}

fn host_and_port(node: &Endpoint) -> String {
    let (host, port) = split_address(&node.address);
    format!("{host} {port}")
}

/// A namespace whose master has been known at some time.
#[derive(Debug, Clone)]
pub(in crate::server) struct Monitored {
    pub(in crate::server) master: Instance,
    pub(in crate::server) replicas: Vec<Instance>,
    pub(in crate::server) sentinels: Vec<Instance>,
    /// The plain ports of all nodes, if they are to be listed.
    nodes: Vec<Instance>,
    /// The nodes that clients may have been sent to: see [`follow`].
    named: Vec<Endpoint>,
}

impl Monitored {
    fn new(master: Endpoint, now: Instant) -> Monitored {
        Monitored {
            master: Instance::new(master, now),
            replicas: Vec::new(),
            sentinels: Vec::new(),
            nodes: Vec::new(),
            named: Vec::new(),
        }
    }

    /// The candidates that are listed neither as the master nor as replicas. There are none
    /// without a replica, because Ruby's redis-client would then read from one.
    pub(in crate::server) fn candidates(&self) -> impl Iterator<Item = Instance> {
        self.nodes
            .iter()
            .filter(|_| !self.replicas.is_empty())
            .filter(|node| self.replicas.iter().chain([&self.master]).all(|it| it.at != node.at))
            .map(|node| Instance {
                down_since: Some(node.listed_since),
                is_candidate: true,
                ..node.clone()
            })
    }

    /// The length of the reply to `SENTINEL REPLICAS`.
    pub(in crate::server) fn replica_count(&self) -> usize {
        self.replicas.len() + self.candidates().count()
    }

    /// Whether the master is in the cluster `own`, and has been in doubt for `limit`. A standby
    /// that only lacks news of the home goes on naming it.
    pub(in crate::server) fn abstains(&self, own: ClusterId, limit: Option<Duration>) -> bool {
        let doubt = self.master.down_since.filter(|_| self.master.at.cluster == own);
        doubt.zip(limit).is_some_and(|(since, limit)| since.elapsed() >= limit)
    }

    fn observe(
        &mut self,
        mut seen: Directory,
        is_readable: impl Fn(ClusterId) -> bool,
        now: Instant,
    ) -> Vec<Event> {
        // The old home closes its clients before the new one opens. They must not be sent back.
        seen.master = seen.master.take().or(seen.opening.take());
        let mut events = Vec::from_iter(self.observe_master(&seen, now));
        let home = seen.master.map(|master| master.cluster);
        // Clients pick any replica and keep it, so stale standbys never stand in for the home's.
        let mut replicas = seen.replica_ports;
        if !replicas.is_empty() {
            replicas.retain(|node| Some(node.cluster) == home);
        } else {
            let clusters = seen.replicas.chunk_by(|a, b| a.cluster == b.cluster);
            replicas
                .extend(clusters.filter(|nodes| is_readable(nodes[0].cluster)).flatten().cloned());
        }
        let after = host_and_port(&self.master.at);
        for (channel, node) in reconcile(&mut self.replicas, replicas, "+slave", now) {
            let before = format!("slave {} {} @ ", node.address, host_and_port(&node));
            events.push(Event { channel, before, after: after.clone() });
        }
        for (channel, node) in reconcile(&mut self.sentinels, seen.sentinels, "+sentinel", now) {
            let id = sentinel_id(node.cluster, &node.name);
            let before = format!("sentinel {id} {} @ ", host_and_port(&node));
            events.push(Event { channel, before, after: after.clone() });
        }
        events
    }

    fn observe_master(&mut self, seen: &Directory, now: Instant) -> Option<Event> {
        if let Some([old, new]) = follow(&mut self.named, seen) {
            let after = format!("{} {}", host_and_port(&old), host_and_port(&new));
            self.master = Instance::new(new, now);
            self.replicas.clear(); // as in Sentinel, they are announced again
            return Some(Event { channel: CHANNEL, before: String::new(), after });
        }
        let after = host_and_port(&self.master.at);
        if let Some(master) = &seen.master {
            self.master.at.clone_from(master);
        }
        let channel = self.master.set_up(seen.master.is_some(), now)?;
        Some(Event { channel, before: "master ".to_owned(), after })
    }
}

/// Updates a list from the instances that are `up`, which come first. Returns the changes.
fn reconcile(
    listed: &mut Vec<Instance>,
    up: Vec<Endpoint>,
    added: &'static str,
    now: Instant,
) -> Vec<(&'static str, Endpoint)> {
    let mut changes = Vec::new();
    for it in listed.iter_mut() {
        let channel = it.set_up(up.contains(&it.at), now);
        changes.extend(channel.map(|channel| (channel, it.at.clone())));
    }
    listed.retain(|it| it.down_since.is_none_or(|since| now < since + DOWN_LISTED_MAX));
    for node in up {
        if listed.iter().all(|it| it.at != node) {
            // A node is listed once, under its latest address.
            listed.retain(|it| !it.at.is_of(node.cluster, &node.name));
            listed.push(Instance::new(node.clone(), now));
            changes.push((added, node));
        }
    }
    listed.sort_by_key(|it| it.down_since.is_some());
    changes
}

/// The state of a node's Sentinel port.
pub(in crate::server) struct Monitor {
    /// Its channels, which no client can publish to.
    pub(in crate::server) space: Arc<Space>,
    namespaces: ArcSwap<BTreeMap<NamespaceId, Arc<Monitored>>>,
}

impl Default for Monitor {
    fn default() -> Monitor {
        Monitor { space: Arc::new(Space::detached()), namespaces: ArcSwap::default() }
    }
}

impl Monitor {
    /// `None` until this process has known a master of the namespace.
    pub(in crate::server) fn get(&self, namespace: NamespaceId) -> Option<Arc<Monitored>> {
        self.namespaces.load().get(&namespace).cloned()
    }

    /// Looks at every namespace, and publishes what has changed.
    pub(super) fn update(&self, backend: &dyn Backend, map: &ClusterMap, following: Following) {
        let (now, mut all, mut events) = (Instant::now(), BTreeMap::new(), Vec::new());
        for info in map.served_namespaces() {
            let mut seen = backend.directory(map, info);
            seen.sentinels.retain(|node| !node.is_of(map.cluster, backend.node()));
            let known = self.get(info.id).map(Arc::unwrap_or_clone);
            let first = || seen.master.clone().map(|master| Monitored::new(master, now));
            let Some(mut it) = known.or_else(first) else { continue };
            if following.lists_candidates {
                reconcile(&mut it.nodes, seen.nodes.clone(), "+slave", now);
            }
            let changes = it.observe(seen, |id| backend.is_readable(map, info, id), now);
            events.extend(changes.into_iter().map(|event| (info.spec.name.as_str(), event)));
            all.insert(info.id, Arc::new(it));
        }
        self.namespaces.store(Arc::new(all));
        let mut aliases = ALIASES.to_vec();
        aliases.retain(|alias| map.namespace_named(alias).is_none());
        for (namespace, event) in events {
            for name in aliases.iter().copied().chain([namespace]) {
                self.publish(&event, name, namespace);
            }
        }
    }

    /// Sends an event to the users who may use the namespace, and know it under this name.
    fn publish(&self, event: &Event, name: &str, namespace: &str) {
        let receives = |client: &ClientRecord| {
            client.state().account.is_some_and(|account| {
                (name == namespace || home_of(&account.user) == namespace)
                    && account.user.rights().check_namespace(namespace.as_bytes()).is_ok()
            })
        };
        let (channel, text) = (Bytes::from(event.channel), Bytes::from(event.text(name)));
        self.space.deliver_to(MessageKind::Plain, &channel, &text, receives);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A port of the only node of a cluster.
    fn at(cluster: u8, port: u16) -> Endpoint {
        Endpoint {
            cluster: ClusterId(cluster),
            name: "n".into(),
            address: format!("h{cluster}:{port}"),
        }
    }

    fn texts(it: &mut Monitored, seen: &Directory, is_readable: bool, now: Instant) -> Vec<String> {
        let events = it.observe(seen.clone(), |_| is_readable, now);
        events.iter().map(|event| format!("{} {}", event.channel, event.text("m"))).collect()
    }

    #[test]
    fn a_candidate_is_listed_once_as_down_also_while_it_restarts() {
        let now = Instant::now();
        let mut it = Monitored::new(at(1, 1), now);
        it.replicas = vec![Instance::new(at(2, 1), now), Instance::new(at(3, 2), now)];
        for live in [vec![at(1, 1), at(2, 1), at(3, 1)], vec![at(1, 1)]] {
            reconcile(&mut it.nodes, live, "+slave", now);
            let listed = Vec::from_iter(it.candidates().map(|one| (one.at, one.down_since)));
            assert_eq!(listed, [(at(3, 1), Some(now))]);
            assert_eq!(it.replica_count(), 3);
        }
        it.replicas.clear();
        assert_eq!(it.replica_count(), 0);
    }

    #[test]
    fn only_a_home_that_has_long_been_in_doubt_abstains() {
        let (now, home, at_once) = (Instant::now(), ClusterId(1), Some(Duration::ZERO));
        let mut it = Monitored::new(at(1, 1), now);
        assert!(!it.abstains(home, at_once));
        texts(&mut it, &Directory::default(), true, now);
        assert!(it.abstains(home, at_once) && !it.abstains(ClusterId(2), at_once));
        assert!(!it.abstains(home, None) && !it.abstains(home, Some(Duration::MAX)));
    }

    #[test]
    fn a_standby_reports_the_loss_of_the_home_its_return_and_a_takeover() {
        let alone = Directory {
            replicas: vec![at(2, 1)],
            nodes: vec![at(2, 1)],
            replica_ports: vec![at(2, 2)],
            ..Directory::default()
        };
        let healthy = Directory {
            master: Some(at(1, 1)),
            nodes: vec![at(2, 1), at(1, 1)],
            replica_ports: vec![at(2, 2), at(1, 2)],
            sentinels: vec![at(1, 3)],
            ..alone.clone()
        };
        let now = Instant::now();
        let mut it = Monitored::new(at(1, 1), now);
        let replica = "slave h1:2 h1 2 @ m h1 1";
        let sentinel = format!("sentinel {} h1 3 @ m h1 1", sentinel_id(ClusterId(1), "n"));
        let all = |channel: &str| {
            ["master m h1 1", replica, sentinel.as_str()].map(|it| format!("{channel} {it}"))
        };
        assert_eq!(
            texts(&mut it, &healthy, true, now),
            [format!("+slave {replica}"), format!("+sentinel {sentinel}")]
        );
        assert!(texts(&mut it, &healthy, true, now).is_empty());
        assert_eq!(texts(&mut it, &alone, false, now), all("+sdown"));
        assert_eq!((&it.master.at, it.master.down_since), (&at(1, 1), Some(now)));
        assert_eq!(texts(&mut it, &healthy, true, now), all("-sdown"));
        assert_eq!(texts(&mut it, &alone, false, now), all("+sdown"));
        assert!(texts(&mut it, &alone, true, now).is_empty());
        let plain = Directory { replica_ports: Vec::new(), ..alone.clone() };
        assert!(texts(&mut it, &plain, false, now).is_empty());
        assert_eq!(texts(&mut it, &plain, true, now), ["+slave slave h2:1 h2 1 @ m h1 1"]);

        let opening = Directory { opening: Some(at(2, 1)), ..alone };
        assert_eq!(
            texts(&mut it, &opening, true, now + DOWN_LISTED_MAX),
            ["+switch-master m h1 1 h2 1", "+slave slave h2:2 h2 2 @ m h2 1"]
        );
        assert!(it.sentinels.is_empty() && it.master.down_since.is_none());
    }
}
