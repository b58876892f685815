//! Shows safe times in `flotilla status` and `flotilla lag`.

use crate::admin::regions::link_summary::long;
use crate::admin::table::columns;
use chrono::{DateTime, SecondsFormat};
use flotilla_base::clock;
use flotilla_topology::api::ClusterStatus;

/// A safe time for people: `2026-03-01T12:00:00.250Z (3 s ago)`.
pub fn shown(ms: Option<u64>) -> String {
    shown_at(ms, clock::wall_ms())
}

fn shown_at(ms: Option<u64>, now_ms: u64) -> String {
    let known = || {
        let time = DateTime::from_timestamp_millis(i64::try_from(ms?).ok()?)?;
        let age = long(now_ms.saturating_sub(ms?) as f64 / 1000.0);
        Some(format!("{} ({age} ago)", time.to_rfc3339_opts(SecondsFormat::Millis, true)))
    };
    known().unwrap_or_else(|| "unknown".to_owned())
}

/// One line for each peer with which a namespace is synced.
pub fn status_lines(status: &ClusterStatus) -> Vec<String> {
    let peers = status.map.peers.iter().filter(|peer| status.safe_times(peer.id).next().is_some());
    let lines = peers.map(|peer| {
        let received = shown(status.received_from(peer.id, None));
        let delivered = shown(status.delivered_to(peer.id, None));
        format!("safe time: from {0} {received}, to {0} {delivered}", peer.name)
    });
    lines.collect()
}

/// A table of what each cluster has of each peer; empty if no namespace is synced.
pub fn table<'s>(all: impl Iterator<Item = &'s ClusterStatus>, by_namespace: bool) -> String {
    let mut rows =
        vec![["cluster", "has the writes of", "namespace", "up to (safe time)"].map(str::to_owned)];
    for status in all {
        for peer in &status.map.peers {
            let row = |namespace: &str, ms| {
                [status.map.name.clone(), peer.name.clone(), namespace.to_owned(), shown(ms)]
            };
            let mut times = status.safe_times(peer.id);
            if by_namespace {
                rows.extend(times.filter_map(|time| {
                    let info = status.map.namespace(time.namespace)?;
                    Some(row(&info.spec.name, time.received_ms))
                }));
            } else if times.next().is_some() {
                rows.push(row("(all)", status.received_from(peer.id, None)));
            }
        }
    }
    if rows.len() > 1 { format!("\n{}", columns(&rows)) } else { String::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_safe_time_is_shown_in_utc_with_its_age() {
        assert_eq!(shown_at(Some(86_400_250), 86_403_000), "1970-01-02T00:00:00.250Z (3 s ago)");
        assert_eq!(shown_at(None, 1), "unknown");
    }
}
