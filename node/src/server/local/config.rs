//! CONFIG: this node's settings, under their Redis names where those exist.

use super::super::backend::{ClientPort, SCRIPT_TIME_LIMIT_NAMES};
use super::super::listener::Shared;
use super::super::session::Session;
use super::super::settings::{Values, parse_percentiles};
use super::{error_about, integer, kill, syntax_error};
use bytes::Bytes;
use flotilla_eval::notify::{self, format_flags, parse_flags};
use flotilla_protocol::command::{Command, glob_matches};
use flotilla_protocol::resp::Reply;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// A pattern waits this long for a setting that groups store, and then leaves it out: monitoring
/// must work while a group has no leader.
const PATTERN_WAIT_MAX: Duration = Duration::from_secs(1);

pub(super) fn config(session: &mut Session, name: &str, args: &[Bytes]) -> Reply {
    match name {
        "get" => get(settings(session), &args[2..]),
        "set" => set(session, &args[2..]),
        "resetstat" => {
            session.shared.stats.reset();
            Reply::Ok
        }
        _ => unreachable!("config|{name} is in the table"),
    }
}

fn names_events(name: &Bytes) -> bool {
    name.eq_ignore_ascii_case(notify::SETTING_NAME.as_bytes())
}

fn names_time_limit(name: &[u8]) -> bool {
    SCRIPT_TIME_LIMIT_NAMES.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// Whether a CONFIG command reads or sets `notify-keyspace-events`, which groups store, or sets the
/// time limit of their scripts.
pub(in crate::server) fn involves_groups(command: &Command) -> bool {
    let mut args = command.args.iter().skip(2);
    match super::display_name(command) {
        "config|get" => args.any(|it| glob_matches(it, notify::SETTING_NAME.as_bytes(), true)),
        "config|set" => {
            command.args.len() >= 4
                && args.step_by(2).any(|it| names_events(it) || names_time_limit(it))
        }
        _ => false,
    }
}

/// Executes a command for which [`involves_groups`] holds.
pub(in crate::server) async fn with_groups(
    session: &mut Session,
    command: &Command,
) -> Result<Reply, Reply> {
    let (backend, args) = (session.shared.backend.clone(), &command.args[2..]);
    if super::display_name(command) == "config|set" {
        check(session, args)?;
        let value = args.chunks(2).find(|pair| names_events(&pair[0])).map(|pair| &pair[1]);
        let flags = value.and_then(|value| parse_flags(value).ok());
        if flags.is_some() {
            backend.clone().keyspace_events(session.view()?, flags).await?;
        }
        let limit = args.chunks(2).rfind(|pair| names_time_limit(&pair[0]));
        if let Some(ms) = limit.and_then(|pair| integer(&pair[1])) {
            backend.set_script_time_limit(ms as u64).await?;
        }
        return Ok(apply(session, args));
    }
    let read = session.view().map(|view| backend.keyspace_events(view, None));
    let flags = match read {
        read if args.iter().any(names_events) => Some(read?.await?),
        Ok(read) => tokio::time::timeout(PATTERN_WAIT_MAX, read).await.ok().and_then(Result::ok),
        Err(_) => None,
    };
    let mut settings = settings(session);
    settings.remove(notify::SETTING_NAME);
    settings.extend(flags.map(|flags| (notify::SETTING_NAME.to_owned(), format_flags(flags))));
    Ok(get(settings, args))
}

/// All settings by name.
fn settings(session: &Session) -> BTreeMap<String, String> {
    let config = &session.shared.config;
    let port = session.shared.ports.lock()[session.client_port as usize];
    let cluster = if session.client_port == ClientPort::Cluster { "yes" } else { "no" };
    let own = [
        // Settings that clients and tools query. The Raft log is synced before each reply.
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("cluster-enabled", cluster.to_owned()),
        ("databases", "1".to_owned()),
        ("maxmemory", "0".to_owned()),
        ("maxmemory-clients", config.clients_memory_max.to_string()),
        ("maxmemory-policy", "noeviction".to_owned()),
        (notify::SETTING_NAME, String::new()),
        ("port", port.to_string()),
        ("proto-max-bulk-len", config.limits.bulk_bytes.to_string()),
        ("replica-read-only", "yes".to_owned()),
        ("save", String::new()),
        ("slave-read-only", "yes".to_owned()),
    ];
    let mut all: BTreeMap<String, String> =
        own.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    all.extend(session.shared.backend.settings());
    let changeable = session.shared.settings.read(changeable);
    all.extend(changeable.map(|(name, value)| (name.to_owned(), value)));
    all
}

/// The settings that [`assign`] can change.
pub(in crate::server) fn changeable(values: &Values) -> [(&'static str, String); 7] {
    let percentiles: Vec<String> = values.percentiles.iter().map(f64::to_string).collect();
    [
        ("latency-monitor-threshold", values.latency_threshold_ms.to_string()),
        ("latency-tracking", if values.latency_tracking { "yes" } else { "no" }.to_owned()),
        ("latency-tracking-info-percentiles", percentiles.join(" ")),
        ("maxclients", values.clients_max.to_string()),
        ("slowlog-log-slower-than", values.slowlog_slower_than_us.to_string()),
        ("slowlog-max-len", values.slowlog_entries_max.to_string()),
        ("timeout", values.idle_max_seconds.to_string()),
    ]
}

fn get(settings: BTreeMap<String, String>, patterns: &[Bytes]) -> Reply {
    // Each setting appears once: spelled as first requested, or canonically if a pattern matched
    // it.
    let mut found: BTreeMap<&str, Bytes> = BTreeMap::new();
    for pattern in patterns {
        if pattern.iter().any(|byte| b"*?[".contains(byte)) {
            let matches = |name: &&String| glob_matches(pattern, name.as_bytes(), true);
            for name in settings.keys().filter(matches) {
                found.entry(name).or_insert_with(|| Bytes::from(name.clone()));
            }
        } else if let Some((name, _)) = settings.get_key_value(&lower(pattern)) {
            found.entry(name).or_insert_with(|| pattern.clone());
        }
    }
    let pair = |(name, shown)| (Reply::Bulk(shown), Reply::bulk(settings[name].clone()));
    Reply::Map(found.into_iter().map(pair).collect())
}

fn lower(name: &[u8]) -> String {
    String::from_utf8_lossy(name).to_ascii_lowercase()
}

/// Changes all the settings or none.
fn set(session: &Session, pairs: &[Bytes]) -> Reply {
    match check(session, pairs) {
        Ok(()) => apply(session, pairs),
        Err(reply) => reply,
    }
}

/// Checks every pair without changing anything. Any setting accepts the value that it has.
fn check(session: &Session, pairs: &[Bytes]) -> Result<(), Reply> {
    let settings = settings(session);
    if !pairs.len().is_multiple_of(2) {
        return Err(syntax_error());
    }
    // Redis validates all names before any value.
    for (index, pair) in pairs.chunks(2).enumerate() {
        let name = &pair[0];
        if !settings.contains_key(&lower(name)) {
            let line = "ERR Unknown option or number of arguments for CONFIG SET - '";
            return Err(error_about(line, name, "'"));
        }
        if pairs.chunks(2).take(index).any(|other| other[0].eq_ignore_ascii_case(name)) {
            return Err(refused(name, "duplicate parameter"));
        }
    }
    let mut scratch = session.shared.settings.read(Values::clone);
    for pair in pairs.chunks(2) {
        let (name, value) = (lower(&pair[0]), &pair[1]);
        let known = assign(session, &mut scratch, &name, value);
        if !known.map_err(|why| refused(&pair[0], &why))? && settings[&name] != *value {
            let why = match name.as_str() {
                "maxmemory" | "maxmemory-policy" => {
                    "can't set immutable config; nothing is evicted, so give cached keys an expiry"
                }
                _ => "can't set immutable config; set it in the node's config file",
            };
            return Err(refused(&pair[0], why));
        }
    }
    Ok(())
}

/// Applies pairs that have passed [`check`], in one step.
fn apply(session: &Session, pairs: &[Bytes]) -> Reply {
    let shared = &session.shared;
    shared.settings.change(|values| {
        for pair in pairs.chunks(2) {
            let assigned = assign(session, values, &lower(&pair[0]), &pair[1]);
            debug_assert!(assigned.is_ok(), "whether a value is valid depends on no other");
        }
    });
    follow_settings(shared);
    Reply::Ok
}

/// Lets the rest of the server follow a change of its settings.
pub(in crate::server) fn follow_settings(shared: &Arc<Shared>) {
    let entries_max = shared.settings.read(|values| {
        shared.stats.track_latency(values.latency_tracking);
        values.slowlog_entries_max
    });
    shared.slow.lock().entries.truncate(entries_max);
    kill::watch_idle_clients(shared);
}

/// Sets one value. False if the setting is not among `values`; the error says what is wrong.
fn assign(session: &Session, values: &mut Values, name: &str, text: &[u8]) -> Result<bool, String> {
    match name {
        "latency-monitor-threshold" => {
            values.latency_threshold_ms = number(text, 0..=i64::MAX)? as u64;
        }
        "latency-tracking" => values.latency_tracking = yes_or_no(text)?,
        "latency-tracking-info-percentiles" => values.percentiles = parse_percentiles(text)?,
        "maxclients" => {
            let wanted = number(text, 1..=i64::from(u32::MAX))? as usize;
            // The limit on open files was divided up for this many when the node started.
            let most = session.shared.config.clients_max;
            if wanted > most {
                return Err(format!("it cannot exceed {most} (limits.connections_max)"));
            }
            values.clients_max = wanted;
        }
        "slowlog-log-slower-than" => values.slowlog_slower_than_us = number(text, -1..=i64::MAX)?,
        // Groups store it: see `with_groups`.
        notify::SETTING_NAME => _ = parse_flags(text)?,
        "slowlog-max-len" => values.slowlog_entries_max = number(text, 0..=i64::MAX)? as usize,
        "timeout" => values.idle_max_seconds = number(text, 0..=i64::from(i32::MAX))? as u64,
        // Every node gets it: see `with_groups`.
        _ if names_time_limit(name.as_bytes()) => _ = number(text, 0..=i64::MAX)?,
        _ => return Ok(false),
    }
    Ok(true)
}

fn number(text: &[u8], range: RangeInclusive<i64>) -> Result<i64, String> {
    let number = integer(text).ok_or("argument couldn't be parsed into an integer")?;
    if range.contains(&number) {
        return Ok(number);
    }
    Err(format!("argument must be between {} and {} inclusive", range.start(), range.end()))
}

fn yes_or_no(text: &[u8]) -> Result<bool, String> {
    match lower(text).as_str() {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err("argument must be 'yes' or 'no'".to_owned()),
    }
}

fn refused(name: &[u8], why: &str) -> Reply {
    let line = "ERR CONFIG SET failed (possibly related to argument '";
    error_about(line, name, &format!("') - {why}"))
}
