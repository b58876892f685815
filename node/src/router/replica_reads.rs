//! Keeps reads on the replica port linearizable across an automatic takeover.
//!
//! No other home has taken over while this node holds the lease. Each read checks that against the
//! clock, because whatever a node had concluded before it was frozen is outdated when it resumes.

use crate::router::RoutingTable;
use flotilla_failover::clock::boot_ms;
use flotilla_failover::lease::Lease;
use flotilla_failover::messages::Terms;
use flotilla_failover::policy::Guard;
use flotilla_topology::ids::NamespaceId;
use std::sync::Arc;

/// A former home refuses for at least this long. By then Sentinel clients have been sent away.
const LEAVING_MS: u64 = 5_000;

/// When the replica port serves the reads of a namespace.
#[derive(Debug, Clone)]
pub(crate) enum ReplicaReads {
    /// The home is manual, or this is a standby, to whose port no Sentinel leads.
    Always,
    /// The automatic home is here, and the lease must satisfy each of these guards.
    Leased(Arc<Lease>, Terms, Vec<Guard>),
    /// It left at this time, and the cluster does not follow the new one yet.
    Left(u64),
}

impl ReplicaReads {
    /// The next state while the home is elsewhere.
    pub(crate) fn in_standby(&self, is_linked: impl Fn() -> bool, now_ms: u64) -> ReplicaReads {
        match self {
            ReplicaReads::Leased(..) => ReplicaReads::Left(now_ms),
            ReplicaReads::Left(ms) if now_ms < ms + LEAVING_MS || !is_linked() => self.clone(),
            _ => ReplicaReads::Always,
        }
    }
}

impl RoutingTable {
    /// See [`Backend::serves_replica_reads`](crate::server::Backend::serves_replica_reads).
    pub(super) fn serves_replica_reads(&self, namespace: NamespaceId) -> bool {
        let Some(map) = self.map() else { return true };
        let Some(assigned) = map.home_of(namespace) else { return true };
        let is_here = assigned.home.cluster == map.cluster;
        let known = self.replica_reads.lock().get(&namespace).map(|reads| match reads {
            ReplicaReads::Always => true,
            ReplicaReads::Leased(lease, terms, guards) => {
                is_here && guards.iter().all(|guard| lease.permits(guard, terms, boot_ms()))
            }
            ReplicaReads::Left(_) => false,
        });
        // A node that has just started has asked for no lease yet.
        known.unwrap_or_else(|| {
            let groups = map.groups_of(namespace);
            let groups = groups.filter_map(|it| self.group(it.id));
            let homes =
                groups.filter(|it| is_here || it.may_have_unconfirmed_writes().unwrap_or(true));
            let mut reports = homes.filter_map(|it| it.guard_report().ok()?);
            !reports.any(|report| report.guarded.guard.automatic)
        })
    }
}
