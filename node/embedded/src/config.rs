//! The configuration of an embedded node, and the node's and PD's configurations that follow from
//! it.

use flotilla_base::config::{ConfigError, path, read_toml};
use flotilla_net::tls::TlsFiles;
use flotilla_node::config::{
    ApiConfig, ClientTlsFiles, ClusterPortKeys, Limits, Settings, Storage,
};
use flotilla_pd::config::{BootstrapConfig, ScheduleConfig, StoreConfig};
use flotilla_topology::api::NodeAddresses;
use flotilla_topology::ids::{ClusterId, Identity, Incarnation, Role};
use flotilla_topology::lenient::{self, is_address, split_address};
use serde::Deserialize;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Unlike a server, a library cannot assume that a quarter of the machine is its own.
const MEMORY_DEFAULT: u64 = 256 << 20;
const THREADS_DEFAULT: usize = 2;
const THREADS_MAX: usize = 1024;
/// The longest name that PD takes.
const NAME_BYTES_MAX: usize = 64;

/// The configuration of a [`RaftNode`](crate::RaftNode). Field names are the keys of its TOML form,
/// which can also be a table in the program's own file.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Config {
    /// Holds the node's data in `node`, and PD's in `pd`.
    #[serde(deserialize_with = "path")]
    pub dir: PathBuf,
    /// Membership in a cluster. Without it the node is standalone: it has no internal port, needs
    /// no certificates, and cannot join a cluster later.
    #[serde(default)]
    pub raft: Option<RaftConfig>,
    /// Runs a placement driver beside this node.
    #[serde(default)]
    pub pd: Option<PdConfig>,
    /// Bytes for caches and write buffers. Default: 256 MiB.
    #[serde(default = "memory_default", deserialize_with = "lenient::size")]
    pub memory: u64,
    /// Threads that execute commands. Default: 2.
    #[serde(default = "threads_default", deserialize_with = "lenient::number")]
    pub threads: usize,
    /// Ports for other programs. All are closed by default.
    #[serde(default)]
    pub listen: Listen,
    /// A file with the password of the user `default` on those ports.
    #[serde(default, deserialize_with = "path")]
    pub requirepass_file: Option<PathBuf>,
    /// TLS on the client ports.
    #[serde(default)]
    pub client_tls: Option<ClientTlsFiles>,
    /// Settings of the HTTP API, as in a node's file. Its address is `listen.api`.
    #[serde(default)]
    pub api: ApiConfig,
    /// Limits on keys, values and clients, as in a node's file.
    #[serde(default)]
    pub limits: Limits,
    /// Sizes of the store and the log, as in a node's file.
    #[serde(default)]
    pub storage: Storage,
    /// Whether only clients on loopback may log in as a user that has no password.
    #[serde(default, deserialize_with = "lenient::flag")]
    pub protected_mode: bool,
    /// Whether the lag check of `/v1/bdbs` also passes in a standby, as in a node's file.
    #[serde(default, deserialize_with = "lenient::flag")]
    pub bdbs_ignore_home: bool,
    /// How long the data from before a rewind is kept, as in a node's file.
    #[serde(default, deserialize_with = "lenient::duration")]
    pub keep_before_rewind: Option<Duration>,
    /// A leader asks a majority before every read, as in a node's file.
    #[serde(default, deserialize_with = "lenient::flag")]
    pub quorum_reads: bool,
    /// The Redis version that HELLO and INFO report, as in a node's file.
    #[serde(default)]
    pub redis_version: Option<String>,
    /// What `listen.cluster_resp` answers for, as in a node's file.
    #[serde(default, deserialize_with = "some_word")]
    pub cluster_port_keys: Option<ClusterPortKeys>,
    /// Threads that run Raft. Default: half of `threads`, and at least 1.
    #[serde(default, deserialize_with = "lenient::number")]
    pub raft_threads: Option<usize>,
    /// Threads that compact RocksDB's files. All nodes of a process share them, and the last to
    /// start sets their number. Default: half of `threads`, from 2 to 16.
    #[serde(default, deserialize_with = "lenient::number")]
    pub compaction_threads: Option<usize>,
    /// Milliseconds of CPU time after which a script is stopped. Default: 5000.
    #[serde(default, deserialize_with = "lenient::millis")]
    #[serde(alias = "lua-time-limit")]
    #[serde(alias = "busy_reply_threshold", alias = "busy-reply-threshold")]
    pub lua_time_limit: Option<u64>,
    /// Microseconds from which a command enters the slow log, as in a node's file.
    #[serde(default, deserialize_with = "lenient::micros", alias = "slowlog-log-slower-than")]
    pub slowlog_log_slower_than: Option<i64>,
    /// Entries in the slow log, as in a node's file.
    #[serde(default, deserialize_with = "lenient::number", alias = "slowlog-max-len")]
    pub slowlog_max_len: Option<usize>,
    /// Milliseconds from which a command is a latency spike, as in a node's file.
    #[serde(default, deserialize_with = "lenient::millis", alias = "latency-monitor-threshold")]
    pub latency_monitor_threshold: Option<u64>,
    /// Whether commands are added to the histograms, as in a node's file.
    #[serde(default, deserialize_with = "lenient::flag", alias = "latency-tracking")]
    pub latency_tracking: Option<bool>,
    /// The percentiles in `INFO latencystats`, as in a node's file.
    #[serde(default, alias = "latency-tracking-info-percentiles")]
    pub latency_tracking_info_percentiles: Option<String>,
    /// Seconds after which an idle client is closed, as in a node's file.
    #[serde(default, deserialize_with = "lenient::seconds")]
    pub timeout: Option<u32>,
    /// A port on the host of `listen.resp` that answers as a Redis Sentinel.
    #[serde(default, deserialize_with = "lenient::number")]
    pub sentinel_port: Option<u16>,
    /// A second plain port, at which Sentinel clients see this node as a replica.
    #[serde(default, deserialize_with = "lenient::number")]
    pub sentinel_replica_port: Option<u16>,
    /// `SENTINEL REPLICAS` on the Sentinel port adds every possible master, flagged `s_down`.
    #[serde(default, deserialize_with = "lenient::flag")]
    pub sentinel_lists_candidates: bool,
    /// A home's Sentinel port answers `-IDONTKNOW` after this long in `s_down`.
    #[serde(default, deserialize_with = "lenient::duration_or_never")]
    pub sentinel_abstains_after: Option<Duration>,
    /// Only the Sentinel port answers `SENTINEL`.
    #[serde(default, deserialize_with = "lenient::flag")]
    pub hide_sentinel_command: bool,
    /// A port on the host of `listen.resp` that forwards writes to a namespace's home. With it, the
    /// node also accepts the writes that linked clusters forward.
    #[serde(default, deserialize_with = "lenient::number")]
    pub forwarding_port: Option<u16>,
    /// That port serves only namespaces whose home it knows.
    #[serde(default, deserialize_with = "lenient::flag")]
    pub forwarding_needs_home: bool,
    /// Its writes fail at once when an outage has lasted this long.
    #[serde(default, deserialize_with = "lenient::duration")]
    pub forwarding_wait: Option<Duration>,
    /// It also writes while its region returns.
    #[serde(default, deserialize_with = "lenient::flag")]
    pub forwarding_while_returning: bool,
    /// Whether `listen.cluster_resp` redirects clients to a namespace's home in another cluster.
    #[serde(default, deserialize_with = "lenient::flag")]
    pub cluster_follows_home: bool,
}

/// The table `raft`: how a node takes part in its cluster.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RaftConfig {
    /// The node's name, which is its id in the cluster.
    #[serde(deserialize_with = "lenient::name")]
    pub name: String,
    /// Where it listens for other nodes, with mutual TLS.
    #[serde(deserialize_with = "lenient::address")]
    pub address: String,
    /// The host that other nodes dial. Default: that of `address`.
    #[serde(default)]
    pub advertise_host: Option<String>,
    /// The `pd.address` of each other node that runs PD.
    #[serde(default, deserialize_with = "lenient::addresses")]
    pub join: Vec<String>,
    /// The directory with its certificates: see [`issue_certificates`](crate::issue_certificates).
    #[serde(deserialize_with = "path")]
    pub certificates: PathBuf,
    /// The cluster's id, 1 to 255. Default: 1.
    #[serde(default = "cluster_default", deserialize_with = "lenient::number")]
    pub cluster: u8,
    /// The node's failure domain. Default: `local`.
    #[serde(default = "datacenter_default", deserialize_with = "lenient::name")]
    pub datacenter: String,
    /// The largest round trip between two nodes, in milliseconds. Default: 0.
    #[serde(default, deserialize_with = "lenient::fractional_millis")]
    pub rtt_ms: f64,
}

/// The table `pd`: the placement driver that runs beside a node.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PdConfig {
    /// Where it listens for nodes, with mutual TLS.
    #[serde(deserialize_with = "lenient::address")]
    pub address: String,
    /// Where it serves its dashboard and status, without authentication. Default: nowhere.
    #[serde(default, deserialize_with = "lenient::address")]
    pub http: Option<String>,
    /// The host names that `http` answers to, as in PD's file. Default: any.
    #[serde(default, deserialize_with = "lenient::list")]
    pub http_hosts: Vec<String>,
    /// Replicas of the data: 1, 3 or 5. A new cluster serves once this many nodes have joined, and
    /// an existing one grows to it. Default: 3.
    #[serde(default = "replicas_default", deserialize_with = "lenient::number")]
    pub replicas: u8,
    /// Raft groups of a new cluster. With more than one, the keys of a batch or a transaction need
    /// one hash tag. Default: 1.
    #[serde(default = "partitions_default", deserialize_with = "lenient::number")]
    pub partitions: u32,
    /// Where PD keeps its records, as in PD's file. Several PDs need etcd.
    #[serde(default)]
    pub store: StoreConfig,
    /// When PD moves replicas, as in PD's file.
    #[serde(default)]
    pub schedule: ScheduleConfig,
}

/// The table `listen`: optional ports, each as `host:port`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Listen {
    /// For Redis clients.
    #[serde(deserialize_with = "lenient::address")]
    pub resp: Option<String>,
    /// For Redis Cluster clients.
    #[serde(deserialize_with = "lenient::address")]
    pub cluster_resp: Option<String>,
    /// For the HTTP API.
    #[serde(deserialize_with = "lenient::address")]
    pub api: Option<String>,
    /// Health, readiness and metrics, without authentication.
    #[serde(deserialize_with = "lenient::address")]
    pub http: Option<String>,
}

fn some_word<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Option<ClusterPortKeys>, D::Error> {
    lenient::word(from).map(Some)
}

fn memory_default() -> u64 {
    MEMORY_DEFAULT
}

fn threads_default() -> usize {
    THREADS_DEFAULT
}

fn cluster_default() -> u8 {
    1
}

fn datacenter_default() -> String {
    "local".to_owned()
}

fn replicas_default() -> u8 {
    flotilla_pd::config::REPLICAS_DEFAULT
}

fn partitions_default() -> u32 {
    1
}

impl RaftConfig {
    /// A node that joins nothing yet, with the defaults for everything else.
    pub fn new(name: &str, address: &str, certificates: impl Into<PathBuf>) -> RaftConfig {
        RaftConfig {
            name: name.to_owned(),
            address: address.to_owned(),
            advertise_host: None,
            join: Vec::new(),
            certificates: certificates.into(),
            cluster: cluster_default(),
            datacenter: datacenter_default(),
            rtt_ms: 0.0,
        }
    }

    pub(crate) fn identity(&self, role: Role) -> Identity {
        Identity { cluster: ClusterId(self.cluster), role, name: self.name.clone() }
    }

    /// The files of this node's certificate for a role, named as `flotilla cert issue` names them.
    pub(crate) fn tls(&self, role: Role) -> TlsFiles {
        let file = |end| self.certificates.join(format!("{}-{}.{end}", role.as_str(), self.name));
        TlsFiles { ca: self.certificates.join("ca.pem"), cert: file("pem"), key: file("key") }
    }

    /// `advertise_host` as it stands before a port.
    fn host(&self) -> Option<String> {
        let host = self.advertise_host.as_ref()?;
        let is_bare_ipv6 = host.parse::<std::net::Ipv6Addr>().is_ok();
        Some(if is_bare_ipv6 { format!("[{host}]") } else { host.clone() })
    }

    fn check(&self, pd: Option<&PdConfig>, problems: &mut Vec<String>) {
        let mut check = |holds: bool, problem: &str| {
            if !holds {
                problems.push(problem.to_owned());
            }
        };
        let is_name = |name: &str| {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
            (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_plain)
        };
        check(
            is_name(&self.name) && is_name(&self.datacenter),
            "raft.name and raft.datacenter must be 1 to 64 characters of a-z A-Z 0-9 . _ -",
        );
        let is_wildcard =
            self.address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_unspecified());
        check(
            !is_wildcard || self.advertise_host.is_some(),
            "raft.address is a wildcard, which other nodes cannot dial: set raft.advertise_host",
        );
        let is_host = |host: String| {
            is_address(&format!("{host}:0")) && (host.ends_with(']') || !host.contains(':'))
        };
        check(
            self.host().is_none_or(is_host),
            "raft.advertise_host must be a host, without a port",
        );
        match pd {
            None => check(
                !self.join.is_empty(),
                "raft.join is empty and there is no [pd]: run PD on one node, and put its \
                 pd.address into raft.join on the others",
            ),
            Some(pd) => check(
                self.join.is_empty() || pd.store.etcd().is_some(),
                "raft.join must be empty on a node whose [pd] has a store of its own, because two \
                 such PDs would be two clusters: remove one of the two, or set pd.store.etcd",
            ),
        }
    }
}

impl PdConfig {
    /// A PD with a store of its own, and the defaults for everything else.
    pub fn new(address: &str) -> PdConfig {
        PdConfig {
            address: address.to_owned(),
            http: None,
            http_hosts: Vec::new(),
            replicas: replicas_default(),
            partitions: partitions_default(),
            store: StoreConfig::Embedded,
            schedule: ScheduleConfig::default(),
        }
    }
}

impl Config {
    /// A standalone node with its data in `dir`. Set [`Config::raft`] to make it a cluster member.
    pub fn new(dir: impl Into<PathBuf>) -> Config {
        Config {
            dir: dir.into(),
            raft: None,
            pd: None,
            memory: MEMORY_DEFAULT,
            threads: THREADS_DEFAULT,
            listen: Listen::default(),
            requirepass_file: None,
            client_tls: None,
            api: ApiConfig::default(),
            limits: Limits::default(),
            storage: Storage::default(),
            protected_mode: false,
            bdbs_ignore_home: false,
            keep_before_rewind: None,
            quorum_reads: false,
            redis_version: None,
            cluster_port_keys: None,
            raft_threads: None,
            compaction_threads: None,
            lua_time_limit: None,
            slowlog_log_slower_than: None,
            slowlog_max_len: None,
            latency_monitor_threshold: None,
            latency_tracking: None,
            latency_tracking_info_percentiles: None,
            timeout: None,
            sentinel_port: None,
            sentinel_replica_port: None,
            sentinel_lists_candidates: false,
            sentinel_abstains_after: None,
            hide_sentinel_command: false,
            forwarding_port: None,
            forwarding_needs_home: false,
            forwarding_wait: None,
            forwarding_while_returning: false,
            cluster_follows_home: false,
        }
    }

    /// Reads and validates a TOML file.
    ///
    /// Values have the forms of a node's file, except percentages. Unknown keys are errors.
    /// `memory` is at least 64 MiB. A wildcard `raft.address` needs `raft.advertise_host`, and
    /// `raft.join` may be empty only on a node with `pd`. Lowering `pd.replicas` does not shrink an
    /// existing cluster.
    pub fn load(path: impl AsRef<Path>) -> Result<Config, ConfigError> {
        let config: Config = read_toml(path.as_ref())?;
        config.validate()?;
        Ok(config)
    }

    /// Checks the values, and reports all problems at once. Reads no file.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let mut problems = Vec::new();
        if self.dir.as_os_str().is_empty() {
            problems.push("dir must not be empty".to_owned());
        }
        if !(1..=THREADS_MAX).contains(&self.threads) {
            problems.push(format!("threads ({}) must be 1 to {THREADS_MAX}", self.threads));
        }
        for (key, address) in self.addresses().filter(|(_, address)| !is_address(address)) {
            problems.push(format!("{key} (`{address}`) must be host:port"));
        }
        match &self.raft {
            Some(raft) => raft.check(self.pd.as_ref(), &mut problems),
            None if self.pd.is_some() => problems.push("[pd] needs the table [raft]".to_owned()),
            None => {}
        }
        if let Some(pd) = self.pd.as_ref().filter(|pd| !matches!(pd.replicas, 1 | 3 | 5)) {
            problems.push(format!("pd.replicas ({}) must be 1, 3 or 5", pd.replicas));
        }
        if let Some(pd) = &self.pd {
            problems.extend(flotilla_net::hosts::problems("pd.http_hosts", &pd.http_hosts));
        }
        if !problems.is_empty() {
            return Err(ConfigError::Invalid(problems));
        }
        let own_pd = self.pd.as_ref().map(|pd| pd.address.clone());
        self.for_node(own_pd).validate(self.raft.is_none())?;
        match self.for_pd().map_or(Ok(()), |pd| pd.validate()) {
            Err(ConfigError::Invalid(problems)) => {
                let ours = |line: &String| format!("[pd] {}", line.replace("bootstrap.", ""));
                Err(ConfigError::Invalid(problems.iter().map(ours).collect()))
            }
            other => other,
        }
    }

    fn addresses(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let (raft, pd) = (self.raft.as_ref(), self.pd.as_ref());
        let own = [
            ("raft.address", raft.map(|raft| &raft.address)),
            ("pd.address", pd.map(|pd| &pd.address)),
            ("pd.http", pd.and_then(|pd| pd.http.as_ref())),
            ("listen.resp", self.listen.resp.as_ref()),
            ("listen.cluster_resp", self.listen.cluster_resp.as_ref()),
            ("listen.api", self.listen.api.as_ref()),
            ("listen.http", self.listen.http.as_ref()),
        ];
        let join = raft.into_iter().flat_map(|raft| &raft.join).map(|it| ("raft.join", it));
        own.into_iter().filter_map(|(key, address)| Some((key, address?))).chain(join)
    }

    /// The node's settings. `own_pd` is where the PD beside it listens.
    pub(crate) fn for_node(&self, own_pd: Option<String>) -> Settings {
        let mut settings = Settings::from(self.node_config(own_pd));
        settings.options.protected_mode = self.protected_mode;
        settings.options.bdbs_ignore_home = self.bdbs_ignore_home;
        settings.options.keep_before_rewind = self.keep_before_rewind;
        settings.options.quorum_reads = self.quorum_reads;
        settings.options.redis_version = self.redis_version.clone();
        settings.options.cluster_port_keys = self.cluster_port_keys;
        settings.options.raft_threads = self.raft_threads;
        settings.options.compaction_threads = self.compaction_threads;
        settings.options.lua_time_limit = self.lua_time_limit;
        settings.options.slowlog_log_slower_than = self.slowlog_log_slower_than;
        settings.options.slowlog_max_len = self.slowlog_max_len;
        settings.options.latency_monitor_threshold = self.latency_monitor_threshold;
        settings.options.latency_tracking = self.latency_tracking;
        settings.options.latency_tracking_info_percentiles =
            self.latency_tracking_info_percentiles.clone();
        settings.options.timeout = self.timeout;
        settings.options.sentinel_port = self.sentinel_port;
        settings.options.sentinel_replica_port = self.sentinel_replica_port;
        settings.options.sentinel_lists_candidates = self.sentinel_lists_candidates;
        settings.options.sentinel_abstains_after = self.sentinel_abstains_after;
        settings.options.hide_sentinel_command = self.hide_sentinel_command;
        settings.options.forwarding_port = self.forwarding_port;
        settings.options.forwarding_needs_home = self.forwarding_needs_home;
        settings.options.forwarding_wait = self.forwarding_wait;
        settings.options.forwarding_while_returning = self.forwarding_while_returning;
        settings.options.cluster_follows_home = self.cluster_follows_home;
        settings
    }

    fn node_config(&self, own_pd: Option<String>) -> flotilla_node::Config {
        let mut node = flotilla_node::Config::standalone(self.dir.join("node"), 0);
        // An empty address keeps a port closed.
        node.listen = NodeAddresses {
            resp: self.listen.resp.clone().unwrap_or_default(),
            cluster_resp: self.listen.cluster_resp.clone().unwrap_or_default(),
            rpc: self.raft.as_ref().map(|raft| raft.address.clone()).unwrap_or_default(),
            http: self.listen.http.clone().unwrap_or_default(),
        };
        (node.memory, node.threads) = (Some(self.memory), Some(self.threads));
        node.requirepass_file.clone_from(&self.requirepass_file);
        node.client_tls.clone_from(&self.client_tls);
        node.api = self.api.clone();
        node.api.listen.clone_from(&self.listen.api);
        (node.limits, node.storage) = (self.limits.clone(), self.storage.clone());
        // The program's threads are not the node's to reschedule.
        node.scheduling = flotilla_node::config::Scheduling::Normal;
        let Some(raft) = &self.raft else { return node };
        (node.name, node.datacenter) = (raft.name.clone(), raft.datacenter.clone());
        (node.cluster, node.tls) = (ClusterId(raft.cluster), Some(raft.tls(Role::Node)));
        node.pd = own_pd.into_iter().chain(raft.join.iter().cloned()).collect();
        node.raft.rtt_ms = raft.rtt_ms;
        // The node replaces port 0 with the port that it has bound.
        node.advertise = raft.host().map(|host| {
            let at = || format!("{host}:0");
            NodeAddresses { resp: at(), cluster_resp: at(), rpc: at(), http: at() }
        });
        node
    }

    /// PD's configuration, if this node runs one.
    pub(crate) fn for_pd(&self) -> Option<flotilla_pd::Config> {
        let (raft, pd) = (self.raft.as_ref()?, self.pd.as_ref()?);
        let port = split_address(&pd.address).1;
        Some(flotilla_pd::Config {
            name: raft.name.clone(),
            cluster: ClusterId(raft.cluster),
            cluster_name: format!("cluster-{}", raft.cluster),
            incarnation: Incarnation(1),
            dir: self.dir.join("pd"),
            listen: flotilla_pd::config::Listen {
                rpc: pd.address.clone(),
                // It must be valid, although PD opens it only if it is configured.
                http: pd.http.clone().unwrap_or_else(|| "127.0.0.1:0".to_owned()),
            },
            advertise: raft.host().filter(|_| port != "0").map(|host| format!("{host}:{port}")),
            tls: raft.tls(Role::Pd),
            store: pd.store.clone(),
            topology: None,
            // With fewer nodes, this node could found a second cluster alone after losing its disk.
            bootstrap: BootstrapConfig {
                nodes: pd.replicas.into(),
                partitions: pd.partitions,
                replicas: Some(pd.replicas),
                colocated: pd.partitions == 1,
                databases: 1,
                ..BootstrapConfig::default()
            },
            schedule: pd.schedule.clone(),
            backlog_budget_bytes: flotilla_pd::config::BACKLOG_BUDGET_DEFAULT,
            backlog_budget_seconds: flotilla_pd::config::BACKLOG_SECONDS_DEFAULT,
            fence_after_seconds: None,
            peers: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: &str = "
        dir = 'data'
        [raft]
        name = 1
        address = '127.0.0.1:7001'
        certificates = 'certs'
    ";

    fn load(text: &str) -> Result<Config, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        Config::load(file.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_file_and_the_constructors_have_the_same_defaults() {
        let mut config = Config::new("data");
        assert_eq!(load("dir = 'data'").unwrap(), config);
        config.raft = Some(RaftConfig::new("1", "127.0.0.1:7001", "certs"));
        config.pd = Some(PdConfig::new("127.0.0.1:7000"));
        assert_eq!(load(&format!("{MEMBER}[pd]\naddress = 7000")).unwrap(), config);
    }

    #[test]
    fn every_option_of_a_node_reaches_the_embedded_node() {
        let text = "
            dir = 'data'
            protected_mode = 'yes'
            bdbs_ignore_home = true
            keep_before_rewind = '2h'
            quorum_reads = true
            redis_version = '7.4.0'
            cluster_port_keys = 'All'
            raft_threads = 3
            compaction_threads = '5'
            # The same as lua_time_limit, lua-time-limit and busy_reply_threshold.
            busy-reply-threshold = '9s'
            slowlog-log-slower-than = '2ms'
            slowlog-max-len = 64
            latency-monitor-threshold = 50
            latency-tracking = 'no'
            latency-tracking-info-percentiles = '50 90'
            timeout = 300
            sentinel_port = 26379
            sentinel_replica_port = 26380
            sentinel_lists_candidates = true
            sentinel_abstains_after = '10s'
            hide_sentinel_command = true
            forwarding_port = 6390
            forwarding_needs_home = true
            forwarding_wait = '5s'
            forwarding_while_returning = true
            cluster_follows_home = true
            listen.resp = '127.0.0.1:6379'
        ";
        for key in flotilla_base::config::field_names::<flotilla_node::config::Options>() {
            let is_set = text.contains(key) || text.contains(&key.replace('_', "-"));
            assert!(is_set, "add {key} to the embedded configuration and to this test");
        }
        let options = load(text).unwrap().for_node(None).options;
        assert!(options.protected_mode);
        assert_eq!(options, toml::from_str::<flotilla_node::config::Options>(text).unwrap());
    }

    #[test]
    fn a_bad_file_is_refused_with_the_key_at_fault() {
        let joins = format!("{MEMBER}join = ['a:7000']\n");
        let founds = format!("{MEMBER}[pd]\naddress = 7000\n");
        for (text, wanted) in [
            (MEMBER.to_owned(), "raft.join is empty and there is no [pd]"),
            (format!("{joins}[pd]\naddress = 7000"), "two clusters"),
            ("dir = 'd'\n[pd]\naddress = 7000".to_owned(), "needs the table [raft]"),
            (joins.replace("a:7000", "http://a:7000"), "raft.join"),
            (joins.replace("127.0.0.1", "0.0.0.0"), "set raft.advertise_host"),
            (format!("{joins}advertise_host = 'a:7001'"), "without a port"),
            (joins.replace("name = 1", "name = '../x'"), "raft.name"),
            (format!("{joins}cluster = 0"), "cluster (0)"),
            (format!("{joins}jion = 1"), "unknown field `jion`"),
            (format!("threads = 0\n{joins}"), "threads (0)"),
            (format!("raft_threads = 0\n{joins}"), "raft_threads (0)"),
            (format!("memory = '1MiB'\n{joins}"), "memory must be at least"),
            (format!("{founds}http_hosts = ['a:1']"), "pd.http_hosts (`a:1`)"),
            (format!("{founds}replicas = 2"), "pd.replicas (2)"),
            (format!("{founds}partitions = 0"), "[pd] partitions (0)"),
        ] {
            let error = load(&text).unwrap_err();
            assert!(error.contains(wanted), "{wanted}: {error}");
        }
    }

    #[test]
    fn several_pds_share_etcd_and_publish_the_advertised_host() {
        let text = format!(
            "{MEMBER}join = ['b:7000']\nadvertise_host = 'fd00::1'\n\
             [pd]\naddress = ':7000'\nstore.etcd.endpoints = ['e:2379']"
        );
        let config = load(&text).unwrap();
        assert_eq!(config.for_pd().unwrap().advertise.as_deref(), Some("[fd00::1]:7000"));
        let node = config.for_node(Some("a:7000".to_owned())).config;
        assert_eq!(node.pd, ["a:7000", "b:7000"]);
        assert_eq!(node.advertise.unwrap().rpc, "[fd00::1]:0");
    }
}
