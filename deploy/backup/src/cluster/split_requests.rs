//! Sends the requests of a split to PD.

use super::{Cluster, Route, from_pd, unexpected};
use crate::error::Result;
use flotilla_topology::api::{ClusterMap, PdResponse, SchedulePlan, SplitRequest};
use flotilla_topology::ids::NamespaceId;

/// PD's answer to a request for a pause.
pub enum PauseAnswer {
    Map(Box<ClusterMap>),
    /// What PD waits for before it begins one.
    Waits(Vec<String>),
}

impl Cluster {
    async fn ask_split(
        &self,
        name: &str,
        request: SplitRequest,
        dry_run: bool,
    ) -> Result<PdResponse> {
        let Route::Members { pd, .. } = &self.route else { return Err(unexpected()) };
        pd.split(name, request, dry_run).await.map_err(from_pd)
    }

    /// Asks PD to begin a pause.
    pub async fn pause_split(
        &self,
        name: &str,
        staging: NamespaceId,
        force: bool,
    ) -> Result<PauseAnswer> {
        match self.ask_split(name, SplitRequest::Pause { staging, force }, false).await? {
            PdResponse::Map { map } => Ok(PauseAnswer::Map(map)),
            PdResponse::Scheduled { plan } => Ok(PauseAnswer::Waits(plan.lines)),
            _ => Err(unexpected()),
        }
    }

    /// Sends a request that PD answers with a plan.
    pub async fn plan_split(
        &self,
        name: &str,
        request: SplitRequest,
        dry_run: bool,
    ) -> Result<SchedulePlan> {
        match self.ask_split(name, request, dry_run).await? {
            PdResponse::Scheduled { plan } => Ok(plan),
            _ => Err(unexpected()),
        }
    }

    /// Sends a request that PD answers with the map.
    pub async fn advance_split(&self, name: &str, request: SplitRequest) -> Result<ClusterMap> {
        match self.ask_split(name, request, false).await? {
            PdResponse::Map { map } => Ok(*map),
            _ => Err(unexpected()),
        }
    }
}
