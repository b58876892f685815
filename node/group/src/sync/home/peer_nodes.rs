//! What a cluster knows about where clients reach its peers. Syncers learn it with the peers' homes,
//! and nodes ask them for it (RPC kind 150, without a payload).
//!
//! Ports other than the plain one are listed among a node's addresses by datacenter, under reserved
//! labels. Every release stores and forwards those, and looks up only its own datacenter.

use crate::messages::sync::{TEXT_BYTES_MAX, VECTOR_MAX};
use crate::sync::home::Statement;
use flotilla_base::codec::{ListItem, wire};
use flotilla_topology::api::{NodeAddresses, NodeInfo};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::lenient::split_address;
use std::net::IpAddr;

/// The most nodes, datacenters or namespaces in one list: more than a cluster can have.
const ITEMS_MAX: usize = 1 << 16;

/// Labels the cluster port. A datacenter follows if the address is only for that one.
const CLUSTER_PORT: &str = "cluster/";

/// An optional port on the host of a node's plain port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExtraPort {
    /// `sentinel_port`.
    Sentinel,
    /// `sentinel_replica_port`.
    SentinelReplica,
}

impl ExtraPort {
    /// Its key in [`NodeInfo::advertise`]. PD accepts only what could be a datacenter's name.
    fn label(self) -> &'static str {
        match self {
            ExtraPort::Sentinel => ".sentinel_port",
            ExtraPort::SentinelReplica => ".sentinel_replica_port",
        }
    }

    /// Adds the port to a node's registration.
    pub fn register(self, port: u16, info: &mut NodeInfo) {
        let resp = format!("{}:{port}", split_address(&info.addresses.resp).0);
        let addresses = NodeAddresses { resp, ..info.addresses.clone() };
        info.advertise.insert(self.label().to_owned(), addresses);
    }
}

/// A node whose plain port is open.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientNode {
    /// Its name in its cluster.
    pub name: String,
    /// Its plain port, as `host:port`.
    pub address: String,
    /// The datacenters that reach it under another address, each with that address, and its
    /// other ports.
    pub advertised: Vec<(String, String)>,
    /// The namespaces with a home whose first group it leads.
    pub leads: Vec<String>,
}

impl ClientNode {
    /// A node that has one address, and leads nothing.
    pub fn new(name: &str, address: &str) -> ClientNode {
        let (name, address) = (name.to_owned(), address.to_owned());
        ClientNode { name, address, advertised: Vec::new(), leads: Vec::new() }
    }

    /// `None` for a node without a plain port. A wildcard host is replaced with that of the RPC port.
    pub fn of(info: &NodeInfo) -> Option<ClientNode> {
        let dialable = |resp: &str, rpc: &str| match split_address(resp) {
            (host, port) if is_wildcard(host) && !rpc.is_empty() => {
                format!("{}:{port}", split_address(rpc).0)
            }
            _ => resp.to_owned(),
        };
        let is_closed = |address: &str| matches!(split_address(address).1, "" | "0");
        if is_closed(&info.addresses.resp) {
            return None;
        }
        let address = dialable(&info.addresses.resp, &info.addresses.rpc);
        let others =
            info.advertise.iter().map(|(to, it)| (to.clone(), dialable(&it.resp, &it.rpc)));
        let mut advertised: Vec<_> = others.filter(|(_, other)| *other != address).collect();
        if !is_closed(&info.addresses.cluster_resp) {
            let usual = dialable(&info.addresses.cluster_resp, &info.addresses.rpc);
            let others = info.advertise.iter().map(|(to, it)| {
                (format!("{CLUSTER_PORT}{to}"), dialable(&it.cluster_resp, &it.rpc))
            });
            advertised.extend(others.filter(|(_, other)| *other != usual));
            advertised.push((CLUSTER_PORT.to_owned(), usual));
        }
        Some(ClientNode { advertised, ..ClientNode::new(&info.name, &address) })
    }

    /// The address for clients in a datacenter.
    pub fn address_from(&self, datacenter: &str) -> &str {
        self.labelled(datacenter).unwrap_or(&self.address)
    }

    /// The address of an optional port for clients in a datacenter, if the node has it.
    pub fn extra_address_from(&self, port: ExtraPort, datacenter: &str) -> Option<String> {
        let port = split_address(self.labelled(port.label())?).1;
        Some(format!("{}:{port}", split_address(self.address_from(datacenter)).0))
    }

    /// The same for the cluster port. A syncer of release 0.3.0 does not report it.
    pub fn cluster_address_from(&self, datacenter: &str) -> Option<&str> {
        self.labelled(&format!("{CLUSTER_PORT}{datacenter}")).or(self.labelled(CLUSTER_PORT))
    }

    fn labelled(&self, label: &str) -> Option<&str> {
        self.advertised.iter().find(|(to, _)| to == label).map(|(_, address)| address.as_str())
    }
}

/// Whether a host stands for all interfaces.
pub fn is_wildcard(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

/// What a peer has said lately.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerReport {
    /// The peer.
    pub peer: ClusterId,
    /// The assignments in its map, by namespace.
    pub homes: Vec<(String, Statement)>,
    /// Its live nodes.
    pub nodes: Vec<ClientNode>,
}

impl PeerReport {
    /// A report with these fields.
    pub fn new(peer: ClusterId, homes: Vec<(String, Statement)>, nodes: Vec<ClientNode>) -> Self {
        PeerReport { peer, homes, nodes }
    }
}

wire! { struct ClientNode {
    name: text(TEXT_BYTES_MAX),
    address: text(TEXT_BYTES_MAX),
    advertised: list(ITEMS_MAX, 1, tuple(
        datacenter: text(TEXT_BYTES_MAX),
        address: text(TEXT_BYTES_MAX),
    )),
    leads: list(ITEMS_MAX, 1, text(TEXT_BYTES_MAX)),
}}

impl ListItem for ClientNode {
    const COUNT_MAX: usize = ITEMS_MAX;
    const BYTES_MIN: usize = 1;
}

wire! { struct PeerReport {
    peer,
    homes: list(ITEMS_MAX, 1, tuple(namespace: text(TEXT_BYTES_MAX), statement: Statement)),
    nodes,
}}

impl ListItem for PeerReport {
    const COUNT_MAX: usize = VECTOR_MAX;
    const BYTES_MIN: usize = 1;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::sync::Answer;
    use flotilla_topology::api::Home;

    fn node(resp: &str) -> Option<ClientNode> {
        let at = |resp: &str, rpc: &str| NodeAddresses {
            resp: resp.into(),
            rpc: rpc.into(),
            ..NodeAddresses::default()
        };
        ClientNode::of(&NodeInfo {
            name: "n".into(),
            datacenter: "east".into(),
            addresses: at(resp, "h:7"),
            advertise: [("w".to_owned(), at("[::]:2", "v:7"))].into(),
            alive: true,
        })
    }

    #[test]
    fn a_node_is_named_by_an_address_that_can_be_dialed() {
        let wild = node("0.0.0.0:1").unwrap();
        assert_eq!([wild.address_from("east"), wild.address_from("w")], ["h:1", "v:2"]);
        assert_eq!(node("a:1").unwrap().address, "a:1");
        assert_eq!(node("0.0.0.0:0"), None);
    }

    #[test]
    fn other_ports_are_found_on_the_host_that_a_datacenter_uses() {
        let at = |host: &str| NodeAddresses {
            resp: format!("{host}:1"),
            cluster_resp: format!("{host}:2"),
            ..NodeAddresses::default()
        };
        let mut info = NodeInfo {
            name: "n".into(),
            datacenter: "e".into(),
            addresses: at("h"),
            advertise: [("w".to_owned(), at("[::1]"))].into(),
            alive: true,
        };
        ExtraPort::Sentinel.register(3, &mut info);
        let node = ClientNode::of(&info).unwrap();
        let labels = Vec::from_iter(node.advertised.iter().map(|(label, _)| label.as_str()));
        assert_eq!(labels, [".sentinel_port", "w", "cluster/w", "cluster/"]);
        for (from, host) in [("e", "h"), ("w", "[::1]")] {
            assert_eq!(node.address_from(from), format!("{host}:1"));
            assert_eq!(node.cluster_address_from(from).unwrap(), format!("{host}:2"));
            assert_eq!(
                node.extra_address_from(ExtraPort::Sentinel, from),
                Some(format!("{host}:3"))
            );
            assert_eq!(node.extra_address_from(ExtraPort::SentinelReplica, from), None);
        }
    }

    #[test]
    fn the_bytes_of_an_answer_are_pinned() {
        let peer = ClusterId(2);
        let home = Statement { home: Home { epoch: 3, cluster: peer }, name: "w".into() };
        let nodes = vec![ClientNode { leads: vec!["a".into()], ..node("h:1").unwrap() }];
        let answer = Answer::Done(vec![PeerReport::new(peer, vec![("a".into(), home)], nodes)]);
        let bytes =
            b"\x01\x00\x01\x02\x01\x01a\x01\x03\x02\x01w\x01\x01n\x03h:1\x01\x01w\x03v:2\x01\x01a";
        assert_eq!(&answer.encode()[..], bytes);
        assert_eq!(Answer::decode(&answer.encode()), Ok(answer));
    }
}
