//! One staging namespace as PD sees it. Only a map says what a request has achieved.

use flotilla_backup::cluster::Cluster;
use flotilla_backup::log::Warnings;
use flotilla_backup::{Error, Result};
use flotilla_topology::api::{ClusterMap, SplitProgress, SplitRequest, SplitRole};
use flotilla_topology::ids::{Epoch, GroupId, NamespaceId};
use std::time::{Duration, Instant};

/// How long a step that needs PD waits for it. The copy itself does not need PD.
const PD_TIMEOUT: Duration = Duration::from_secs(300);
const PD_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Repeats a request while PD is down.
pub(super) async fn await_pd<T, F: Future<Output = Result<T>>>(ask: impl Fn() -> F) -> Result<T> {
    let (began, mut warnings) = (Instant::now(), Warnings::default());
    loop {
        match ask().await {
            Err(error @ Error::Unreachable(_)) if began.elapsed() < PD_TIMEOUT => {
                warnings.retrying(&error);
                tokio::time::sleep(PD_RETRY_PAUSE).await;
            }
            answer => return answer,
        }
    }
}

/// What has become of the children.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Copying,
    Pausing(Epoch),
    Swapped,
    Dropped,
}

/// A staging namespace, and the way to PD.
#[derive(Clone, Copy)]
pub(super) struct Staging<'a> {
    pub(super) cluster: &'a Cluster,
    /// The name of the namespace that is split.
    pub(super) name: &'a str,
    pub(super) target: NamespaceId,
    pub(super) id: NamespaceId,
    /// Any child. It shows the outcome even after PD has dropped the staging namespace.
    pub(super) child: GroupId,
}

impl Staging<'_> {
    /// Sends a request, without waiting for a PD that is down.
    pub(super) async fn ask(&self, request: SplitRequest) -> Result<Stage> {
        Ok(self.stage_in(&self.cluster.advance_split(self.name, request).await?))
    }

    pub(super) fn stage_in(&self, map: &ClusterMap) -> Stage {
        match (map.group(self.child), map.split_order(self.target).role) {
            (None, _) => Stage::Dropped,
            (Some(child), _) if child.namespace != self.id => Stage::Swapped,
            (_, SplitRole::Pausing(attempt)) => Stage::Pausing(attempt),
            _ => Stage::Copying,
        }
    }

    pub(super) async fn report(&self, progress: SplitProgress) -> Result<Stage> {
        self.ask(SplitRequest::Report { staging: self.id, progress }).await
    }

    /// Ends a pause, so that no delayed request can swap it any more.
    pub(super) async fn resume(&self, attempt: Epoch) -> Result<Stage> {
        await_pd(|| self.ask(SplitRequest::Resume { staging: self.id, attempt })).await
    }

    /// The current stage. No pause has the attempt 0, so this changes nothing.
    pub(super) async fn stage_now(&self) -> Result<Stage> {
        self.ask(SplitRequest::Resume { staging: self.id, attempt: Epoch(0) }).await
    }

    /// The same once PD answers.
    pub(super) async fn stage(&self) -> Result<Stage> {
        await_pd(|| self.stage_now()).await
    }

    /// Ends whichever pause is running.
    pub(super) async fn end_pause(&self) -> Result<Stage> {
        match self.stage().await? {
            Stage::Pausing(attempt) => self.resume(attempt).await,
            stage => Ok(stage),
        }
    }
}
