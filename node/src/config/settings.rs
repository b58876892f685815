//! A node's [`Settings`]. Programs build [`Config`] with literals, so it cannot get more fields,
//! and new keys go into [`Options`].

use super::{Config, ConfigError};
use crate::server::{RunTimeValues, parse_percentiles};
use flotilla_base::threads::default_raft_threads;
use flotilla_engine::background::default_compactions;
use flotilla_net::hosts::is_loopback;
use flotilla_topology::lenient;
use serde::Deserialize;
use std::time::Duration;

const KEEP_BEFORE_REWIND_DEFAULT: Duration = Duration::from_secs(24 * 3600);

/// Everything that configures a node: all keys of the file that `flotilla node` takes.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Settings {
    /// The keys whose set is fixed.
    pub config: Config,
    /// All newer keys.
    pub options: Options,
}

impl From<Config> for Settings {
    fn from(config: Config) -> Settings {
        Settings { config, options: Options::default() }
    }
}

impl Settings {
    /// Checks the values, for a standalone node or a cluster member.
    pub fn validate(&self, standalone: bool) -> Result<(), ConfigError> {
        self.config.validate(standalone)?;
        let ports = [
            ("sentinel_port", self.options.sentinel_port),
            ("forwarding_port", self.options.forwarding_port),
        ];
        for (key, port) in ports {
            if port.is_some() && self.config.listen.resp.is_empty() {
                return Err(ConfigError::Invalid(vec![format!("{key} needs listen.resp")]));
            }
        }
        if self.options.quorum_reads && self.config.read_lease_ms > 0 {
            let why = "read_lease_ms relies on clocks, so it must be 0 with quorum_reads";
            return Err(ConfigError::Invalid(vec![why.to_owned()]));
        }
        self.options.validate()
    }

    /// `raft_threads`, or half of `threads`. 0 means that Raft shares the first of them, which
    /// is the default for one or two.
    pub fn raft_threads(&self) -> usize {
        self.options
            .raft_threads
            .unwrap_or_else(|| default_raft_threads(self.config.command_threads()))
    }

    /// `compaction_threads`, or half of `threads`, from 2 to 16.
    pub fn compaction_threads(&self) -> usize {
        self.options
            .compaction_threads
            .unwrap_or_else(|| default_compactions(self.config.command_threads()))
    }

    /// `lua_time_limit` or its default, in milliseconds.
    pub fn lua_time_limit(&self) -> u64 {
        self.options.lua_time_limit.unwrap_or_else(|| flotilla_script::TimeLimit::default().ms())
    }

    /// `keep_before_rewind`, or a day.
    pub fn keep_before_rewind(&self) -> Duration {
        self.options.keep_before_rewind.unwrap_or(KEEP_BEFORE_REWIND_DEFAULT)
    }

    /// See [`Options::warning_without_password`].
    pub fn warning_without_password(&self) -> Option<String> {
        self.options.warning_without_password(&self.config)
    }
}

/// Further settings of a node. Field names are top-level keys of its file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Options {
    /// Whether `SCAN`, `KEYS` and `DBSIZE` on the cluster port answer for the node's shard or for
    /// all keys, and [how followers are listed](../operate/upgrading-older.md#the-cluster-port). Set it
    /// alike on all nodes. Default: `"shard"`; `"all"` after an upgrade from format level 1.
    ///
    /// Format level 1 is that of release 0.1.0, and only a direct upgrade from it counts.
    #[serde(deserialize_with = "some_word")]
    pub cluster_port_keys: Option<ClusterPortKeys>,
    /// [Refuses remote clients](../operate/security.md#protected-mode) whose user has no password.
    /// Default: `false`.
    #[serde(deserialize_with = "lenient::flag")]
    pub protected_mode: bool,
    /// Additional threads that run Raft; 1 to 256. By default, with one or two `threads`, Raft
    /// shares the first. Default: 1/2 of `threads`.
    ///
    /// [`Settings::raft_threads`] applies the default.
    #[serde(deserialize_with = "lenient::number")]
    pub raft_threads: Option<usize>,
    /// Threads that compact RocksDB's files; 1 to 256. A quarter as many flush, and half as many
    /// write applied rows to RocksDB. Default: 1/2 of `threads`, within 2 to 16.
    ///
    /// [`Settings::compaction_threads`] applies the default.
    #[serde(deserialize_with = "lenient::number")]
    pub compaction_threads: Option<usize>,
    /// Milliseconds of CPU time after which a [script](../develop/scripting.md#long-scripts) is
    /// stopped. 0, or more than an hour, means an hour. A value above the default also applies to
    /// [transactions](limits.md#transactions). Also named `busy_reply_threshold`; both names may
    /// have hyphens. Set it alike on all nodes. Default: 5000.
    #[serde(deserialize_with = "lenient::millis")]
    #[serde(alias = "lua-time-limit")]
    #[serde(alias = "busy_reply_threshold", alias = "busy-reply-threshold")]
    pub lua_time_limit: Option<u64>,
    /// A port on the host of `listen.resp` that [answers as a Redis
    /// Sentinel](../develop/discovery.md), usually 26379. With it, the node closes all clients of a
    /// namespace whose home leaves. Clients are given the advertised host with this port number. 0
    /// picks a free port. Set it on all nodes or none. Default: none; set in the demo.
    #[serde(deserialize_with = "lenient::number")]
    pub sentinel_port: Option<u16>,
    /// A second plain port on that host, whose role is always `slave`. The Sentinel port offers
    /// those of the home as replicas, with linearizable reads. Without it, the replicas are
    /// standbys, whose reads can be stale. Needs `sentinel_port`. 0 picks a free port.
    /// Default: none; a free port in the demo.
    #[serde(deserialize_with = "lenient::number")]
    pub sentinel_replica_port: Option<u16>,
    /// `SENTINEL REPLICAS` on the Sentinel port adds every possible master, flagged `s_down`.
    /// Default: `false`.
    #[serde(deserialize_with = "lenient::flag")]
    pub sentinel_lists_candidates: bool,
    /// A home's Sentinel port answers `-IDONTKNOW` after this long in `s_down`. Default: `"never"`.
    #[serde(deserialize_with = "lenient::duration_or_never")]
    pub sentinel_abstains_after: Option<Duration>,
    /// Only the Sentinel port answers `SENTINEL`. Default: `false`.
    #[serde(deserialize_with = "lenient::flag")]
    pub hide_sentinel_command: bool,
    /// A plain port on the host of `listen.resp` that reads locally and [forwards writes to the
    /// home](../develop/forwarding.md), usually 6390. With it, the node also accepts the writes
    /// that linked clusters forward, without checking them against its own users. 0 picks a free
    /// port. Set it on all nodes or none. Default: none; set in the demo.
    #[serde(deserialize_with = "lenient::number")]
    pub forwarding_port: Option<u16>,
    /// That port serves only namespaces whose home it knows. Default: `false`.
    #[serde(deserialize_with = "lenient::flag")]
    pub forwarding_needs_home: bool,
    /// Its writes fail at once when an [outage](../develop/forwarding.md#outages) has lasted this
    /// long. Default: never.
    #[serde(deserialize_with = "lenient::duration")]
    pub forwarding_wait: Option<Duration>,
    /// It also writes while its [region returns](../develop/forwarding.md#while-a-region-returns).
    /// Default: `false`.
    #[serde(deserialize_with = "lenient::flag")]
    pub forwarding_while_returning: bool,
    /// The cluster port [redirects clients to the
    /// home](../develop/discovery.md#following-the-home-on-the-cluster-port). Default: `false`.
    #[serde(deserialize_with = "lenient::flag")]
    pub cluster_follows_home: bool,
    /// [redis-py's lag check](../develop/regions.md#redis-py) also passes in a standby that keeps
    /// up, unless the request has `writable=1`. Default: `false`.
    ///
    /// The check is `/v1/bdbs/UID/availability`. Release 0.2.0 always behaved this way.
    #[serde(deserialize_with = "lenient::flag")]
    pub bdbs_ignore_home: bool,
    /// The version that `HELLO` and `INFO` report, as three numbers, for clients that insist on
    /// one. It changes no behaviour, and scripts still see 7.2.4. Default: `"7.2.4"`.
    pub redis_version: Option<String>,
    /// How long the node keeps the [checkpoint from before a
    /// rewind](../operate/region-down.md#undo-a-rewind), which includes deleted data. 0 takes none,
    /// and deletes those that exist. Default: `"24h"`.
    #[serde(deserialize_with = "lenient::duration")]
    pub keep_before_rewind: Option<Duration>,
    /// A leader asks a majority before every read, which is safe on [machines that
    /// pause](../concepts/guarantees.md#paused-machines). Set it on all nodes. Default: `false`.
    #[serde(deserialize_with = "lenient::flag")]
    pub quorum_reads: bool,
    /// Microseconds from which a command enters the slow log; -1 turns the log off. Default: 10000.
    #[serde(deserialize_with = "lenient::micros", alias = "slowlog-log-slower-than")]
    pub slowlog_log_slower_than: Option<i64>,
    /// Entries in the slow log. More than 10,000 are never kept. Default: 128.
    #[serde(deserialize_with = "lenient::number", alias = "slowlog-max-len")]
    pub slowlog_max_len: Option<usize>,
    /// Milliseconds from which a command is a latency spike; 0 records none. Default: 0.
    #[serde(deserialize_with = "lenient::millis", alias = "latency-monitor-threshold")]
    pub latency_monitor_threshold: Option<u64>,
    /// Whether commands are added to the histograms, on which the status's note about latency
    /// depends. Default: `true`.
    #[serde(deserialize_with = "lenient::flag", alias = "latency-tracking")]
    pub latency_tracking: Option<bool>,
    /// The percentiles in `INFO latencystats`. Default: `"50 99 99.9"`.
    #[serde(alias = "latency-tracking-info-percentiles")]
    pub latency_tracking_info_percentiles: Option<String>,
    /// Seconds after which an idle client is closed; 0 closes none. Blocked clients and subscribers
    /// are exempt. Default: 0.
    #[serde(deserialize_with = "lenient::seconds")]
    pub timeout: Option<u32>,
}

/// The upper limit of `raft_threads` and `compaction_threads`.
const THREADS_MAX: usize = 256;

impl Options {
    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let counts =
            [("raft_threads", self.raft_threads), ("compaction_threads", self.compaction_threads)];
        let problems = counts.into_iter().filter_map(|(key, count)| {
            let count = count.filter(|count| !(1..=THREADS_MAX).contains(count))?;
            Some(format!("{key} ({count}) must be 1 to {THREADS_MAX}"))
        });
        let mut problems: Vec<_> = problems.collect();
        for (key, is_set) in [
            ("sentinel_replica_port", self.sentinel_replica_port.is_some()),
            ("sentinel_abstains_after", self.sentinel_abstains_after.is_some()),
        ] {
            if is_set && self.sentinel_port.is_none() {
                problems.push(format!("{key} needs sentinel_port"));
            }
        }
        if self.sentinel_lists_candidates && self.sentinel_replica_port.is_none() {
            problems.push("sentinel_lists_candidates needs sentinel_replica_port".to_owned());
        }
        if let Some(version) = self.redis_version.as_deref().filter(|it| !is_version(it)) {
            problems.push(format!("redis_version ({version:?}) must be three numbers, like 7.4.0"));
        }
        if let Some(Err(why)) = self.percentiles() {
            problems.push(format!("latency_tracking_info_percentiles is invalid: {why}"));
        }
        if problems.is_empty() { Ok(()) } else { Err(ConfigError::Invalid(problems)) }
    }

    /// Sets the values of `CONFIG SET` that the file has.
    pub(crate) fn set_run_time(&self, values: &mut RunTimeValues) {
        fn set<T>(value: &mut T, given: Option<T>) {
            if let Some(given) = given {
                *value = given;
            }
        }
        set(&mut values.slowlog_slower_than_us, self.slowlog_log_slower_than);
        set(&mut values.slowlog_entries_max, self.slowlog_max_len);
        set(&mut values.latency_threshold_ms, self.latency_monitor_threshold);
        set(&mut values.latency_tracking, self.latency_tracking);
        set(&mut values.percentiles, self.percentiles().and_then(Result::ok));
        set(&mut values.idle_max_seconds, self.timeout.map(u64::from));
    }

    fn percentiles(&self) -> Option<Result<Vec<f64>, String>> {
        self.latency_tracking_info_percentiles.as_ref().map(|it| parse_percentiles(it.as_bytes()))
    }

    /// The warning for a node whose user `default` has no password. `None` if other machines cannot
    /// reach its data anyway.
    pub fn warning_without_password(&self, config: &Config) -> Option<String> {
        let needs_certificate = config.client_tls.as_ref().is_some_and(|tls| {
            tls.ca.is_some() && !tls.client_cert_optional && !tls.allow_plaintext
        });
        let host = config.listen.resp.rsplit_once(':').map(|(host, _)| host);
        let beside_plain = [
            config.replica_port,
            self.forwarding_port,
            self.sentinel_port,
            self.sentinel_replica_port,
        ];
        let beside_plain = beside_plain.map(|port| Some(format!("{}:{}", host?, port?)));
        let ports = [&config.listen.resp, &config.listen.cluster_resp].into_iter();
        let ports = ports.chain(beside_plain.iter().flatten()).chain(&config.api.listen);
        let open = ports.filter(|it| !it.is_empty() && !is_loopback(it));
        let open = Vec::from_iter(open.map(|address| match address.strip_suffix(":0") {
            Some(host) => format!("a free port of {host}"),
            None => address.clone(),
        }));
        (!open.is_empty() && !self.protected_mode && !needs_certificate).then(|| {
            format!(
                "remote clients need no password at {}: set requirepass_file or protected_mode",
                open.join(", ")
            )
        })
    }
}

fn is_version(text: &str) -> bool {
    let is_number = |part: &str| part.parse::<u16>().is_ok_and(|number| number.to_string() == part);
    text.split('.').count() == 3 && text.split('.').all(is_number)
}

fn some_word<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Option<ClusterPortKeys>, D::Error> {
    lenient::word(from).map(Some)
}

/// The keys that SCAN, KEYS and DBSIZE cover at a node's cluster port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ClusterPortKeys {
    /// Those of the node's shard, as in Redis Cluster. Each address is a master or a replica.
    Shard,
    /// The whole namespace, as in release 0.1.0. Every node calls itself a master, and CLUSTER
    /// SLOTS lists followers at their cluster ports.
    All,
}

impl ClusterPortKeys {
    /// The value as it is written in a file.
    pub fn word(self) -> &'static str {
        match self {
            ClusterPortKeys::Shard => "shard",
            ClusterPortKeys::All => "all",
        }
    }

    pub(crate) fn from_word(word: &[u8]) -> Option<ClusterPortKeys> {
        [Self::Shard, Self::All].into_iter().find(|keys| keys.word().as_bytes() == word)
    }
}
