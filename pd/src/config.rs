//! PD configuration: one TOML file.
//!
//! Unknown keys are rejected. [`Config::validate`] reports all errors at once, and names both keys
//! when two conflict. Checks against the topology file are in [`Config::settings`], because all
//! clusters share that file.

mod schedule;
mod settings;

pub use crate::store::etcd::access::{EtcdAccess, EtcdTls, Password};
pub use schedule::ScheduleConfig;
pub use settings::{Options, Settings};

use crate::state::failover::Voters;
use crate::state::{self, Bootstrap, PARTITIONS_MAX};
use flotilla_base::config::{ConfigError, Source, path, read_text};
use flotilla_net::tls::TlsFiles;
use flotilla_topology::Site;
use flotilla_topology::database::DATABASES;
use flotilla_topology::ids::{ClusterId, Incarnation};
use flotilla_topology::lenient;
use flotilla_topology::policy::Expiration;
use flotilla_topology::routing::{PrefixRule, Routing};
use serde::de::IgnoredAny;
use serde::de::value::MapAccessDeserializer;
use serde::{Deserialize, Deserializer, de};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Groups of the namespace `default`, unless configured.
pub const PARTITIONS_DEFAULT: u32 = 8;

/// Nodes that a cluster waits for before it creates `default`, unless configured.
pub const NODES_DEFAULT: usize = 3;

/// Replicas of each group of `default`, unless configured or there are fewer nodes.
pub const REPLICAS_DEFAULT: u8 = 3;

/// Life of the lease by which a PD on etcd leads: after this long without its leader the cluster
/// has a new one. The data path does not notice, so there is no hurry.
pub const LEASE_SECONDS_DEFAULT: u16 = 5;

/// Bytes of log that a group keeps for a peer that lags, unless configured: 8 GiB for the groups of
/// `default` together, which a node keeps even when its disk runs short.
pub const BACKLOG_BUDGET_DEFAULT: u64 = 1 << 30;

/// Seconds for which a group keeps log for a peer that lags, unless configured: a day.
pub const BACKLOG_SECONDS_DEFAULT: u64 = 24 * 3600;

/// The least budget: less is the backlog of a busy second.
pub const BACKLOG_BUDGET_MIN: u64 = 64 << 20;

/// If PD's directory has this file when PD starts, it creates the databases as `--from-peers` does.
/// It is no key of the configuration, because it applies to one bootstrap and not to a later one.
const FROM_PEERS_FILE: &str = "from-peers";

/// The configuration of a PD. Field names are the keys of the file.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Name of this PD, unique in the cluster and as in its certificate: 1 to 64 characters of
    /// `a-z A-Z 0-9 . _ -`.
    #[serde(deserialize_with = "lenient::name")]
    pub name: String,
    /// Cluster id, 1 to 255, as in the certificate.
    #[serde(deserialize_with = "lenient::number")]
    pub cluster: ClusterId,
    /// Cluster name, with the same syntax as `name`. It must match the topology file.
    #[serde(deserialize_with = "lenient::name")]
    pub cluster_name: String,
    /// Incarnation of the cluster.
    /// [`flotilla link rejoin`](../operate/region-down.md#rejoin-after-a-wipe-or-restore) raises it
    /// in PD's store, and the higher of the two then counts. Default: 1.
    ///
    /// It is raised when the cluster is restored, cloned or forcibly recovered.
    #[serde(default = "first_incarnation", deserialize_with = "lenient::number")]
    pub incarnation: Incarnation,
    /// Directory of the embedded store, the [dashboard's history](../operate/dashboard.md#history),
    /// and the cut-off writes that a [returning
    /// region](../operate/automatic-failover.md#returning-regions) saves.
    #[serde(deserialize_with = "path")]
    pub dir: PathBuf,
    /// Where to listen.
    pub listen: Listen,
    /// RPC address that others dial. Required with etcd if `listen.rpc` is a wildcard address.
    /// Default: `listen.rpc`.
    #[serde(default, deserialize_with = "lenient::partial_address")]
    pub advertise: Option<String>,
    /// Certificates of the rpc port.
    pub tls: TlsFiles,
    /// Where PD keeps its state: `"embedded"` for RocksDB under `dir`, or a table `[store.etcd]`.
    /// Default: `"embedded"`.
    #[serde(default, deserialize_with = "store")]
    pub store: StoreConfig,
    /// Path of the topology file, which gives the cluster's datacenters and peers. Default: none.
    #[serde(default, deserialize_with = "path")]
    pub topology: Option<PathBuf>,
    /// When and how the namespace `default` is created.
    #[serde(default)]
    pub bootstrap: BootstrapConfig,
    /// When and how fast replicas are moved.
    #[serde(default, deserialize_with = "schedule::table")]
    pub schedule: ScheduleConfig,
    /// Log that each group retains for a lagging peer; at least 64 MiB. A peer that falls further
    /// behind, and makes no progress, needs a full sync. Default: 1 GiB.
    ///
    /// The time until this limit is the link's `runway_seconds`.
    #[serde(default = "default_backlog_budget", deserialize_with = "lenient::size")]
    pub backlog_budget_bytes: u64,
    /// Maximum age of that retained log. Default: 86,400.
    ///
    /// Exceeding it has the same effect as exceeding `backlog_budget_bytes`.
    #[serde(default = "default_backlog_seconds", deserialize_with = "lenient::seconds")]
    pub backlog_budget_seconds: u64,
    /// [Fence a peer automatically](../operate/links.md#automatic-fencing) after it has been
    /// unreachable and beyond the backlog budget for this long. Needs three or more clusters. A
    /// cluster fences only while all its other links move and no other peer is fenced elsewhere.
    /// The time restarts when PD restarts. Default: never.
    ///
    /// All other clusters must find the same. Without this key, an operator decides.
    #[serde(default, deserialize_with = "lenient::seconds")]
    pub fence_after_seconds: Option<u64>,
    /// Ignored, whatever it contains; PD logs a warning. Peers come from the topology file and from
    /// `flotilla link add`. Default: none.
    ///
    /// Earlier versions found the PDs of other clusters by it.
    #[serde(default)]
    pub peers: Option<IgnoredAny>,
}

/// Where a PD listens, each as `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listen {
    /// Internal RPC port, with mutual TLS, for nodes, syncers, the command line, and the PDs and
    /// nodes of other clusters.
    #[serde(deserialize_with = "lenient::address")]
    pub rpc: String,
    /// Dashboard, read-only JSON, metrics and health, without authentication. Keep it on loopback
    /// or on a trusted network.
    #[serde(deserialize_with = "lenient::address")]
    pub http: String,
}

/// Where records are kept: `"embedded"`, or a table `etcd`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(from = "StoreKeys")]
pub enum StoreConfig {
    /// In `dir`, by this one PD.
    #[default]
    Embedded,
    /// In an etcd, shared with other PDs of the cluster.
    Etcd(EtcdConfig),
    /// The same, with TLS or a login.
    SecuredEtcd(EtcdConfig, Box<EtcdAccess>),
}

impl StoreConfig {
    /// How to reach the etcd, if the store is in one.
    pub fn etcd(&self) -> Option<(&EtcdConfig, EtcdAccess)> {
        match self {
            StoreConfig::Embedded => None,
            StoreConfig::Etcd(etcd) => Some((etcd, EtcdAccess::default())),
            StoreConfig::SecuredEtcd(etcd, access) => Some((etcd, EtcdAccess::clone(access))),
        }
    }
}

/// How to reach the etcd.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EtcdConfig {
    /// `http://host:port` of each member, or `https://host:port` with TLS.
    pub endpoints: Vec<String>,
    /// See [`LEASE_SECONDS_DEFAULT`].
    #[serde(default = "default_lease")]
    pub lease_seconds: u16,
}

/// The key `store` as it is written.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum StoreKeys {
    Embedded,
    Etcd(Box<EtcdKeys>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EtcdKeys {
    /// List of all etcd members, each as `host:port`, `http://host:port` or, with `store.etcd.tls`,
    /// `https://host:port`. Required with etcd.
    #[serde(deserialize_with = "lenient::list")]
    endpoints: Vec<String>,
    /// Lease of the leading PD, 2 to 60. Another PD takes over about this long after the leader
    /// dies. Default: 5.
    #[serde(default = "default_lease", deserialize_with = "lenient::seconds")]
    lease_seconds: u16,
    tls: Option<EtcdTls>,
    /// The etcd user that PD logs in as. It needs to read and write the prefix
    /// `/flotilla/<cluster id>/`. PD logs in again when its token has expired. Default: none.
    #[serde(default, deserialize_with = "lenient::name")]
    user: Option<String>,
    /// That user's password. Set exactly one of this key, `password_file` and `password_env`.
    /// Default: none.
    #[serde(default, deserialize_with = "lenient::secret")]
    password: Option<Password>,
    /// File that holds that password. Like the TLS files, it is read again for each new connection.
    /// Default: none.
    #[serde(default, deserialize_with = "path")]
    password_file: Option<PathBuf>,
    /// Name of an environment variable that holds that password. Default: none.
    password_env: Option<String>,
}

impl From<StoreKeys> for StoreConfig {
    fn from(keys: StoreKeys) -> StoreConfig {
        let StoreKeys::Etcd(keys) = keys else { return StoreConfig::Embedded };
        let EtcdKeys { endpoints, lease_seconds, tls, user, password, password_file, password_env } =
            *keys;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = |endpoint: &String| {
            let (scheme, address) = endpoint.split_once("://").unwrap_or((scheme, endpoint));
            format!("{}://{address}", scheme.to_ascii_lowercase())
        };
        let etcd = EtcdConfig { endpoints: endpoints.iter().map(url).collect(), lease_seconds };
        let access = EtcdAccess { tls, user, password, password_file, password_env };
        match access == EtcdAccess::default() {
            true => StoreConfig::Etcd(etcd),
            false => StoreConfig::SecuredEtcd(etcd, Box::new(access)),
        }
    }
}

/// Reads `store`: the word in any case, or the table with the positions of its keys.
fn store<'de, D: Deserializer<'de>>(from: D) -> Result<StoreConfig, D::Error> {
    struct WordOrTable;
    impl<'de> de::Visitor<'de> for WordOrTable {
        type Value = StoreConfig;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("\"embedded\", or a table [store.etcd]")
        }

        fn visit_str<E: de::Error>(self, word: &str) -> Result<StoreConfig, E> {
            let is_embedded = word.trim().eq_ignore_ascii_case("embedded");
            let wrong = || E::invalid_value(de::Unexpected::Str(word), &self);
            is_embedded.then_some(StoreConfig::Embedded).ok_or_else(wrong)
        }

        fn visit_map<A: de::MapAccess<'de>>(self, mut table: A) -> Result<StoreConfig, A::Error> {
            let store = StoreConfig::deserialize(MapAccessDeserializer::new(&mut table))?;
            match table.next_key::<IgnoredAny>()? {
                Some(_) => Err(de::Error::custom("[store] takes only the table [store.etcd]")),
                None => Ok(store),
            }
        }
    }
    from.deserialize_any(WordOrTable)
}

/// When and how the namespace `default` and the numbered databases are created.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "BootstrapKeys")]
pub struct BootstrapConfig {
    /// Nodes that must have registered.
    pub nodes: usize,
    /// How many groups `default` gets. Default: 8, or 1 if it is colocated.
    pub partitions: u32,
    /// Replicas of each group: 1, 3 or 5. Default: 3, or 1 with fewer than 3 nodes.
    pub replicas: Option<u8>,
    /// Whether `default` is colocated.
    pub colocated: bool,
    /// The number of databases, including `default`. Default: 1, or 16 if that is colocated.
    pub databases: u8,
    /// The delimiter, if `default` is routed by prefix.
    pub route_prefix: Option<String>,
    /// The parts of its routing prefix. Default: 1.
    pub route_parts: Option<u8>,
    /// How `default` removes expired keys.
    pub expiration: Expiration,
}

/// The table `bootstrap` as it is written, before the defaults that depend on `colocated`.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct BootstrapKeys {
    /// Number of live nodes that PD waits for before it creates the namespace `default`.
    /// Default: 3.
    #[serde(deserialize_with = "lenient::number")]
    nodes: Option<usize>,
    /// Number of groups of `default`, 1 to 1,024. Afterwards it can only grow. Default: 1 if
    /// colocated, else 8.
    #[serde(deserialize_with = "lenient::number")]
    partitions: Option<u32>,
    /// Replicas per group of `default` and the databases: 1, 3 or 5, and at most `bootstrap.nodes`.
    /// Default: 3, or 1 if `bootstrap.nodes` is below 3.
    #[serde(deserialize_with = "lenient::number")]
    replicas: Option<u8>,
    /// Whether `default` is [colocated](../concepts/namespaces.md). Default: `false`.
    #[serde(deserialize_with = "lenient::flag")]
    colocated: bool,
    /// Number of databases including database 0, 1 to 16. Those above 0 are always colocated. They
    /// are created once, together with `default`. Default: 16 if colocated, else 1.
    #[serde(deserialize_with = "lenient::number")]
    databases: Option<u8>,
    /// A delimiter such as `":"`, with which `default` is [routed by
    /// prefix](../develop/prefixes.md). It cannot be changed afterwards. Default: none.
    route_prefix: Option<String>,
    /// Number of parts in that routing prefix, 1 to 16. Default: 1.
    #[serde(deserialize_with = "lenient::number")]
    route_parts: Option<u8>,
    /// The expiration policy of `default`: `"consistent"` or `"local"`. A topology of several
    /// clusters needs the first. It cannot be changed afterwards. Default: `"consistent"`.
    #[serde(deserialize_with = "lenient::word")]
    expiration: Expiration,
}

impl From<BootstrapKeys> for BootstrapConfig {
    fn from(keys: BootstrapKeys) -> Self {
        let BootstrapKeys { nodes, partitions, replicas, colocated, databases, .. } = keys;
        BootstrapConfig {
            nodes: nodes.unwrap_or(NODES_DEFAULT),
            partitions: partitions.unwrap_or(if colocated { 1 } else { PARTITIONS_DEFAULT }),
            replicas,
            colocated,
            databases: databases.unwrap_or(if colocated { DATABASES } else { 1 }),
            route_prefix: keys.route_prefix,
            route_parts: keys.route_parts,
            expiration: keys.expiration,
        }
    }
}

impl Default for BootstrapConfig {
    fn default() -> Self {
        BootstrapKeys::default().into()
    }
}

impl BootstrapConfig {
    /// The routing of `default`.
    pub fn routing(&self) -> Result<Routing, String> {
        match (&self.route_prefix, self.route_parts) {
            (None, None) => Ok(Routing::Key),
            (None, Some(_)) => Err("bootstrap.route_parts needs bootstrap.route_prefix".to_owned()),
            (Some(delimiter), parts) => PrefixRule::parse(delimiter, parts.unwrap_or(1))
                .map(Routing::Prefix)
                .map_err(|why| format!("bootstrap.route_prefix: {why}")),
        }
    }

    /// `replicas`, or its default.
    pub fn replicas(&self) -> u8 {
        let possible =
            if self.nodes >= usize::from(REPLICAS_DEFAULT) { REPLICAS_DEFAULT } else { 1 };
        self.replicas.unwrap_or(possible)
    }
}

fn first_incarnation() -> Incarnation {
    Incarnation(1)
}

fn default_lease() -> u16 {
    LEASE_SECONDS_DEFAULT
}

fn default_backlog_seconds() -> u64 {
    BACKLOG_SECONDS_DEFAULT
}

fn default_backlog_budget() -> u64 {
    BACKLOG_BUDGET_DEFAULT
}

impl Config {
    /// Reads and validates a file. It refuses the keys of [`Options`], which would have no effect.
    pub fn load(path: &Path) -> Result<Config, ConfigError> {
        Config::from_source(&Source::read(path)?, &[])
    }

    /// As [`Settings::load`], in two parts.
    pub fn load_with_options(path: &Path) -> Result<(Config, Options), ConfigError> {
        Settings::load(path).map(|settings| (settings.config, settings.options))
    }

    fn from_source(source: &Source, other_keys: &[&str]) -> Result<Config, ConfigError> {
        let mut config: Config = source.parse_server_without(other_keys)?;
        if let Some(typed) = &mut config.advertise {
            *typed = lenient::completed_address(typed, &config.listen.rpc);
        }
        config.validate()?;
        Ok(config)
    }

    /// Everything that can be told from the configuration alone.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let mut problems = Vec::new();
        for (key, name) in [("name", &self.name), ("cluster_name", &self.cluster_name)] {
            let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
            if name.is_empty() || name.len() > 64 || !name.chars().all(plain) {
                problems.push(format!(
                    "{key} (`{name}`) must be 1 to 64 characters of a-z A-Z 0-9 . _ -"
                ));
            }
        }
        if self.cluster.0 == 0 {
            problems.push(
                "cluster (0) must be 1 to 255: 0 is reserved for `no cluster` in timestamps"
                    .to_owned(),
            );
        }
        if self.incarnation.0 == 0 {
            problems.push("incarnation (0) must be at least 1".to_owned());
        }
        let Listen { rpc, http } = &self.listen;
        if rpc == http && !rpc.ends_with(":0") {
            problems.push(format!("listen.rpc ({rpc}) and listen.http ({http}) must differ"));
        }
        let own = [("listen.rpc", rpc), ("listen.http", http)];
        let advertised = self.advertise.iter().map(|address| ("advertise", address));
        for (key, address) in own.into_iter().chain(advertised) {
            let port = address.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
            if !matches!(port, Some(Ok(_))) {
                problems.push(format!("{key} (`{address}`) must be host:port"));
            }
        }
        if self.backlog_budget_bytes < BACKLOG_BUDGET_MIN {
            problems.push(format!(
                "backlog_budget_bytes ({}) must be at least {BACKLOG_BUDGET_MIN}",
                self.backlog_budget_bytes
            ));
        }
        self.validate_bootstrap(&mut problems);
        problems.extend(self.schedule.settings().err().into_iter().flatten());
        if let Some((etcd, access)) = self.store.etcd() {
            etcd.validate(access.tls.is_some(), &mut problems);
            access.validate(&mut problems);
            self.validate_leader_address(&mut problems);
        }
        if problems.is_empty() { Ok(()) } else { Err(ConfigError::Invalid(problems)) }
    }

    /// The PDs that do not lead send everybody to the address of the one that does.
    fn validate_leader_address(&self, problems: &mut Vec<String>) {
        let (key, address) = match &self.advertise {
            Some(address) => ("advertise", address),
            None => ("listen.rpc", &self.listen.rpc),
        };
        if address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified()) {
            problems.push(format!(
                "{key} (`{address}`) is not reachable from other hosts, but with store.etcd \
                 callers are redirected to it while this PD is the leader: set `advertise` to a \
                 reachable address"
            ));
        }
    }

    fn validate_bootstrap(&self, problems: &mut Vec<String>) {
        let BootstrapConfig { nodes, partitions, replicas, colocated, databases, .. } =
            self.bootstrap;
        problems.extend(self.bootstrap.routing().err());
        if nodes == 0 {
            problems.push("bootstrap.nodes (0) must be at least 1".to_owned());
        }
        if !(1..=PARTITIONS_MAX).contains(&partitions) {
            problems
                .push(format!("bootstrap.partitions ({partitions}) must be 1 to {PARTITIONS_MAX}"));
        }
        if colocated && partitions != 1 {
            problems.push(format!(
                "bootstrap.partitions ({partitions}) must be 1 with bootstrap.colocated: remove \
                 one of the two"
            ));
        }
        if !(1..=DATABASES).contains(&databases) {
            problems.push(format!("bootstrap.databases ({databases}) must be 1 to {DATABASES}"));
        }
        let Some(replicas) = replicas else { return };
        if !matches!(replicas, 1 | 3 | 5) {
            problems.push(format!("bootstrap.replicas ({replicas}) must be 1, 3 or 5"));
        }
        if usize::from(replicas) > nodes {
            problems.push(format!(
                "bootstrap.replicas ({replicas}) must not be above bootstrap.nodes ({nodes}): a \
                 node hosts at most one replica of a group"
            ));
        }
    }

    /// What the state works with: this configuration and what the topology file says of it.
    pub fn settings(&self) -> Result<state::Settings, ConfigError> {
        if self.peers.is_some() {
            tracing::warn!("`peers` is obsolete and ignored: remove it from the configuration");
        }
        let (datacenters, peers) = match &self.topology {
            Some(path) => self.look_up(path)?,
            None => (Vec::new(), Vec::new()),
        };
        let invalid = |problem: String| ConfigError::Invalid(vec![problem]);
        if self.bootstrap.expiration == Expiration::Local && !peers.is_empty() {
            return Err(invalid(
                "bootstrap.expiration must be \"consistent\" in a topology of several clusters, \
                 because `default` is synced there"
                    .to_owned(),
            ));
        }
        Ok(state::Settings {
            cluster: self.cluster,
            name: self.cluster_name.clone(),
            incarnation: self.incarnation,
            datacenters,
            peers,
            bootstrap: Bootstrap {
                nodes: self.bootstrap.nodes,
                partitions: self.bootstrap.partitions,
                replicas: self.bootstrap.replicas(),
                colocated: self.bootstrap.colocated,
                databases: self.bootstrap.databases,
                routing: self.bootstrap.routing().map_err(invalid)?,
                expiration: self.bootstrap.expiration,
                from_peers: self.dir.join(FROM_PEERS_FILE).exists(),
                asks_peers: !self.other_pds()?.is_empty(),
            },
            schedule: self.schedule.settings().map_err(ConfigError::Invalid)?,
            backlog_budget_bytes: self.backlog_budget_bytes,
            backlog_budget_seconds: self.backlog_budget_seconds,
            fence_after_seconds: self.fence_after_seconds,
            voters: Voters::new(self.other_pds()?, self.witnesses()?),
        })
    }

    /// The rpc addresses of the PDs of all other clusters in the topology file: the page asks them for
    /// the other direction of the links.
    pub fn other_pds(&self) -> Result<BTreeMap<ClusterId, Vec<String>>, ConfigError> {
        let Some(path) = &self.topology else { return Ok(BTreeMap::new()) };
        let others = read_site(path)?.topology.clusters.into_iter();
        let others = others.filter(|cluster| cluster.id != self.cluster);
        Ok(others.map(|cluster| (cluster.id, cluster.pd)).collect())
    }

    /// The name and the RPC address of each witness in the topology file.
    pub fn witnesses(&self) -> Result<BTreeMap<ClusterId, (String, String)>, ConfigError> {
        let Some(path) = &self.topology else { return Ok(BTreeMap::new()) };
        let witnesses = read_site(path)?.witnesses;
        Ok(witnesses.into_iter().map(|it| (it.id, (it.name, it.rpc))).collect())
    }

    /// The `rpo` of the topology file, in seconds: the dashboard compares the lag with it.
    pub(crate) fn rpo_seconds(&self) -> Result<Option<f64>, ConfigError> {
        let Some(path) = &self.topology else { return Ok(None) };
        // An automatic home meets an RPO of 0 by waiting, whatever the lag.
        let site = read_site(path)?;
        Ok(site
            .topology
            .file
            .wants
            .rpo
            .filter(|_| site.home.is_none())
            .map(|rpo| rpo.ms() / 1000.0))
    }

    fn look_up(
        &self,
        path: &Path,
    ) -> Result<(Vec<String>, Vec<flotilla_topology::api::PeerCluster>), ConfigError> {
        let shown = path.display().to_string();
        let topology = read_site(path)?.topology;
        let invalid = |line: String| Err(ConfigError::Invalid(vec![line]));
        let found = topology.cluster(self.cluster).filter(|_| !topology.proposed);
        let Some(cluster) = found else {
            return invalid(format!(
                "cluster ({}) is not among the clusters of {shown}: declare it there, with its id",
                self.cluster
            ));
        };
        if cluster.name != self.cluster_name {
            return invalid(format!(
                "cluster_name (`{}`) differs from `{}`, the name that {shown} gives cluster {}",
                self.cluster_name, cluster.name, self.cluster
            ));
        }
        Ok((cluster.datacenters.clone(), topology.peers_of(self.cluster)))
    }
}

fn read_site(path: &Path) -> Result<Site, ConfigError> {
    Site::parse(&read_text(path)?).map_err(|problems| ConfigError::Parse {
        path: path.to_owned(),
        message: problems.to_string(),
    })
}

impl EtcdConfig {
    fn validate(&self, has_tls: bool, problems: &mut Vec<String>) {
        if self.endpoints.is_empty() {
            problems.push("store.etcd.endpoints must list at least one etcd member".to_owned());
        }
        for endpoint in &self.endpoints {
            let problem = match (endpoint.split_once("://"), has_tls) {
                _ if endpoint.contains('@') => {
                    "must not contain a login: use store.etcd.user and store.etcd.password"
                }
                (Some(("http", _)), false) | (Some(("https", _)), true) => continue,
                (Some(("https", _)), false) => "needs store.etcd.tls.ca",
                (_, false) => "must be http://host:port",
                (_, true) => "must be https://host:port, because store.etcd.tls is set",
            };
            problems.push(format!("store.etcd.endpoints (`{endpoint}`) {problem}"));
        }
        if !(2..=60).contains(&self.lease_seconds) {
            problems.push(format!(
                "store.etcd.lease_seconds ({}) must be 2 to 60: etcd does not grant shorter leases",
                self.lease_seconds
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINIMAL: &str = r#"
        name = "pd-1"
        cluster = 1
        cluster_name = "east"
        dir = "/tmp/pd"
        listen = { rpc = "127.0.0.1:7400", http = "127.0.0.1:7401" }
        tls = { ca = "ca.pem", cert = "pd.pem", key = "pd.key" }
    "#;

    fn parse(more: &str) -> Result<Config, toml::de::Error> {
        toml::from_str(&format!("{MINIMAL}{more}"))
    }

    fn problems(more: &str) -> String {
        parse(more).unwrap().validate().unwrap_err().to_string()
    }

    #[test]
    fn little_is_needed() {
        let config = parse("").unwrap();
        config.validate().unwrap();
        assert_eq!(config.store, StoreConfig::Embedded);
        let settings = config.settings().unwrap();
        let released = Bootstrap {
            nodes: 3,
            partitions: 8,
            replicas: 3,
            colocated: false,
            databases: 1,
            routing: Default::default(),
            expiration: Default::default(),
            from_peers: false,
            asks_peers: false,
        };
        assert_eq!(settings.bootstrap, released);
        let lone = parse("[bootstrap]\nnodes = 1").unwrap();
        assert_eq!(lone.settings().unwrap().bootstrap.replicas, 1);
        let etcd = parse("[store.etcd]\nendpoints = [\"http://127.0.0.1:2379\"]").unwrap();
        etcd.validate().unwrap();
        assert!(matches!(etcd.store, StoreConfig::Etcd(EtcdConfig { lease_seconds: 5, .. })));
    }

    #[test]
    fn a_colocated_cluster_has_one_partition_and_16_databases() {
        let bootstrap = parse("[bootstrap]\ncolocated = true").unwrap().bootstrap;
        assert_eq!((bootstrap.partitions, bootstrap.databases), (1, 16));
        let text = problems("[bootstrap]\ncolocated = true\npartitions = 8\ndatabases = 17");
        assert!(text.contains("bootstrap.partitions (8) must be 1 with bootstrap.colocated"));
        assert!(text.contains("bootstrap.databases (17) must be 1 to 16"), "{text}");
    }

    #[test]
    fn the_default_namespace_may_have_a_routing_and_an_expiration_policy() {
        let text = "[bootstrap]\nroute_prefix = '/'\nroute_parts = 2\nexpiration = 'Local'";
        let bootstrap = parse(text).unwrap().settings().unwrap().bootstrap;
        assert_eq!(bootstrap.routing.rule(), PrefixRule::new(b'/', 2));
        assert_eq!(bootstrap.expiration, Expiration::Local);
        assert!(problems("[bootstrap]\nroute_prefix = '::'").contains("one visible ASCII"));
        assert!(problems("[bootstrap]\nroute_parts = 2").contains("needs bootstrap.route_prefix"));
    }

    #[test]
    fn values_may_have_units_and_quotes() {
        let strict = "backlog_budget_bytes = 2147483648\nfence_after_seconds = 7200\n\
                      bootstrap = { nodes = 5, colocated = true }\n\
                      store.etcd = { endpoints = ['http://a:1', 'http://b:1'], lease_seconds = 10 }";
        let typed = "backlog_budget_bytes = '2GiB'\nfence_after_seconds = '2h'\n\
                     bootstrap = { nodes = '5', colocated = 'yes' }\n\
                     store.etcd = { endpoints = 'a:1,HTTP://b:1', lease_seconds = '10s' }";
        assert_eq!(parse(typed).unwrap(), parse(strict).unwrap());
        assert_eq!(parse("store = 'Embedded'").unwrap().store, StoreConfig::Embedded);
        assert!(parse("store = 'etcd'").unwrap_err().to_string().contains("[store.etcd]"));
    }

    #[test]
    fn contradictory_access_to_etcd_is_refused_without_showing_the_password() {
        for (keys, problem) in [
            ("endpoints = 'https://h:1'", "needs store.etcd.tls.ca"),
            ("endpoints = 'http://h:1'\ntls.ca = 'a'", "must be https://"),
            ("endpoints = 'h:1'\ntls = { ca = 'a', cert = 'b' }", "go together"),
            ("endpoints = 'http://pd:s3cret@h:1'", "must not contain a login"),
            ("endpoints = 'h:1'\npassword = 's3cret'", "needs store.etcd.user"),
            ("endpoints = 'h:1'\nuser = 'pd'", "exactly one of"),
        ] {
            let text = problems(&format!("[store.etcd]\n{keys}"));
            assert!(text.contains(problem) && !text.contains("s3cret"), "{text}");
        }
        let config = parse("[store.etcd]\nendpoints = 'h:1'\nuser = 'pd'\npassword = 's3cret'");
        assert!(!format!("{:?}", config.unwrap()).contains("s3cret"));
    }

    #[test]
    fn unknown_keys_are_refused() {
        for more in ["color = 1", "[bootstrap]\nnode = 3", "[store.etcd]\nendpoints=[]\nttl=1"] {
            assert!(parse(more).unwrap_err().to_string().contains("unknown field"), "{more}");
        }
    }

    #[test]
    fn who_leads_by_etcd_has_an_address_for_others() {
        let with = |more: &str, rpc: &str| {
            let mut config = parse(more).unwrap();
            config.listen.rpc = rpc.to_owned();
            config.validate().map_err(|error| error.to_string())
        };
        let etcd = "[store.etcd]\nendpoints = [\"http://127.0.0.1:2379\"]";
        for nowhere in ["0.0.0.0:7400", "[::]:7400"] {
            assert_eq!(with("", nowhere), Ok(()), "a lone PD points to nobody");
            let text = with(etcd, nowhere).unwrap_err();
            assert!(text.contains(nowhere) && text.contains("set `advertise`"), "{text}");
            let text = with(&format!("advertise = \"{nowhere}\"\n{etcd}"), "10.0.0.5:7400");
            assert!(text.unwrap_err().contains("advertise (`"));
            assert_eq!(with(&format!("advertise = \"pd-1:7400\"\n{etcd}"), nowhere), Ok(()));
        }
    }

    #[test]
    fn errors_name_both_sides() {
        let text = problems("[bootstrap]\nnodes = 1\nreplicas = 3");
        assert!(
            text.contains("bootstrap.replicas (3) must not be above bootstrap.nodes (1)"),
            "{text}"
        );
        let text = problems("[store.etcd]\nendpoints = [\"tcp://h:2379\"]\nlease_seconds = 1");
        assert!(text.contains("http://host:port") && text.contains("2 to 60"), "{text}");
        let text = problems("backlog_budget_bytes = 1024");
        assert!(text.contains("backlog_budget_bytes (1024)"), "{text}");
    }

    #[test]
    fn what_the_page_once_needed_stops_no_pd() {
        let config = parse("[peers]\nwest = [\"127.0.0.1:7501\"]").unwrap();
        config.validate().unwrap();
        config.settings().unwrap();
        assert_eq!(config.other_pds().unwrap(), BTreeMap::new());
    }
}
