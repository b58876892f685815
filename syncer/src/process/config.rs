//! Configuration of a syncer: one TOML file.
//!
//! Unknown keys are rejected. [`Config::validate`] reports all problems at once, and names both
//! settings when two conflict.

use crate::wire::BATCH_BYTES_MAX;
use flotilla_base::config::{ConfigError, Source, path};
use flotilla_base::memory::available_memory_bytes;
use flotilla_net::tls::TlsFiles;
use flotilla_topology::api::SyncerInfo;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::lenient::{self, completed_address, is_address};
use serde::{Deserialize, Deserializer};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The default of [`Config::memory`].
pub const MEMORY_DEFAULT: u64 = 512 << 20;
/// The largest share of [`Config::memory`] for one group and peer.
pub const GROUP_MEMORY_MAX: usize = 32 << 20;
/// What one group and peer may use while memory is free, however many there are: a few batches.
pub const GROUP_MEMORY_MIN: usize = 4 * BATCH_BYTES_MAX;
/// The default of [`Config::audit_every`].
pub const AUDIT_EVERY_DEFAULT: Duration = Duration::from_secs(3600);
/// The shortest audit interval. Below it, passes would run without a break.
pub const AUDIT_EVERY_MIN: Duration = Duration::from_secs(1);

/// The configuration of a syncer. Field names are the keys of the file.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Name, unique among the cluster's syncers and equal to the name in the certificate. It cannot
    /// contain `/`.
    #[serde(deserialize_with = "lenient::name")]
    pub name: String,
    /// Cluster id, 1 to 255, as in the certificate.
    #[serde(deserialize_with = "lenient::number")]
    pub cluster: ClusterId,
    /// Datacenter of the syncer.
    #[serde(deserialize_with = "lenient::name")]
    pub datacenter: String,
    /// List of the RPC addresses of all PDs of the cluster.
    #[serde(deserialize_with = "lenient::addresses")]
    pub pd: Vec<String>,
    /// Where to listen.
    pub listen: Addresses,
    /// Addresses that others shall use, when they differ from `listen`.
    ///
    /// * `rpc`: RPC address that nodes dial. Default: `listen.rpc`.
    /// * `link`: Link address that the syncer publishes. Default: `listen.link`.
    /// * `http`: HTTP address that the syncer publishes. Default: `listen.http`.
    #[serde(default, deserialize_with = "partial")]
    pub advertise: Option<Addresses>,
    /// Certificates of the rpc port and of links.
    ///
    /// * `ca`: PEM file with the trusted certificate authorities, including those of all peers.
    pub tls: TlsFiles,
    /// Directory in which the syncer caches the cluster map, so that it can start while PD is down.
    /// Default: none.
    #[serde(default, deserialize_with = "path")]
    pub dir: Option<PathBuf>,
    /// Buffer for writes that peers have not acknowledged; at least 4 MiB. Each pair of group and
    /// peer gets an equal share of at most 32 MiB, and may borrow unused memory up to 4 MiB. The
    /// syncer may use as much again for incoming writes, and 1/32 of it, within 2 to 16 MiB, is the
    /// [window](../operate/links.md#the-backlog) of each incoming stream. A full buffer applies
    /// backpressure to replication, never to clients. Default: 512 MiB.
    ///
    /// At the outgoing limit learners lag; at the incoming limit peers are throttled.
    #[serde(default = "default_memory", deserialize_with = "lenient::size")]
    pub memory: u64,
    /// Interval of the anti-entropy check of each group against each peer; at least `"1s"`. `"0s"`
    /// turns the check off. Default: `"1h"`.
    ///
    /// Only live peers are checked.
    #[serde(default = "default_audit_every", deserialize_with = "lenient::duration")]
    pub audit_every: Duration,
}

/// Where a syncer listens, each as `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Addresses {
    /// Internal RPC port, with mutual TLS. The cluster's nodes send their Raft logs here.
    #[serde(deserialize_with = "lenient::address")]
    pub rpc: String,
    /// UDP port for QUIC links from other clusters, with mutual TLS.
    #[serde(deserialize_with = "lenient::address")]
    pub link: String,
    /// Metrics, health and link status, without authentication. Keep it on loopback or on a trusted
    /// network.
    #[serde(deserialize_with = "lenient::address")]
    pub http: String,
}

fn default_memory() -> u64 {
    MEMORY_DEFAULT
}

fn default_audit_every() -> Duration {
    AUDIT_EVERY_DEFAULT
}

/// The table `advertise` as it is typed. [`Config::load`] takes what is missing from `listen`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PartialAddresses {
    #[serde(deserialize_with = "lenient::partial_address")]
    rpc: String,
    #[serde(deserialize_with = "lenient::partial_address")]
    link: String,
    #[serde(deserialize_with = "lenient::partial_address")]
    http: String,
}

fn partial<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Addresses>, D::Error> {
    let PartialAddresses { rpc, link, http } = PartialAddresses::deserialize(from)?;
    Ok(Some(Addresses { rpc, link, http }))
}

impl Config {
    /// Reads and checks a file with only these keys. [`Settings`](crate::Settings) reads any file.
    pub fn load(path: &Path) -> Result<Config, ConfigError> {
        Config::from_source(Source::read(path)?, &[])
    }

    pub(super) fn from_source(
        mut source: Source,
        other_keys: &[&str],
    ) -> Result<Config, ConfigError> {
        source.resolve_percent("memory", || Ok(available_memory_bytes()))?;
        let mut config: Config = source.parse_server_without(other_keys)?;
        let listen = &config.listen;
        config.advertise = config.advertise.as_ref().map(|typed| Addresses {
            rpc: completed_address(&typed.rpc, &listen.rpc),
            link: completed_address(&typed.link, &listen.link),
            http: completed_address(&typed.http, &listen.http),
        });
        config.validate()?;
        Ok(config)
    }

    /// Checks the constraints that the field types do not enforce.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let mut problems = Vec::new();
        if self.name.is_empty() || self.name.contains('/') {
            problems.push(format!("name (`{}`) must not be empty or contain `/`", self.name));
        }
        if self.cluster == ClusterId(0) {
            problems.push("cluster (0) must be 1 to 255".into());
        }
        if self.datacenter.is_empty() {
            problems.push("datacenter must not be empty".into());
        }
        if self.pd.is_empty() {
            problems.push("pd is empty: give the rpc address of at least one PD".into());
        }
        if !self.pd.is_empty() && !self.pd.iter().any(|address| is_address(address)) {
            problems.push(format!("pd (`{}`) must be host:port", self.pd[0]));
        }
        for (key, address) in self
            .listen
            .named("listen")
            .into_iter()
            .chain(self.advertise.iter().flat_map(|advertise| advertise.named("advertise")))
        {
            if !is_address(address) {
                problems.push(format!("{key} (`{address}`) must be host:port"));
            }
        }
        if self.listen.rpc == self.listen.http {
            problems.push(format!("listen.rpc and listen.http are both {}", self.listen.rpc));
        }
        if self.memory < GROUP_MEMORY_MIN as u64 {
            problems.push(format!(
                "memory ({}) must be at least {GROUP_MEMORY_MIN}, the minimum for one group",
                self.memory
            ));
        }
        if !self.audit_every.is_zero() && self.audit_every < AUDIT_EVERY_MIN {
            problems.push(format!(
                "audit_every ({:?}) must be at least {AUDIT_EVERY_MIN:?}, or 0s for never",
                self.audit_every
            ));
        }
        if problems.is_empty() { Ok(()) } else { Err(ConfigError::Invalid(problems)) }
    }

    /// How this syncer registers with PD.
    pub fn info(&self) -> SyncerInfo {
        let addresses = self.advertise.as_ref().unwrap_or(&self.listen);
        SyncerInfo {
            name: self.name.clone(),
            datacenter: self.datacenter.clone(),
            rpc: addresses.rpc.clone(),
            link: addresses.link.clone(),
            http: addresses.http.clone(),
            alive: true,
        }
    }

    /// The limit on unacknowledged bytes for each of `streams` (groups times peers).
    pub fn stream_memory(&self, streams: usize) -> usize {
        let share = usize::try_from(self.memory).unwrap_or(usize::MAX) / streams.max(1);
        share.clamp(GROUP_MEMORY_MIN, GROUP_MEMORY_MAX)
    }
}

impl Addresses {
    fn named(&self, section: &str) -> [(String, &str); 3] {
        [("rpc", &self.rpc), ("link", &self.link), ("http", &self.http)]
            .map(|(key, address)| (format!("{section}.{key}"), address.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"
        name = "east-s1"
        cluster = 1
        datacenter = "east"
        pd = ["127.0.0.1:2379"]
        listen = { rpc = "127.0.0.1:7300", link = "0.0.0.0:7301", http = "127.0.0.1:7302" }
        tls = { ca = "ca.pem", cert = "s1.pem", key = "s1.key" }
    "#;

    #[test]
    fn a_minimal_file_is_valid() {
        let config: Config = toml::from_str(FILE).unwrap();
        config.validate().unwrap();
        assert_eq!((config.memory, config.audit_every), (MEMORY_DEFAULT, AUDIT_EVERY_DEFAULT));
        assert_eq!(config.info().link, "0.0.0.0:7301");
        assert_eq!(config.stream_memory(1), GROUP_MEMORY_MAX);
        assert_eq!(config.stream_memory(10_000), GROUP_MEMORY_MIN);
    }

    #[test]
    fn the_audit_interval_is_configurable() {
        let every = |text: &str| {
            toml::from_str::<Config>(&format!("{FILE}\naudit_every = \"{text}\""))
                .map(|config| config.audit_every)
        };
        assert_eq!(every("1.5m").unwrap(), Duration::from_secs(90));
        assert_eq!(every("1h").unwrap(), AUDIT_EVERY_DEFAULT);
        assert_eq!(every("0s").unwrap(), Duration::ZERO);
        assert!(every("often").unwrap_err().to_string().contains("is not a duration"));
    }

    #[test]
    fn unknown_keys_and_all_problems_are_named() {
        assert!(toml::from_str::<Config>(&format!("{FILE}\nspool = 1")).is_err());
        let mut config: Config = toml::from_str(FILE).unwrap();
        config.pd.clear();
        config.listen.link = "nowhere".into();
        config.memory = 1;
        config.audit_every = Duration::from_millis(1);
        let text = config.validate().unwrap_err().to_string();
        for part in ["pd is empty", "listen.link (`nowhere`)", "memory (1)", "audit_every (1ms)"] {
            assert!(text.contains(part), "{text}");
        }
    }
}
