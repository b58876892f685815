//! Converts between a server's URL and its [`Endpoint`].

use flotilla_client::blocking::{Endpoint, Error, Result};
use flotilla_client::tls;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use rustls::{ClientConfig, RootCertStore};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use url::{Host, Url};

const DEFAULT_PORT: u16 = 6379;

/// What a URL does not say about reaching a server.
#[derive(Clone, Default)]
pub struct Access {
    /// Replaces the password in the URL.
    pub password: Option<Vec<u8>>,
    /// The authorities to trust; the system's by default.
    pub ca: Option<PathBuf>,
    /// A client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// Parses `redis[s]://[[user]:password@]host[:port][/database]`. Errors do not quote the text.
pub fn parse_url(text: &str, access: &Access) -> Result<Endpoint> {
    let invalid = |why: &dyn fmt::Display| {
        Error::Usage(format!(
            "{why}: expected redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE] or rediss://..., \
             with special characters percent-encoded"
        ))
    };
    let url = Url::parse(text).map_err(|error| invalid(&error))?;
    let is_tls = match url.scheme() {
        "redis" | "valkey" => false,
        "rediss" | "valkeys" => true,
        _ => return Err(invalid(&"unknown scheme")),
    };
    // These are the remains of a password with an unescaped delimiter.
    if url.query().is_some() || url.fragment().is_some() || url.path().contains('@') {
        return Err(invalid(&"unexpected text after the host"));
    }
    let host = match url.host().ok_or_else(|| invalid(&"no host"))? {
        Host::Ipv6(address) => address.to_string(),
        host => host.to_string(),
    };
    if !is_tls && (access.ca.is_some() || access.identity.is_some()) {
        return Err(Error::Usage("certificates need a rediss:// URL".to_owned()));
    }
    let decoded = |text: &str| percent_decode_str(text).collect::<Vec<u8>>();
    let user = Some(decoded(url.username())).filter(|user| !user.is_empty());
    let (user, password) = match access.password.clone().or(url.password().map(decoded)) {
        // As in redis-cli, a single word before the host is a password.
        None => (None, user),
        password => (user, password),
    };
    let path = decoded(url.path().trim_start_matches('/'));
    Ok(Endpoint {
        host,
        port: url.port().unwrap_or(DEFAULT_PORT),
        user,
        password,
        tls: is_tls.then(|| tls_config(access)).transpose()?,
        silence_check: None,
        database: (!path.is_empty()).then(|| String::from_utf8_lossy(&path).into_owned()),
    })
}

/// The URL without its password and path.
pub(crate) fn url_of(endpoint: &Endpoint) -> String {
    let scheme = if endpoint.tls.is_some() { "rediss" } else { "redis" };
    match &endpoint.user {
        Some(user) => format!("{scheme}://{}@{endpoint}", percent_encode(user, NON_ALPHANUMERIC)),
        None => format!("{scheme}://{endpoint}"),
    }
}

fn tls_config(access: &Access) -> Result<Arc<ClientConfig>> {
    let roots = match &access.ca {
        Some(file) => tls::authorities(file).map_err(Error::Usage)?,
        None => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            roots
        }
    };
    tls::config(roots, access.identity.as_ref()).map_err(Error::Usage)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Endpoint {
        parse_url(text, &Access::default()).unwrap()
    }

    #[test]
    fn a_url_has_credentials_and_a_database() {
        let full = parse("redis://app:p%40ss@[::1]:7000/3");
        assert_eq!(full.to_string(), "[::1]:7000");
        assert_eq!((full.user.unwrap(), full.password.unwrap()), (b"app".into(), b"p@ss".into()));
        assert_eq!(full.database.as_deref(), Some("3"));
        for text in ["redis://:secret@host", "redis://secret@host/"] {
            let short = parse(text);
            assert_eq!(short.to_string(), "host:6379");
            assert_eq!((short.user, short.database), (None, None));
            assert_eq!(short.password.unwrap(), b"secret");
        }
        let access = Access { password: Some(b"file".into()), ..Access::default() };
        let named = parse_url("redis://app@host", &access).unwrap();
        assert_eq!((named.user.unwrap(), named.password.unwrap()), (b"app".into(), b"file".into()));
    }

    #[test]
    fn an_invalid_url_is_not_quoted() {
        for text in [
            "http://:secret@host",
            "secret:x@host",
            "redis://u:1/secret@host",
            "redis://u:1#secret@host",
            "redis://u:secret/x@host",
            "redis://host?password=secret",
            "redis://:secret@host:port",
        ] {
            let error = parse_url(text, &Access::default()).err().expect(text);
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }
}
