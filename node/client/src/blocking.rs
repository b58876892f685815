//! Pipelined connections to the plain Redis ports of a cluster.

use crate::exit::{self, Exit};
use crate::resp::{Pipeline, ReplyLimits, read_reply};
use anyhow::bail;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::io::{self, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a node waits for a slow leader.
const REPLY_TIMEOUT: Duration = Duration::from_secs(90);
const REPLY_LIMITS: ReplyLimits =
    ReplyLimits { line_bytes: 256 << 10, bulk_bytes: 64 << 10, depth: 4, total_bytes: 16 << 20 };

/// How to authenticate on a Redis port.
pub struct Login {
    /// The command that logs in.
    pub auth: Option<Pipeline>,
    /// `None` for a port without TLS.
    pub tls: Option<Arc<ClientConfig>>,
}

impl Login {
    /// Opens `count` connections to a namespace, spread over the nodes that accept one.
    pub fn connect(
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
            match self.open(&nodes[next].addresses.resp) {
                Ok(connection) => connections.push(self.log_in(connection, namespace)?),
                Err(error) => failure = broken(&nodes.remove(next).addresses.resp, &error),
            }
        }
        Ok(connections)
    }

    fn open(&self, address: &str) -> io::Result<Connection> {
        let mut socket = Err(io::Error::other("the name has no address"));
        for resolved in address.to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&resolved, CONNECT_TIMEOUT));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
        socket.set_write_timeout(Some(REPLY_TIMEOUT))?;
        let stream: Box<dyn Stream> = match &self.tls {
            None => Box::new(socket),
            Some(config) => {
                let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
                let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
                let tls = ClientConnection::new(config.clone(), name.map_err(io::Error::other)?);
                Box::new(StreamOwned::new(tls.map_err(io::Error::other)?, socket))
            }
        };
        Ok(Connection { stream: BufReader::new(stream), address: address.to_owned() })
    }

    fn log_in(&self, mut connection: Connection, namespace: &str) -> anyhow::Result<Connection> {
        if let Some(auth) = &self.auth {
            connection.send(auth)?;
            // The reply may quote the password, so it is not shown.
            if let Reply::Error(_) = connection.reply()? {
                bail!("the node {} refused the user name or the password", connection.address);
            }
        }
        connection.send(&Pipeline::of(&[b"SELECT", namespace.as_bytes()]))?;
        if let Reply::Error(line) = connection.reply()? {
            bail!(
                "the node {} refused SELECT {namespace}: {}",
                connection.address,
                line.escape_ascii()
            );
        }
        Ok(connection)
    }
}

trait Stream: Read + Write {}
impl<S: Read + Write> Stream for S {}

/// A blocking connection. It repeats nothing.
pub struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    address: String,
}

impl Connection {
    /// Sends commands without waiting for their replies.
    pub fn send(&mut self, pipeline: &Pipeline) -> anyhow::Result<()> {
        let stream = self.stream.get_mut();
        let sent = stream.write_all(pipeline.bytes()).and_then(|()| stream.flush());
        sent.map_err(|error| broken(&self.address, &error))
    }

    /// Reads the next reply.
    pub fn reply(&mut self) -> anyhow::Result<Reply> {
        read_reply(&mut self.stream, REPLY_LIMITS).map_err(|error| broken(&self.address, &error))
    }

    /// Reads `count` replies, and returns the first error or else the last reply.
    pub fn result(&mut self, count: usize) -> anyhow::Result<Reply> {
        (0..count).try_fold(Reply::Ok, |result, _| {
            let reply = self.reply()?;
            Ok(if matches!(result, Reply::Error(_)) { result } else { reply })
        })
    }
}

fn broken(address: &str, error: &io::Error) -> anyhow::Error {
    Exit::error(exit::CANNOT_CONNECT, format!("the node {address}: {error}"))
}
