//! What to do about a copy that has lost rows: wait for its refill, or fall back on a whole copy.

use super::remedy::Steps;
use super::{Action, Answer, Defect, Question, Regions};
use crate::api::{ClusterStatus, IncompleteGroup};
use crate::ids::ClusterId;

impl Regions<'_> {
    /// The groups of a copy that have lost rows.
    pub(super) fn incomplete(
        &self,
        id: ClusterId,
        namespace: &str,
    ) -> impl Iterator<Item = &IncompleteGroup> {
        let groups = self.statuses.get(&id).map(|own| own.groups_of(namespace)).unwrap_or_default();
        let all = self.facts.get(&id).into_iter().flat_map(|facts| &facts.incomplete);
        all.filter(move |it| groups.contains(&it.group))
    }

    /// Whether a failover to a fenced `target` loses nothing more: `home` has lost all its keys,
    /// every other cluster is fenced too, and the fence is all that is wrong with `target`.
    pub fn has_last_keys(&self, (target, home): (ClusterId, ClusterId), namespace: &str) -> bool {
        let Some(own) = self.statuses.get(&home) else { return false };
        let emptied = self.incomplete(home, namespace).filter(|it| it.emptied).count();
        let condition = self.condition(target, namespace);
        let mut defects = condition.reasons(Question::Failover, Answer::No).map(|it| it.defect);
        emptied == own.groups_of(namespace).len().max(1)
            && !own.map.peers.iter().any(|peer| peer.counts())
            && defects.all(|it| matches!(it, Defect::CutOff | Defect::Fenced))
    }

    /// The remedy while a copy is incomplete and no reachable one is intact, so that a rewind would
    /// be refused. `None` in any other state.
    pub(super) fn without_whole_copy(&self, home: ClusterId, namespace: &str) -> Option<Steps> {
        let all = self.clusters();
        let defects = || all.iter().map(|id| self.defect(*id, namespace));
        let is_incomplete = |id: &ClusterId| self.incomplete(*id, namespace).next().is_some();
        if !all.iter().any(is_incomplete) || defects().any(|it| it.is_none()) {
            return None;
        }
        // Linked copies that are only incomplete refill each other.
        let mut linked = Vec::from_iter(self.statuses.values().copied());
        linked.retain(|it| self.defect(it.map.cluster, namespace) == Some(Defect::Incomplete));
        if linked.len() > 1 {
            return self.unblock_refill(&linked, namespace);
        }
        if let Some(down) = all.iter().find(|id| !self.runs(**id)) {
            return Some(Steps::Do(Some(self.name(*down)), None));
        }
        let homes = self.statuses.get(&home)?.homes();
        let moving = || homes.iter().filter(|it| it.home.cluster == home);
        let has_all = |id: &&ClusterId| {
            self.has_last_keys((**id, home), namespace)
                && moving().all(|it| self.has_last_keys((**id, home), &it.namespace))
        };
        Some(match all.iter().filter(has_all).collect::<Vec<_>>()[..] {
            [only] => Steps::Fallback(Action::Failover(self.name(*only), Vec::new())),
            _ => Steps::Choose,
        })
    }

    /// The next fence, if incomplete copies wait for a cluster that must first be rewound to a whole
    /// copy. None of them waits for a cluster that it has cut off.
    fn unblock_refill(&self, copies: &[&ClusterStatus], namespace: &str) -> Option<Steps> {
        let awaits_rewind = |own: &&&ClusterStatus| {
            let (id, condition) = (own.map.cluster, self.condition(own.map.cluster, namespace));
            (own.cut_off_ms(id, namespace).is_some() || condition.has(Defect::Rewinding))
                && !condition.has(Defect::CutOff)
        };
        self.statuses.values().filter(awaits_rewind).find_map(|third| {
            let at = copies.iter().find(|it| !it.has_fenced(third.map.cluster))?;
            let fence = Action::FenceAt(third.map.name.clone(), at.map.name.clone());
            Some(Steps::Do(None, Some(fence)))
        })
    }

    /// The peer that needs attention before an incomplete copy can be refilled. The refill needs the
    /// open home or every peer that is not fenced, and without any of these a fenced one.
    pub(super) fn blocks_refill(&self, id: ClusterId, namespace: &str) -> Option<ClusterId> {
        if self.others(id).any(|at| self.is_open(at, namespace)) {
            return None;
        }
        let peers = self.clusters().into_iter().filter(|it| *it != id);
        let mut peers = Vec::from_iter(peers.map(|it| (it, self.defect(it, namespace))));
        let has_home = self.home(namespace).is_some();
        peers.retain(|(_, defect)| has_home || *defect != Some(Defect::Absent));
        if peers.iter().any(|(it, _)| !self.is_fenced(*it)) {
            peers.retain(|(it, _)| !self.is_fenced(*it));
        }
        peers.retain(|(_, defect)| *defect != Some(Defect::Incomplete));
        self.worst(peers.into_iter()).map(|(peer, _)| peer)
    }

    /// Otherwise a refill needs only working links.
    pub(super) fn await_refill(&self) -> Steps {
        Steps::Do(self.to_start(|id| !self.is_fenced(id)), None)
    }
}
