//! The settings that CONFIG SET can change. They belong to this node, which starts with the values
//! of its file.

use super::config::ServerConfig;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// One consistent set of values, with Redis' meanings and defaults.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Values {
    /// Negative turns the slow log off.
    pub(crate) slowlog_slower_than_us: i64,
    pub(crate) slowlog_entries_max: usize,
    /// 0 turns the latency monitor off.
    pub(crate) latency_threshold_ms: u64,
    pub(crate) latency_tracking: bool,
    pub(crate) percentiles: Vec<f64>,
    /// 0 keeps idle clients connected.
    pub(crate) idle_max_seconds: u64,
    pub(crate) clients_max: usize,
}

/// Percentiles in each line of INFO latencystats.
const PERCENTILES_MAX: usize = 64;

/// The errors are those of Redis.
pub(crate) fn parse_percentiles(text: &[u8]) -> Result<Vec<f64>, String> {
    const NAME: &str = "latency-tracking-info-percentiles";
    let percentile = |word: &str| match word.parse::<f64>() {
        Ok(percent) if (0.0..=100.0).contains(&percent) => Ok(percent),
        Ok(_) => Err(format!("{NAME} parameters should sit between [0.0,100.0]")),
        Err(_) => Err(format!("Invalid {NAME} parameters")),
    };
    let text = String::from_utf8_lossy(text);
    if text.split_whitespace().count() > PERCENTILES_MAX {
        return Err(format!("{NAME} takes {PERCENTILES_MAX} parameters at most"));
    }
    text.split_whitespace().map(percentile).collect()
}

impl Values {
    pub(super) fn slowlog_threshold(&self) -> Option<Duration> {
        u64::try_from(self.slowlog_slower_than_us).ok().map(Duration::from_micros)
    }

    pub(super) fn latency_threshold(&self) -> Option<Duration> {
        (self.latency_threshold_ms > 0).then(|| Duration::from_millis(self.latency_threshold_ms))
    }
}

/// The current values, with lock-free copies of those that every command or connection reads.
pub(super) struct Settings {
    values: Mutex<Values>,
    /// The lower of the two thresholds, in microseconds.
    slow_from_us: AtomicU64,
    clients_max: AtomicUsize,
    /// Whether the task that closes idle clients is running.
    pub(super) closing_idle: AtomicBool,
}

impl Settings {
    pub(super) fn new(config: &ServerConfig) -> Settings {
        let settings = Settings {
            values: Mutex::new(Values {
                slowlog_slower_than_us: 10_000,
                slowlog_entries_max: 128,
                latency_threshold_ms: 0,
                latency_tracking: true,
                percentiles: vec![50.0, 99.0, 99.9],
                idle_max_seconds: config.idle_max.as_secs(),
                clients_max: config.clients_max,
            }),
            slow_from_us: AtomicU64::default(),
            clients_max: AtomicUsize::default(),
            closing_idle: AtomicBool::default(),
        };
        settings.change(|_| {});
        settings
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Values) -> T) -> T {
        read(&self.values.lock())
    }

    /// Changes several values in one step.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Values) -> T) -> T {
        let mut values = self.values.lock();
        let result = change(&mut values);
        let lowest = values.slowlog_threshold().into_iter().chain(values.latency_threshold()).min();
        let lowest = lowest.and_then(|lowest| u64::try_from(lowest.as_micros()).ok());
        self.slow_from_us.store(lowest.unwrap_or(u64::MAX), Relaxed);
        self.clients_max.store(values.clients_max, Relaxed);
        result
    }

    /// Whether the slow log or the latency monitor records a command that took this long.
    pub(super) fn is_slow(&self, took: Duration) -> bool {
        took.as_micros() as u64 >= self.slow_from_us.load(Relaxed)
    }

    pub(super) fn clients_max(&self) -> usize {
        self.clients_max.load(Relaxed)
    }
}
