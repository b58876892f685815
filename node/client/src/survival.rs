//! Waits until the writes of a data tool would survive a takeover.

use flotilla_base::clock::wall_ms;
use flotilla_topology::api::Status;
use flotilla_topology::regions::{AtRisk, History};
use std::time::{Duration, Instant};

/// How long a tool waits while no standby confirms anything more. A healthy link takes about 3 s.
pub const STALL_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until every standby has what a cluster has acknowledged in a namespace so far.
///
/// `history` is from before the first write. `status` asks that cluster's PD, and returns `None`
/// if that does not answer. Without a home, nothing is asked.
pub async fn await_survival(
    namespace: &str,
    history: History,
    mut status: impl AsyncFnMut() -> Option<Status>,
) -> Result<(), AtRisk> {
    if history.home.is_none() {
        return Ok(());
    }
    let (written_ms, mut confirmed_ms, mut advanced) = (wall_ms(), None, Instant::now());
    loop {
        let mut risk = AtRisk::Unknown;
        if let Some(status) = status().await {
            let Some(found) = history.risk(&status, namespace, written_ms) else { return Ok(()) };
            risk = found;
            let id = status.synced(namespace).map(|info| info.id);
            let standbys = status.map.peers.iter().filter(|peer| peer.counts());
            let slowest_ms = standbys.map(|peer| status.delivered_to(peer.id, id)).min().flatten();
            if slowest_ms > confirmed_ms {
                (confirmed_ms, advanced) = (slowest_ms, Instant::now());
            }
        }
        if matches!(risk, AtRisk::CutOff | AtRisk::NoStandby) || advanced.elapsed() >= STALL_MAX {
            return Err(risk);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
