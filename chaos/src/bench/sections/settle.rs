//! Waits until servers have finished their flushes and compactions. It looks only at /proc, so it
//! treats all servers and builds alike.
//!
//! A server has settled when, for 500 ms, it has used at most a fifth of a core and written at most
//! 256 KiB. That includes the compactions that a load has caused, but not the flush of its last
//! write buffer.

use super::super::usage;
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

/// A process is settled if it stays below both limits for one window. CPU time alone would miss a
/// rate-limited compaction.
const WINDOW: Duration = Duration::from_millis(500);
const CPU_SECONDS_MAX: f64 = 0.1;
const WRITTEN_BYTES_MAX: u64 = 256 << 10;
const TIMEOUT: Duration = Duration::from_secs(900);

pub(super) async fn settle(pids: &[u32]) -> Result<()> {
    let look = || -> Result<Vec<(f64, u64)>> {
        pids.iter().map(|pid| Ok((usage::seconds_of(*pid)?, usage::written_by(*pid)?))).collect()
    };
    let (deadline, mut before) = (Instant::now() + TIMEOUT, look()?);
    loop {
        tokio::time::sleep(WINDOW).await;
        let after = look()?;
        if before.iter().zip(&after).all(|(before, after)| is_settled(*before, *after)) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "a server without load is still busy after {TIMEOUT:?}");
        before = after;
    }
}

fn is_settled((cpu, written): (f64, u64), (cpu_then, written_then): (f64, u64)) -> bool {
    cpu_then - cpu <= CPU_SECONDS_MAX && written_then.saturating_sub(written) <= WRITTEN_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_computes_or_writes_is_not_settled() {
        let before = (50.0, 1 << 30);
        assert!(is_settled(before, (50.02, (1 << 30) + 4096)));
        assert!(!is_settled(before, (50.4, 1 << 30)));
        assert!(!is_settled(before, (50.02, (1 << 30) + (8 << 20))));
    }
}
