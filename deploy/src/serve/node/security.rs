//! The flags of a standalone node for its password and for TLS. A cluster member has the same
//! settings in its configuration file.
//!
//! A TLS handshake may take 10 s, and counts towards `limits.connections_max`. Beyond that limit a
//! TLS client sees a failed handshake. Sessions are not resumed. The node refuses an expired
//! certificate, and warns of whichever of its two certificates expires first.

use clap::Args;
use flotilla_node::config::{ClientTlsFiles, Config};
use std::path::PathBuf;

/// Client security of a standalone node.
#[derive(Debug, Args)]
#[group(conflicts_with = "config")]
pub struct SecurityArgs {
    /// File with the password of the user `default` of a standalone node.
    #[arg(long, value_name = "FILE")]
    requirepass_file: Option<PathBuf>,
    /// Environment variable with the password of the user `default` of a standalone node.
    #[arg(long, value_name = "VARIABLE", conflicts_with = "requirepass_file")]
    requirepass_env: Option<String>,
    /// Certificate (PEM) for TLS on the client ports and the HTTP API of a standalone node.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key (PEM) for --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Require client certificates from the authorities in this file (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<PathBuf>,
    /// With --tls-ca, also admit clients that have no certificate.
    #[arg(long, requires = "tls_ca")]
    tls_client_cert_optional: bool,
    /// With --tls-cert, also serve clients that do not use TLS.
    #[arg(long, requires = "tls_cert")]
    tls_allow_plaintext: bool,
}

impl SecurityArgs {
    /// The configuration with these settings.
    pub fn apply(self, config: Config) -> Config {
        let client_tls = self.tls_cert.zip(self.tls_key).map(|(cert, key)| ClientTlsFiles {
            cert,
            key,
            ca: self.tls_ca,
            client_cert_optional: self.tls_client_cert_optional,
            allow_plaintext: self.tls_allow_plaintext,
        });
        let (requirepass_file, requirepass_env) = (self.requirepass_file, self.requirepass_env);
        Config { requirepass_file, requirepass_env, client_tls, ..config }
    }
}
