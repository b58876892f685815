//! The arguments, preconditions and replies of WAITDC, FLOTILLA TOKEN and FLOTILLA AFTER.

use super::super::session::Session;
use super::{display_name, error_about, integer, timeout};
use bytes::Bytes;
use flotilla_eval::admission::require;
use flotilla_group::messages::marks::Peers;
use flotilla_group::messages::token::Token;
use flotilla_protocol::command::{Command, Id, subcommand};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, NamespaceInfo};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, NamespaceId};
use std::sync::Arc;
use std::time::Duration;

/// Whether this is one of the three commands, with the right number of arguments.
pub(in crate::server) fn is_one(command: &Command) -> bool {
    match command.spec.id {
        Id::Flotilla => subcommand(Id::Flotilla, &command.args)
            .is_ok_and(|sub| matches!(sub.name(), "token" | "after")),
        id => id == Id::WaitDc,
    }
}

/// Which peers a WAITDC waits for.
#[derive(Debug, Clone, Copy)]
pub(in crate::server) enum Wanted {
    Count(i64),
    Cluster(ClusterId),
}

impl Wanted {
    fn parse(map: &ClusterMap, arg: &[u8]) -> Result<Wanted, Reply> {
        if let Some(count) = integer(arg) {
            let negative = || Reply::error("ERR value is out of range, must be positive");
            return if count < 0 { Err(negative()) } else { Ok(Wanted::Count(count)) };
        }
        let shown = &arg[..arg.len().min(128)];
        match map.peers.iter().find(|peer| peer.name.as_bytes() == arg) {
            Some(peer) if peer.counts() => Ok(Wanted::Cluster(peer.id)),
            Some(_) => Err(error_about("ERR cluster '", shown, "' is fenced, and is sent nothing")),
            None => Err(error_about("ERR '", shown, "' is neither a count nor a peer's name")),
        }
    }

    /// The reply, if these peers have the writes. A fenced peer's copy is of no use.
    pub(in crate::server) fn count(self, map: &ClusterMap, confirmed: &Peers) -> i64 {
        let peers = map.peers.iter().filter(|peer| peer.counts() && confirmed.contains(&peer.id));
        match self {
            Wanted::Count(_) => peers.count() as i64,
            Wanted::Cluster(id) => peers.filter(|peer| peer.id == id).count() as i64,
        }
    }

    /// The count at which the wait ends.
    pub(in crate::server) fn enough(self) -> i64 {
        match self {
            Wanted::Count(count) => count,
            Wanted::Cluster(_) => 1,
        }
    }
}

/// A validated command. A timeout of zero means no timeout.
pub(in crate::server) enum Request {
    Wait { namespaces: Vec<NamespaceId>, wanted: Wanted, timeout: Duration },
    Token { namespaces: Vec<NamespaceId> },
    After { token: Token, timeout: Duration },
}

impl Request {
    /// Checks a command for which [`is_one`] holds.
    pub(in crate::server) fn parse(session: &Session, command: &Command) -> Result<Request, Reply> {
        let (name, args) = (display_name(command), &command.args);
        let map = synced_map(session, name)?;
        let covered = |info: &&NamespaceInfo| {
            let name = &info.spec.name;
            info.spec.synced && (*name == session.namespace || session.written.includes(name))
        };
        let namespaces = map.namespaces.iter().filter(covered).map(|info| info.id).collect();
        Ok(match name {
            "flotilla|token" => Request::Token { namespaces },
            "flotilla|after" => {
                Request::After { token: parse_token(&args[2])?, timeout: timeout(&args[3])? }
            }
            _ => {
                let wanted = Wanted::parse(&map, &args[1])?;
                Request::Wait { namespaces, wanted, timeout: timeout(&args[2])? }
            }
        })
    }
}

/// The map, if the selected namespace is replicated between clusters.
fn synced_map(session: &Session, command: &str) -> Result<Arc<ClusterMap>, Reply> {
    let backend = &session.shared.backend;
    if backend.is_standalone() {
        return Err(Reply::error(format!(
            "ERR '{command}' needs linked clusters, and this is a standalone node"
        )));
    }
    let selected = session.view()?.namespace;
    let map = backend.map().ok_or_else(|| session.no_namespace(&session.namespace))?;
    require(&map.policy(selected), Feature::CommandsOf020, command)?;
    if !map.namespace(selected).is_some_and(|info| info.spec.synced) {
        return Err(Reply::error(format!(
            "ERR '{command}' needs a synced namespace, and '{}' is not synced (see flotilla \
             namespace sync)",
            session.namespace
        )));
    }
    Ok(map)
}

fn parse_token(text: &Bytes) -> Result<Token, Reply> {
    Token::from_text(text).map_err(|error| {
        Reply::error(format!("ERR this is not a token from FLOTILLA TOKEN: {error}"))
    })
}

/// The reply to an AFTER whose time is up. It is an error, so that no client reads on by mistake.
pub(in crate::server) fn timed_out() -> Reply {
    Reply::error("TIMEOUT the token's writes have not arrived in this cluster yet")
}
