//! What a node claims for one namespace, and what it makes of the voters' answers.

use super::delivery::Delivery;
use crate::router::{ReplicaReads, RoutingTable, has_working_leader};
use flotilla_base::clock::wall_ms;
use flotilla_failover::lease::{Holder, Lease};
use flotilla_failover::messages::{LeaseRequest, LedGroup, Terms};
use flotilla_failover::policy::Guard;
use flotilla_group::messages::split::SplitGate;
use flotilla_group::replica::Group;
use flotilla_group::sync::home::guard::{GuardReport, Guarded};
use flotilla_group::sync::home::notice::{Notice, NoticeRequest};
use flotilla_topology::api::{ClusterMap, NamespaceInfo};
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId};
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinHandle;

/// A home that has lacked its lease for this long refuses writes at once, and sends clients away.
const LOST_AFTER_MS: u64 = 1_000;

pub(super) struct Namespace {
    pub id: NamespaceId,
    name: String,
    /// The first group and the number of groups, in the map by which the replicas were read.
    generation: Option<GroupId>,
    partitions: u32,
    pub holder: Holder,
    replicas: BTreeMap<GroupId, Replica>,
    /// When this process first saw each staged child, so that it is intact as soon as it opens.
    staged: BTreeMap<GroupId, (Arc<Group>, Hlc)>,
    /// The terms for which the lease has been missing, and since when.
    missing: Option<(Terms, u64)>,
    /// It has been missing for [`LOST_AFTER_MS`].
    pub is_lost: bool,
}

struct Replica {
    group: Arc<Group>,
    /// When this process first saw the replica.
    found: Hlc,
    report: GuardReport,
    delivery: Option<Delivery>,
    /// Commits what the voters have said.
    notice: Option<JoinHandle<()>>,
}

impl Namespace {
    pub(super) fn new(info: &NamespaceInfo) -> Namespace {
        Namespace {
            id: info.id,
            name: info.spec.name.clone(),
            generation: None,
            partitions: info.spec.partitions,
            holder: Holder::default(),
            replicas: BTreeMap::new(),
            staged: BTreeMap::new(),
            missing: None,
            is_lost: false,
        }
    }

    fn guards(&self) -> impl Iterator<Item = &Guard> {
        let stored = self.replicas.values().map(|replica| &replica.report.guarded.guard);
        stored.chain(self.holder.policy().map(|policy| &policy.guard))
    }

    /// The guards that the lease must satisfy. A node without a replica uses the latest policy.
    fn obeyed(&self) -> impl Iterator<Item = &Guard> {
        let stored = self.replicas.values().map(|it| &it.report.guarded.guard);
        let latest = self.holder.policy().filter(|_| self.replicas.is_empty());
        stored.chain(latest.map(|policy| &policy.guard))
    }

    /// Whether some group obeys automatic failover, or is about to.
    pub(super) fn is_active(&self) -> bool {
        self.guards().any(|guard| guard.automatic)
    }

    /// Whether the home has `--wait-regions`, or is about to.
    pub(super) fn waits(&self) -> bool {
        self.guards().any(|guard| guard.automatic && guard.waits)
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = ClusterId> {
        self.guards().filter(|guard| guard.automatic).flat_map(|guard| guard.voters.iter().copied())
    }

    /// Whether writes wait for the voters.
    pub(super) fn is_urgent(&self) -> bool {
        let mut deliveries = self.replicas.values().filter_map(|it| it.delivery.as_ref());
        self.missing.is_some() || deliveries.any(Delivery::is_leaving)
    }

    /// Whether the namespace has other groups now, or is moving here, so that its replicas change
    /// from moment to moment.
    pub(super) fn may_be_stale(&self, map: &ClusterMap) -> bool {
        let home = map.home_of(self.id).map(|it| it.home).filter(|it| it.cluster == map.cluster);
        let is_moving =
            |it: &Replica| !it.report.open || Some(it.report.guarded.terms.home) != home;
        map.namespace(self.id).is_some_and(|info| info.spec.partitions != self.partitions)
            || (self.is_active() && home.is_some() && self.replicas.values().any(is_moving))
    }

    /// Reads what the local replicas have applied.
    pub(super) fn read(&mut self, routes: &RoutingTable, map: &ClusterMap) {
        let mut before = std::mem::take(&mut self.replicas);
        let ids = map.groups_of(self.id).map(|info| info.id);
        (self.generation, self.partitions) = (ids.clone().min(), ids.clone().count() as u32);
        // A child that opens during this call must be found by one of the two passes.
        let staged = self.staged_children(routes, map);
        for group in ids.filter_map(|id| routes.group(id)) {
            // A replica that cannot be read claims nothing. Its reads and writes report the error.
            let Ok(Some(report)) = group.guard_report() else { continue };
            let id = group.context.group;
            let known = before.remove(&id).filter(|known| Arc::ptr_eq(&known.group, &group));
            let found = known.as_ref().map_or_else(|| self.first_seen(&group), |it| it.found);
            let (delivery, notice) = known.map_or((None, None), |it| (it.delivery, it.notice));
            self.replicas.insert(id, Replica { group, found, report, delivery, notice });
        }
        self.staged = staged;
    }

    fn staged_children(
        &self,
        routes: &RoutingTable,
        map: &ClusterMap,
    ) -> BTreeMap<GroupId, (Arc<Group>, Hlc)> {
        let Some((staging, _)) = map.split_of(self.id) else { return BTreeMap::new() };
        let all = map.groups_of(staging.id).chain(map.groups_of(self.id));
        let local = all.filter_map(|info| routes.group(info.id));
        let staged = local.filter(|group| group.split_gate() == SplitGate::Staged);
        staged.map(|it| (it.context.group, (it.clone(), self.first_seen(&it)))).collect()
    }

    fn first_seen(&self, group: &Arc<Group>) -> Hlc {
        let known = self.staged.get(&group.context.group).filter(|it| Arc::ptr_eq(&it.0, group));
        known.map_or_else(|| Hlc::from_ms(wall_ms()), |(_, found)| *found)
    }

    /// The greatest assignment of the replicas, with every cluster that one of them does without.
    /// A node without a replica goes by the map: it needs the lease only to direct its clients.
    fn terms(&self, map: &ClusterMap) -> Option<Terms> {
        let all = || self.replicas.values().map(|replica| &replica.report.guarded.terms);
        let home =
            all().map(|terms| terms.home).max().or(map.home_of(self.id).map(|it| it.home))?;
        let without = all().filter(|terms| terms.home == home).flat_map(|terms| &terms.without);
        Some(Terms { home, without: without.copied().collect() })
    }

    pub(super) fn claim(
        &self,
        (routes, map): (&RoutingTable, &ClusterMap),
        blocked: &[GroupId],
        now_ms: u64,
    ) -> Option<LeaseRequest> {
        let terms = self.terms(map)?;
        let current =
            self.replicas.values().filter(|it| it.report.guarded.terms.home == terms.home);
        let is_loading = map.namespace(self.id).is_some_and(|info| info.options.from_peers);
        Some(LeaseRequest {
            hears: self.guards().any(|guard| self.holder.hears(guard, now_ms)),
            leased: terms.home.cluster == map.cluster && self.missing.is_none(),
            partitions: self.partitions,
            generation: self.generation,
            led: current.filter_map(|replica| replica.as_led(blocked, is_loading)).collect(),
            unlinked: routes.unlinked(map, self.id),
            terms,
        })
    }

    /// Passes the lease on to the replica port, once the policy is known.
    fn publish_reads(
        &self,
        routes: &RoutingTable,
        map: &ClusterMap,
        lease: &Arc<Lease>,
        now_ms: u64,
    ) {
        let mut guards = Vec::from_iter(self.obeyed());
        guards.dedup();
        let Some(terms) = self.terms(map).filter(|_| !guards.is_empty()) else { return };
        let home = terms.home.cluster;
        let reads = if !guards.iter().any(|guard| guard.automatic) {
            ReplicaReads::Always
        } else if home == map.cluster {
            ReplicaReads::Leased(lease.clone(), terms, guards.into_iter().cloned().collect())
        } else {
            let before = routes.replica_reads.lock().get(&self.id).cloned();
            let is_linked = || !routes.unlinked(map, self.id).contains(&home);
            // A former home may have closed before this process first looked.
            let was_home = |it: &Replica| it.group.may_have_unconfirmed_writes().unwrap_or(true);
            let left =
                || self.replicas.values().any(was_home).then_some(ReplicaReads::Left(now_ms));
            before.or_else(left).map_or(ReplicaReads::Always, |it| it.in_standby(is_linked, now_ms))
        };
        routes.replica_reads.lock().insert(self.id, reads);
    }

    /// Passes the voters' answers on to the groups.
    pub(super) fn publish(&mut self, routes: &Arc<RoutingTable>, map: &ClusterMap, now_ms: u64) {
        let lease = Arc::new(self.holder.lease().clone());
        let terms = self.terms(map).filter(|terms| terms.home.cluster == map.cluster);
        self.publish_reads(routes, map, &lease, now_ms);
        let lacks = |terms: &Terms| self.obeyed().any(|it| !lease.permits(it, terms, now_ms));
        self.missing = terms.filter(lacks).map(|terms| {
            let same = self.missing.take().filter(|(before, _)| *before == terms);
            same.unwrap_or((terms, now_ms))
        });
        let is_lost =
            self.missing.as_ref().is_some_and(|(_, since)| now_ms >= since + LOST_AFTER_MS);
        if is_lost != std::mem::replace(&mut self.is_lost, is_lost) {
            match is_lost {
                true => tracing::warn!(namespace = self.name, "the home has no lease: writes stop"),
                false => tracing::info!(namespace = self.name, "no longer waiting for the lease"),
            }
        }
        for replica in self.replicas.values_mut() {
            replica.group.lease.update(|it| (it.lease, it.is_lost) = (lease.clone(), is_lost));
            replica.obey(&self.holder, now_ms);
            let Replica { group, report, delivery, .. } = replica;
            Delivery::follow(delivery, (routes, map), (group, report), &self.holder, now_ms);
        }
    }
}

impl Replica {
    /// A frozen group may have been replaced, whatever this node's map says.
    fn leads(&self) -> bool {
        self.group.leads() && !self.group.is_closed_by_split()
    }

    /// A cold start is recorded in the first entry after it, so an older clock proves nothing.
    fn is_intact(&self) -> bool {
        let GuardReport { progress, safe_ms, .. } = &self.report;
        progress.clock > self.found && *safe_ms > Some(progress.started().ms())
    }

    /// A new copy that is loading claims no safe time, so it wins no takeover.
    fn as_led(&self, blocked: &[GroupId], is_loading: bool) -> Option<LedGroup> {
        let (group, report) = (&self.group, &self.report);
        (self.leads() && has_working_leader(group)).then(|| LedGroup {
            group: group.context.group,
            version: report.guarded.guard.version,
            open: report.open,
            whole: report.whole,
            incomplete: report.incomplete,
            reopening: report.reopening,
            blocked: blocked.contains(&group.context.group),
            safe_age_ms: report
                .safe_ms
                .filter(|_| !is_loading)
                .map(|safe_ms| wall_ms().saturating_sub(safe_ms)),
            refusing: group.lease.get().refuses,
            progress: Some(report.progress.clone()),
            intact: self.is_intact(),
            mark: self.delivery.as_ref().and_then(Delivery::mark),
        })
    }

    /// If this replica leads, has the group commit that it has lost history, or else a new policy
    /// that the voters allow.
    fn obey(&mut self, holder: &Holder, now_ms: u64) {
        if !self.leads() || self.notice.as_ref().is_some_and(|it| !it.is_finished()) {
            return;
        }
        let GuardReport { guarded: Guarded { guard, terms }, progress, whole, open, .. } =
            &self.report;
        let id = self.group.context.group;
        let notice = if (*whole || *open) && holder.is_rolled_back(id, progress, now_ms) {
            tracing::error!(group = %id, "a voter knows of later entries: this is an older copy");
            Notice::CutOff
        } else if let Some(next) = holder.next_guard(guard, terms.home) {
            Notice::Guard(next.clone())
        } else {
            return;
        };
        let group = self.group.clone();
        self.notice = Some(tokio::spawn(async move {
            let incarnation = group.context.origin.incarnation;
            // A failure is retried while the report is unchanged.
            group.notify(NoticeRequest { group: id, incarnation, notice }).await;
        }));
    }
}
