//! The importer's Redis client, for other commands that send a few requests to a node.

use crate::client::Connection;
use crate::endpoint::Endpoint;
use crate::error::Result;
use bytes::Bytes;
use flotilla_protocol::resp::Reply;

/// A blocking connection to a node. It repeats nothing.
pub struct Session(Connection);

impl Session {
    /// Connects, logs in as `user` or as the endpoint's user, and selects a namespace.
    pub fn open(mut endpoint: Endpoint, user: Option<&str>, namespace: &str) -> Result<Session> {
        endpoint.user = user.map(Vec::from).or(endpoint.user);
        let mut connection = Connection::open("node", &endpoint)?;
        connection.select(namespace)?;
        Ok(Session(connection))
    }

    /// Sends a command that starts with `names`. An error reply is returned as an error.
    pub fn call(&mut self, names: &[&str], args: &[Bytes]) -> Result<Reply> {
        let names = names.iter().map(|name| name.as_bytes());
        self.0.call(&names.chain(args.iter().map(|arg| &arg[..])).collect::<Vec<_>>())
    }
}
