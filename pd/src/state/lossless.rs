//! Remembers the takeovers that lost no acknowledged write, for the status and the cut-off file.

use super::State;
use flotilla_topology::api::{Facts, LosslessTakeover, Standing};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;

impl State {
    /// Call it once the old home is fenced.
    pub(super) fn record_lossless(&mut self, takeover: LosslessTakeover) {
        // An older PD would neither drop the record in time nor report a forced policy.
        let theirs = self.durable.peers.get(&takeover.from).and_then(|peer| peer.level);
        if theirs.is_some_and(|it| it.min(self.map.level).has(Feature::LosslessTakeovers)) {
            let known = &mut self.record_mut(takeover.from).lossless;
            known.retain(|it| it.namespace != takeover.namespace);
            known.push(takeover);
        }
    }

    /// Call it before a fence. A survivor may be the only one with some confirmed write, and a
    /// cluster that has returned may have been the home again.
    pub(super) fn forget_lossless_at_fence(&mut self, peer: ClusterId) {
        if !self.is_fenced(peer) {
            self.forget_lossless();
        }
    }

    /// Call it when the survivors may lose confirmed writes.
    pub(super) fn forget_lossless(&mut self) {
        self.durable_mut().peers.values_mut().for_each(|peer| peer.lossless.clear());
    }

    /// Call it when a home moves. This cluster may have missed a later failover from the same peer.
    pub(super) fn forget_past_lossless(&mut self, namespace: &str) {
        let peers = self.durable_mut().peers.values_mut();
        for record in peers.filter(|it| it.peer.standing == Standing::Live) {
            record.lossless.retain(|it| it.namespace != namespace);
        }
    }

    /// From this policy on, the home here may acknowledge writes that the voters know nothing of.
    pub(super) fn record_forced_policy(&mut self, namespace: &str, version: u64) {
        let mut all = self.durable_mut().namespaces.values_mut();
        if let Some(record) = all.find(|it| it.info.spec.name == namespace) {
            record.forced_policy = Some(version);
        }
    }

    /// Whether the takeover of a namespace from a peer was lossless, with no cold start since.
    pub(super) fn was_lossless(&self, from: ClusterId, namespace: &str) -> bool {
        let peer = self.durable.peers.get(&from);
        let Some(last) = self.voter.last_cold_start(namespace) else { return false };
        let mut known = peer.into_iter().flat_map(|peer| &peer.lossless);
        known.any(|it| it.namespace == namespace && last <= it.started)
    }

    pub(super) fn note_lossless(&self, facts: &mut Facts) {
        let away = self.durable.peers.values().filter(|it| it.peer.standing != Standing::Live);
        facts.lossless_takeovers = away.flat_map(|it| it.lossless.clone()).collect();
        let back = self.durable.peers.values().filter(|it| it.peer.standing == Standing::Live);
        facts.past_lossless_takeovers = back.flat_map(|it| it.lossless.clone()).collect();
        let known = facts.lossless_takeovers.iter().chain(&facts.past_lossless_takeovers);
        for LosslessTakeover { namespace, .. } in known {
            if let Some(last) = self.voter.last_cold_start(namespace) {
                facts.cold_starts.insert(namespace.clone(), last);
            }
        }
        let all = self.durable.namespaces.values();
        facts.forced_policies =
            all.filter_map(|it| Some((it.info.spec.name.clone(), it.forced_policy?))).collect();
    }
}
