//! Changes the size limit of a namespace.

use super::{Cluster, Route, unexpected};
use crate::error::{Error, Result};
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::{Call, MaxSize, PdRequest, PdResponse, Response, SchedulePlan};
use flotilla_topology::features::Feature;
use std::time::Duration;

/// How long PD's leader may take to store the limit.
const DEADLINE: Duration = Duration::from_secs(10);

impl Cluster {
    /// Has PD set or remove the limit, and fetches the map that has the change.
    pub async fn set_size_limit(
        &self,
        name: &str,
        max_size: MaxSize,
        dry_run: bool,
    ) -> Result<SchedulePlan> {
        let Route::Members { pd, .. } = &self.route else { return Err(unexpected()) };
        // This also finds PD's leader, which the client then lists first.
        self.change(PdRequest::Status).await?;
        // A PD of an earlier release would ignore the limit.
        if let Err(missing) = self.map().require(Feature::SizeLimits) {
            return Err(Error::Refused(format!("size limits need {missing}")));
        }
        let (name, colocated, publish) = (name.to_owned(), None, None);
        let mut call =
            Call::new(PdRequest::ConfigureNamespace { name, colocated, publish, dry_run });
        call.max_size = Some(max_size);
        let payload = serde_json::to_vec(&call).expect("a call is valid JSON");
        let leader = pd.connections().into_iter().next().ok_or_else(unexpected)?;
        let unreachable = |why: &dyn std::fmt::Display| {
            Error::Unreachable(format!("PD at {}: {why}; repeat the command", leader.addr()))
        };
        let answer = leader.call(Class::Control, kinds::PD_CALL, payload.into(), DEADLINE).await;
        let answer = answer.map_err(|error| unreachable(&error.without_address(leader.addr())))?;
        match serde_json::from_slice::<Response>(&answer).map_err(|_| unexpected())?.answer {
            PdResponse::Scheduled { plan } => self.change(PdRequest::Status).await.map(|_| plan),
            PdResponse::Refused { reason } => Err(Error::Refused(reason)),
            PdResponse::Behind { reason } => Err(Error::Unreachable(reason)),
            PdResponse::NotLeader { .. } => Err(unreachable(&"it no longer leads")),
            _ => Err(unexpected()),
        }
    }
}
