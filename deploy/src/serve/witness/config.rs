//! Configuration of a witness: one TOML file. Unknown keys are rejected.

use flotilla_base::config::{ConfigError, Source, path};
use flotilla_net::tls::TlsFiles;
use flotilla_topology::ids::{ClusterId, Identity, Role};
use flotilla_topology::lenient::{self, is_address};
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// Longest name, as in the topology file.
const NAME_BYTES_MAX: usize = 64;

/// The configuration of a witness. Field names are the keys of the file.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WitnessConfig {
    /// Name, as in the topology file and the certificate.
    #[serde(deserialize_with = "lenient::name")]
    pub name: String,
    /// Id, 1 to 255, as in the topology file and the certificate.
    #[serde(deserialize_with = "lenient::number")]
    pub id: ClusterId,
    /// Directory in which the witness stores its promises.
    #[serde(deserialize_with = "path")]
    pub dir: PathBuf,
    /// Where to listen.
    pub listen: WitnessListen,
    /// Certificates of the RPC port.
    ///
    /// * `ca`: PEM file with the trusted certificate authorities, including those of all clusters.
    /// * `cert`: PEM file with the certificate for `flotilla://ID/pd/NAME`, and any intermediates.
    pub tls: TlsFiles,
}

/// Where a witness listens, each as `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WitnessListen {
    /// RPC port, with mutual TLS, for the nodes and PDs of all clusters.
    #[serde(deserialize_with = "lenient::address")]
    pub rpc: String,
    /// Metrics and health, without authentication.
    #[serde(deserialize_with = "lenient::address")]
    pub http: String,
}

impl WitnessConfig {
    /// Reads and validates a file.
    pub fn load(path: &Path) -> Result<WitnessConfig, ConfigError> {
        let config: WitnessConfig = Source::read(path)?.parse_server()?;
        let problems = config.problems();
        if problems.is_empty() { Ok(config) } else { Err(ConfigError::Invalid(problems)) }
    }

    /// The identity that its certificate must have. A witness votes as a PD does.
    pub fn identity(&self) -> Identity {
        Identity { cluster: self.id, role: Role::Pd, name: self.name.clone() }
    }

    fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let name = &self.name;
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(is_plain) {
            problems.push(format!(
                "name (`{name}`) must be 1 to {NAME_BYTES_MAX} characters of a-z A-Z 0-9 . _ -"
            ));
        }
        if self.id.0 == 0 {
            problems.push("id (0) must be 1 to 255".to_owned());
        }
        let WitnessListen { rpc, http } = &self.listen;
        for (key, address) in [("listen.rpc", rpc), ("listen.http", http)] {
            if !is_address(address) {
                problems.push(format!("{key} (`{address}`) must be host:port"));
            }
        }
        if rpc == http && !rpc.ends_with(":0") {
            problems.push(format!("listen.rpc ({rpc}) and listen.http ({http}) must differ"));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = include_str!("../../../examples/witness.toml");

    fn load(text: &str) -> Result<WitnessConfig, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        WitnessConfig::load(file.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn the_example_of_a_witness_is_valid_and_each_mistake_is_named() {
        assert_eq!(load(EXAMPLE).unwrap().identity().to_string(), "flotilla://100/pd/london");
        for (right, wrong, cause) in [
            ("id = 100", "id = 0", "id (0) must be 1 to 255"),
            ("id = 100", "cluster = 100", "cluster"),
            ("\"london\"", "\"lon/don\"", "name (`lon/don`)"),
            ("127.0.0.1:7701", "10.0.9.11:7700", "must differ"),
            ("127.0.0.1:7701", "127.0.0.1:x", "listen.http"),
        ] {
            let error = load(&EXAMPLE.replace(right, wrong)).unwrap_err();
            assert!(error.contains(cause), "{wrong}: {error}");
        }
    }
}
