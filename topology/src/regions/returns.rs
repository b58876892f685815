//! What a cluster needs in order to rejoin: nothing but time, a process, a link or a command.

use super::remedy::Steps;
use super::{Action, Regions};
use crate::api::{ClusterStatus, LinkState, Standing};
use crate::ids::ClusterId;

impl ClusterStatus {
    /// Whether this cluster has fenced a peer, and has not counted it as live since.
    pub(super) fn awaits(&self, peer: ClusterId) -> bool {
        self.map.peer(peer).is_some_and(|it| it.standing != Standing::Live)
    }
}

impl Regions<'_> {
    /// The next step for a cluster that must rejoin.
    pub(super) fn rejoin(&self, id: ClusterId) -> Steps {
        if let Some(rival) = self.rival(id) {
            let action = Action::ForcedFailover(self.name(rival), vec![self.name(id)]);
            return Steps::Do(None, Some(action));
        }
        let is_needed = |it: ClusterId| it == id || !self.is_fenced(it);
        let is_automatic = self.returns_by_itself(id);
        let is_settling = self.is_settling(id);
        let start = match is_automatic || is_settling {
            true => self.blocks_return(id, is_needed),
            false => self.to_start(is_needed),
        };
        let resume = self.to_resume(is_needed);
        if resume.is_some() || is_automatic || (self.is_expected(id) && start.is_some()) {
            return Steps::Do(start, resume);
        }
        // A command would only wait for the same elections and reconnects.
        if is_settling && start.is_none() && self.to_start(is_needed).is_some() {
            return Steps::Do(None, None);
        }
        match self.before_rejoin(id) {
            Some(steps) if start.is_none() => steps,
            // The step depends on the status of the cluster that is down.
            Some(_) => Steps::Do(start, None),
            None => Steps::Do(start, Some(self.command_to_return(id))),
        }
    }

    /// The command that brings a cluster back: a failback if it was cut off, and otherwise a rejoin.
    #[doc(hidden)]
    pub fn command_to_return(&self, id: ClusterId) -> Action {
        let mut homes = self.others(id).flat_map(ClusterStatus::homes);
        // A failover is in the map before the groups report whom it has cut off.
        let mut assignments =
            self.others(id).filter(|it| it.has_fenced(id)).flat_map(|it| &it.map.homes);
        let is_cut_off = homes.any(|it| self.cut_off_ms(id, &it.namespace).is_some())
            || assignments.any(|it| it.failed_over_from == Some(id))
            || (!self.unseen_fences(id).is_empty() && !self.statuses[&id].homes().is_empty());
        if is_cut_off { Action::Failback(self.name(id)) } else { Action::Rejoin(self.name(id)) }
    }

    /// Whether some peers await a cluster, and all of them let it rejoin without an operator.
    pub(super) fn is_expected(&self, id: ClusterId) -> bool {
        let awaiting = || self.others(id).filter(|other| other.awaits(id));
        awaiting().count() > 0
            && awaiting().all(|it| self.facts[&it.map.cluster].expected_returns.contains(&id))
    }

    /// Whether a cluster's PD is rejoining it, or is about to. That PD begins once it sees a broken
    /// link to a peer that expects it.
    pub(super) fn returns_by_itself(&self, id: ClusterId) -> bool {
        let (Some(own), Some(facts)) = (self.statuses.get(&id), self.facts.get(&id)) else {
            return false;
        };
        let will_ask = |other: &ClusterStatus| {
            let peer = other.map.cluster;
            let is_broken = own.links.iter().any(|it| it.peer == peer && !it.state.is_served());
            other.awaits(id) && !own.has_fenced(peer) && (is_broken || facts.settling)
        };
        facts.rejoining
            || (facts.may_rejoin && self.is_expected(id) && self.others(id).any(will_ask))
    }

    pub(super) fn is_settling(&self, id: ClusterId) -> bool {
        self.facts.get(&id).is_some_and(|it| it.settling)
    }

    /// Whether a command has begun the rejoin of the cluster with this name, and that rejoin is
    /// advancing. No PD knows whether the command still runs, so the crisis goes on naming it.
    pub(super) fn rejoin_advances(&self, name: &str) -> bool {
        let Some(own) = self.statuses.values().find(|it| it.map.name == name) else { return false };
        let id = own.map.cluster;
        let is_cut_off = own.homes().iter().any(|it| self.cut_off_ms(id, &it.namespace).is_some());
        let is_loading = own.map.homes.iter().any(|it| it.is_loading(own.map.incarnation));
        let has_begun = !self.is_fenced(id) && (is_cut_off || is_loading);
        let mut links = self.others(id).flat_map(|other| &other.links);
        let is_syncing = links.any(|it| it.peer == id && it.state == LinkState::Merging);
        has_begun && (is_syncing || self.is_settling(id))
    }

    /// The cluster without which a return cannot go on.
    fn blocks_return(
        &self,
        id: ClusterId,
        is_needed: impl Fn(ClusterId) -> bool,
    ) -> Option<String> {
        let facts = &self.facts[&id];
        if facts.settling {
            // Elections and reconnects are part of a return.
            let is_down =
                |it: &ClusterId| self.facts.get(it).is_none_or(|it| !it.needs_repair.is_empty());
            let down = self.clusters().into_iter().find(|it| is_needed(*it) && is_down(it));
            return down.map(|it| self.name(it));
        }
        let is_isolated = self
            .others(id)
            .any(|at| at.awaits(id) && facts.unheard_voters.contains(&at.map.cluster));
        let is_stuck = is_isolated || !facts.stalled.is_empty();
        self.to_start(is_needed).or_else(|| is_stuck.then(|| self.name(id)))
    }

    /// The command that resumes a paused link between two clusters that are needed.
    pub(super) fn to_resume(&self, is_needed: impl Fn(ClusterId) -> bool) -> Option<Action> {
        self.statuses.values().filter(|at| is_needed(at.map.cluster)).find_map(|at| {
            let peer = at.map.peers.iter().find(|peer| peer.paused && is_needed(peer.id))?;
            Some(Action::Resume(peer.name.clone(), at.map.name.clone()))
        })
    }
}
