//! Notices the events after which a returning cluster needs a moment, so that the status does not
//! take its elections and reconnects for faults. Only advice depends on this.

use super::State;
use flotilla_failover::timing::SILENCE_MS;
use flotilla_topology::ids::{ClusterId, Incarnation};
use std::collections::BTreeSet;

/// The time for members to start, for groups to elect leaders, and for links to connect.
const SETTLING_MS: u64 = 20_000;

#[derive(Debug, Clone, Default)]
pub(super) struct Settling {
    last: Option<Observation>,
    until_ms: u64,
}

#[derive(Debug, Clone)]
struct Observation {
    at_ms: u64,
    /// The peers whose PDs this one hears.
    heard: BTreeSet<ClusterId>,
    incarnation: Incarnation,
    rejoining: bool,
}

impl Settling {
    fn observe(&mut self, now: Observation) {
        let renewed_ms = now.at_ms + SETTLING_MS;
        // Without a recent observation, this PD has just begun to lead, or was frozen.
        self.until_ms = match self.last.take().filter(|last| now.at_ms < last.at_ms + SILENCE_MS) {
            None => renewed_ms,
            Some(last) if !last.heard.is_subset(&now.heard) => 0,
            Some(last) => {
                let has_advanced = last.heard != now.heard
                    || last.incarnation != now.incarnation
                    || (last.rejoining && !now.rejoining);
                if has_advanced { renewed_ms } else { self.until_ms }
            }
        };
        self.last = Some(now);
    }

    pub(super) fn lasts(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms
    }
}

impl State {
    pub(super) fn follow_settling(&mut self) {
        let (at_ms, incarnation) = (self.live.now_ms, self.durable.meta.incarnation);
        let peers = self.durable.counting_peers().map(|peer| peer.id);
        let heard = peers.filter(|id| self.voter.hears(*id, at_ms)).collect();
        // Only the rewind shows a rejoin that a command runs.
        let is_loading = self.map.homes.iter().any(|home| home.is_loading(incarnation));
        let rejoining = self.is_rejoining() || is_loading;
        self.live.settling.observe(Observation { at_ms, heard, incarnation, rejoining });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stage_of_a_return_settles_for_a_limited_time() {
        let (mut settling, mut at_ms) = (Settling::default(), 0);
        // The seconds of the next minute in which the cluster is settling.
        let mut seconds = |frozen_ms: u64, peers: u8, incarnation: u32, rejoining: bool| {
            at_ms += frozen_ms;
            let mut count = 0;
            for _ in 0..60 {
                at_ms += 1000;
                let heard = (0..peers).map(ClusterId).collect();
                let incarnation = Incarnation(incarnation);
                settling.observe(Observation { at_ms, heard, incarnation, rejoining });
                count += u64::from(settling.lasts(at_ms));
            }
            count
        };
        assert_eq!(seconds(0, 1, 1, false), 20, "started");
        assert_eq!(seconds(0, 0, 1, false), 0, "isolated");
        assert_eq!(seconds(0, 1, 1, false), 20, "healed");
        assert_eq!(seconds(0, 1, 1, true), 0, "a rejoin may wait for a dead node");
        assert_eq!(seconds(0, 1, 2, true), 20, "reopened");
        assert_eq!(seconds(0, 1, 2, false), 20, "rejoined");
        assert_eq!(seconds(SILENCE_MS, 0, 2, false), 20, "thawed");
    }
}
