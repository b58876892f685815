//! Process identity and trust: mutual TLS 1.3 on every internal port, over TCP and QUIC.
//!
//! A process's identity is a URI in its certificate, `flotilla://<cluster>/<role>/<name>`. Host
//! names in certificates are ignored: processes change addresses, and DNS proves less than the
//! cluster's own certificate authority (CA). Invariants:
//! * Both sides present a certificate that chains to a configured CA and carries exactly one
//!   identity. Each port authorizes identities itself, after the handshake.
//! * TLS 1.3 only, with one crypto provider (`ring`) that is passed explicitly rather than
//!   installed as the process default.
//! * No session tickets, resumption or early data: a resumed session would skip the verifier, so an
//!   expired certificate could remain in use.
//! * Private keys never appear in errors or logs.
//! * A reload (`reload`) may change the certificate, its key and the CAs, but never the identity.
//!
//! `issue::Authority` issues certificates for `flotilla cert` and the demo. The ports of Redis
//! clients follow other rules: see `client_port`.

pub mod client_port;
mod credentials;
pub(crate) mod expiry;
pub mod explain;
pub mod issue;
mod reload;
#[cfg(test)]
mod tests;

pub use expiry::{file_warning as expiry_warning, seconds_left as certificate_seconds_left};
pub use reload::reload_certificates;

use credentials::{Credentials, Current};
use flotilla_base::{clock, config};
use flotilla_topology::ids::Identity;
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate};
use rustls::time_provider::TimeProvider;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The protocol that links speak over QUIC.
pub const LINK_ALPN: &[u8] = b"flotilla-link/1";

/// The cryptography of all TLS and QUIC connections.
#[doc(hidden)]
#[allow(deprecated, reason = "ring has no post-quantum key exchange; the manual says so")]
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Largest PEM file that is read: far above any real chain, yet harmless to load.
const PEM_BYTES_MAX: u64 = 1 << 20;

/// Where a process finds its certificates, all PEM.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// PEM file with one or more trusted certificate authorities.
    #[serde(deserialize_with = "config::path")]
    pub ca: PathBuf,
    /// PEM file with this process's certificate and any intermediates.
    #[serde(deserialize_with = "config::path")]
    pub cert: PathBuf,
    /// PEM file with this process's private key.
    #[serde(deserialize_with = "config::path")]
    pub key: PathBuf,
}

impl TlsFiles {
    /// The CA file, the certificate and the key.
    pub fn paths(&self) -> [PathBuf; 3] {
        [self.ca.clone(), self.cert.clone(), self.key.clone()]
    }
}

/// Certificates that cannot be used; each message is one line and says what to do.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read or written.
    #[error("cannot {verb} {path}: {source}")]
    File {
        /// The operation that failed.
        verb: &'static str,
        /// Path of the file.
        path: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A file that would be written already exists.
    #[error("{path} already exists: remove it first, or pass another --out")]
    Exists {
        /// Path of the file.
        path: String,
    },
    /// The text is not the PEM that is needed.
    #[error("{what} has no {wanted} in PEM format: create one with `flotilla cert`")]
    Pem {
        /// Which file or argument.
        what: String,
        /// The expected contents.
        wanted: &'static str,
    },
    /// The certificate has no valid identity URI.
    #[error("certificate without an identity ({0}): issue it with `flotilla cert issue`")]
    Identity(String),
    /// Certificate, key and authority do not fit together.
    #[error("unusable certificate: {0}; issue a new one with `flotilla cert issue`")]
    Unusable(String),
    /// The certificate of the client ports cannot be used.
    #[error("the client ports cannot use the certificate {path}: {why}")]
    ClientPort {
        /// Path of the certificate.
        path: String,
        /// What is wrong with it.
        why: String,
    },
    /// A certificate could not be made.
    #[error("cannot create the certificate: {0}")]
    Making(String),
}

/// A process's TLS identity and its client and server configurations. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Tls {
    identity: Arc<Identity>,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl Tls {
    /// Reads the three files and checks that they fit together. [`reload_certificates`] reads them
    /// again.
    pub fn load(files: &TlsFiles) -> Result<Tls, TlsError> {
        let pems = reload::read_all(&files.paths())?;
        warn_if_others_read(&files.key);
        let credentials = Credentials::from_files(files, &pems)?;
        credentials.publish(files);
        let current = Current::new(credentials, Some(files.clone()));
        reload::watch(Arc::<Current>::downgrade(&current), files.paths().into(), &pems);
        Tls::build(current)
    }

    /// As [`Tls::load`], from PEM in memory.
    pub fn from_pem(ca: &str, cert: &str, key: &str) -> Result<Tls, TlsError> {
        let credentials = Credentials::from_pem([
            (ca.as_bytes(), "the CA text"),
            (cert.as_bytes(), "the certificate text"),
            (key.as_bytes(), "the key text"),
        ])?;
        Tls::build(Current::new(credentials, None))
    }

    fn build(current: Arc<Current>) -> Result<Tls, TlsError> {
        let identity = Arc::new(current.get().identity.clone());
        let (server, client) = (server_config(current.clone())?, client_config(current)?);
        Ok(Tls { identity, server: Arc::new(server), client: Arc::new(client) })
    }

    /// This process's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// For accepting TCP connections. Clients must show a certificate.
    pub fn server(&self) -> Arc<ServerConfig> {
        self.server.clone()
    }

    /// For dialing TCP connections.
    pub fn client(&self) -> Arc<ClientConfig> {
        self.client.clone()
    }

    /// For accepting QUIC links: as [`Tls::server`], with [`LINK_ALPN`].
    pub fn quic_server(&self) -> Arc<ServerConfig> {
        let mut config = ServerConfig::clone(&self.server);
        config.alpn_protocols = vec![LINK_ALPN.to_vec()];
        Arc::new(config)
    }

    /// For dialing QUIC links: as [`Tls::client`], with [`LINK_ALPN`].
    pub fn quic_client(&self) -> Arc<ClientConfig> {
        let mut config = ClientConfig::clone(&self.client);
        config.alpn_protocols = vec![LINK_ALPN.to_vec()];
        Arc::new(config)
    }

    /// The identity of a verified chain, whose first certificate must have exactly one.
    pub fn peer_identity(certs: &[CertificateDer<'_>]) -> Result<Identity, TlsError> {
        let problem = |what: &str| TlsError::Identity(what.to_owned());
        let first = certs.first().ok_or_else(|| problem("none was presented"))?;
        let (_, cert) = X509Certificate::from_der(first).map_err(|_| problem("not X.509"))?;
        let names = cert
            .subject_alternative_name()
            .map_err(|_| problem("its alternative names are not valid"))?
            .ok_or_else(|| problem("it has no alternative names"))?;
        let mut identities = names.value.general_names.iter().filter_map(|name| match name {
            GeneralName::URI(uri) if uri.starts_with("flotilla:") => Some(uri),
            _ => None,
        });
        let uri = identities.next().ok_or_else(|| problem("it has no flotilla:// URI"))?;
        if identities.next().is_some() {
            return Err(problem("it has several flotilla:// URIs"));
        }
        uri.parse().map_err(|error| TlsError::Identity(format!("{error}")))
    }

    /// The name for dialing. Verification ignores it; the protocol wants one.
    pub fn server_name() -> ServerName<'static> {
        ServerName::IpAddress(std::net::Ipv4Addr::LOCALHOST.into())
    }
}

fn now() -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(clock::wall_ms()))
}

fn unusable(error: impl std::fmt::Display) -> TlsError {
    TlsError::Unusable(error.to_string())
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let failed = |source| TlsError::File { verb: "read", path: path.display().to_string(), source };
    if std::fs::metadata(path).map_err(failed)?.len() > PEM_BYTES_MAX {
        return Err(TlsError::Pem {
            what: path.display().to_string(),
            wanted: "certificate or key",
        });
    }
    let pem = std::fs::read(path).map_err(failed)?;
    // A byte order mark would hide the first certificate from the parser.
    Ok(pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&pem).to_vec())
}

/// Only warns, because some systems mount keys into containers with wider modes.
fn warn_if_others_read(key: &Path) {
    let mode = std::fs::metadata(key).map_or(0, |metadata| metadata.permissions().mode());
    if mode & 0o007 != 0 {
        tracing::warn!("{} is readable by all users: chmod 600 it", key.display());
    }
}

fn chain(pem: &[u8], what: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certs: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match certs {
        Ok(certs) if !certs.is_empty() => Ok(certs),
        _ => Err(TlsError::Pem { what: what.to_owned(), wanted: "certificate" }),
    }
}

fn private_key(pem: &[u8], what: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    // The parser's error is dropped: it could quote the key.
    PrivateKeyDer::from_pem_slice(pem)
        .map_err(|_| TlsError::Pem { what: what.to_owned(), wanted: "private key" })
}

fn authorities(pem: &[u8], what: &str) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for cert in chain(pem, what)? {
        roots.add(cert).map_err(unusable)?;
    }
    Ok(Arc::new(roots))
}

fn server_config(current: Arc<Current>) -> Result<ServerConfig, TlsError> {
    let provider = current.provider.clone();
    let mut config = ServerConfig::builder_with_details(provider, Arc::new(WallClock))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .with_client_cert_verifier(current.clone())
        .with_cert_resolver(current);
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.max_early_data_size = 0;
    Ok(config)
}

fn client_config(current: Arc<Current>) -> Result<ClientConfig, TlsError> {
    let provider = current.provider.clone();
    let mut config = ClientConfig::builder_with_details(provider, Arc::new(WallClock))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .dangerous() // rustls' word for a verifier of our own; see `LinkedToAuthority`
        .with_custom_certificate_verifier(current.clone())
        .with_client_cert_resolver(current);
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    config.enable_sni = false;
    Ok(config)
}

/// Makes certificates expire by [`clock`], like everything else.
#[derive(Debug)]
struct WallClock;

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(now())
    }
}

/// Verifies a server: its chain leads to an authority of ours and it has an identity. It does all
/// that the stock verifier does except for comparing the host name.
#[derive(Debug)]
struct LinkedToAuthority {
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
}

impl LinkedToAuthority {
    fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let cert = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &cert,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )?;
        Tls::peer_identity(std::slice::from_ref(end_entity))
            .map_err(|_| CertificateError::ApplicationVerificationFailure)?;
        Ok(())
    }
}
