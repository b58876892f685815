//! Sends the requests of a split to PD.

use super::{Cluster, Route, from_pd, unexpected};
use crate::error::Result;
use flotilla_topology::api::{ClusterMap, PdResponse, SchedulePlan, SplitRequest};

impl Cluster {
    /// Starts or cancels the split of a namespace.
    pub async fn plan_split(
        &self,
        name: &str,
        request: SplitRequest,
        dry_run: bool,
    ) -> Result<SchedulePlan> {
        let Route::Members { pd, .. } = &self.route else { return Err(unexpected()) };
        match pd.split(name, request, dry_run).await.map_err(from_pd)? {
            PdResponse::Scheduled { plan } => Ok(plan),
            _ => Err(unexpected()),
        }
    }

    /// Sends a request that PD answers with the map.
    pub(crate) async fn advance_split(
        &self,
        name: &str,
        request: SplitRequest,
    ) -> Result<ClusterMap> {
        let Route::Members { pd, .. } = &self.route else { return Err(unexpected()) };
        match pd.split(name, request, false).await.map_err(from_pd)? {
            PdResponse::Map { map } => Ok(*map),
            _ => Err(unexpected()),
        }
    }
}
