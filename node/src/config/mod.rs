//! Node configuration: one TOML file, or `--standalone --dir D` with defaults for everything else.
//!
//! Unknown keys are rejected. [`Config::validate`] reports all problems at once, and names both
//! settings when two conflict.

mod addresses;
mod api;
mod file;
mod settings;
mod sizes;

pub use api::ApiConfig;
pub use flotilla_base::config::ConfigError;
#[doc(hidden)]
pub use flotilla_base::config::read_toml;
pub use flotilla_base::config::{password_from_environment, password_from_file};
pub use flotilla_base::memory::{available_memory_bytes, machine_memory_bytes};
pub use flotilla_net::tls::client_port::ClientTlsFiles;
pub use settings::{ClusterPortKeys, Options, Settings};
pub use sizes::Storage;

pub(crate) use addresses::with_bound_ports;

use crate::server::{CLIENTS_MEMORY_MAX, REQUEST_BYTES_MAX};
use flotilla_base::config::path;
use flotilla_net::tls::TlsFiles;
use flotilla_topology::api::NodeAddresses;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::lenient;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// Longest key, in bytes. Redis allows 512 MiB, but here every row of a collection repeats its key.
pub const KEY_BYTES_MAX: usize = 64 * 1024;
/// Longest value or field, in bytes. Values are replicated whole, within one Raft entry.
pub const VALUE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The configuration of a node. Field names are the keys of the file.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Node name, unique in the cluster and equal to the name in the certificate. It cannot contain
    /// `/`.
    #[serde(deserialize_with = "lenient::name")]
    pub name: String,
    /// Cluster id, 1 to 255, as in the certificate.
    #[serde(deserialize_with = "lenient::number")]
    pub cluster: ClusterId,
    /// Failure domain of the node. PD spreads each group's replicas over datacenters.
    #[serde(deserialize_with = "lenient::name")]
    pub datacenter: String,
    /// Data directory. It must be empty, missing, or created by this node.
    #[serde(deserialize_with = "path")]
    pub dir: PathBuf,
    /// List of the RPC addresses of all PDs of the cluster. Required.
    ///
    /// Empty only in standalone mode.
    #[serde(default, deserialize_with = "lenient::addresses")]
    pub pd: Vec<String>,
    /// The addresses to listen on.
    #[serde(deserialize_with = "addresses::listen")]
    pub listen: NodeAddresses,
    /// Addresses advertised to clients and other processes, if they differ from `listen`.
    ///
    /// * `resp`: Plain-port address that the node publishes. Set it when `listen` has a wildcard
    ///   address. Default: `listen.resp`.
    /// * `cluster_resp`: Cluster-port address that clients get in `-MOVED` and `CLUSTER` replies.
    ///   Default: `listen.cluster_resp`.
    /// * `rpc`: RPC address that other processes dial. Default: `listen.rpc`.
    /// * `http`: HTTP address that the node publishes. Default: `listen.http`.
    #[serde(default, deserialize_with = "addresses::partial")]
    pub advertise: Option<NodeAddresses>,
    /// Overrides `advertise` for processes in each `<datacenter>`.
    ///
    /// * `resp`: Plain-port address as seen from the named datacenter, for NAT or a VPN.
    ///   Default: `advertise.resp`.
    /// * `cluster_resp`: Cluster-port address as seen from that datacenter.
    ///   Default: `advertise.cluster_resp`.
    /// * `rpc`: RPC address as seen from that datacenter. Default: `advertise.rpc`.
    /// * `http`: HTTP address as seen from that datacenter. Default: `advertise.http`.
    #[serde(default, deserialize_with = "addresses::partial_by_datacenter")]
    pub advertise_to: BTreeMap<String, NodeAddresses>,
    /// Certificates of the internal port. Needed unless standalone.
    #[serde(default)]
    pub tls: Option<TlsFiles>,
    /// Budget from which the `storage` defaults are derived; at least 64 MiB. Client buffers come
    /// on top of it. Default: 1/4 of the [available
    /// memory](../operate/sizing.md#memory-and-open-files).
    ///
    /// In bytes. See [`available_memory_bytes`].
    #[serde(default, deserialize_with = "lenient::size")]
    pub memory: Option<u64>,
    /// Memory and disk allowances of the data store and the Raft log.
    #[serde(default)]
    pub storage: Storage,
    /// [Password](../operate/security.md#the-password) of the user `default`. Set at most one of
    /// this key, `requirepass_file` and `requirepass_env`. Default: none.
    #[serde(default, deserialize_with = "lenient::secret")]
    pub requirepass: Option<String>,
    /// File that holds that password. Default: none.
    #[serde(default, deserialize_with = "path")]
    pub requirepass_file: Option<PathBuf>,
    /// Name of an environment variable that holds that password. Default: none.
    #[serde(default)]
    pub requirepass_env: Option<String>,
    /// TLS on the client ports and the HTTP API.
    #[serde(default)]
    pub client_tls: Option<ClientTlsFiles>,
    /// The HTTP API, which is off by default.
    #[serde(default)]
    pub api: ApiConfig,
    /// Limits for clients.
    #[serde(default)]
    pub limits: Limits,
    /// Raft timing, derived from the largest round trip between voters (`rtt_ms`).
    #[serde(default)]
    pub raft: RaftTiming,
    /// Threads that serve clients. The defaults of `raft_threads` and `compaction_threads` follow
    /// it. Default: one per core, within the cgroup's CPU quota.
    #[serde(default, deserialize_with = "lenient::number")]
    pub threads: Option<usize>,
    /// Group commit: the longest that a write waits for the node's previous write batch, 0 to 100.
    /// Batching saves CPU and adds up to one round trip. Set 0 if CPUs are idle and disks or
    /// networks are slow. Default: 10 if `threads` is 1 or 2 and `raft.rtt_ms` is below 1, else 0.
    ///
    /// [`Config::wave_wait_ms`] applies the default.
    #[serde(default, deserialize_with = "lenient::millis")]
    pub wave_wait_ms: Option<u64>,
    /// Length of the follower read leases that this node requests, 0 to 100; 5 suits one
    /// datacenter. Leases speed up reads of groups that get no writes, and delay the next write by
    /// up to this long. **Use them only where [clocks never
    /// pause](../concepts/guarantees.md#paused-machines).** Default: 0 (off).
    ///
    /// During a lease the node serves reads without contacting the leader. If the machine and its
    /// clocks were paused, however briefly, it would serve stale values until the lease expires.
    #[serde(default, deserialize_with = "lenient::millis")]
    pub read_lease_ms: u64,
    /// Longest wait for a reply, 100 to 60,000. A command without a result by then gets `-TRYAGAIN`
    /// or `-UNKNOWN`, even if its leader is still working. Set it below the timeout of [clients
    /// that resend](../develop/clients.md#timeouts-and-retries). Default: 0 (off).
    #[serde(default, deserialize_with = "lenient::millis")]
    pub reply_deadline_ms: u64,
    /// A second cluster port, on the host of `listen.cluster_resp`, at which [cluster clients see
    /// this node as a replica](../develop/clients.md#masters-and-replicas-on-the-cluster-port).
    /// Clients are given the advertised host with this port number. 0 picks a free port. Set it on
    /// all nodes or none. Default: none; a free port in the demo.
    #[serde(default, deserialize_with = "lenient::number")]
    pub replica_port: Option<u16>,
    /// Whether this node runs [Lua scripts and functions](../develop/scripting.md#security). Set it
    /// alike on all nodes. Default: `true`.
    #[serde(default = "scripts_by_default", deserialize_with = "lenient::flag")]
    pub scripts: bool,
    /// `"batch"` uses `SCHED_BATCH`: a woken thread does not preempt a running one, so a busy node
    /// switches less. Use `"normal"` if the node shares its machine with CPU-bound processes.
    /// Default: `"batch"`.
    #[serde(default, deserialize_with = "lenient::word")]
    pub scheduling: Scheduling,
    /// Number of groups in a standalone node's default namespace; `None` uses the number recorded
    /// in the data directory. In a cluster, PD holds this setting.
    #[serde(skip)]
    pub partitions: Option<u32>,
}

fn scripts_by_default() -> bool {
    true
}

/// The kernel scheduling policy of a process's threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scheduling {
    /// `SCHED_BATCH`: a woken thread waits until the running one blocks or uses up its time slice.
    /// On a busy node, threads then exchange larger batches with fewer context switches. It has no
    /// effect while CPUs are idle.
    #[default]
    Batch,
    /// A woken thread may preempt the running one. Suits a node that shares its machine with
    /// CPU-bound processes.
    Normal,
}

/// Limits for clients: the `[limits]` table.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Client connections on all client ports together. The node lowers it if the [limit on open
    /// files](../operate/sizing.md#memory-and-open-files) is too low. Default: 10,000.
    #[serde(deserialize_with = "lenient::number")]
    pub connections_max: usize,
    /// Longest key. The default is also the maximum, because every row of a collection repeats its
    /// key. Default: 64 KiB.
    #[serde(deserialize_with = "lenient::size")]
    pub key_bytes_max: usize,
    /// Longest value or field. The default is also the maximum, because a log entry carries whole
    /// values. Default: 16 MiB.
    ///
    /// Applies to every argument that is not a key.
    #[serde(deserialize_with = "lenient::size")]
    pub value_bytes_max: usize,
    /// Arguments of one command. Default: 1,048,576.
    #[serde(deserialize_with = "lenient::number")]
    pub arguments_max: usize,
    /// Replies that one connection may have waiting; at least `limits.value_bytes_max`. A read with
    /// a larger reply is refused. In a pipeline with writes, commands are refused once the replies
    /// before them take half of it. Default: 256 MiB.
    #[serde(deserialize_with = "lenient::size")]
    pub output_bytes_max: usize,
    /// Memory that all clients together may hold in requests and unsent replies, beyond 64 KiB
    /// each; at least 32 MiB. See [Client memory](#client-memory). Default: 1/4 of the available
    /// memory, within 32 MiB to 1 GiB.
    ///
    /// See [`available_memory_bytes`].
    #[serde(deserialize_with = "lenient::size")]
    pub clients_memory_max: usize,
    /// Free space below which the node [refuses writes that can add
    /// data](../operate/troubleshooting.md#a-disk-is-nearly-full). Deletes, flushes, compactions
    /// and the log use the reserve, so it must be at least 60 times `storage.write_buffer_bytes`,
    /// or 480 MiB if that is less. Default: 512 MiB.
    #[serde(deserialize_with = "lenient::size")]
    pub disk_reserve: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            connections_max: 10_000,
            key_bytes_max: KEY_BYTES_MAX,
            value_bytes_max: VALUE_BYTES_MAX,
            arguments_max: 1_048_576,
            output_bytes_max: 256 * 1024 * 1024,
            clients_memory_max: default_clients_memory(available_memory_bytes()),
            disk_reserve: 512 * 1024 * 1024,
        }
    }
}

/// About twice the time that a batch of fifty writes to a dozen groups takes on two busy CPUs. Not
/// waiting for a batch makes the next ones smaller, which raises the cost per write just when the
/// node is busiest.
const WAVE_WAIT_MS: u64 = 10;
const WAVE_WAIT_MS_MAX: u64 = 100;

/// The minimum `disk_reserve`, in write buffers. A node that is killed and restarted while it
/// refuses writes was measured to use up to 35 (`flotilla chaos --scenario disk-full`).
const RESERVE_BUFFERS: u64 = 60;

/// The smallest `memory`: write buffers and caches are fractions of it.
const MEMORY_MIN: u64 = 64 << 20;

/// A shorter reply deadline would fail healthy writes whenever a disk sync is slow.
const REPLY_DEADLINE_MS_MIN: u64 = 100;
/// No request waits longer than this for a leader anyway.
const REPLY_DEADLINE_MS_MAX: u64 = 60_000;

/// Upper limit of `raft.park_after_ms`: one day.
const PARK_AFTER_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Raft timing and transfer rate limits: the `[raft]` table.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftTiming {
    /// Largest round-trip time between voters, below 2,000; fractions are allowed. Heartbeat and
    /// election timeouts derive from it, so set it in a stretched cluster. Nodes may differ during
    /// a rolling change. Above 166, a leader with few writes sometimes contacts a majority before a
    /// read; from 500 it always does. Default: 0.
    ///
    /// 0 inside a datacenter.
    #[serde(deserialize_with = "lenient::fractional_millis")]
    pub rtt_ms: f64,
    /// Idle time after which a group led by this node is quiesced and stops sending heartbeats,
    /// whether it is synced or not. 0 means never; the maximum is one day. Default: 3,000.
    ///
    /// Idle means without reads or writes. The next request wakes the group.
    #[serde(deserialize_with = "lenient::millis")]
    pub park_after_ms: u64,
    /// Maximum rate of one group's snapshot to a replica that is behind the retained log. A busy
    /// node lowers it to as little as 1/8. 0 means unlimited; otherwise at least 1 MiB.
    /// Default: 64 MiB.
    #[serde(deserialize_with = "lenient::rate")]
    pub snapshot_bytes_per_second: u64,
    /// Maximum rate of old log entries to lagging replicas, over all groups. A busy node lowers it
    /// to as little as 1/32. Twice the rate of new entries is added, so that a replica always
    /// catches up. Syncers have a separate limit of 2 to 16 times this rate. 0 means unlimited;
    /// otherwise at least 1 MiB. Default: 32 MiB.
    #[serde(deserialize_with = "lenient::rate")]
    pub catch_up_bytes_per_second: u64,
}

/// The lowest rate limit: slower transfers would hardly ever finish.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// Half the default rate of one snapshot. All groups share it, and catch-up runs on the threads
/// that also send their appends.
const CATCH_UP_BYTES_PER_SECOND: u64 = 32 << 20;

impl RaftTiming {
    /// Whether voters are less than a millisecond apart, as within one datacenter.
    pub fn is_near(&self) -> bool {
        self.rtt_ms < 1.0
    }
}

impl Default for RaftTiming {
    fn default() -> Self {
        let usual = flotilla_raft::Settings::default();
        RaftTiming {
            rtt_ms: 0.0,
            park_after_ms: usual.park_after_ms,
            snapshot_bytes_per_second: usual.snapshot_bytes_per_s,
            catch_up_bytes_per_second: CATCH_UP_BYTES_PER_SECOND,
        }
    }
}

impl Config {
    /// The defaults of a standalone node: one process, one replica per group, loopback ports.
    pub fn standalone(dir: PathBuf, resp_port: u16) -> Config {
        let at = |port: u16| format!("127.0.0.1:{port}");
        Config {
            name: "standalone".to_owned(),
            cluster: ClusterId(1),
            datacenter: "local".to_owned(),
            dir,
            pd: Vec::new(),
            listen: NodeAddresses {
                resp: at(resp_port),
                cluster_resp: at(resp_port.saturating_add(1)),
                rpc: String::new(),
                http: at(resp_port.saturating_add(2)),
            },
            advertise: None,
            advertise_to: BTreeMap::new(),
            tls: None,
            memory: None,
            storage: Storage::default(),
            requirepass: None,
            requirepass_file: None,
            requirepass_env: None,
            client_tls: None,
            api: ApiConfig::default(),
            limits: Limits::default(),
            raft: RaftTiming::default(),
            threads: None,
            wave_wait_ms: None,
            read_lease_ms: 0,
            reply_deadline_ms: 0,
            replica_port: None,
            scripts: true,
            scheduling: Scheduling::default(),
            partitions: None,
        }
    }

    /// Validates all settings. A `standalone` node needs neither `pd` nor `tls`.
    pub fn validate(&self, standalone: bool) -> Result<(), ConfigError> {
        let mut problems = Vec::new();
        let mut check = |ok: bool, problem: &str| {
            if !ok {
                problems.push(problem.to_owned());
            }
        };
        check(self.cluster.0 != 0, "cluster (0) must be 1 to 255, as in the certificate");
        check(
            !self.name.is_empty() && !self.name.contains('/'),
            "name must not be empty or contain `/`: it is part of the certificate's identity",
        );
        check(!self.datacenter.is_empty(), "datacenter must not be empty");
        check(
            standalone || !self.pd.is_empty(),
            "pd must name at least one PD address (or start with --standalone)",
        );
        check(
            standalone || self.tls.is_some(),
            "tls must name ca, cert and key: internal ports always require TLS \
             (see `flotilla cert`)",
        );
        let passwords = [
            self.requirepass.is_some(),
            self.requirepass_file.is_some(),
            self.requirepass_env.is_some(),
        ];
        check(
            passwords.into_iter().filter(|is_set| *is_set).count() <= 1,
            "only one of requirepass, requirepass_file and requirepass_env may be set",
        );
        if let Some(problem) = self.client_tls.as_ref().and_then(ClientTlsFiles::problem) {
            check(false, problem);
        }
        let l = &self.limits;
        check(
            l.key_bytes_max <= KEY_BYTES_MAX,
            "limits.key_bytes_max must be at most 65536: a key is stored in every row of its \
             collection",
        );
        check(
            l.value_bytes_max <= VALUE_BYTES_MAX,
            "limits.value_bytes_max must be at most 16777216: a log entry holds whole values",
        );
        check(
            l.output_bytes_max >= l.value_bytes_max,
            "limits.output_bytes_max must be at least limits.value_bytes_max: otherwise a GET \
             reply might not fit",
        );
        check(
            l.clients_memory_max >= REQUEST_BYTES_MAX,
            "limits.clients_memory_max must be at least 33554432 (32 MiB): a single request can \
             be that large",
        );
        let buffer = self.storage.engine(self.memory_bytes()).small_write_buffer_bytes() as u64;
        let reserve_min = RESERVE_BUFFERS.saturating_mul(buffer);
        check(
            l.disk_reserve >= reserve_min,
            &format!(
                "limits.disk_reserve must be at least {reserve_min} ({RESERVE_BUFFERS} times \
                 storage.write_buffer_bytes, counted up to 8 MiB): flushes, compactions and \
                 the log need that space"
            ),
        );
        check(l.connections_max > 0, "limits.connections_max must be above 0");
        check(
            self.memory.is_none_or(|m| m >= MEMORY_MIN),
            "memory must be at least 67108864 (64 MiB): write buffers and caches are fractions of it",
        );
        check(
            self.raft.rtt_ms >= 0.0 && self.raft.rtt_ms < 2_000.0,
            "raft.rtt_ms must be 0 to 2000",
        );
        let holds = |rate: u64| rate == 0 || rate >= BYTES_PER_SECOND_MIN;
        check(
            holds(self.raft.snapshot_bytes_per_second),
            "raft.snapshot_bytes_per_second must be 0 (no limit) or at least 1048576: slower \
             snapshot transfers are aborted",
        );
        check(
            holds(self.raft.catch_up_bytes_per_second),
            "raft.catch_up_bytes_per_second must be 0 (no limit) or at least 1048576: at a lower \
             rate a replica might never catch up",
        );
        check(
            self.raft.park_after_ms <= PARK_AFTER_MS_MAX,
            "raft.park_after_ms must be 0 (never) to 86400000 (a day)",
        );
        check(
            self.wave_wait_ms() <= WAVE_WAIT_MS_MAX,
            "wave_wait_ms must be 0 (no write batching) to 100",
        );
        check(
            self.read_lease() <= flotilla_raft::READ_LEASE_MAX,
            "read_lease_ms must be 0 (none) to 100",
        );
        check(
            matches!(self.reply_deadline_ms, 0 | REPLY_DEADLINE_MS_MIN..=REPLY_DEADLINE_MS_MAX),
            "reply_deadline_ms must be 0 (none) or 100 to 60000",
        );
        problems.extend(self.api.problems());
        problems.extend(self.storage.problems(self.memory_bytes()));
        if problems.is_empty() { Ok(()) } else { Err(ConfigError::Invalid(problems)) }
    }

    /// The password of the user `default`, read from wherever it is configured.
    pub fn password(&self) -> Result<Option<String>, ConfigError> {
        let password = match (&self.requirepass_file, &self.requirepass_env) {
            (Some(path), _) => password_from_file(path),
            (None, Some(variable)) => password_from_environment(variable),
            (None, None) => return Ok(self.requirepass.clone()),
        };
        password.map(Some).map_err(|problem| ConfigError::Invalid(vec![problem]))
    }

    /// The addresses advertised to datacenters that have no entry in `advertise_to`.
    pub fn advertised(&self) -> NodeAddresses {
        self.advertise.clone().unwrap_or_else(|| self.listen.clone())
    }

    /// The settings that CONFIG GET and INFO show, as names and values.
    pub fn settings(&self) -> Vec<(String, String)> {
        let (limits, memory) = (&self.limits, self.memory_bytes());
        let mut all = vec![
            ("maxclients", limits.connections_max as u64),
            ("key-bytes-max", limits.key_bytes_max as u64),
            ("proto-max-bulk-len", limits.value_bytes_max as u64),
            ("output-bytes-max", limits.output_bytes_max as u64),
            ("clients-memory-max", limits.clients_memory_max as u64),
            ("disk-reserve", limits.disk_reserve),
            ("park-after-ms", self.raft.park_after_ms),
            ("snapshot-bytes-per-second", self.raft.snapshot_bytes_per_second),
            ("catch-up-bytes-per-second", self.raft.catch_up_bytes_per_second),
            ("memory", memory),
            ("threads", self.command_threads() as u64),
            ("wave-wait-ms", self.wave_wait_ms()),
            ("read-lease-ms", self.read_lease_ms),
            ("reply-deadline-ms", self.reply_deadline_ms),
        ];
        all.extend(self.storage.settings(memory));
        let scheduling = match self.scheduling {
            Scheduling::Batch => "batch",
            Scheduling::Normal => "normal",
        };
        let numbers = all.into_iter().map(|(name, value)| (name.to_owned(), value.to_string()));
        numbers.chain([("scheduling".to_owned(), scheduling.to_owned())]).collect()
    }

    /// `threads`, or one for each core.
    pub fn command_threads(&self) -> usize {
        self.threads.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from))
    }

    /// `wave_wait_ms`, or its default. Write batching saves CPU but adds up to a round trip of
    /// latency, so by default it is on only for nodes with one or two threads whose voters are less
    /// than a millisecond apart.
    pub fn wave_wait_ms(&self) -> u64 {
        let pays = self.command_threads() <= flotilla_base::threads::COOPERATIVE_THREADS_MAX
            && self.raft.is_near();
        self.wave_wait_ms.unwrap_or(if pays { WAVE_WAIT_MS } else { 0 })
    }

    /// The free disk space below which the node limits compactions: `limits.disk_reserve`, and the
    /// space for the largest compaction.
    #[doc(hidden)]
    pub fn disk_bytes_needed(&self) -> u64 {
        let compaction = self.storage.engine(self.memory_bytes()).compaction_bytes();
        self.limits.disk_reserve.saturating_add(compaction)
    }

    /// `read_lease_ms`; zero for none.
    pub fn read_lease(&self) -> Duration {
        Duration::from_millis(self.read_lease_ms)
    }

    /// `reply_deadline_ms`, if it is set.
    pub fn reply_deadline(&self) -> Option<Duration> {
        (self.reply_deadline_ms > 0).then(|| Duration::from_millis(self.reply_deadline_ms))
    }

    /// The memory budget in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.memory.unwrap_or_else(|| default_memory(available_memory_bytes()))
    }
}

fn default_memory(available: u64) -> u64 {
    (available / 4).max(MEMORY_MIN)
}

fn default_clients_memory(available: u64) -> usize {
    (available / 4).clamp(REQUEST_BYTES_MAX as u64, CLIENTS_MEMORY_MAX as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standalone_defaults_are_valid_but_a_cluster_member_needs_pd_and_tls() {
        let config = Config::standalone("/tmp/x".into(), 7000);
        config.validate(true).unwrap();
        let text = config.validate(false).unwrap_err().to_string();
        assert!(text.contains("pd must name") && text.contains("tls must name"), "{text}");
    }

    #[test]
    fn the_error_names_both_conflicting_settings() {
        let mut config = Config::standalone("/tmp/x".into(), 7000);
        config.limits.output_bytes_max = 10;
        let text = config.validate(true).unwrap_err().to_string();
        assert!(text.contains("output_bytes_max") && text.contains("value_bytes_max"), "{text}");
    }

    #[test]
    fn the_disk_reserve_must_fit_background_writes() {
        let mut config = Config::standalone("/tmp/x".into(), 7000);
        config.storage.write_buffer_bytes = Some(2 << 20);
        for (reserve, holds) in [(120 << 20, true), ((120 << 20) - 1, false)] {
            config.limits.disk_reserve = reserve;
            assert_eq!(config.validate(true).is_ok(), holds, "{reserve}");
        }
        let text = config.validate(true).unwrap_err().to_string();
        assert!(text.contains("disk_reserve must be at least 125829120"), "{text}");
        assert!(text.contains("write_buffer_bytes"), "{text}");
        config.limits = Limits::default();
        for (memory, buffer) in [(1 << 40, None), (1 << 30, Some(256 << 20))] {
            (config.memory, config.storage.write_buffer_bytes) = (Some(memory), buffer);
            assert!(config.validate(true).is_ok(), "large buffers shrink as the disk fills");
        }
    }

    #[test]
    fn write_batching_defaults_to_on_only_with_few_threads_and_a_low_rtt() {
        let mut config = Config::standalone("/tmp/x".into(), 7000);
        for (threads, rtt_ms, configured, wait) in
            [(2, 0.2, None, 10), (8, 0.2, None, 0), (2, 2.0, None, 0), (8, 2.0, Some(101), 101)]
        {
            (config.threads, config.raft.rtt_ms, config.wave_wait_ms) =
                (Some(threads), rtt_ms, configured);
            assert_eq!(config.wave_wait_ms(), wait);
            assert_eq!(config.validate(true).is_ok(), configured.is_none());
        }
    }

    #[test]
    fn groups_park_after_three_seconds_by_default() {
        let timing = |text: &str| toml::from_str::<RaftTiming>(text).unwrap();
        assert_eq!(timing("rtt_ms = 5.0"), RaftTiming { rtt_ms: 5.0, ..RaftTiming::default() });
        assert_eq!(RaftTiming::default().park_after_ms, 3_000);
        let mut config = Config::standalone("/tmp/x".into(), 7000);
        for (text, holds) in [("0", true), ("86400000", true), ("86400001", false)] {
            config.raft = timing(&format!("park_after_ms = {text}"));
            assert_eq!(config.validate(true).is_ok(), holds, "{text}");
        }
        let text = config.validate(true).unwrap_err().to_string();
        assert!(text.contains("park_after_ms"), "{text}");
    }

    #[test]
    fn rates_are_unlimited_or_at_least_a_mebibyte() {
        let mut config = Config::standalone("/tmp/x".into(), 7000);
        for key in ["snapshot_bytes_per_second", "catch_up_bytes_per_second"] {
            for (rate, holds) in [("0", true), ("1048576", true), ("1048575", false)] {
                config.raft = toml::from_str(&format!("{key} = {rate}")).unwrap();
                assert_eq!(config.validate(true).is_ok(), holds, "{key} {rate}");
            }
            let text = config.validate(true).unwrap_err().to_string();
            assert!(text.contains(key), "{text}");
        }
    }

    #[test]
    fn scheduling_is_shown_as_spelled_in_the_config_file() {
        let mut config = Config::standalone("/tmp/x".into(), 7000);
        for word in ["batch", "normal"] {
            config.scheduling = toml::Value::from(word).try_into().unwrap();
            assert!(config.settings().contains(&("scheduling".to_owned(), word.to_owned())));
        }
        assert!(toml::Value::from("fifo").try_into::<Scheduling>().is_err());
    }

    #[test]
    fn memory_defaults_are_valid_and_take_at_most_half_of_a_small_container() {
        for (available_mib, memory_mib, clients_mib) in
            [(100, 64, 32), (256, 64, 64), (1024, 256, 256), (65_536, 16_384, 1024)]
        {
            let mut config = Config::standalone("/tmp/x".into(), 7000);
            config.memory = Some(default_memory(available_mib << 20));
            config.limits.clients_memory_max = default_clients_memory(available_mib << 20);
            config.validate(true).unwrap();
            assert_eq!(config.memory_bytes() >> 20, memory_mib);
            assert_eq!(config.limits.clients_memory_max >> 20, clients_mib);
        }
    }

    #[test]
    fn the_reply_deadline_is_off_or_within_its_range() {
        let mut config = Config::standalone("/tmp/x".into(), 7000);
        assert_eq!(config.reply_deadline(), None);
        for (ms, holds) in [(99, false), (100, true), (60_000, true), (60_001, false)] {
            config.reply_deadline_ms = ms;
            assert_eq!(config.validate(true).is_ok(), holds, "{ms}");
        }
    }

    #[test]
    fn contradictory_security_settings_are_refused() {
        let mut config = Config::standalone("/tmp/x".into(), 7000);
        (config.requirepass, config.requirepass_env) = (Some("a".into()), Some("B".into()));
        assert!(config.validate(true).unwrap_err().to_string().contains("only one of"));
        config.requirepass = None;
        for (keys, holds) in [
            ("client_cert_optional = true", false),
            ("ca = 'ca'\nallow_plaintext = true", false),
            ("ca = 'ca'\nallow_plaintext = true\nclient_cert_optional = true", true),
        ] {
            config.client_tls = toml::from_str(&format!("cert = 'c'\nkey = 'k'\n{keys}")).ok();
            assert_eq!(config.validate(true).is_ok(), holds, "{keys}");
        }
    }

    #[test]
    fn unknown_keys_are_refused() {
        let error = toml::from_str::<Limits>("connections = 5").unwrap_err().to_string();
        assert!(error.contains("unknown field"), "{error}");
    }
}
