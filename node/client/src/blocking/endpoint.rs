//! A server's address, with its credentials and TLS settings.

use super::error::{Error, Result};
use rustls::ClientConfig;
use std::fmt;
use std::sync::Arc;

/// Asks other servers about one that does not answer. An error ends the wait for it.
pub type SilenceCheck = Arc<dyn Fn() -> Result<()> + Send + Sync>;

/// A server. It is displayed without its credentials.
#[derive(Clone)]
pub struct Endpoint {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// `None` for the default user.
    pub user: Option<Vec<u8>>,
    /// Without one, a connection does not log in.
    pub password: Option<Vec<u8>>,
    /// `None` for a port without TLS.
    pub tls: Option<Arc<ClientConfig>>,
    /// Runs while the server does not answer.
    pub silence_check: Option<SilenceCheck>,
    /// The URL's path: a database or a namespace.
    pub database: Option<String>,
}

impl Endpoint {
    /// The server at `host:port`, without credentials.
    pub fn at(address: &str, tls: Option<Arc<ClientConfig>>) -> Result<Endpoint> {
        let invalid = || Error::Usage(format!("the address {address} is not HOST:PORT"));
        let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
        Ok(Endpoint {
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().map_err(|_| invalid())?,
            user: None,
            password: None,
            tls,
            silence_check: None,
            database: None,
        })
    }

    /// The URL's path, if it is a name and not the number of a database.
    pub fn namespace(&self) -> Option<&str> {
        self.database.as_deref().filter(|path| path.parse::<u32>().is_err())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(out, "[{}]:{}", self.host, self.port),
            false => write!(out, "{}:{}", self.host, self.port),
        }
    }
}
