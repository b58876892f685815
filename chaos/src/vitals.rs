//! Samples running processes for `checkers::bounded`: memory from /proc, the size of data
//! directories, and gauges from `/metrics`.

use crate::checkers::bounded::{Measure, Peaks};
use flotilla_net::http_client;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The sampling interval.
const PERIOD: Duration = Duration::from_secs(1);
/// Directories are walked only once in this many samples, since that costs a system call per file.
const WALK_EVERY: u64 = 5;
/// The timeout of a metrics request. A paused process does not answer.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Directories below a data directory.
pub(crate) const DEPTH_MAX: usize = 8;

/// A process to sample.
#[derive(Debug, Clone)]
pub struct Vital {
    /// Process name.
    pub name: String,
    /// Its current process ID.
    pub pid: u32,
    /// `host:port` of its metrics.
    pub http: String,
    /// Its data directory.
    pub data: PathBuf,
}

/// Lists the current processes, whose PIDs change with every restart.
pub type Census = Box<dyn Fn() -> Vec<Vital> + Send + Sync>;

/// Samples the processes until it is dropped.
pub struct Watch {
    peaks: Arc<Mutex<Peaks>>,
    _stop: DropGuard,
}

impl Watch {
    /// Starts sampling. Must be called inside a tokio runtime.
    pub fn start(census: Census) -> Watch {
        let stop = CancellationToken::new();
        let peaks = Arc::new(Mutex::new(Peaks::default()));
        let (seen, stopped) = (peaks.clone(), stop.clone());
        tokio::spawn(async move { stopped.run_until_cancelled(watch(census, &seen)).await });
        Watch { peaks, _stop: stop.drop_guard() }
    }

    /// What was seen up to now.
    pub fn peaks(&self) -> Peaks {
        self.peaks.lock().clone()
    }
}

async fn watch(census: Census, peaks: &Arc<Mutex<Peaks>>) {
    let mut tick = tokio::time::interval(PERIOD);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for round in 0..u64::MAX {
        tick.tick().await;
        let vitals = census();
        let asked = vitals.iter().map(|vital| look(vital, peaks));
        futures::future::join_all(asked).await;
        if round % WALK_EVERY == 0 {
            let peaks = peaks.clone();
            // A walk that fails is a panic of ours; the next round walks again.
            let _ = tokio::task::spawn_blocking(move || {
                for vital in &vitals {
                    let bytes = data_bytes(vital);
                    peaks.lock().saw(&vital.name, Measure::Data, bytes);
                }
            })
            .await;
        }
        peaks.lock().samples += 1;
    }
}

async fn look(vital: &Vital, peaks: &Mutex<Peaks>) {
    if let Some(bytes) = resident_bytes(vital) {
        peaks.lock().saw(&vital.name, Measure::Memory, bytes);
    }
    let Ok(answer) = http_client::get(&vital.http, "/metrics", TIMEOUT).await else { return };
    let text = String::from_utf8_lossy(&answer.body);
    for measure in Measure::ALL {
        if let Some(bytes) = measure.metric().and_then(|name| metric(&text, name)) {
            peaks.lock().saw(&vital.name, measure, bytes);
        }
    }
}

/// The resident memory of a process; `None` if it is dead.
pub fn resident_bytes(vital: &Vital) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", vital.pid)).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// The sum of a gauge or counter over all its labels, in the Prometheus text format; `None` if it
/// is absent.
pub fn metric(text: &str, name: &str) -> Option<u64> {
    let samples: Vec<f64> = samples(text, name).map(|(_, value)| value).collect();
    (!samples.is_empty()).then(|| samples.iter().sum::<f64>().max(0.0) as u64)
}

/// The values by peer of a counter whose only label is `peer`.
pub fn by_peer(text: &str, name: &str) -> Vec<(String, u64)> {
    let peers = samples(text, name).filter_map(|(labels, value)| {
        let peer = labels.strip_prefix("peer=\"")?.strip_suffix('"')?;
        Some((peer.to_owned(), value.max(0.0) as u64))
    });
    peers.collect()
}

/// The labels and the value of each sample.
pub(crate) fn samples<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    text.lines().filter_map(move |line| {
        let rest = line.strip_prefix(name)?;
        let (labels, value) = match rest.strip_prefix('{') {
            Some(labelled) => labelled.rsplit_once('}')?,
            None => ("", rest.strip_prefix(' ')?),
        };
        Some((labels, value.trim().parse().ok()?))
    })
}

/// The start of the name under which a node of any release holds free space.
const BALLAST: &str = "flotilla.ballast";

/// The total size of a process's data directory, without its ballast.
pub fn data_bytes(vital: &Vital) -> u64 {
    directory_bytes(&vital.data, DEPTH_MAX)
}

/// Files may come and go meanwhile: what cannot be read counts as nothing.
pub(crate) fn directory_bytes(path: &Path, depth: usize) -> u64 {
    let Ok(entries) = std::fs::read_dir(path) else { return 0 };
    let sizes = entries.flatten().map(|entry| match entry.metadata() {
        _ if entry.file_name().to_string_lossy().starts_with(BALLAST) => 0,
        Ok(meta) if meta.is_dir() && depth > 0 => directory_bytes(&entry.path(), depth - 1),
        Ok(meta) if meta.is_file() => meta.len(),
        _ => 0,
    });
    sizes.sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::bounded::Limits;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn gauges_are_summed_over_their_labels_and_not_mixed_up() {
        let text = "# TYPE a_bytes gauge\na_bytes{peer=\"w\",group=\"1\"} 10\n\
                    a_bytes{peer=\"}\",group=\"2\"} 2.5e1\na_bytes_total 7\nb 3\n";
        assert_eq!(metric(text, "a_bytes"), Some(35));
        assert_eq!(metric(text, "b"), Some(3));
        assert_eq!(metric(text, "a"), None);
    }

    #[tokio::test]
    async fn a_process_is_seen_with_its_memory_its_gauges_and_its_files() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let http = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 512];
                let _ = stream.read(&mut request).await;
                let answer = b"HTTP/1.0 200 OK\r\n\r\nflotilla_log_disk_bytes 5000\n";
                let _ = stream.write_all(answer).await;
            }
        });
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("sub")).unwrap();
        std::fs::write(dir.path().join("sub").join("file"), [0; 3000]).unwrap();
        let vital = Vital {
            name: "me".to_owned(),
            pid: std::process::id(),
            http,
            data: dir.path().to_owned(),
        };
        let watch = Watch::start(Box::new(move || vec![vital.clone()]));
        while watch.peaks().samples == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let tight =
            Limits { memory_max: 1 << 10, data_max: 2999, log_max: 4999, ..Limits::default() };
        assert_eq!(watch.peaks().check(&tight).len(), 3, "{}", watch.peaks().told());
        let exact = Limits { data_max: 3000, log_max: 5000, ..Limits::default() };
        assert_eq!(watch.peaks().check(&exact), []);
    }
}
