//! TLS for the ports that Redis clients use.
//!
//! Unlike the internal ports, these accept TLS 1.2, which many Redis clients still need, and
//! certificates without a Flotilla identity. A client certificate admits a connection; it does not
//! choose a user. Sessions are not resumed, so an expired client certificate stops working.

use super::reload::{self, Reloadable};
use super::{TlsError, WallClock, authorities, chain, expiry, private_key};
use flotilla_base::{clock, config};
use flotilla_topology::lenient;
use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The `[client_tls]` table of a node's configuration. All files are PEM.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientTlsFiles {
    /// PEM file with the certificate and any intermediates for [TLS on the client ports and the
    /// HTTP API](../operate/security.md#tls). Default: none.
    #[serde(deserialize_with = "config::path")]
    pub cert: PathBuf,
    /// PEM file with its private key. Required with `client_tls.cert`.
    #[serde(deserialize_with = "config::path")]
    pub key: PathBuf,
    /// PEM file with the authorities of client certificates. If it is set, clients need a
    /// certificate. Default: none.
    #[serde(default, deserialize_with = "config::path")]
    pub ca: Option<PathBuf>,
    /// Admits clients without a certificate although `client_tls.ca` is set. Default: `false`.
    #[serde(default, deserialize_with = "lenient::flag")]
    pub client_cert_optional: bool,
    /// Also serves clients that do not use TLS, while applications are being moved to it.
    /// Default: `false`.
    #[serde(default, deserialize_with = "lenient::flag")]
    pub allow_plaintext: bool,
}

impl ClientTlsFiles {
    /// Settings that contradict each other, if any do.
    pub fn problem(&self) -> Option<&'static str> {
        match (&self.ca, self.client_cert_optional) {
            (None, true) => Some(
                "client_tls.client_cert_optional needs client_tls.ca, to verify the certificates",
            ),
            (Some(_), false) if self.allow_plaintext => Some(
                "client_tls.allow_plaintext would bypass the client certificates that \
                 client_tls.ca requires: also set client_tls.client_cert_optional",
            ),
            _ => None,
        }
    }
}

/// The server side of TLS on the client ports. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ClientTls {
    current: Arc<Current>,
}

#[derive(Debug)]
struct Current {
    files: ClientTlsFiles,
    config: RwLock<Arc<ServerConfig>>,
}

impl Reloadable for Current {
    fn adopt(&self, pems: &[Vec<u8>]) -> Result<(), TlsError> {
        *self.config.write() = ClientTls::build(&self.files, pems)?;
        Ok(())
    }
}

impl ClientTls {
    /// Reads and checks the files. The certificate counts towards the expiry that this process
    /// reports, and [`reload_certificates`](super::reload_certificates) reads the files again.
    pub fn load(files: &ClientTlsFiles) -> Result<ClientTls, TlsError> {
        let paths: Vec<_> =
            [&files.cert, &files.key].into_iter().chain(&files.ca).cloned().collect();
        let pems = reload::read_all(&paths)?;
        super::warn_if_others_read(&files.key);
        let config = RwLock::new(ClientTls::build(files, &pems)?);
        let current = Arc::new(Current { files: files.clone(), config });
        reload::watch(Arc::<Current>::downgrade(&current), paths, &pems);
        Ok(ClientTls { current })
    }

    /// `pems` has the certificate, the key, and the CA file if there is one.
    fn build(files: &ClientTlsFiles, pems: &[Vec<u8>]) -> Result<Arc<ServerConfig>, TlsError> {
        let name = |path: &Path| path.display().to_string();
        let unusable = |why: String| TlsError::ClientPort { path: name(&files.cert), why };
        let certificates = chain(&pems[0], &name(&files.cert))?;
        let key = private_key(&pems[1], &name(&files.key))?;
        check_dates(&certificates[0]).map_err(unusable)?;
        let provider = Arc::new(super::crypto_provider());
        let verifier = match &files.ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(ca) => {
                let roots = authorities(&pems[2], &name(ca))?;
                let mut builder =
                    WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
                if files.client_cert_optional {
                    builder = builder.allow_unauthenticated();
                }
                builder.build().map_err(super::unusable)?
            }
        };
        let mut config = ServerConfig::builder_with_details(provider, Arc::new(WallClock))
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
            .map_err(super::unusable)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(certificates.clone(), key)
            .map_err(|error| {
                unusable(format!("it does not go with the key {} ({error})", name(&files.key)))
            })?;
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        expiry::note(&files.cert, &certificates, 0);
        Ok(Arc::new(config))
    }

    /// For accepting the next connection.
    pub fn server(&self) -> Arc<ServerConfig> {
        self.current.config.read().clone()
    }

    /// Whether clients without TLS are served too.
    pub fn allows_plaintext(&self) -> bool {
        self.current.files.allow_plaintext
    }
}

/// Fails at start if every client would reject the certificate.
fn check_dates(certificate: &CertificateDer<'_>) -> Result<(), String> {
    let (_, certificate) =
        X509Certificate::from_der(certificate).map_err(|_| "it is not X.509".to_owned())?;
    let validity = certificate.validity();
    match i64::try_from(clock::wall_ms() / 1000).unwrap_or(i64::MAX) {
        now if now > validity.not_after.timestamp() => {
            Err(format!("it expired on {}", validity.not_after))
        }
        now if now < validity.not_before.timestamp() => {
            Err(format!("it is not valid before {}", validity.not_before))
        }
        _ => Ok(()),
    }
}
