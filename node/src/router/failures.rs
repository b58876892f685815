//! What the router contributes to the node's health report: failed requests and refused writes.

use crate::router::{Room, Router};
use std::sync::atomic::{AtomicU64, Ordering};

static FAILED_REQUESTS: AtomicU64 = AtomicU64::new(0);

/// Counts a request that ends with `-TRYAGAIN` or `-UNKNOWN` because no leader completed it.
pub(super) fn count() {
    FAILED_REQUESTS.fetch_add(1, Ordering::Relaxed);
}

impl Router {
    /// Requests that no leader completed, since the process started.
    pub(crate) fn failed_requests(&self) -> u64 {
        FAILED_REQUESTS.load(Ordering::Relaxed)
    }

    /// Whether writes are refused because the disk is nearly full.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.room.load(Ordering::Relaxed) != Room::Enough as u8
    }
}
