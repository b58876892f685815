//! Opens the checkpoints that the node takes before rewinds, and deletes them in time.

use crate::config::Settings;
use crate::process::StartError;
use crate::process::disk::Disk;
use crate::router::RoutingTable;
use flotilla_base::clock::wall_ms;
use flotilla_base::ticks::next_tick;
use flotilla_group::replica::checkpoints::{Host, RewindCheckpoints};
use flotilla_topology::api::ClusterMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How often their age and the free space are checked.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);

struct NodeHost {
    routes: Weak<RoutingTable>,
    disk: Disk,
}

impl Host for NodeHost {
    fn map(&self) -> Option<Arc<ClusterMap>> {
        self.routes.upgrade()?.map()
    }

    fn is_short_of_space(&self) -> bool {
        self.disk.is_scarce()
    }
}

/// Call it before any replica starts.
pub(super) fn open(settings: &Settings, routes: &Arc<RoutingTable>) -> Result<(), StartError> {
    let config = &settings.config;
    let host = Box::new(NodeHost { routes: Arc::downgrade(routes), disk: Disk::of(config) });
    let failed = |source| StartError::Directory { dir: config.dir.display().to_string(), source };
    let opened = RewindCheckpoints::open(&config.dir, settings.keep_before_rewind(), host);
    let checkpoints = opened.map_err(failed)?;
    checkpoints.trim(wall_ms());
    routes.backups.checkpoints.get_or_init(|| Arc::new(checkpoints));
    Ok(())
}

/// Starts a task that runs until `stop`. The main maintenance loop may wait for a flush, and would
/// then free the space too late.
pub(super) fn keep_trimming(routes: &RoutingTable, stop: &CancellationToken) {
    let Some(checkpoints) = routes.backups.checkpoints.get().cloned() else { return };
    tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
        loop {
            next_tick(TRIM_INTERVAL).await;
            let checkpoints = checkpoints.clone();
            // A panic has been reported.
            let _ = tokio::task::spawn_blocking(move || checkpoints.trim(wall_ms())).await;
        }
    }));
}
