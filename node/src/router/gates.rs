//! The closed [`Gate`]s of a namespace, as this node sees them without PD. `/available` answers from
//! here, and the heartbeat takes them to the status.

use crate::router::RoutingTable;
use crate::router::leaders::Leaders;
use crate::router::write_batching::BatchSender;
use bytes::Bytes;
use flotilla_group::messages::exec::Outcome;
use flotilla_group::replica::Group;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, NamespaceInfo, SplitRole};
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::policy::DiskRoom;
use flotilla_topology::regions::{Defect, Gate, Question};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Below the one second that load balancers allow a check by default.
const LEADER_WAIT: Duration = Duration::from_millis(300);

impl RoutingTable {
    /// What each closed gate of a namespace means for this cluster's copy.
    pub(crate) async fn closed_gates(
        self: &Arc<Self>,
        map: &ClusterMap,
        info: &NamespaceInfo,
    ) -> Vec<Defect> {
        let replicas = Vec::from_iter(map.groups_of(info.id).filter_map(|it| self.group(it.id)));
        let closed = Gate::ALL.iter().filter_map(|it| self.observe(*it, map, info, &replicas));
        let mut closed = Vec::from_iter(closed);
        if replicas.is_empty() && !info.options.from_peers && self.is_locked(map, info).await {
            closed.insert(0, Defect::RestoreLocked);
        }
        closed
    }

    /// By the name of each [reported](Gate::REPORTED) gate, the namespaces in which it is closed.
    /// Only leaders count, because a follower may lag.
    pub(crate) fn report_gates(&self) -> BTreeMap<String, Vec<NamespaceId>> {
        let mut report = BTreeMap::<String, Vec<NamespaceId>>::new();
        let Some(map) = self.map() else { return report };
        let mut led = BTreeMap::<NamespaceId, Vec<Arc<Group>>>::new();
        for info in &map.groups {
            led.entry(info.namespace)
                .or_default()
                .extend(self.group(info.id).filter(|it| it.leads()));
        }
        for info in map.served_namespaces() {
            let replicas = led.remove(&info.id).unwrap_or_default();
            for gate in Gate::REPORTED {
                if self.observe(gate, &map, info, &replicas).is_some() {
                    report.entry(gate.name().to_owned()).or_default().push(info.id);
                }
            }
        }
        report
    }

    fn observe(
        &self,
        gate: Gate,
        map: &ClusterMap,
        info: &NamespaceInfo,
        replicas: &[Arc<Group>],
    ) -> Option<Defect> {
        let any = |is_so: fn(&Group) -> bool| replicas.iter().any(|group| is_so(group));
        match gate {
            Gate::Split => {
                let pauses = matches!(map.split_order(info.id).role, SplitRole::Pausing(_));
                (pauses || any(Group::is_closed_by_split)).then_some(Defect::SplitPaused)
            }
            Gate::Restore => any(Group::has_restore_lock).then_some(Defect::RestoreLocked),
            Gate::Loading => info.options.from_peers.then_some(Defect::Loading),
            Gate::Home => {
                let obstacle = self.condition(map, info)?.1.obstacle(Question::Write);
                obstacle.filter(|it| !matches!(it, Defect::NoLease | Defect::Loading))
            }
            Gate::Lease => self.unleased.lock().contains(&info.id).then_some(Defect::NoLease),
            // Only a group's leader knows that.
            Gate::Confirmation => any(|it| it.lease.get().refuses).then_some(Defect::Unconfirmed),
            Gate::Disk => {
                (self.policy(map, info.id).disk != DiskRoom::Enough).then_some(Defect::NoSpace)
            }
            Gate::SizeLimit => map.is_over_size_limit(info.id).then_some(Defect::OverLimit),
        }
    }

    /// Whether a restore locks a namespace that has no replica here, by a read in its first group.
    async fn is_locked(self: &Arc<Self>, map: &ClusterMap, info: &NamespaceInfo) -> bool {
        let Some(group) = map.groups_of(info.id).next() else { return false };
        let read = Command::parse(vec![Bytes::from_static(b"EXISTS"), Bytes::new()]);
        let leaders = Leaders::new(self.clone());
        let outcomes =
            tokio::time::timeout(LEADER_WAIT, leaders.send(group.id, Vec::from_iter(read)));
        let is_loading = |it: &Outcome| matches!(it, Outcome::Done(Reply::Error(line)) if line.starts_with(b"LOADING "));
        outcomes.await.is_ok_and(|outcomes| outcomes.iter().any(is_loading))
    }
}
