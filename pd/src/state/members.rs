//! Cluster membership: registration, heartbeats and removal of nodes and syncers.
//!
//! Time during which PD itself did not listen does not count as a member's silence.

use super::durable::{Durable, NodeRecord, SyncerRecord};
use super::speakers::taken;
use super::{Done, NODES_MAX, Refusal, SYNCERS_MAX, State, refuse};
use flotilla_topology::api::{LinkStatus, NodeInfo, PeerView, ReplicaStatus, SyncerInfo};
use flotilla_topology::ids::{GroupId, Role};
use flotilla_topology::runway::Growth;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The longest accepted `host:port`. A DNS name has at most 253 characters.
const ADDRESS_BYTES_MAX: usize = 260;

/// The most datacenters for which a node may advertise separate addresses.
const ADVERTISE_MAX: usize = 64;

/// Links that a syncer may report: every group to every other cluster of a large installation.
const LINKS_MAX: usize = 16_384;

/// The most peer views that a syncer may report: each of 255 clusters about all others.
const VIEWS_MAX: usize = 65_536;

impl State {
    /// The command that removes a member, in backticks. The members on one host often share a name.
    pub(super) fn how_to_remove(&self, role: Role, name: &str) -> String {
        let is_ambiguous = (role != Role::Node && self.durable.nodes.contains_key(name))
            || (role != Role::Syncer && self.durable.syncers.contains_key(name));
        match is_ambiguous {
            true => format!("`flotilla member remove {name} --role {}`", role.as_str()),
            false => format!("`flotilla member remove {name}`"),
        }
    }

    pub(super) fn register_node(
        &mut self,
        process: u64,
        node: NodeInfo,
        directory: u64,
    ) -> Result<Done, Refusal> {
        check_node(&node)?;
        self.check_datacenter("node", &node.name, &node.datacenter)?;
        let durable = &*self.durable;
        let is_wiped = durable.nodes.get(&node.name).is_some_and(|it| it.directory != directory);
        if is_wiped && let Some(answer) = self.refuse_wiped(process, &node.name) {
            return answer;
        }
        match durable.nodes.get(&node.name) {
            Some(known)
                if known.info.datacenter != node.datacenter && carries(durable, &node.name) > 0 =>
            {
                refuse!(
                    "node `{}` hosts {} replicas placed in datacenter `{}` but now reports `{}`: \
                     restore its `datacenter` setting, or start it with an empty directory under a \
                     new name",
                    node.name,
                    carries(durable, &node.name),
                    known.info.datacenter,
                    node.datacenter
                )
            }
            Some(known) if self.is_anothers(process, &node, known) => {
                if self.live.unheard.contains(&node.name) {
                    return Ok(Done::NotYet); // it counts as alive since PD began, and may be gone
                }
                let reason = format!(
                    "node `{}` is alive at {}: stop that one first. Two processes with copies of \
                     one data directory could vote twice; if the other has just exited, start this \
                     one again in a few seconds",
                    node.name, known.info.addresses.rpc
                );
                return taken(process, true, reason);
            }
            Some(_) => {}
            None => {
                let twin = durable.nodes.iter().find(|(_, known)| known.directory == directory);
                if let Some((twin, _)) = twin {
                    refuse!(
                        "this data directory belongs to node `{twin}`: set the name back to \
                         `{twin}`, or start `{}` with an empty directory",
                        node.name
                    );
                }
                if durable.nodes.len() >= NODES_MAX {
                    refuse!(
                        "a cluster can have at most {NODES_MAX} nodes: remove lost ones first \
                         (`flotilla member remove NAME`)"
                    );
                }
            }
        }
        let name = node.name.clone();
        let witnessed = durable.nodes.get(&name).and_then(|known| known.witnessed);
        let witnessed = witnessed.filter(|_| !is_wiped);
        if is_wiped {
            self.accept_wiped(&name);
        }
        // A node with a full disk may register and exit before its first heartbeat.
        let disk_full = !is_wiped && self.durable.nodes.get(&name).is_some_and(|it| it.disk_full);
        let info = NodeInfo { alive: false, ..node };
        let record = NodeRecord { info, directory, witnessed, disk_full };
        if self.durable.nodes.get(&name) != Some(&record) {
            self.durable_mut().nodes.insert(name.clone(), record);
        }
        let live = self.live.hear_node(&name);
        live.speaker.registers(process);
        if process != 0 {
            // What the previous process ran says nothing about this one.
            live.replicas = Arc::default();
        }
        Ok(Done::Registered)
    }

    /// Whether another live process owns this node name. A new process at the registered address is
    /// a restart, since two processes cannot listen there.
    fn is_anothers(&self, process: u64, node: &NodeInfo, known: &NodeRecord) -> bool {
        let was = self.live.nodes.get(&node.name).is_some_and(|it| it.speaker.was(process));
        self.live.shown.nodes.contains(&node.name)
            && (was || known.info.addresses.rpc != node.addresses.rpc)
    }

    fn check_datacenter(&self, what: &str, name: &str, datacenter: &str) -> Result<(), Refusal> {
        let known = &self.settings.datacenters;
        if !known.is_empty() && !known.iter().any(|dc| dc == datacenter) {
            refuse!(
                "{what} `{name}` reports datacenter `{datacenter}`, but the topology file lists \
                 these for cluster `{}`: {}. Correct one of the two",
                self.settings.name,
                known.join(", ")
            );
        }
        Ok(())
    }

    pub(super) fn node_heartbeat(
        &mut self,
        name: &str,
        replicas: Vec<ReplicaStatus>,
    ) -> Result<Done, Refusal> {
        if !self.durable.nodes.contains_key(name) {
            refuse!("node `{name}` is not registered: register first");
        }
        let durable = Arc::clone(&self.durable);
        // Replicas of a dropped namespace keep running briefly, but ids that were never allocated
        // can only come from another store.
        let foreign = replicas
            .iter()
            .find(|r| {
                r.group.0 >= durable.counters.group || r.replica.0 >= durable.counters.replica
            })
            .cloned();
        let ours: Vec<_> =
            replicas.into_iter().filter(|replica| carries_it(&durable, name, replica)).collect();
        for replica in ours.iter().filter(|replica| replica.leads) {
            self.live.hear_leader(replica.group, name, replica.term);
        }
        let node = self.live.hear_node(name);
        node.foreign = foreign;
        node.replicas = Arc::new(ours);
        Ok(Done::Plain)
    }

    pub(super) fn remove_node(&mut self, name: &str) -> Result<Done, Refusal> {
        if !self.durable.nodes.contains_key(name) {
            return Ok(Done::Plain);
        }
        let carried = carries(&self.durable, name);
        if self.live.shown.nodes.contains(name) {
            let drain = format!("empty it with `flotilla member drain {name}`, and ");
            let drain = if carried > 0 { drain.as_str() } else { "" };
            refuse!("node `{name}` is alive: {drain}stop it first");
        }
        if carried > 0 {
            refuse!(
                "node `{name}` hosts {carried} replicas: replace them first with \
                 `flotilla member replace {name}`"
            );
        }
        let votes = self.former_on(name);
        if votes > 0 {
            refuse!(
                "{votes} replicas of node `{name}` are still voters: their replacements are \
                 catching up, and `flotilla status` shows when they are done"
            );
        }
        self.durable_mut().nodes.remove(name);
        self.forget_rules();
        self.live.nodes.remove(name);
        self.live.storage.remove(name);
        Ok(Done::Plain)
    }

    pub(super) fn register_syncer(
        &mut self,
        process: u64,
        syncer: SyncerInfo,
    ) -> Result<Done, Refusal> {
        check_name("syncer", &syncer.name)?;
        check_name("datacenter", &syncer.datacenter)?;
        for (what, address) in
            [("rpc", &syncer.rpc), ("link", &syncer.link), ("http", &syncer.http)]
        {
            check_address(&syncer.name, what, address)?;
        }
        self.check_datacenter("syncer", &syncer.name, &syncer.datacenter)?;
        let known = self.durable.syncers.get(&syncer.name);
        if known.is_none() && self.durable.syncers.len() >= SYNCERS_MAX {
            refuse!(
                "a cluster can have at most {SYNCERS_MAX} syncers: remove lost ones first \
                 (`flotilla member remove NAME`)"
            );
        }
        let was = self.live.syncers.get(&syncer.name).is_some_and(|live| live.speaker.was(process));
        if let Some(known) = known.filter(|known| was || known.info.rpc != syncer.rpc)
            && self.live.shown.syncers.contains(&syncer.name)
        {
            refuse!(
                "syncer `{}` is alive at {}: stop that one first, or give this one a different \
                 name",
                syncer.name,
                known.info.rpc
            );
        }
        let name = syncer.name.clone();
        let durable = self.durable_mut();
        let life = durable.counters.syncer_life;
        durable.counters.syncer_life += 1;
        let record = SyncerRecord { info: SyncerInfo { alive: false, ..syncer }, life };
        durable.syncers.insert(name.clone(), record);
        let live = self.live.hear_syncer(&name);
        live.speaker.registers(process);
        live.links = Arc::default();
        live.barred_until_ms = 0;
        Ok(Done::Registered)
    }

    pub(super) fn syncer_heartbeat(
        &mut self,
        name: &str,
        links: Option<Vec<LinkStatus>>,
        views: Vec<PeerView>,
    ) -> Result<Done, Refusal> {
        if !self.durable.syncers.contains_key(name) {
            refuse!("syncer `{name}` is not registered: register first");
        }
        let now_ms = self.live.now_ms;
        let Some(links) = links else {
            self.live.hear_syncer(name);
            return Ok(Done::Plain);
        };
        if links.len() > LINKS_MAX {
            refuse!("{} links in a heartbeat: the limit is {LINKS_MAX}", links.len());
        }
        let count: usize = views.iter().map(|view| view.of.len() + 1).sum();
        if count > VIEWS_MAX {
            refuse!("{count} views in a heartbeat: the limit is {VIEWS_MAX}");
        }
        let ends = self.log_ends();
        let syncer = self.live.hear_syncer(name);
        let before: BTreeMap<_, &Growth> =
            syncer.links.iter().map(|(link, growth)| ((link.group, link.peer), growth)).collect();
        let reports = links.into_iter().map(|link| {
            let known = before.get(&(link.group, link.peer));
            let mut growth = known.map_or_else(Growth::default, |growth| (*growth).clone());
            growth.tell(now_ms, backlog_bytes(&link, ends.get(&link.group).copied()));
            (link, growth)
        });
        syncer.links = Arc::new(reports.collect());
        syncer.views = Arc::new(views);
        Ok(Done::Plain)
    }

    /// The highest log index that any replica of a group is known to have applied.
    fn log_ends(&self) -> BTreeMap<GroupId, u64> {
        let mut ends = BTreeMap::new();
        for replica in self.live.nodes.values().flat_map(|node| node.replicas.iter()) {
            let end = ends.entry(replica.group).or_default();
            *end = replica.applied.index.max(*end);
        }
        ends
    }

    pub(super) fn remove_syncer(&mut self, name: &str) -> Result<Done, Refusal> {
        if !self.durable.syncers.contains_key(name) {
            return Ok(Done::Plain);
        }
        if self.live.shown.syncers.contains(name) {
            refuse!("syncer `{name}` is alive: stop it first");
        }
        self.durable_mut().syncers.remove(name);
        self.live.syncers.remove(name);
        Ok(Done::Plain)
    }
}

/// A link's backlog: the syncer's figure, or an estimate from the log end that the nodes report if
/// that is larger. A syncer reads only as much log as fits in its memory.
fn backlog_bytes(link: &LinkStatus, log_end: Option<u64>) -> u64 {
    let behind = log_end.unwrap_or(0).saturating_sub(link.cursor.index);
    let guessed = behind as f64 * link.entry_bytes.max(0.0);
    link.backlog_bytes.max(guessed as u64)
}

/// How many replicas the map places on a node.
fn carries(durable: &Durable, node: &str) -> usize {
    let placed = |group: &&super::durable::GroupRecord| {
        group.replicas.iter().any(|replica| replica.node == node)
    };
    durable.groups.values().filter(placed).count()
}

fn carries_it(durable: &Durable, node: &str, status: &ReplicaStatus) -> bool {
    durable.groups.get(&status.group).is_some_and(|group| {
        let mut all = group.replicas.iter().chain(&group.former);
        all.any(|replica| replica.id == status.replica && replica.node == node)
    })
}

fn check_node(node: &NodeInfo) -> Result<(), Refusal> {
    check_name("node", &node.name)?;
    check_name("datacenter", &node.datacenter)?;
    if node.advertise.len() > ADVERTISE_MAX {
        refuse!("node `{}` has addresses for more than {ADVERTISE_MAX} datacenters", node.name);
    }
    for from in node.advertise.keys() {
        check_name("datacenter", from)?;
    }
    for addresses in std::iter::once(&node.addresses).chain(node.advertise.values()) {
        for (what, address) in [
            ("resp", &addresses.resp),
            ("cluster_resp", &addresses.cluster_resp),
            ("rpc", &addresses.rpc),
            ("http", &addresses.http),
        ] {
            check_address(&node.name, what, address)?;
        }
    }
    Ok(())
}

pub(super) fn check_address(name: &str, what: &str, address: &str) -> Result<(), Refusal> {
    let port = address.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
    if address.len() > ADDRESS_BYTES_MAX || !matches!(port, Some(Ok(_))) {
        refuse!("`{name}` registers `{what}` address `{address:.300}`, which is not host:port");
    }
    Ok(())
}

/// Names of members and namespaces: 1 to 64 characters that need no quoting anywhere.
pub(super) fn check_name(what: &str, name: &str) -> Result<(), Refusal> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if name.is_empty() || name.len() > 64 || !name.chars().all(plain) {
        let name = name.escape_debug().to_string();
        refuse!("{what} name `{name:.80}` must be 1 to 64 characters of a-z A-Z 0-9 . _ -");
    }
    Ok(())
}
