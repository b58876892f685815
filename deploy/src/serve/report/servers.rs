//! The values in effect for each kind of server, and the warnings that need no other file.

use super::Report;
use crate::serve::witness::WitnessConfig;
use flotilla_base::config::{absolute, hide_credentials, placeholder_warning};
use flotilla_net::tls::TlsFiles;
use flotilla_node::config::{Config as NodeConfig, Scheduling};
use flotilla_topology::lenient::is_address;
use std::net::SocketAddr;
use std::path::Path;

impl Report {
    /// A name that PD checks when the process registers.
    fn name(&mut self, key: &str, name: &str) {
        self.set(key, name);
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        if name.len() > 64 || !name.chars().all(is_plain) {
            self.problems.push(format!(
                "{key} ({name:?}) must be 1 to 64 characters of a-z A-Z 0-9 . _ -, or PD refuses it"
            ));
        }
    }

    fn tls(&mut self, files: &TlsFiles) {
        for (key, path) in ["tls.ca", "tls.cert", "tls.key"].into_iter().zip(files.paths()) {
            self.path(key, Some(path));
        }
    }

    fn pds(&mut self, pds: &[String]) {
        self.set("pd", pds.iter().map(|address| hide_credentials(address)).collect::<Vec<_>>());
        for address in pds.iter().filter(|address| !is_address(address)) {
            let line = format!("pd (`{address}`) is not host:port, and will never be reached");
            self.warnings.push(hide_credentials(&line));
        }
    }

    fn address(&mut self, key: &str, address: &str) {
        self.set(key, address);
        let is_wildcard = address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_unspecified());
        // Only these are dialed as they are published.
        let is_dialed = ["advertise", ".rpc", ".cluster_resp"].iter().any(|end| key.ends_with(end));
        if is_wildcard && is_dialed && key.starts_with("advertise") {
            self.warnings.push(format!(
                "{key} (`{address}`) cannot be reached from other machines: set it to an address \
                 of this one"
            ));
        }
    }

    fn dir(&mut self, dir: Option<&Path>) {
        self.path("dir", dir);
        self.data_dir = dir.map(absolute);
        if dir.is_some_and(|dir| dir.starts_with("~")) {
            self.warnings.push(
                "dir is inside a directory named `~`, because one exists in the working directory"
                    .to_owned(),
            );
        }
    }

    /// The keys `<key>`, `<key>_file` and `<key>_env`.
    fn password(&mut self, key: &str, text: Option<&str>, file: Option<&Path>, env: Option<&str>) {
        self.secret(key, text.is_some());
        self.path(&format!("{key}_file"), file);
        // Anything but the name of a variable may be the password itself.
        let is_name = |name: &&str| name.chars().all(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'));
        self.set(&format!("{key}_env"), env.filter(is_name));
        self.warnings.extend(text.and_then(|text| placeholder_warning(key, text)));
    }
}

/// The report on a node's configuration.
pub fn node(settings: &flotilla_node::Settings) -> Report {
    let (config, options) = (&settings.config, &settings.options);
    let mut report = Report::default();
    report.name("name", &config.name);
    report.set("cluster", config.cluster);
    report.name("datacenter", &config.datacenter);
    report.dir(Some(&config.dir));
    report.pds(&config.pd);
    config.addresses().iter().for_each(|(key, address)| report.address(key, address));
    report.node_ports(settings);
    report.disk_bytes_needed = Some(config.disk_bytes_needed());
    report.set("cluster_port_keys", options.cluster_port_keys.map(|keys| keys.word()));
    report.set("protected_mode", options.protected_mode);
    report.set("raft_threads", Some(settings.raft_threads()).filter(|count| *count > 0));
    report.set("compaction_threads", settings.compaction_threads());
    report.set("lua_time_limit", settings.lua_time_limit());
    report.set("replica_port", config.replica_port);
    report.set("sentinel_port", options.sentinel_port);
    report.set("sentinel_replica_port", options.sentinel_replica_port);
    report.set("sentinel_lists_candidates", options.sentinel_lists_candidates);
    let abstains_after = options.sentinel_abstains_after.map(|after| format!("{after:?}"));
    report.set("sentinel_abstains_after", abstains_after);
    report.set("hide_sentinel_command", options.hide_sentinel_command);
    report.set("forwarding_port", options.forwarding_port);
    report.set("cluster_follows_home", options.cluster_follows_home);
    report.set("bdbs_ignore_home", options.bdbs_ignore_home);
    report.set("keep_before_rewind", format!("{:?}", settings.keep_before_rewind()));
    report.set("quorum_reads", options.quorum_reads);
    report.set("redis_version", options.redis_version.as_deref());
    report.set("slowlog_log_slower_than", options.slowlog_log_slower_than);
    report.set("slowlog_max_len", options.slowlog_max_len);
    report.set("latency_monitor_threshold", options.latency_monitor_threshold);
    report.set("latency_tracking", options.latency_tracking);
    report.set("latency_tracking_info_percentiles", &options.latency_tracking_info_percentiles);
    report.set("timeout", options.timeout);
    config.tls.iter().for_each(|files| report.tls(files));
    let (file, env) = (config.requirepass_file.as_deref(), config.requirepass_env.as_deref());
    report.password("requirepass", config.requirepass.as_deref(), file, env);
    if let Some(files) = &config.client_tls {
        report.path("client_tls.cert", Some(&files.cert));
        report.path("client_tls.key", Some(&files.key));
        report.path("client_tls.ca", files.ca.as_ref());
        report.set("client_tls.client_cert_optional", files.client_cert_optional);
        report.set("client_tls.allow_plaintext", files.allow_plaintext);
    }
    if let Some(address) = &config.api.listen {
        report.set("api.hosts", &config.api.hosts);
        report.set("api.connections_max", config.api.connections_max);
        report.set("api.port_fallback", config.api.port_fallback);
        let has_password = config.requirepass.is_some() || file.is_some() || env.is_some();
        let is_remote = address.parse::<SocketAddr>().is_ok_and(|it| !it.ip().is_loopback());
        if is_remote && has_password && config.client_tls.is_none() {
            let line = "listen.api receives a password with every request, unencrypted: set \
                        client_tls";
            report.warnings.push(line.to_owned());
        }
    }
    report.with(|report| node_resources(report, config))
}

fn node_resources(report: &mut Report, config: &NodeConfig) {
    let (memory, limits, raft) = (config.memory_bytes(), &config.limits, &config.raft);
    report.size("memory", memory);
    report.set("threads", config.command_threads());
    let is_batch = config.scheduling == Scheduling::Batch;
    report.set("scheduling", if is_batch { "batch" } else { "normal" });
    report.set("wave_wait_ms", config.wave_wait_ms());
    report.set("read_lease_ms", config.read_lease_ms);
    report.set("reply_deadline_ms", config.reply_deadline_ms);
    report.set("scripts", config.scripts);
    for (name, bytes) in config.storage.settings(memory) {
        report.size(&format!("storage.{}", name.replace('-', "_")), bytes);
    }
    report.set("limits.connections_max", limits.connections_max);
    report.set("limits.arguments_max", limits.arguments_max);
    report.size("limits.key_bytes_max", limits.key_bytes_max);
    report.size("limits.value_bytes_max", limits.value_bytes_max);
    report.size("limits.output_bytes_max", limits.output_bytes_max);
    report.size("limits.clients_memory_max", limits.clients_memory_max);
    report.size("limits.disk_reserve", limits.disk_reserve);
    report.set("raft.rtt_ms", raft.rtt_ms);
    report.set("raft.park_after_ms", raft.park_after_ms);
    report.size("raft.snapshot_bytes_per_second", raft.snapshot_bytes_per_second);
    report.size("raft.catch_up_bytes_per_second", raft.catch_up_bytes_per_second);
}

/// The report on a PD's configuration.
pub fn pd(settings: &flotilla_pd::Settings) -> Report {
    let (config, options) = (&settings.config, &settings.options);
    let mut report = Report::default();
    report.name("name", &config.name);
    report.set("cluster", config.cluster);
    report.set("cluster_name", &config.cluster_name);
    report.set("incarnation", config.incarnation);
    report.dir(Some(&config.dir));
    report.path("topology", config.topology.as_ref());
    report.address("listen.rpc", &config.listen.rpc);
    report.address("listen.http", &config.listen.http);
    report.rpc_and_http_ports(&config.listen.rpc, &config.listen.http);
    report.set("follow_definitions", options.follow_definitions);
    report.set("http_hosts", &options.http_hosts);
    if !settings.checks_hosts() {
        let line = "the dashboard answers to any host name, which allows DNS rebinding: list its \
                    names in http_hosts, or only \"localhost\" if it is opened by IP address";
        report.warnings.push(line.to_owned());
    }
    report.address("advertise", config.advertise.as_ref().unwrap_or(&config.listen.rpc));
    report.tls(&config.tls);
    let bootstrap = &config.bootstrap;
    report.set("bootstrap.nodes", bootstrap.nodes);
    report.set("bootstrap.partitions", bootstrap.partitions);
    report.set("bootstrap.replicas", bootstrap.replicas());
    report.set("bootstrap.colocated", bootstrap.colocated);
    report.set("bootstrap.databases", bootstrap.databases);
    if let Some(delimiter) = &bootstrap.route_prefix {
        report.set("bootstrap.route_prefix", delimiter.as_str());
        report.set("bootstrap.route_parts", bootstrap.route_parts.unwrap_or(1));
    }
    report.set("bootstrap.expiration", bootstrap.expiration.to_string());
    report.size("backlog_budget_bytes", config.backlog_budget_bytes);
    report.set("backlog_budget_seconds", config.backlog_budget_seconds);
    report.set("fence_after_seconds", config.fence_after_seconds);
    let schedule = config.schedule.effective();
    report.set("schedule.rebalance", schedule.rebalance);
    report.set("schedule.replace_after", schedule.replace_after);
    report.set("schedule.moves_max", schedule.moves_max);
    let Some((etcd, access)) = config.store.etcd() else {
        return report.with(|report| report.set("store", "embedded"));
    };
    report.set("store.etcd.endpoints", &etcd.endpoints);
    report.set("store.etcd.lease_seconds", etcd.lease_seconds);
    report.set("store.etcd.user", &access.user);
    let password = access.password.as_ref().map(|password| password.0.as_str());
    let (file, env) = (access.password_file.as_deref(), access.password_env.as_deref());
    report.password("store.etcd.password", password, file, env);
    if let Some(tls) = &access.tls {
        report.path("store.etcd.tls.ca", Some(&tls.ca));
        report.path("store.etcd.tls.cert", tls.cert.as_ref());
        report.path("store.etcd.tls.key", tls.key.as_ref());
    } else if access.user.is_some() {
        let line = "the password for etcd is sent unencrypted: set store.etcd.tls";
        report.warnings.push(line.to_owned());
    }
    report
}

/// The report on a syncer's configuration.
pub fn syncer(settings: &flotilla_syncer::Settings) -> Report {
    let (config, options) = (&settings.config, &settings.options);
    let mut report = Report::default();
    report.name("name", &config.name);
    report.set("cluster", config.cluster);
    report.name("datacenter", &config.datacenter);
    report.dir(config.dir.as_deref());
    report.pds(&config.pd);
    // `listen.link` is UDP, so it may have the number of either.
    report.rpc_and_http_ports(&config.listen.rpc, &config.listen.http);
    report.listens("listen.link", &config.listen.link, true);
    let advertised = config.advertise.as_ref().unwrap_or(&config.listen);
    for (table, all) in [("listen", &config.listen), ("advertise", advertised)] {
        for (key, address) in [("rpc", &all.rpc), ("link", &all.link), ("http", &all.http)] {
            report.address(&format!("{table}.{key}"), address);
        }
    }
    report.tls(&config.tls);
    report.size("memory", config.memory);
    report.set("audit_every", format!("{:?}", config.audit_every));
    let rate = |bytes: u64| match bytes {
        0 => "none".to_owned(),
        _ => format!("{}mbit", bytes as f64 * 8.0 / 1e6),
    };
    report.set("bandwidth", rate(options.bandwidth));
    for (peer, bytes) in &options.bandwidth_to {
        report.set(&format!("bandwidth_to.{peer}"), rate(*bytes));
    }
    report
}

/// The report on a witness' configuration.
pub fn witness(config: &WitnessConfig) -> Report {
    let mut report = Report::default();
    report.set("name", &config.name);
    report.set("id", config.id);
    report.dir(Some(&config.dir));
    report.address("listen.rpc", &config.listen.rpc);
    report.address("listen.http", &config.listen.http);
    report.rpc_and_http_ports(&config.listen.rpc, &config.listen.http);
    report.tls(&config.tls);
    report
}
