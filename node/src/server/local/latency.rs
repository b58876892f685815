//! LATENCY: the spikes that the latency monitor has recorded, and each command's histogram.

use super::super::histogram::Distribution;
use super::super::session::Session;
use super::super::slow::Spikes;
use super::error_about;
use bytes::Bytes;
use flotilla_protocol::resp::Reply;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The size of LATENCY GRAPH, which has one column per sample.
const GRAPH_ROWS: u64 = 4;
const GRAPH_COLUMNS_MAX: usize = 80;

type Events = BTreeMap<&'static str, Spikes>;

pub(super) fn latency(session: &mut Session, name: &str, args: &[Bytes]) -> Reply {
    if name == "histogram" {
        return histograms(session, &args[2..]);
    }
    let threshold_ms = session.shared.settings.read(|values| values.latency_threshold_ms);
    let events = &mut session.shared.slow.lock().events;
    let named = || events.iter().find(|(event, _)| event.as_bytes() == args[2]);
    match name {
        "latest" => Reply::Array(events.iter().filter_map(latest).collect()),
        "history" => {
            let samples = named().into_iter().flat_map(|(_, spikes)| &spikes.samples);
            let sample = |&(at, ms): &(u64, u64)| Reply::Array(vec![int(at), int(ms)]);
            Reply::Array(samples.map(sample).collect())
        }
        "graph" => match named() {
            Some((event, spikes)) => Reply::Verbatim(graph(event, spikes).into()),
            None => error_about("ERR No samples available for event '", &args[2], "'"),
        },
        "doctor" => Reply::Verbatim(doctor(events, threshold_ms).into()),
        "reset" => {
            let (before, names) = (events.len(), &args[2..]);
            events.retain(|event, _| !names.is_empty() && !names.iter().any(|name| name == event));
            int((before - events.len()) as u64)
        }
        _ => unreachable!("latency|{name} is in the table"),
    }
}

fn int(value: u64) -> Reply {
    Reply::Int(value as i64)
}

fn latest((event, spikes): (&&'static str, &Spikes)) -> Option<Reply> {
    let &(at, ms) = spikes.samples.back()?;
    Some(Reply::Array(vec![Reply::bulk(*event), int(at), int(ms), int(spikes.max_ms)]))
}

fn histograms(session: &Session, names: &[Bytes]) -> Reply {
    let wanted = |command: &str| {
        names.is_empty() || names.iter().any(|name| name.eq_ignore_ascii_case(command.as_bytes()))
    };
    let histogram = |(command, seen): (&'static str, Distribution)| {
        let powers = seen.by_powers_of_two().into_iter();
        let counts = powers.map(|(micros, calls)| (int(micros), int(calls))).collect();
        let fields = vec![
            (Reply::bulk("calls"), int(seen.total)),
            (Reply::bulk("histogram_usec"), Reply::Map(counts)),
        ];
        (Reply::bulk(command), Reply::Map(fields))
    };
    let all = session.shared.stats.latencies().into_iter();
    Reply::Map(all.filter(|(command, _)| wanted(command)).map(histogram).collect())
}

fn graph(event: &str, spikes: &Spikes) -> String {
    let skipped = spikes.samples.len().saturating_sub(GRAPH_COLUMNS_MAX);
    let shown: Vec<(u64, u64)> = spikes.samples.iter().skip(skipped).copied().collect();
    let durations = || shown.iter().map(|(_, ms)| *ms);
    let (low, high) = (durations().min().unwrap_or(0), durations().max().unwrap_or(0));
    let mut out =
        format!("{event} - high {high} ms, low {low} ms (all time high {} ms)\n", spikes.max_ms);
    for row in (0..GRAPH_ROWS).rev() {
        out.extend(durations().map(|ms| if ms * GRAPH_ROWS > high * row { '#' } else { ' ' }));
        out.push('\n');
    }
    let now = flotilla_base::clock::wall_ms() / 1000;
    let age = |sample: Option<&(u64, u64)>| sample.map_or(0, |(at, _)| now.saturating_sub(*at));
    let (oldest, newest) = (age(shown.first()), age(shown.last()));
    // Writing to a string cannot fail.
    let _ = writeln!(out, "One column per spike, from {oldest} s ago to {newest} s ago.");
    out
}

fn doctor(events: &Events, threshold_ms: u64) -> String {
    if events.is_empty() && threshold_ms == 0 {
        return "The latency monitor is off. Turn it on with CONFIG SET \
                latency-monitor-threshold <milliseconds>.\n"
            .to_owned();
    }
    if events.is_empty() {
        return format!("No command on this node has taken {threshold_ms} ms or longer.\n");
    }
    let mut out = String::new();
    for (event, spikes) in events {
        let count = spikes.samples.len() as u64;
        let mean = spikes.samples.iter().map(|(_, ms)| ms).sum::<u64>() / count.max(1);
        let max = spikes.max_ms;
        // Writing to a string cannot fail.
        let _ = writeln!(out, "{event}: {count} spikes, {mean} ms on average, {max} ms at most.");
    }
    out.push_str(
        "\nSLOWLOG GET shows the commands. Their times include forwarding and the Raft commit, so \
         also check flotilla_log_sync_seconds, flotilla_storage_pressure and flotilla status.\n",
    );
    out
}
