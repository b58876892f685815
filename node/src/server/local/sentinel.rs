//! SENTINEL on the data ports: the subcommands with which clients discover a master. A master's
//! name is a namespace.
//!
//! A node that knows no master answers as a Sentinel that does not monitor it, because that is the
//! answer on which every client asks the next one.
//!
//! That answer is nil from `GET-MASTER-ADDR-BY-NAME`, no entry in `MASTERS`, and `-TRYAGAIN` from
//! `MASTER`. A home that is not open yet answers so too, and so does a node of the home for its
//! first 10 s, until it has heard from every peer.
//!
//! The replicas are the standbys: the peers' nodes in the home, and the local ones elsewhere. Those
//! that are down have `s_down` and `master-link-status err`.

use super::super::discovery::{Directory, Endpoint, masters};
use super::super::session::Session;
use super::cluster::{node_id, split_address};
use bytes::Bytes;
use flotilla_group::sync::home::peer_nodes::is_wildcard;
use flotilla_net::hosts::is_loopback;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, NamespaceInfo};
use std::net::SocketAddr;

type Fields = Vec<(&'static str, String)>;

pub(super) fn sentinel(session: &mut Session, subcommand: &str, args: &[Bytes]) -> Reply {
    let session = &*session;
    let map = session.shared.backend.map();
    let all = views(session, map.as_deref());
    if subcommand == "masters" {
        return Reply::Array(
            all.iter().filter_map(|view| view.master(&view.directory())).collect(),
        );
    }
    let found = all.into_iter().find(|view| view.name.as_bytes() == args[2]);
    let found = found.map(|view| (view.directory(), view));
    if subcommand == "get-master-addr-by-name" {
        let address = found.and_then(|(nodes, view)| Some(view.address(&nodes.master?)));
        return address.map_or(Reply::NullArray, Reply::bulks);
    }
    let Some((directory, view)) = found else {
        return Reply::error("ERR No such master with that name");
    };
    match subcommand {
        "master" => view.master(&directory).unwrap_or_else(|| {
            Reply::error(format!(
                "TRYAGAIN this node knows no node that takes writes to namespace '{}': ask another",
                view.info.spec.name
            ))
        }),
        "replicas" | "slaves" => {
            let (view, master) = (&view, directory.master.as_ref());
            let clusters = directory.replicas.chunk_by(|a, b| a.cluster == b.cluster);
            let entries = clusters.flat_map(|nodes| {
                let readable =
                    session.shared.backend.is_readable(view.map, view.info, nodes[0].cluster);
                nodes.iter().map(move |node| view.replica(node, master, readable))
            });
            Reply::Array(entries.collect())
        }
        "sentinels" => {
            let others = directory.nodes.iter().filter(|node| !view.is_myself(node));
            Reply::Array(others.map(|node| view.entry(node, "sentinel", Vec::new())).collect())
        }
        _ => unreachable!("sentinel|{subcommand} is in the table"),
    }
}

/// The names that a connection's user may ask for.
pub(super) fn views<'a>(session: &'a Session, map: Option<&'a ClusterMap>) -> Vec<View<'a>> {
    let Some(map) = map else { return Vec::new() };
    let all = masters(map, &session.login.account().user).into_iter();
    all.map(|(name, info)| View { session, map, name, info }).collect()
}

/// One master's name, as a connection sees it.
pub(super) struct View<'a> {
    pub(super) session: &'a Session,
    pub(super) map: &'a ClusterMap,
    pub(super) name: &'a str,
    pub(super) info: &'a NamespaceInfo,
}

impl View<'_> {
    fn directory(&self) -> Directory {
        self.session.shared.backend.directory(self.map, self.info)
    }

    fn is_myself(&self, node: &Endpoint) -> bool {
        node.is_of(self.map.cluster, self.session.shared.backend.node())
    }

    /// The host and port of a node. If this node advertises an address that a remote client cannot
    /// use, it gives the one that the client has reached.
    pub(super) fn address(&self, node: &Endpoint) -> [String; 2] {
        let (host, port) = split_address(&node.address);
        let is_remote = !is_loopback(&self.session.record.peer);
        let is_useless = is_wildcard(host) || (is_remote && is_loopback(&node.address));
        let host = match self.session.record.local.parse::<SocketAddr>() {
            Ok(reached) if is_useless && self.is_myself(node) => {
                reached.ip().to_canonical().to_string()
            }
            _ => host.to_owned(),
        };
        [host, port.to_string()]
    }

    fn entry(&self, node: &Endpoint, flags: &str, more: Fields) -> Reply {
        let ([host, port], id) = (self.address(node), node_id(&node.name));
        let name = match flags {
            "master" => self.name.to_owned(),
            "slave" | "s_down,slave" => format!("{host}:{port}"),
            _ => id.clone(),
        };
        let common =
            [("name", name), ("ip", host), ("port", port), ("runid", id), ("flags", flags.into())];
        let fields = common.into_iter().chain(more);
        Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))).collect())
    }

    fn master(&self, directory: &Directory) -> Option<Reply> {
        let epoch = self.map.home_of(self.info.id).map_or(0, |it| it.home.epoch);
        let others = directory.nodes.iter().filter(|node| !self.is_myself(node));
        let more = vec![
            ("role-reported", "master".into()),
            ("config-epoch", epoch.to_string()),
            ("num-slaves", directory.replicas.len().to_string()),
            ("num-other-sentinels", others.count().to_string()),
            ("quorum", "1".into()),
        ];
        Some(self.entry(directory.master.as_ref()?, "master", more))
    }

    fn replica(&self, node: &Endpoint, master: Option<&Endpoint>, readable: bool) -> Reply {
        let [host, port] = master.map_or(["?".into(), "0".into()], |it| self.address(it));
        let more = vec![
            ("role-reported", "slave".into()),
            ("master-link-status", if master.is_some() && readable { "ok" } else { "err" }.into()),
            ("master-host", host),
            ("master-port", port),
        ];
        self.entry(node, if readable { "slave" } else { "s_down,slave" }, more)
    }
}
