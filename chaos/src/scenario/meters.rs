//! Sums metric counters over a whole trial, although each resets when its process restarts.

use crate::processors::{Processors, Shares};
use crate::vitals::{self, Census, Vital};
use flotilla_net::http_client;
use std::collections::BTreeMap;
use std::time::Duration;

/// Rows that syncers have received in full syncs.
pub(super) const MERGED_ROWS: &str = "flotilla_merge_received_rows_total";
/// Bytes that syncers have sent in full syncs.
pub(super) const MERGED_BYTES: &str = "flotilla_merge_sent_bytes_total";
/// Bytes that links have sent of logs.
pub(super) const SHIPPED_BYTES: &str = "flotilla_link_sent_bytes_total";
/// Bytes appended to logs.
pub(super) const LOGGED_BYTES: &str = "flotilla_log_bytes_total";
/// Bytes of snapshots that nodes have taken from others.
pub(super) const SNAPSHOT_BYTES: &str = "flotilla_raft_snapshot_received_bytes_total";
/// How often nodes began to notify a syncer that it is behind the retained log.
pub(super) const SYNCER_SNAPSHOTS: &str = "flotilla_syncer_snapshots_total";
const COUNTERS: [&str; 6] =
    [MERGED_ROWS, MERGED_BYTES, SHIPPED_BYTES, LOGGED_BYTES, SNAPSHOT_BYTES, SYNCER_SNAPSHOTS];
/// Logs on disk just now.
pub(super) const LOG_DISK: &str = "flotilla_log_disk_bytes";
/// What RocksDB would compact just now.
pub(super) const UNCOMPACTED: &str = "flotilla_storage_pending_compaction_bytes";
const GAUGES: [&str; 2] = [LOG_DISK, UNCOMPACTED];
/// The timeout of a metrics request. A busy or paused process is scraped again later.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default, Clone, Copy)]
struct Kept {
    pid: u32,
    /// The sum over earlier runs of the process.
    before: u64,
    last: u64,
}

impl Kept {
    fn count(&mut self, pid: u32, value: u64) {
        if self.pid != pid {
            *self = Kept { pid, before: self.before + self.last, last: 0 };
        }
        self.last = value;
    }
}

/// Metric counters summed over a trial, across process restarts.
pub(super) struct Meters {
    census: Census,
    counters: BTreeMap<(String, &'static str), Kept>,
    /// `MERGED_BYTES` by sender and peer.
    merged: BTreeMap<(String, String), Kept>,
    gauges: BTreeMap<(String, &'static str), u64>,
    processors: Processors,
}

impl Meters {
    /// Takes the first sample.
    pub async fn new(census: Census) -> Meters {
        let (counters, merged, gauges) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let mut meters = Meters { census, counters, merged, gauges, processors: Processors::new() };
        meters.look().await;
        meters
    }

    /// Scrapes all running processes.
    pub async fn look(&mut self) {
        let vitals = (self.census)();
        let asked = vitals.iter().map(|vital| http_client::get(&vital.http, "/metrics", TIMEOUT));
        let answers = futures::future::join_all(asked).await;
        for (vital, answer) in vitals.iter().zip(answers) {
            if let Ok(answer) = answer {
                self.take(vital, &String::from_utf8_lossy(&answer.body));
            }
        }
    }

    fn take(&mut self, vital: &Vital, text: &str) {
        for name in COUNTERS {
            let Some(value) = vitals::metric(text, name) else { continue };
            self.counters.entry((vital.name.clone(), name)).or_default().count(vital.pid, value);
        }
        for (peer, value) in vitals::by_peer(text, MERGED_BYTES) {
            let kept = self.merged.entry((vital.name.clone(), peer)).or_default();
            kept.count(vital.pid, value);
        }
        for name in GAUGES {
            if let Some(value) = vitals::metric(text, name) {
                self.gauges.insert((vital.name.clone(), name), value);
            }
        }
    }

    /// The CPU idle and steal time since the last call.
    pub fn processors(&mut self) -> Option<Shares> {
        self.processors.look()
    }

    /// Whether there are no processes to scrape.
    pub fn is_blind(&self) -> bool {
        (self.census)().is_empty()
    }

    /// A counter's sum over these processes, across restarts. Increments between the last scrape
    /// and an exit are missing.
    pub fn total(&self, name: &str, processes: &[String]) -> u64 {
        let found = self
            .counters
            .iter()
            .filter(|((process, counter), _)| *counter == name && processes.contains(process));
        found.map(|(_, kept)| kept.before + kept.last).sum()
    }

    /// Bytes of full state that these processes have sent to these peers, across restarts.
    pub fn merged_between(&self, processes: &[String], peers: &[String]) -> u64 {
        let found = self
            .merged
            .iter()
            .filter(|((process, peer), _)| processes.contains(process) && peers.contains(peer));
        found.map(|(_, kept)| kept.before + kept.last).sum()
    }

    /// The largest value of a gauge among these processes.
    pub fn most(&self, name: &str, processes: &[String]) -> u64 {
        let found = self
            .gauges
            .iter()
            .filter(|((process, gauge), _)| *gauge == name && processes.contains(process));
        found.map(|(_, value)| *value).max().unwrap_or_default()
    }

    /// The largest data directory among these processes, by a walk.
    pub fn largest_data(&self, processes: &[String]) -> u64 {
        let vitals = (self.census)();
        let asked = vitals.iter().filter(|vital| processes.contains(&vital.name));
        asked.map(vitals::data_bytes).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn counters_go_on_over_restarts_and_gauges_do_not() {
        let mut meters = Meters::new(Box::new(Vec::new)).await;
        let name = |name: &str| name.to_owned();
        let vital = |process: &str, pid| Vital {
            name: name(process),
            pid,
            http: String::new(),
            data: "/nowhere".into(),
        };
        let metrics = |rows, log| {
            format!("flotilla_merge_received_rows_total {rows}\nflotilla_log_disk_bytes {log}\n")
        };
        meters.take(&vital("a", 1), &metrics(10, 500));
        meters.take(&vital("a", 1), &metrics(30, 700));
        meters.take(&vital("a", 2), "# nothing yet\n");
        meters.take(&vital("a", 3), &metrics(5, 100));
        meters.take(&vital("b", 9), &metrics(100, 300));
        assert_eq!(meters.total(MERGED_ROWS, &[name("a")]), 35);
        assert_eq!(meters.total(MERGED_ROWS, &[name("a"), name("b")]), 135);
        assert_eq!(meters.total(MERGED_BYTES, &[name("a")]), 0);
        assert_eq!(meters.most(LOG_DISK, &[name("a"), name("b")]), 300);
        assert_eq!(meters.largest_data(&[name("a")]), 0);
    }

    #[tokio::test]
    async fn what_was_merged_is_known_by_peer() {
        let mut meters = Meters::new(Box::new(Vec::new)).await;
        let vital =
            |pid| Vital { name: "a".to_owned(), pid, http: String::new(), data: "/nowhere".into() };
        let metrics = |b, c| {
            format!(
                "flotilla_merge_sent_bytes_total{{peer=\"b\"}} {b}\n\
                 flotilla_merge_sent_bytes_total{{peer=\"c\"}} {c}\n"
            )
        };
        meters.take(&vital(1), &metrics(10, 500));
        meters.take(&vital(2), &metrics(3, 0));
        let sent = |to: &str| meters.merged_between(&["a".to_owned()], &[to.to_owned()]);
        assert_eq!((sent("b"), sent("c"), sent("a")), (13, 500, 0));
    }
}
