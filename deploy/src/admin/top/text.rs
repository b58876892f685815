//! Lays out `flotilla top`. The nodes have made all names printable.

use super::{Node, Top};
use crate::admin::table::columns;
use flotilla_base::time::format_time;
use flotilla_topology::api::{Cause, Hot, SlowRequest, Waited};
use flotilla_topology::units::format_size;

/// A part of a request's time is shown if it is at least one in this many.
const SHOWN_ONE_IN: u64 = 10;

fn time(micros: u64) -> String {
    match micros {
        0..10_000 => format!("{:.1} ms", micros as f64 / 1e3),
        10_000..10_000_000 => format!("{} ms", micros / 1000),
        _ => format!("{} s", micros / 1_000_000),
    }
}

fn rate(per_second: f64) -> String {
    // The sum of no numbers is negative zero.
    format!("{:.*}", usize::from(per_second < 10.0), per_second.abs())
}

/// A table with a heading row, or nothing without other rows.
fn table<const N: usize>(heading: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows = Vec::from_iter([heading.map(str::to_owned)].into_iter().chain(rows));
    if rows.len() > 1 { columns(&rows) + "\n" } else { String::new() }
}

fn place(cause: Cause, node: &str) -> String {
    match cause {
        Cause::Region | Cause::Other => cause.words().to_owned(),
        Cause::Commit => format!("{} of {node}", cause.words()),
        _ => format!("{} on {node}", cause.words()),
    }
}

fn node_row(Node { name, per_second, vitals }: &Node) -> [String; 9] {
    let slow = vitals.slow.as_ref();
    let slow = slow.map(|it| format!("p99 {}: {}", time(it.p99_micros), place(it.cause, &it.node)));
    let notes = slow.into_iter().chain(vitals.throttled.then(|| "throttled".to_owned()));
    [
        name.clone(),
        rate(*per_second),
        format!("{} %", vitals.cpu_percent),
        time(vitals.cpu_wait_micros),
        time(vitals.log_sync_micros),
        format_size(vitals.memory_bytes),
        vitals.connections.to_string(),
        vitals.errors_per_second.to_string(),
        Vec::from_iter(notes).join(", "),
    ]
}

fn request_row(request: &SlowRequest) -> [String; 7] {
    let key = request.key.as_ref().map(|key| format!(" \"{key}\"")).unwrap_or_default();
    let waits = request.waits.iter().filter(|it| it.micros * SHOWN_ONE_IN >= request.micros);
    let wait = |it: &Waited| format!("{} {}", place(it.cause, &it.node), time(it.micros));
    [
        time(request.micros),
        format_time(request.at_ms).get(11..19).unwrap_or_default().to_owned(),
        Vec::from_iter(waits.map(wait)).join(", "),
        request.namespace.clone(),
        request.user.clone(),
        format!("{} at {}", request.client, request.node),
        format!("{}{key}", request.command),
    ]
}

fn cluster(top: &Top, window: u64) -> String {
    let total: f64 = top.nodes.iter().map(|node| node.per_second).sum();
    let hot = |heading: &str, list: &[Hot], name: fn(&Hot) -> String| {
        let share = |it: &Hot| format!("{:.0} %", it.per_second * 100.0 / total);
        let rows =
            list.iter().map(|it| [rate(it.per_second), share(it), it.busiest.clone(), name(it)]);
        table(["ops/s", "share", "busiest connection", heading], rows)
    };
    let requests = |heading, waits, list: &[SlowRequest]| {
        let headings = [heading, "at UTC", waits, "namespace", "user", "client", "command"];
        table(headings, list.iter().map(request_row))
    };
    let nodes =
        ["node", "ops/s", "CPU", "CPU wait", "log sync", "memory", "clients", "errors/s", "slow"];
    [
        format!("cluster {}: {} commands a second over {window} s\n\n", top.cluster, rate(total)),
        table(nodes, top.nodes.iter().map(node_row)),
        requests("running", "", &top.running),
        hot("key", &top.keys, |it| format!("\"{}\" in {}", it.name, it.namespace)),
        requests("slowest", "waited for", &top.slowest),
        hot("client", &top.clients, |it| it.name.clone()),
        hot("user", &top.users, |it| it.name.clone()),
        hot("command", &top.commands, |it| it.name.clone()),
    ]
    .concat()
}

/// All clusters of which a node has answered, the slow ones first, and then the busiest.
pub(super) fn of(all: &[Top], window: u64) -> String {
    let mut all = Vec::from_iter(all.iter().filter(|top| !top.nodes.is_empty()));
    let rate = |top: &Top| top.nodes.iter().map(|node| node.per_second).sum::<f64>();
    let is_slow =
        |top: &Top| !top.running.is_empty() || top.nodes.iter().any(|it| it.vitals.slow.is_some());
    all.sort_by(|a, b| is_slow(b).cmp(&is_slow(a)).then(rate(b).total_cmp(&rate(a))));
    all.into_iter().map(|top| cluster(top, window)).collect()
}

/// Redraws the terminal with as much of the text as fits.
pub(super) fn screen(text: &str) -> String {
    let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok().filter(|it| it.ws_row > 1);
    let (rows, width) =
        size.map_or((usize::MAX, 1), |it| (it.ws_row.into(), it.ws_col.max(1).into()));
    let (mut shown, mut left) = ("\x1b[H\x1b[J".to_owned(), rows - 1);
    for line in text.lines() {
        let Some(rest) = left.checked_sub(line.chars().count().div_ceil(width).max(1)) else {
            return shown + "(for the rest: --once, --cluster or --rows)";
        };
        (shown, left) = (shown + line + "\n", rest);
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_cluster_precedes_a_busier_one() {
        let top = |cluster: &str, per_second, running| {
            let nodes = vec![Node { name: "n".into(), per_second, vitals: Default::default() }];
            Top { cluster: cluster.to_owned(), nodes, running, ..Top::default() }
        };
        let all = [top("west", 90.0, vec![]), top("east", -0.0, vec![SlowRequest::default()])];
        assert!(of(&all, 10).starts_with("cluster east: 0.0 commands"));
    }
}
