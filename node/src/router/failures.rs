//! The router's input to the node's health report: failed requests and refused writes.

use crate::router::Router;
use flotilla_topology::policy::DiskLevel;

impl Router {
    /// Requests that no leader completed, since the process started.
    pub(crate) fn failed_requests(&self) -> u64 {
        crate::server::failures::total()
    }

    /// Whether writes are refused because this node's disk is nearly full.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.routes.disk_level(&self.routes.node) >= DiskLevel::BelowReserve
    }
}
