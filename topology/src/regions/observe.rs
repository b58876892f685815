//! The [`Condition`] of a copy, as the status of the clusters shows it.

use super::{Condition, Defect, KNOWN_LAG_MAX_MS, Regions};
use crate::api::LinkReason::{ReceiverRolledBack, SenderRolledBack};
use crate::api::{ClusterStatus, HomeState, LostLease, PeerCluster};
use crate::ids::{ClusterId, GroupId};
use std::collections::BTreeSet;

impl Regions<'_> {
    /// The condition of a cluster's copy of a namespace, whatever its lag.
    pub fn condition(&self, id: ClusterId, namespace: &str) -> Condition {
        self.condition_at(id, namespace, 0)
    }

    /// The same for an observer that needs all writes up to `needed_ms`.
    pub fn condition_at(&self, id: ClusterId, namespace: &str, needed_ms: u64) -> Condition {
        let (mut it, own) = (Condition::default(), self.statuses.get(&id).copied());
        let lacks = own.is_some_and(|own| own.synced(namespace).is_none());
        it.note(Defect::Absent, lacks && !self.is_fenced(id));
        if it.has(Defect::Absent) {
            return it;
        }
        let excluders = self.excluders(id, namespace);
        it.note(Defect::CutOff, excluders.iter().any(|at| at.cut_off_ms(id, namespace).is_some()));
        for peer in excluders.iter().map(|at| at.map.cluster).chain(self.unseen_fences(id)) {
            it.note_peer(Defect::Fenced, peer, self.safe_time_ms(id, peer, namespace));
        }
        it.note(Defect::Unreachable, own.is_none() && self.is_unreachable(id));
        if let Some(own) = own {
            self.note_own_view(&mut it, own, namespace, needed_ms);
        }
        for at in self.others(id) {
            let mut stopped = at.links.iter().filter(|link| link.is_stopped_by(ReceiverRolledBack));
            if stopped.any(|link| link.peer == id && at.groups_of(namespace).contains(&link.group))
            {
                it.note_peer(Defect::LostState, at.map.cluster, None);
            }
            let is_paused = at.map.peer(id).is_some_and(|peer| peer.paused);
            let writes =
                || at.map.home_named(namespace).is_none_or(|it| it.home.cluster == at.map.cluster);
            it.note(Defect::Detached, is_paused && writes());
        }
        it.note(Defect::Incomplete, self.incomplete(id, namespace).next().is_some());
        // A wiped home does not know that it is one.
        let is_unassigned = own.is_some_and(|own| own.map.home_named(namespace).is_none());
        let is_home = || self.home(namespace).is_some_and(|known| known.home.cluster == id);
        it.note(Defect::Opening, is_unassigned && is_home());
        it.note(Defect::Unreported, own.is_none());
        it
    }

    /// The condition of a copy that would replace `home`. It needs that cluster's writes up to
    /// `needed_ms`, or else to within [`KNOWN_LAG_MAX_MS`] of its last sign of life.
    pub fn condition_to_replace(
        &self,
        (id, home): (ClusterId, ClusterId),
        namespace: &str,
        needed_ms: Option<u64>,
    ) -> Condition {
        let (mut it, safe_ms) =
            (self.condition(id, namespace), self.safe_time_ms(id, home, namespace));
        let alive_ms = safe_ms.unwrap_or(0) + self.known_lag_ms(id, home, namespace).unwrap_or(0);
        let needed_ms = needed_ms.unwrap_or(alive_ms.saturating_sub(KNOWN_LAG_MAX_MS));
        it.note_safe_time(home, safe_ms, needed_ms);
        it
    }

    pub(super) fn lost_lease(&self, id: ClusterId, namespace: &str) -> Option<&LostLease> {
        self.facts.get(&id)?.lost_leases.iter().find(|lease| lease.namespace == namespace)
    }

    /// Whether a cluster counts some peers, and one of these groups can send its log to none of them.
    fn reaches_no_peer(&self, own: &ClusterStatus, groups: &BTreeSet<GroupId>) -> bool {
        let peers = || own.map.peers.iter().filter(|peer| peer.counts());
        let is_stopped = |group: GroupId, peer: &PeerCluster| {
            let mut links = own.links.iter().filter(|it| (it.group, it.peer) == (group, peer.id));
            peer.paused
                || self.is_link_dead(own.map.cluster, peer.id)
                || links.any(|link| link.is_stopped_by(ReceiverRolledBack))
        };
        peers().count() > 0 && groups.iter().any(|group| peers().all(|it| is_stopped(*group, it)))
    }

    fn note_own_view(
        &self,
        it: &mut Condition,
        own: &ClusterStatus,
        namespace: &str,
        needed_ms: u64,
    ) {
        let Some(info) = own.synced(namespace) else { return };
        let (id, groups) = (own.map.cluster, own.groups_of(namespace));
        let any_of = |listed: &[GroupId]| listed.iter().any(|group| groups.contains(group));
        let (assigned, is_fenced) = (own.map.home_of(info.id), it.has(Defect::Fenced));
        let home = assigned.map(|known| known.home.cluster);
        it.note(Defect::Leaderless, own.health.iter().any(|health| any_of(&health.leaderless)));
        it.note(Defect::Rewinding, assigned.is_some_and(|known| known.discard.is_some()));
        it.note(
            Defect::Filling,
            assigned.is_some_and(|known| known.is_loading(own.map.incarnation)),
        );
        it.note(Defect::Stalled, any_of(&self.facts[&id].stalled));
        it.note(Defect::Restoring, any_of(&self.facts[&id].restoring));
        it.note(Defect::Standby, home.is_some_and(|home| home != id));
        let is_open = own.home(namespace).is_some_and(|now| now.state == HomeState::Open);
        it.note(Defect::Opening, home == Some(id) && !is_open);
        let lost_lease = self.lost_lease(id, namespace).filter(|_| home == Some(id));
        for peer in own.map.peers.iter().filter(|peer| peer.counts()).map(|peer| peer.id) {
            let links =
                || own.links.iter().filter(|it| it.peer == peer && groups.contains(&it.group));
            let safe_time = own.safe_times(peer).find(|time| time.namespace == info.id);
            let safe_ms = safe_time.and_then(|time| time.received_ms);
            if links().any(|link| link.is_stopped_by(SenderRolledBack)) {
                it.note_peer(Defect::LostState, peer, None);
            } else if links().any(|link| link.reason == Some(SenderRolledBack)) {
                it.note_peer(Defect::Suspect, peer, None);
            } else if let Some(lease) = lost_lease {
                it.note_peer(Defect::NoLease, peer, safe_ms.max(lease.held_ms));
            } else if safe_time.is_some() && home.is_none_or(|home| home == peer) {
                match safe_ms {
                    // A peer that has never been linked may have no data at all.
                    None if home.is_none() && !is_fenced && !links().any(|it| it.state.moves()) => {
                        it.note_peer(Defect::Behind, peer, None);
                    }
                    _ => it.note_safe_time(peer, safe_ms, needed_ms),
                }
            }
        }
        it.note(Defect::NoLease, lost_lease.is_some() && !it.has(Defect::NoLease));
        it.note(Defect::Unconfirmed, self.facts[&id].unconfirmed.iter().any(|it| it == namespace));
        // An idle home reports no refusal until a write has waited in vain.
        let is_strict = is_open && self.policy_at(id, namespace).is_some_and(|it| it.strict);
        let is_detached = is_strict && self.reaches_no_peer(own, &groups);
        it.note(Defect::Unconfirmed, is_detached && !it.has(Defect::Unconfirmed));
        // A failback sets the same mark as a group that has lost its history.
        let is_explained = is_fenced || it.has(Defect::Rewinding);
        it.note(Defect::LostState, !is_explained && own.cut_off_ms(id, namespace).is_some());
        self.note_gates(it, own, info);
    }
}
