//! How much memory this process may use.

use std::sync::LazyLock;

/// Memory that this process may use, in bytes: the machine's, or its cgroup's limit if that is
/// lower. It is read once, so that all sizes derive from the same value.
pub fn available_memory_bytes() -> u64 {
    static BYTES: LazyLock<u64> = LazyLock::new(|| {
        machine_memory_bytes().min(crate::cgroup::memory_limit().unwrap_or(u64::MAX))
    });
    *BYTES
}

/// Memory of the machine in bytes, from /proc/meminfo; 4 GiB when that cannot be read.
pub fn machine_memory_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    text.lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok())
        .map_or(4 << 30, |kib| kib * 1024)
}
