//! Startup warnings about the host's settings.

/// Open files below which RocksDB, the log and thousands of clients do not fit together.
const NOFILE_WANTED: u64 = 65_536;
const HUGE_PAGES: &str = "/sys/kernel/mm/transparent_hugepage/enabled";

/// Warns about settings that make a store slow or small.
pub fn warn_about_the_machine() {
    let huge = std::fs::read_to_string(HUGE_PAGES).unwrap_or_default();
    if huge.contains("[always]") {
        tracing::warn!(
            "transparent huge pages are on: latency will have spikes; \
             run `echo madvise > {HUGE_PAGES}`"
        );
    }
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    if let Some(files) = limit.current.filter(|files| *files < NOFILE_WANTED) {
        tracing::warn!(
            files,
            "the open file limit is low: run `ulimit -n {NOFILE_WANTED}` before starting"
        );
    }
}
