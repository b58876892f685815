//! Sends the requests of a split to PD.

use super::{Cluster, Route, from_pd, groups_of, unexpected};
use crate::error::Result;
use flotilla_client::leader::NodeClients;
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::{
    ChildSizesRequest, ClusterMap, PdResponse, SchedulePlan, SplitRequest,
};
use flotilla_topology::ids::{GroupId, NamespaceId};
use futures::future::join_all;
use std::time::Duration;
use tokio::time::timeout;

/// How long a plan waits for the sizes of the children. Without them, PD assumes equal ones.
const SIZES_TIMEOUT: Duration = Duration::from_secs(3);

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
        let Route::Members { pd, nodes } = &self.route else { return Err(unexpected()) };
        let sizes = match request {
            SplitRequest::Start { partitions, .. } | SplitRequest::Check { partitions, .. } => {
                let asked = timeout(SIZES_TIMEOUT, self.child_sizes(nodes, name, partitions));
                asked.await.ok().flatten().unwrap_or_default()
            }
            _ => Vec::new(),
        };
        pd.split_with_sizes(name, request, &sizes, dry_run).await.map_err(from_pd)
    }

    /// The size of each child, by slot, if a replica of every parent reports it.
    async fn child_sizes(
        &self,
        nodes: &NodeClients,
        name: &str,
        partitions: u32,
    ) -> Option<Vec<u64>> {
        let map = self.map();
        let target = map.namespace_named(name).filter(|it| it.spec.partitions < partitions)?;
        let of_parent = async |parent: GroupId| {
            let request = serde_json::to_vec(&ChildSizesRequest { parent, partitions }).ok()?;
            for node in
                self.replicas(parent).iter().filter(|it| map.node(it).is_some_and(|it| it.alive))
            {
                let (kind, payload) = (kinds::CHILD_SIZES, request.clone().into());
                if let Ok(answer) =
                    nodes.call(&map, node, Class::Bulk, kind, payload, SIZES_TIMEOUT).await
                    && let Ok(sizes) = serde_json::from_slice::<Vec<u64>>(&answer)
                    && !sizes.is_empty()
                {
                    return Some(sizes);
                }
            }
            None
        };
        let all = join_all(groups_of(&map, target).iter().map(|it| of_parent(it.id))).await;
        Some(all.into_iter().collect::<Option<Vec<_>>>()?.concat())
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
