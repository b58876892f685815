//! The node's part in a forced recovery: the survivor executes PD's order, and an expelled
//! replica stops even if its node cannot reach PD.

use super::GroupKeeper;
use crate::router::RoutingTable;
use bytes::Bytes;
use flotilla_group::replica::{Group, Machine};
use flotilla_group::sync::incomplete::LossNote;
use flotilla_net::transport::{Class, kinds};
use flotilla_raft::{Member, force_sole_voter, is_forced};
use flotilla_topology::api::{ClusterMap, ForcedRecovery, HostedReplicas};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{Epoch, GroupId, ReplicaId, Role};
use futures::future::join_all;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// How long other nodes may take to answer. A silent one delays a start without PD by this much.
const ASK_DEADLINE: Duration = Duration::from_secs(2);

/// The replicas assigned to this node by the newest map that any other node has.
#[derive(Clone, Default)]
pub(super) struct NewerMap(Arc<Mutex<Option<HostedReplicas>>>);

impl NewerMap {
    /// Asks all other nodes. Expelled replicas that return together are still a majority of their
    /// old membership, and without PD only another node can tell them so.
    pub(super) async fn ask(self, routes: Arc<RoutingTable>) {
        let Some(map) = routes.map().filter(|map| map.allows(Feature::Recovery)) else { return };
        let own = (map.epoch, map.directories.get(&routes.node));
        let Ok(payload) = serde_json::to_vec(&own).map(Bytes::from) else { return };
        let others = map.nodes.iter().filter(|node| node.name != routes.node);
        let clients = others.filter_map(|node| routes.client(Role::Node, &node.name));
        let asked = clients.map(|client| {
            let call = client.call(Class::Control, kinds::HOSTED, payload.clone(), ASK_DEADLINE);
            async {
                let answer = call.await.ok()?;
                self.note(serde_json::from_slice(&answer).ok()?);
                Some(())
            }
        });
        join_all(asked).await;
    }

    fn note(&self, hosted: HostedReplicas) {
        let mut newest = self.0.lock();
        if newest.as_ref().is_none_or(|newest| newest.epoch < hosted.epoch) {
            *newest = Some(hosted);
        }
    }

    /// Whether a replica of the map at `epoch` is gone from a newer one.
    pub(super) fn lacks(&self, epoch: Epoch, replica: ReplicaId) -> bool {
        let newest = self.0.lock();
        newest.as_ref().is_some_and(|it| it.epoch > epoch && !it.replicas.contains(&replica))
    }
}

fn order(map: &ClusterMap, group: GroupId, replica: ReplicaId) -> Option<&ForcedRecovery> {
    map.recoveries.iter().find(|order| (order.group, order.replica) == (group, replica))
}

impl GroupKeeper {
    /// Stops the replicas that have a recovery to execute, and those that a newer map lacks.
    pub(super) async fn stop_for_recovery(&self, map: &ClusterMap) {
        if map.recoveries.is_empty() && self.newer_map.0.lock().is_none() {
            return;
        }
        let must_restart = |group: &Group| {
            let id = group.context.group;
            order(map, id, group.replica)
                .is_some_and(|order| self.logs.group(id).is_ok_and(|log| !is_forced(&log, order)))
        };
        for group in self.routes.groups() {
            if self.newer_map.lacks(map.epoch, group.replica) {
                tracing::warn!(
                    group = %group.context.group, replica = %group.replica,
                    "stopping a replica that the newer map of another node does not have"
                );
                self.end_group(&group).await;
            } else if must_restart(&group) {
                self.end_group(&group).await;
            }
        }
        // The other nodes' answer is obsolete once PD has sent that map.
        self.newer_map.0.lock().take_if(|newest| newest.epoch <= map.epoch);
    }

    /// Executes the map's order for a replica that is about to start, if there is one.
    pub(super) async fn force_if_ordered(
        &self,
        map: &ClusterMap,
        group: GroupId,
        replica: ReplicaId,
        machine: &Machine,
    ) -> anyhow::Result<()> {
        let Some(order) = order(map, group, replica) else { return Ok(()) };
        let log = self.logs.group(group)?;
        if !is_forced(&log, order) {
            tracing::warn!(%group, %replica, "forced recovery: this replica continues alone");
            machine.note_loss(map, LossNote::default())?;
            let applied = self.engine.group(group)?.map(|meta| meta.applied).unwrap_or_default();
            force_sole_voter(&log, applied, order, Member::node(self.routes.node.clone())).await?;
        }
        Ok(())
    }
}
