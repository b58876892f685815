//! The text of `/metrics`: what the recorder holds, and what is read at each scrape.

use crate::tls::expiry;
use flotilla_topology::policy::FormatLevel;
use metrics_exporter_prometheus::PrometheusHandle;
use parking_lot::Mutex;
use std::fmt::Write;
use std::sync::Weak;

/// Released names that break Prometheus' naming rules. Each has a successor.
const DEPRECATED: [&str; 1] = ["flotilla_clock_ahead_ms"];

/// Collects metrics on a hot path, and passes them to the recorder in batches.
pub trait BufferedMetrics: Send + Sync {
    /// Passes on all that was collected.
    fn flush(&self);
}

static BUFFERED: Mutex<Vec<Weak<dyn BufferedMetrics>>> = Mutex::new(Vec::new());

/// Flushes these metrics before each scrape, for as long as they exist.
pub fn flush_before_scrapes(metrics: Weak<dyn BufferedMetrics>) {
    let mut all = BUFFERED.lock();
    all.retain(|metrics| metrics.strong_count() > 0);
    all.push(metrics);
}

pub(crate) fn flush_buffered() {
    let all = Vec::from_iter(BUFFERED.lock().iter().filter_map(Weak::upgrade));
    all.iter().for_each(|metrics| metrics.flush());
}

/// All metrics of this process, in Prometheus' text format.
pub(crate) fn render(recorder: &PrometheusHandle, with_deprecated: bool) -> String {
    flush_buffered();
    expiry::update_metrics();
    let jump_ms = flotilla_base::clock::ignored_jump().map_or(0, |jump| jump.ahead_ms);
    metrics::gauge!("flotilla_clock_jump_ignored_seconds").set(jump_ms as f64 / 1e3);
    let (version, level) = (env!("CARGO_PKG_VERSION"), FormatLevel::CURRENT.to_string());
    metrics::gauge!("flotilla_build_info", "version" => version, "format_level" => level).set(1.0);
    let mut text = crate::subjects::retain(recorder.render());
    if !with_deprecated {
        text = text.split_inclusive('\n').filter(|line| !is_deprecated(line)).collect();
    }
    append_process(&mut text);
    text
}

fn is_deprecated(line: &str) -> bool {
    let named = line.strip_prefix("# HELP ").or(line.strip_prefix("# TYPE ")).unwrap_or(line);
    named.split([' ', '{']).next().is_some_and(|name| DEPRECATED.contains(&name))
}

/// Prometheus' standard process metrics. They bypass the recorder, whose counters are integers and
/// would round CPU time to seconds.
fn append_process(text: &mut String) {
    let process = metrics_process::collector::collect();
    let float = |value: Option<u64>| value.map(|value| value as f64);
    let all = [
        ("cpu_seconds_total", "User and system CPU time.", process.cpu_seconds_total),
        ("resident_memory_bytes", "Resident memory.", float(process.resident_memory_bytes)),
        ("virtual_memory_bytes", "Virtual memory.", float(process.virtual_memory_bytes)),
        ("open_fds", "Open file descriptors.", float(process.open_fds)),
        ("max_fds", "Limit on open file descriptors.", float(process.max_fds)),
        ("threads", "Operating system threads.", float(process.threads)),
        ("start_time_seconds", "Start time, since 1970.", float(process.start_time_seconds)),
    ];
    for (name, help, value) in all {
        let Some(value) = value else { continue };
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        let name = format!("process_{name}");
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_a_deprecated_metric_are_left_out() {
        let recorder = crate::http::install_metrics();
        metrics::gauge!("flotilla_clock_ahead_ms", "group" => "1").set(2.0);
        metrics::gauge!("flotilla_clock_ahead_ms_test").set(3.0);
        assert!(render(&recorder, true).contains("flotilla_clock_ahead_ms{group=\"1\"} 2\n"));
        let current = render(&recorder, false);
        let left: Vec<_> = current.lines().filter(|line| line.contains("_ahead_ms")).collect();
        assert_eq!(
            left,
            ["# TYPE flotilla_clock_ahead_ms_test gauge", "flotilla_clock_ahead_ms_test 3"]
        );
    }
}
