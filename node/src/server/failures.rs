//! Counts failed requests for the node's health report.

use std::sync::atomic::{AtomicU64, Ordering};

static FAILED_REQUESTS: AtomicU64 = AtomicU64::new(0);

/// Counts a request that ends with `-TRYAGAIN` or `-UNKNOWN` because no leader completed it.
pub(crate) fn count() {
    FAILED_REQUESTS.fetch_add(1, Ordering::Relaxed);
}

/// Requests that were counted since the process started.
pub(crate) fn total() -> u64 {
    FAILED_REQUESTS.load(Ordering::Relaxed)
}
