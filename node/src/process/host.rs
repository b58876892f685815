//! Fits a node to its host: divides the limit on open files, and warns about settings that make a
//! store slow or small.
//!
//! At a limit of 1,024 files, clients get 240, RocksDB 160, the RPC port 80 and the log 80. At
//! 65,536 they get 54,336, 4,096, 4,096 and 1,024. A standalone node gives the shares of other
//! processes to clients. The log's share is a reserve, not a cap. If the clients' share is below
//! `limits.connections_max`, the node warns, and `CONFIG GET maxclients` shows the lower number.

use crate::config::{Config, available_memory_bytes};
use flotilla_net::{http, transport};

const HUGE_PAGES: &str = "/sys/kernel/mm/transparent_hugepage/enabled";

/// Open files that do not depend on the limit: HTTP connections, clients that are being refused,
/// and 64 for listeners, event loops, locks, manifests and files that are being written.
const FIXED_FILES: usize = http::CONNECTIONS_MAX + crate::server::REFUSALS_MAX + 64;
/// RocksDB gains nothing from more.
const STORE_FILES_MAX: usize = 4096;
/// The log keeps all its files open. This many hold 64 GiB at the default file size.
const LOG_FILES_MAX: usize = 1024;
/// One connection per traffic class to each of the 320 processes that a cluster can have.
const OUTGOING_MAX: usize = 320 * transport::Class::ALL.len();

/// How the process's open files are divided. The rest is for the log and outgoing connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OpenFiles {
    /// Data files that RocksDB keeps open.
    store: usize,
    /// Connections to the internal port.
    pub(super) incoming: usize,
    /// Connections of Redis clients.
    clients: usize,
}

impl OpenFiles {
    /// Divides `limit` for a node whose log normally has up to `log_files` files.
    fn of(limit: usize, log_files: usize, has_peers: bool) -> OpenFiles {
        // Under a tiny limit the fixed part is overbooked: it is rarely all in use.
        let shared = limit.saturating_sub(FIXED_FILES).max(limit / 2);
        let store = (shared / 4).min(STORE_FILES_MAX);
        let peers = if has_peers { shared / 8 } else { 0 };
        let incoming = peers.min(transport::CONNECTIONS_MAX);
        let outgoing = peers.min(OUTGOING_MAX);
        // A lagging replica or peer makes the log grow beyond its usual size.
        let log = (shared / 8).min(LOG_FILES_MAX).max(log_files.saturating_mul(2));
        let clients = (shared - store - incoming - outgoing).saturating_sub(log).max(1);
        OpenFiles { store, incoming, clients }
    }
}

/// Lowers the configuration's limits to what the limit on open files allows.
pub(super) fn fit(mut config: Config) -> (Config, OpenFiles) {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    let log = config.storage.log(config.memory_bytes());
    let log_files = usize::try_from(log.reclaim_bytes / log.file_bytes).unwrap_or(usize::MAX);
    // Only a standalone node runs without certificates, and it then has no internal port.
    let files = OpenFiles::of(limit, log_files, config.tls.is_some());
    config.storage.open_files_max = Some(files.store);
    if files.clients < config.limits.connections_max {
        tracing::warn!(
            open_files = limit,
            configured = config.limits.connections_max,
            connections_max = files.clients,
            "the hard limit on open files is too low for limits.connections_max, which is lowered: \
             raise the limit with `ulimit -Hn`, or LimitNOFILE in systemd"
        );
        config.limits.connections_max = files.clients;
    }
    let (memory, clients_memory_max) = (config.memory_bytes(), config.limits.clients_memory_max);
    let available = available_memory_bytes();
    if memory.saturating_add(clients_memory_max as u64) > available {
        tracing::warn!(
            memory,
            clients_memory_max,
            available,
            "memory and limits.clients_memory_max together exceed the memory of this machine or \
             cgroup: lower them, or the kernel may kill the node"
        );
    }
    (config, files)
}

/// Warns about settings that make a store slow.
pub fn warn_about_the_machine() {
    let huge = std::fs::read_to_string(HUGE_PAGES).unwrap_or_default();
    if huge.contains("[always]") {
        tracing::warn!(
            "transparent huge pages are on: latency will have spikes; \
             run `echo madvise > {HUGE_PAGES}`"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_of_open_files_never_exceed_the_limit() {
        for limit in (768..70_000).step_by(61) {
            let OpenFiles { store, incoming, clients } = OpenFiles::of(limit, 16, true);
            let outgoing = incoming.min(OUTGOING_MAX);
            assert!(FIXED_FILES + store + incoming + outgoing + 32 + clients <= limit, "{limit}");
        }
    }

    #[test]
    fn common_limits_leave_the_documented_number_of_clients() {
        let clients = |limit| OpenFiles::of(limit, 16, true).clients;
        assert_eq!([1024, 4096, 16_384, 20_000].map(clients), [240, 1392, 7376, 10_444]);
        let unlimited = OpenFiles::of(usize::MAX, 16, true);
        assert_eq!((unlimited.store, unlimited.incoming), (4096, transport::CONNECTIONS_MAX));
        assert_eq!(OpenFiles::of(1024, 100, true).clients, 120, "a log of many files comes first");
        assert_eq!(OpenFiles::of(0, usize::MAX, true).clients, 1);
    }

    #[test]
    fn a_node_without_peers_gives_their_files_to_clients() {
        let files = OpenFiles::of(1024, 16, false);
        assert_eq!(files, OpenFiles { store: 160, incoming: 0, clients: 400 });
    }
}
