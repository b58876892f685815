//! TLS settings for a connection to a Redis port. Errors are lines for the operator.

pub use rustls::ClientConfig;
use rustls::RootCertStore;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const NO_CERTIFICATE: &str = "it holds no certificate";

/// Reads the certificate authorities in a PEM file, which must hold at least one.
pub fn authorities(file: &Path) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(file)?);
    if roots.is_empty() { Err(unusable(file, NO_CERTIFICATE)) } else { Ok(roots) }
}

/// Settings that trust `roots`. `identity` has the files of a client certificate and its key.
pub fn config(
    roots: RootCertStore,
    identity: Option<&(PathBuf, PathBuf)>,
) -> Result<Arc<ClientConfig>, String> {
    let builder = ClientConfig::builder_with_provider(flotilla_net::tls::crypto_provider().into())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default TLS versions")
        .with_root_certificates(roots);
    let Some((cert, key)) = identity else { return Ok(Arc::new(builder.with_no_client_auth())) };
    let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| match error {
        pem::Error::Io(error) => unusable(key, error),
        // A syntax error could quote the key.
        _ => unusable(key, "no private key found"),
    })?;
    let config = builder.with_client_auth_cert(certificates(cert)?, secret);
    config.map(Arc::new).map_err(|error| unusable(key, error))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let all = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    let all: Vec<_> = all.map_err(|error| unusable(file, error))?;
    if all.is_empty() { Err(unusable(file, NO_CERTIFICATE)) } else { Ok(all) }
}

fn unusable(file: &Path, why: impl Display) -> String {
    format!("cannot use {}: {why}", file.display())
}
