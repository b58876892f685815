//! INFO: the fields that tools expect, in Redis' sections, plus a `Flotilla` section.

use super::super::backend::ClientPort;
use super::super::discovery::Persona;
use super::super::session::Session;
use super::super::stats::CommandCounts;
use super::cluster::split_address;
use super::process::{Usage, human, os};
use super::{replication, sentinel_replies};
use bytes::Bytes;
use flotilla_eval::counters::{EXPIRED_KEYS, KEYSPACE_HITS, KEYSPACE_MISSES};
use flotilla_protocol::acl::namespace_named;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_script::REDIS_VERSION;
use std::fmt::Write;
use std::sync::atomic::Ordering;

/// `(name, title, whether it is shown when none is asked for)`, in Redis' order.
const SECTIONS: [(&str, &str, bool); 14] = [
    ("server", "Server", true),
    ("flotilla", "Flotilla", true),
    ("clients", "Clients", true),
    ("memory", "Memory", true),
    ("persistence", "Persistence", true),
    ("stats", "Stats", true),
    ("replication", "Replication", true),
    ("cpu", "CPU", true),
    ("modules", "Modules", true),
    ("commandstats", "Commandstats", false),
    ("errorstats", "Errorstats", true),
    ("latencystats", "Latencystats", false),
    ("cluster", "Cluster", true),
    ("keyspace", "Keyspace", true),
];

/// The sections of the Sentinel port.
const SENTINEL_SECTIONS: [(&str, &str, bool); 5] = [
    ("server", "Server", true),
    ("clients", "Clients", true),
    ("stats", "Stats", true),
    ("cpu", "CPU", true),
    ("sentinel", "Sentinel", true),
];
/// The fields by which clients recognize a Sentinel.
const IDENTITY: [&str; 4] = ["redis_version", "redis_mode", "run_id", "tcp_port"];

type Fields = Vec<(String, String)>;

pub(super) fn info(session: &Session, args: &[Bytes]) -> Reply {
    Reply::Verbatim(render(&SECTIONS, args, |name| section(session, name)))
}

/// INFO on the Sentinel port. A user without the right to INFO gets only what discovery needs.
pub(super) fn of_sentinel(session: &Session, command: &Command) -> Reply {
    let sees_all = session.login.account().user.rights().check(command).is_ok();
    Reply::Bulk(render(&SENTINEL_SECTIONS, &command.args, |name| {
        if name == "sentinel" {
            return sentinel_replies::info(session);
        }
        let mut fields = own_fields(session, name);
        fields.retain(|(field, _)| sees_all || IDENTITY.contains(&field.as_str()));
        fields
    }))
}

fn render(
    sections: &[(&str, &str, bool)],
    args: &[Bytes],
    fields_of: impl Fn(&str) -> Fields,
) -> Bytes {
    let wanted: Vec<String> =
        args[1..].iter().map(|arg| String::from_utf8_lossy(arg).to_ascii_lowercase()).collect();
    let named = |name: &str| wanted.iter().any(|wanted| wanted == name);
    let by_default = wanted.is_empty() || named("default");
    let everything = named("all") || named("everything");
    let mut out = String::new();
    for &(name, title, default) in sections {
        if everything || named(name) || by_default && default {
            write_section(title, fields_of(name), &mut out);
        }
    }
    Bytes::from(out)
}

/// LOLWUT: the version, without a drawing.
pub(super) fn lolwut(args: &[Bytes]) -> Reply {
    if let [_, option, version, ..] = args
        && option.eq_ignore_ascii_case(b"version")
        && super::integer(version).is_none()
    {
        return Reply::error(super::NOT_AN_INTEGER);
    }
    let own = env!("CARGO_PKG_VERSION");
    Reply::Verbatim(format!("Flotilla {own}, compatible with Redis ver. {REDIS_VERSION}\n").into())
}

fn section(session: &Session, name: &str) -> Fields {
    let mut fields = own_fields(session, name);
    for (field, value) in session.shared.backend.info(name) {
        match fields.iter_mut().find(|(own, _)| *own == field) {
            Some(own) => own.1 = value,
            None => fields.push((field, value)),
        }
    }
    if name == "keyspace" {
        let rights = session.login.account().user.rights();
        let may_use =
            |number: &str| rights.check_namespace(namespace_named(number.as_bytes())).is_ok();
        fields.retain(|(field, _)| field.strip_prefix("db").is_none_or(may_use));
    }
    fields
}

fn write_section(title: &str, fields: Fields, out: &mut String) {
    if !out.is_empty() {
        out.push_str("\r\n");
    }
    // Writing to a string cannot fail.
    let _ = write!(out, "# {title}\r\n");
    for (field, value) in fields {
        let _ = write!(out, "{field}:{value}\r\n");
    }
}

fn own_fields(session: &Session, name: &str) -> Fields {
    match name {
        "server" => server(session),
        "flotilla" => flotilla(session),
        "clients" => clients(session),
        "memory" => memory(session),
        "persistence" => persistence(),
        "stats" => stats(session),
        "replication" => replication(session),
        "cpu" => cpu(),
        "commandstats" => command_stats(session),
        "errorstats" => error_stats(session),
        "latencystats" => latency_stats(session),
        "cluster" => {
            fields([("cluster_enabled", cluster_enabled(session.client_port).to_string())])
        }
        _ => Fields::new(),
    }
}

fn fields<const N: usize>(fields: [(&str, String); N]) -> Fields {
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn fixed<const N: usize>(fields: [(&str, &str); N]) -> Fields {
    fields.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// The server mode that a port reports in INFO and HELLO.
pub(super) fn mode(session: &Session) -> &'static str {
    match session.client_port {
        ClientPort::Plain if session.is_sentinel() => "sentinel",
        ClientPort::Plain => "standalone",
        ClientPort::Cluster => "cluster",
    }
}

fn cluster_enabled(client_port: ClientPort) -> u8 {
    u8::from(client_port == ClientPort::Cluster)
}

fn server(session: &Session) -> Fields {
    let uptime = session.shared.started.elapsed().as_secs();
    let port = match session.persona {
        Persona::Node => i64::from(session.shared.ports.lock()[session.client_port as usize]),
        Persona::Sentinel | Persona::Replica | Persona::Forwarding => {
            split_address(&session.record.local).1
        }
    };
    let executable = std::env::current_exe().map(|path| path.display().to_string());
    fields([
        ("redis_version", session.shared.redis_version().into()),
        ("flotilla_version", env!("CARGO_PKG_VERSION").into()),
        ("redis_git_sha1", "00000000".into()),
        ("redis_git_dirty", "0".into()),
        ("redis_build_id", "0".into()),
        ("redis_mode", mode(session).into()),
        ("os", os()),
        ("arch_bits", "64".into()),
        ("multiplexing_api", "epoll".into()),
        ("process_id", std::process::id().to_string()),
        ("process_supervised", "no".into()),
        ("run_id", session.shared.run_id.clone()),
        ("tcp_port", port.to_string()),
        ("server_time_usec", (flotilla_base::clock::wall_ms() * 1000).to_string()),
        ("uptime_in_seconds", uptime.to_string()),
        ("uptime_in_days", (uptime / 86_400).to_string()),
        ("hz", "10".into()),
        ("configured_hz", "10".into()),
        ("lru_clock", "0".into()),
        ("executable", executable.unwrap_or_default()),
        ("config_file", String::new()),
        ("io_threads_active", "1".into()),
    ])
}

fn flotilla(session: &Session) -> Fields {
    let backend = &session.shared.backend;
    let map = backend.map();
    let epoch = map.as_ref().map_or(0, |map| map.epoch.0);
    let cluster = map.as_ref().map_or(String::new(), |map| map.name.clone());
    let home = map.as_ref().and_then(|map| map.home_named(&session.namespace));
    let peers = || map.iter().flat_map(|map| &map.peers);
    let peer_names: Vec<&str> = peers().map(|peer| peer.name.as_str()).collect();
    let unfenced = peers().filter(|peer| peer.counts()).count();
    let mut all = fields([
        ("flotilla_version", env!("CARGO_PKG_VERSION").into()),
        ("flotilla_node", backend.node().into()),
        ("flotilla_datacenter", backend.datacenter().into()),
        ("flotilla_cluster", cluster),
        ("flotilla_map_epoch", epoch.to_string()),
        ("flotilla_door", session.client_port.as_str().into()),
        ("flotilla_namespace", session.namespace.clone()),
        ("flotilla_peers", peer_names.join(",")),
        ("flotilla_unfenced_peers", unfenced.to_string()),
    ]);
    all.extend(home.map(|it| ("flotilla_home_epoch".to_owned(), it.home.epoch.to_string())));
    all
}

fn clients(session: &Session) -> Fields {
    let stats = &session.shared.stats;
    let connected = stats.clients.load(Ordering::Relaxed);
    let waiting = stats.waiting.load(Ordering::Relaxed);
    let states: Vec<_> = session.shared.clients.all().iter().map(|one| one.state()).collect();
    let input_max = states.iter().map(|state| state.input_bytes).max().unwrap_or(0);
    let output_max = states.iter().map(|state| state.output_bytes).max().unwrap_or(0);
    fields([
        ("connected_clients", connected.to_string()),
        ("cluster_connections", "0".into()),
        ("maxclients", session.shared.settings.clients_max().to_string()),
        ("client_recent_max_input_buffer", input_max.to_string()),
        ("client_recent_max_output_buffer", output_max.to_string()),
        ("blocked_clients", waiting.to_string()),
        ("tracking_clients", "0".into()),
        ("clients_in_timeout_table", "0".into()),
    ])
}

fn memory(session: &Session) -> Fields {
    let usage = Usage::now();
    fields([
        ("used_memory", usage.resident_bytes.to_string()),
        ("used_memory_human", human(usage.resident_bytes)),
        ("used_memory_rss", usage.resident_bytes.to_string()),
        ("used_memory_rss_human", human(usage.resident_bytes)),
        ("used_memory_peak", usage.resident_peak_bytes.to_string()),
        ("used_memory_peak_human", human(usage.resident_peak_bytes)),
        ("total_system_memory", usage.system_bytes.to_string()),
        ("total_system_memory_human", human(usage.system_bytes)),
        ("used_memory_lua", "0".into()),
        ("maxmemory", "0".into()),
        ("maxmemory_human", "0B".into()),
        ("maxmemory_policy", "noeviction".into()),
        ("mem_fragmentation_ratio", "1.00".into()),
        ("mem_clients_normal", session.shared.budget.used().to_string()),
        ("mem_allocator", "jemalloc".into()),
        ("active_defrag_running", "0".into()),
        ("lazyfree_pending_objects", "0".into()),
        ("lazyfreed_objects", "0".into()),
        ("mem_not_counted_for_evict", "0".into()),
    ])
}

fn persistence() -> Fields {
    // Writes are in the synced Raft log before they are answered; there are no RDB or AOF files.
    fixed([
        ("loading", "0"),
        ("async_loading", "0"),
        ("rdb_changes_since_last_save", "0"),
        ("rdb_bgsave_in_progress", "0"),
        ("rdb_last_save_time", &replication::last_save().to_string()),
        ("rdb_last_bgsave_status", "ok"),
        ("rdb_last_bgsave_time_sec", "-1"),
        ("rdb_current_bgsave_time_sec", "-1"),
        ("aof_enabled", "0"),
        ("aof_rewrite_in_progress", "0"),
        ("aof_rewrite_scheduled", "0"),
        ("aof_last_rewrite_time_sec", "-1"),
        ("aof_current_rewrite_time_sec", "-1"),
        ("aof_last_bgrewrite_status", "ok"),
        ("aof_last_write_status", "ok"),
    ])
}

fn stats(session: &Session) -> Fields {
    let stats = &session.shared.stats;
    let load = |value: &std::sync::atomic::AtomicU64| value.load(Ordering::Relaxed).to_string();
    let [calls, bytes_in, bytes_out] = stats.per_second();
    let [total_calls, total_in, total_out] = stats.totals();
    let mut all = fields([
        ("total_connections_received", load(&stats.accepted)),
        ("total_commands_processed", total_calls.to_string()),
        ("instantaneous_ops_per_sec", (calls as u64).to_string()),
        ("total_net_input_bytes", total_in.to_string()),
        ("total_net_output_bytes", total_out.to_string()),
        ("rejected_connections", load(&stats.rejected)),
        ("total_error_replies", load(&stats.error_replies)),
        ("instantaneous_input_kbps", format!("{:.2}", bytes_in / 1024.0)),
        ("instantaneous_output_kbps", format!("{:.2}", bytes_out / 1024.0)),
        ("expired_keys", EXPIRED_KEYS.get().to_string()),
        ("keyspace_hits", KEYSPACE_HITS.get().to_string()),
        ("keyspace_misses", KEYSPACE_MISSES.get().to_string()),
        ("evicted_clients", load(&stats.evicted)),
    ]);
    all.extend(fixed([
        ("sync_full", "0"),
        ("sync_partial_ok", "0"),
        ("sync_partial_err", "0"),
        ("evicted_keys", "0"),
        ("pubsub_channels", "0"),
        ("pubsub_patterns", "0"),
        ("latest_fork_usec", "0"),
        ("total_forks", "0"),
        ("migrate_cached_sockets", "0"),
        ("slave_expires_tracked_keys", "0"),
        ("active_defrag_hits", "0"),
        ("active_defrag_misses", "0"),
        ("active_defrag_key_hits", "0"),
        ("active_defrag_key_misses", "0"),
    ]));
    all
}

fn replication(session: &Session) -> Fields {
    // How Raft replicates is in the Flotilla section.
    let mut all = match replication::master_of(session) {
        None => fixed([("role", "master")]),
        Some(master) => fixed([
            ("role", "slave"),
            ("master_host", &master.host),
            ("master_port", &master.port.to_string()),
            ("master_link_status", if master.alive { "up" } else { "down" }),
        ]),
    };
    all.extend(fields([
        ("connected_slaves", "0".into()),
        ("master_failover_state", "no-failover".into()),
        ("master_replid", session.shared.run_id.clone()),
        ("master_replid2", "0".repeat(40)),
        ("master_repl_offset", "0".into()),
        ("second_repl_offset", "-1".into()),
        ("repl_backlog_active", "0".into()),
        ("repl_backlog_size", "0".into()),
        ("repl_backlog_first_byte_offset", "0".into()),
        ("repl_backlog_histlen", "0".into()),
    ]));
    all
}

fn cpu() -> Fields {
    let usage = Usage::now();
    fields([
        ("used_cpu_sys", format!("{:.6}", usage.system_seconds)),
        ("used_cpu_user", format!("{:.6}", usage.user_seconds)),
        ("used_cpu_sys_children", "0.000000".into()),
        ("used_cpu_user_children", "0.000000".into()),
    ])
}

fn command_stats(session: &Session) -> Fields {
    let row = |CommandCounts { name, calls, failed, rejected, time }| {
        let usec = time.as_micros();
        let per_call = usec as f64 / calls.max(1) as f64;
        let value = format!(
            "calls={calls},usec={usec},usec_per_call={per_call:.2},rejected_calls={rejected},\
             failed_calls={failed}"
        );
        (format!("cmdstat_{name}"), value)
    };
    session.shared.stats.per_command().into_iter().map(row).collect()
}

fn error_stats(session: &Session) -> Fields {
    let row = |(code, count)| (format!("errorstat_{code}"), format!("count={count}"));
    session.shared.stats.errors().into_iter().map(row).collect()
}

fn latency_stats(session: &Session) -> Fields {
    let percentiles = session.shared.settings.read(|values| values.percentiles.clone());
    let latencies = session.shared.stats.latencies().into_iter();
    let rows = latencies.filter(|_| !percentiles.is_empty()).map(|(name, seen)| {
        let one = |percent: &f64| format!("p{percent}={}.000", seen.percentile(*percent));
        let value = percentiles.iter().map(one).collect::<Vec<_>>().join(",");
        (format!("latency_percentiles_usec_{name}"), value)
    });
    rows.collect()
}
