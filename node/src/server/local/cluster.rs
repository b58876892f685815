//! CLUSTER: presents the partition map of the session's namespace in Redis Cluster terms.
//!
//! A group is a shard: its leader is the master and its other replicas are the slaves. Each address
//! has one role (see `shards`). NODES can name only one master per replica, SLOTS and SHARDS all.

use super::super::backend::{Backend, ClientPort};
use super::super::session::Session;
use super::super::shards::{Shards, leader_name};
use super::{error_about, needs_cluster_port};
use bytes::Bytes;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, GroupInfo, NodeInfo};
use flotilla_topology::slot::{SLOT_COUNT, Slot};
use std::fmt::Write;

pub(super) fn cluster(session: &mut Session, name: &str, args: &[Bytes]) -> Reply {
    if let Err(reply) = needs_cluster_port(session).and(session.check_routing(&session.namespace)) {
        return reply;
    }
    match name {
        "keyslot" => return Reply::Int(i64::from(Slot::of(&args[2]).0)),
        "links" => return Reply::Array(vec![]),
        _ => {}
    }
    let reply = with_view(session, |view| match name {
        "slots" => view.slots(),
        "shards" => view.shards(),
        "nodes" => Reply::Verbatim(Bytes::from(view.nodes())),
        "info" => Reply::Verbatim(Bytes::from(view.info())),
        "myid" => Reply::bulk(view.myself().map_or_else(|| node_id(view.me), |me| me.id())),
        "myshardid" => {
            let master = view.myself().and_then(|me| view.master_of(me)).unwrap_or(view.me);
            Reply::bulk(node_id(&format!("{master}/shard")))
        }
        "replicas" | "slaves" => view.about(&args[2], |master| view.replicas(master)),
        // PD alone decides that a node is dead, which is one report.
        "count-failure-reports" => view.about(&args[2], |one| Reply::Int((!one.node.alive).into())),
        _ => unreachable!("cluster|{name} is answered elsewhere"),
    });
    match reply {
        Some(reply) => reply,
        None if name == "myid" => Reply::bulk(node_id(session.shared.backend.node())),
        None => session.no_namespace(&session.namespace),
    }
}

/// `None` on the plain port, and while the namespace is unknown.
fn with_view<T>(session: &Session, read: impl FnOnce(&View<'_>) -> T) -> Option<T> {
    let backend = &*session.shared.backend;
    let map = backend.map().filter(|_| session.client_port == ClientPort::Cluster)?;
    let map = session.map_of_home(&map).map_or(map, std::sync::Arc::new);
    let shards = Shards::of(&map, backend.namespace(&session.namespace)?);
    let port = u16::try_from(split_address(&session.record.local).1).ok();
    let at_replica_port = port.is_some() && port == backend.replica_port(backend.node());
    Some(read(&View { map: &map, shards, backend, me: backend.node(), at_replica_port }))
}

/// The master that a connection's port replicates.
pub(super) struct Master {
    pub(super) host: String,
    pub(super) port: i64,
    pub(super) alive: bool,
}

/// `None` if the connection's cluster port is a master itself.
pub(super) fn master_of(session: &Session) -> Option<Master> {
    if session.shared.backend.cluster_port_has_all_keys() {
        return None;
    }
    with_view(session, |view| {
        let node = view.map.node(view.master_of(view.myself()?)?)?;
        let (host, port) = view.address(Endpoint { node, replica_port: None });
        Some(Master { host: host.to_owned(), port, alive: node.alive })
    })?
}

/// Whether the first master answers this command for the whole namespace, and the others for
/// nothing. redis-py sends KEYS and DBSIZE to the first master of CLUSTER SLOTS only, unless it is
/// told to ask all. This way it gets each key once in both cases.
pub(in crate::server) fn is_for_first_master(session: &Session, command: &Command) -> bool {
    session.client_port == ClientPort::Cluster
        && matches!(command.spec.id, Id::Keys | Id::DbSize)
        && !session.shared.backend.cluster_port_has_all_keys()
        && {
            let library = session.record.state().lib_name;
            library.starts_with(b"redis-py") || library.starts_with(b"valkey-py")
        }
}

/// Whether the connection's port is the first master, or one of its replicas.
pub(in crate::server) fn is_first_master(session: &Session) -> bool {
    let is_first = |view: &View<'_>| {
        let master = view.myself().and_then(|me| view.master_of(me)).unwrap_or(view.me);
        view.shards.first_master() == Some(master)
    };
    with_view(session, is_first).unwrap_or(true)
}

/// A node's id as Redis Cluster shows it: 40 hex digits that depend on its name only.
pub fn node_id(name: &str) -> String {
    // FNV-1a over the name, with a different start for each part: it only has to differ.
    let part = |start: u64| {
        name.bytes().fold(0xCBF2_9CE4_8422_2325 ^ start, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01B3)
        })
    };
    let id = format!("{:016x}{:016x}{:016x}", part(0), part(0x9E37), part(0x79B9));
    id[..40].to_owned()
}

/// The address for a MOVED: the cluster port of the group's leader according to the map, as seen
/// from `datacenter`.
pub fn leader_address<'m>(
    map: &'m ClusterMap,
    group: &GroupInfo,
    datacenter: &str,
) -> Option<&'m str> {
    let leader = leader_name(group);
    let node = map.node(leader)?;
    Some(&node.addresses_from(datacenter).cluster_resp)
}

/// Host and port of `host:port`, where the host may be `[v6]`.
pub(in crate::server) fn split_address(address: &str) -> (&str, i64) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    (host, port.parse().unwrap_or(0))
}

/// One Redis server as clients see it: a node's cluster port, or its replica port.
#[derive(Clone, Copy)]
struct Endpoint<'m> {
    node: &'m NodeInfo,
    replica_port: Option<u16>,
}

impl Endpoint<'_> {
    fn id(self) -> String {
        match self.replica_port {
            None => node_id(&self.node.name),
            Some(_) => node_id(&format!("{}/replica", self.node.name)),
        }
    }
}

/// The map as one connection sees it.
struct View<'m> {
    map: &'m ClusterMap,
    shards: Shards<'m>,
    backend: &'m dyn Backend,
    me: &'m str,
    at_replica_port: bool,
}

impl<'m> View<'m> {
    fn address(&self, endpoint: Endpoint<'m>) -> (&'m str, i64) {
        let addresses = endpoint.node.addresses_from(self.backend.datacenter());
        let (host, port) = split_address(&addresses.cluster_resp);
        (host, endpoint.replica_port.map_or(port, i64::from))
    }

    /// Where clients reach a node as a replica, if they can.
    fn as_replica(&self, node: &'m NodeInfo) -> Option<Endpoint<'m>> {
        self.shards.followed_by(&node.name)?;
        let has_one_role = !self.backend.cluster_port_has_all_keys();
        let replica_port = match has_one_role && self.shards.is_master(&node.name) {
            true => Some(self.backend.replica_port(&node.name)?),
            false => None,
        };
        Some(Endpoint { node, replica_port })
    }

    /// All cluster ports, then the replica ports that are in use.
    fn endpoints(&self) -> impl Iterator<Item = Endpoint<'m>> {
        let nodes = self.map.nodes.iter();
        let replicas = nodes.clone().filter_map(|node| self.as_replica(node));
        let cluster_ports = nodes.map(|node| Endpoint { node, replica_port: None });
        cluster_ports.chain(replicas.filter(|endpoint| endpoint.replica_port.is_some()))
    }

    fn myself(&self) -> Option<Endpoint<'m>> {
        let node = self.map.node(self.me)?;
        let replica = self.as_replica(node).filter(|_| self.at_replica_port);
        replica.or(Some(Endpoint { node, replica_port: None }))
    }

    fn master_of(&self, endpoint: Endpoint<'m>) -> Option<&'m str> {
        let name = &endpoint.node.name;
        let is_replica = endpoint.replica_port.is_some() || !self.shards.is_master(name);
        self.shards.followed_by(name).filter(|_| is_replica)
    }

    /// The master of a group, then its replicas.
    fn members(&self, group: &GroupInfo) -> Vec<Endpoint<'m>> {
        let leader = leader_name(group);
        let master = self.map.node(leader).map(|node| Endpoint { node, replica_port: None });
        let followers = group.replicas.iter().filter(|replica| replica.node != leader);
        let replicas =
            followers.filter_map(|replica| self.as_replica(self.map.node(&replica.node)?));
        master.into_iter().chain(replicas).collect()
    }

    fn slots(&self) -> Reply {
        let row = |group: &GroupInfo| {
            let mut row = vec![
                Reply::Int(i64::from(group.slots.first.0)),
                Reply::Int(i64::from(group.slots.last.0)),
            ];
            // Clients would keep trying a dead replica. A master is always named.
            let members = self.members(group).into_iter().enumerate();
            let listed = members.filter(|(index, member)| *index == 0 || member.node.alive);
            row.extend(listed.map(|(_, member)| {
                let (host, port) = self.address(member);
                Reply::Array(vec![
                    Reply::bulk(host.to_owned()),
                    Reply::Int(port),
                    Reply::bulk(member.id()),
                    Reply::Map(vec![]),
                ])
            }));
            Reply::Array(row)
        };
        let (mut groups, first) = (self.shards.groups.clone(), self.shards.first_master());
        if !self.backend.cluster_port_has_all_keys() {
            groups.sort_by_key(|group| Some(leader_name(group)) != first);
        }
        Reply::Array(groups.into_iter().map(row).collect())
    }

    fn shards(&self) -> Reply {
        let shard = |group: &GroupInfo| {
            let range = [group.slots.first, group.slots.last];
            let range = range.map(|slot| Reply::Int(i64::from(slot.0))).to_vec();
            let members = self.members(group).into_iter().enumerate();
            let nodes = members.map(|(index, one)| self.shard_node(one, index == 0)).collect();
            Reply::Map(vec![
                (Reply::bulk("slots"), Reply::Array(range)),
                (Reply::bulk("nodes"), Reply::Array(nodes)),
            ])
        };
        Reply::Array(self.shards.groups.iter().copied().map(shard).collect())
    }

    fn shard_node(&self, endpoint: Endpoint<'m>, leads: bool) -> Reply {
        let (host, port) = self.address(endpoint);
        let fields = [
            ("id", Reply::bulk(endpoint.id())),
            ("port", Reply::Int(port)),
            ("ip", Reply::bulk(host.to_owned())),
            ("endpoint", Reply::bulk(host.to_owned())),
            ("role", Reply::bulk(if leads { "master" } else { "replica" })),
            ("replication-offset", Reply::Int(0)),
            ("health", Reply::bulk(if endpoint.node.alive { "online" } else { "fail" })),
        ];
        Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
    }

    fn nodes(&self) -> String {
        self.endpoints().map(|endpoint| self.line(endpoint) + "\n").collect()
    }

    /// One line of NODES.
    fn line(&self, endpoint: Endpoint<'m>) -> String {
        let (node, id, master) = (endpoint.node, endpoint.id(), self.master_of(endpoint));
        let mut flags = Vec::new();
        flags.extend(self.myself().is_some_and(|me| me.id() == id).then_some("myself"));
        flags.push(if master.is_some() { "slave" } else { "master" });
        flags.extend((!node.alive && node.name != self.me).then_some("fail"));
        let (host, port) = self.address(endpoint);
        let bus = split_address(&node.addresses_from(self.backend.datacenter()).rpc).1;
        let mut line = format!(
            "{id} {host}:{port}@{bus} {} {} 0 0 {} {}",
            flags.join(","),
            master.map_or("-".to_owned(), node_id),
            self.map.epoch.0,
            if node.alive { "connected" } else { "disconnected" },
        );
        for group in self.shards.led_by(&node.name).into_iter().filter(|_| master.is_none()) {
            line.push(' ');
            line.push_str(&slot_text(group));
        }
        line
    }

    /// Answers about the endpoint with this id.
    fn about(&self, id: &[u8], answer: impl FnOnce(Endpoint<'m>) -> Reply) -> Reply {
        let endpoint = self.endpoints().find(|endpoint| endpoint.id().as_bytes() == id);
        endpoint.map_or_else(|| error_about("ERR Unknown node ", id, ""), answer)
    }

    fn replicas(&self, master: Endpoint<'m>) -> Reply {
        if self.master_of(master).is_some() {
            return Reply::error("ERR The specified node is not a master");
        }
        let replicas =
            self.endpoints().filter(|one| self.master_of(*one) == Some(&master.node.name));
        Reply::bulks(replicas.map(|replica| self.line(replica)))
    }

    fn info(&self) -> String {
        let groups = &self.shards.groups;
        let count = |group: &&GroupInfo| u32::from(group.slots.last.0 - group.slots.first.0) + 1;
        let assigned: u32 = groups.iter().map(count).sum();
        let led = groups.iter().filter(|group| {
            self.map.node(leader_name(group)).is_some_and(|node| node.alive || node.name == self.me)
        });
        let served: u32 = led.map(count).sum();
        let mut leaders: Vec<&str> = groups.iter().map(|group| leader_name(group)).collect();
        leaders.sort_unstable();
        leaders.dedup();
        let state = if served == u32::from(SLOT_COUNT) { "ok" } else { "fail" };
        let fields = [
            ("cluster_enabled", 1),
            ("cluster_slots_assigned", u64::from(assigned)),
            ("cluster_slots_ok", u64::from(served)),
            ("cluster_slots_pfail", 0),
            ("cluster_slots_fail", u64::from(assigned - served)),
            ("cluster_known_nodes", self.endpoints().count() as u64),
            ("cluster_size", leaders.len() as u64),
            ("cluster_current_epoch", self.map.epoch.0),
            ("cluster_my_epoch", self.map.epoch.0),
            ("cluster_stats_messages_sent", 0),
            ("cluster_stats_messages_received", 0),
            ("total_cluster_links_buffer_limit_exceeded", 0),
        ];
        let mut out = format!("cluster_state:{state}\r\n");
        for (name, value) in fields {
            let _ = write!(out, "{name}:{value}\r\n");
        }
        out
    }
}

fn slot_text(group: &GroupInfo) -> String {
    let (first, last) = (group.slots.first.0, group.slots.last.0);
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::tests::Fake;
    use flotilla_topology::ids::NamespaceId;

    fn view<'m>(map: &'m ClusterMap, backend: &'m Fake) -> View<'m> {
        let shards = Shards::of(map, NamespaceId(1));
        View { map, shards, backend, me: "n1", at_replica_port: false }
    }

    #[test]
    fn dead_replicas_are_not_offered_for_reads() {
        let (mut map, backend) = (crate::server::tests::map(), Fake::new());
        let dead = map.nodes.iter_mut().find(|node| node.name == "n2").unwrap();
        dead.alive = false;
        let view = view(&map, &backend);
        let Reply::Array(rows) = view.slots() else { panic!("no rows") };
        let ports = |row: &Reply| {
            let Reply::Array(fields) = row else { panic!("{row:?}") };
            let port = |node: &Reply| match node {
                Reply::Array(fields) => fields[1].clone(),
                other => panic!("{other:?}"),
            };
            fields[2..].iter().map(port).collect::<Vec<_>>()
        };
        // The dead node stays the master of the second group until another node is elected.
        assert_eq!(ports(&rows[0]), [Reply::Int(7001)]);
        assert_eq!(ports(&rows[1]), [Reply::Int(7011), Reply::Int(7021)]);
        let Reply::Array(shards) = view.shards() else { panic!("no shards") };
        assert!(format!("{:?}", shards[1]).contains("fail"), "{shards:?}");
        let reports =
            |name| view.about(node_id(name).as_bytes(), |one| Reply::Bool(one.node.alive));
        assert_eq!([reports("n1"), reports("n2")], [Reply::Bool(true), Reply::Bool(false)]);
    }

    #[test]
    fn ids_and_addresses() {
        assert_eq!(node_id("n1").len(), 40);
        assert!(node_id("n1").bytes().all(|byte| byte.is_ascii_hexdigit()));
        assert_ne!(node_id("n1"), node_id("n2"));
        assert_eq!(split_address("host:7000"), ("host", 7000));
        assert_eq!(split_address("[::1]:7000"), ("::1", 7000));
        assert_eq!(split_address("nonsense"), ("nonsense", 0));
    }
}
