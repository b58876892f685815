//! Opens connections to the plain Redis ports of a home. A broken one ends the run, so that no
//! write is sent twice.

use anyhow::bail;
use flotilla_client::blocking::{Connection, Endpoint, Error, Profile};
use flotilla_client::exit::{self, Exit};
use flotilla_client::resp::{Pipeline, ReplyLimits};
use flotilla_client::tls::ClientConfig;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use std::sync::Arc;

const REPLY_LIMITS: ReplyLimits =
    ReplyLimits { line_bytes: 256 << 10, bulk_bytes: 64 << 10, depth: 4, total_bytes: 16 << 20 };
const HOME: Profile = Profile { reply_limits: REPLY_LIMITS, ..Profile::NODE };

/// How to authenticate on a Redis port.
pub struct Login {
    /// The command that logs in.
    pub auth: Option<Pipeline>,
    /// `None` for a port without TLS.
    pub tls: Option<Arc<ClientConfig>>,
}

impl Login {
    /// Opens `count` connections to a namespace, spread over the nodes that accept one.
    pub(super) fn connect(
        &self,
        map: &ClusterMap,
        namespace: &str,
        count: usize,
    ) -> anyhow::Result<Vec<Connection>> {
        let mut nodes: Vec<_> = map.nodes.iter().filter(|node| node.alive).collect();
        let mut failure =
            Exit::error(exit::CANNOT_CONNECT, format!("`{}` has no live node", map.name));
        let mut connections = Vec::new();
        while connections.len() < count {
            let Some(next) = connections.len().checked_rem(nodes.len()) else {
                return Err(failure);
            };
            let endpoint = Endpoint::at(&nodes[next].addresses.resp, self.tls.clone());
            match endpoint.and_then(|endpoint| Connection::open(HOME, &endpoint)) {
                Ok(connection) => connections.push(self.log_in(connection, namespace)?),
                Err(error) => {
                    nodes.remove(next);
                    failure = broken(error);
                }
            }
        }
        Ok(connections)
    }

    /// Separate from opening, because a refusal has another exit code and no other node is tried.
    fn log_in(&self, mut connection: Connection, namespace: &str) -> anyhow::Result<Connection> {
        if let Some(auth) = &self.auth {
            connection.send(auth).map_err(broken)?;
            // The reply may quote the password, so it is not shown.
            if let Reply::Error(_) = connection.reply().map_err(broken)? {
                bail!("{} refused the user name or the password", connection.peer);
            }
        }
        connection.send(&Pipeline::of(&[b"SELECT", namespace.as_bytes()])).map_err(broken)?;
        if let Reply::Error(line) = connection.reply().map_err(broken)? {
            bail!("{}", connection.refusal(&format!("SELECT {namespace}"), &line));
        }
        Ok(connection)
    }
}

/// Reads `count` replies, and returns the first error or else the last reply.
pub(super) fn read_result(connection: &mut Connection, count: usize) -> anyhow::Result<Reply> {
    (0..count).try_fold(Reply::Ok, |result, _| {
        let reply = connection.reply().map_err(broken)?;
        Ok(if matches!(result, Reply::Error(_)) { result } else { reply })
    })
}

/// Every failure of a connection has the same exit code.
pub(super) fn broken(error: Error) -> anyhow::Error {
    Exit::error(exit::CANNOT_CONNECT, error.to_string())
}
