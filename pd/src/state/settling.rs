//! Notices the events after which a cluster or a link needs a moment, so that the status does not
//! take its elections and reconnects for faults. Only advice depends on this.

use super::State;
use super::live::SYNCER_SILENCE_MS;
use flotilla_failover::timing::SILENCE_MS;
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::{ClusterId, Incarnation};
use std::collections::{BTreeMap, BTreeSet};

/// The time for members to start, for groups to elect leaders, and for links to connect.
const SETTLING_MS: u64 = 20_000;
/// The time for a stream to reopen. It adds to the 5 s in which a syncer notices a cut link.
const RECONNECT_MS: u64 = 3_000;

#[derive(Debug, Clone, Default)]
pub(super) struct Settling {
    last: Option<Observation>,
    until_ms: u64,
    /// By peer, since when some link has been down, or none has been reported.
    down_since_ms: BTreeMap<ClusterId, u64>,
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

    fn observe_links(&mut self, down: &[ClusterId], now_ms: u64) {
        self.down_since_ms.retain(|peer, _| down.contains(peer));
        for peer in down {
            self.down_since_ms.entry(*peer).or_insert(now_ms);
        }
    }

    pub(super) fn reconnecting(&self, now_ms: u64) -> BTreeSet<ClusterId> {
        let recent = self.down_since_ms.iter().filter(|(_, ms)| now_ms < **ms + RECONNECT_MS);
        recent.map(|(peer, _)| *peer).collect()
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
        let peers = self.durable.counting_peers().map(|peer| peer.id);
        let down = Vec::from_iter(peers.filter(|id| !self.are_links_up(*id)));
        self.live.settling.observe_links(&down, at_ms);
    }

    /// Whether the running syncers report links to a peer, and none of those is down.
    fn are_links_up(&self, peer: ClusterId) -> bool {
        let syncers = self.live.syncers.values();
        let running = syncers.filter(|it| self.live.now_ms <= it.heard_ms + SYNCER_SILENCE_MS);
        let links = running.flat_map(|it| it.links.iter()).filter(|(link, _)| link.peer == peer);
        let mut states = links.map(|(link, _)| link.state).peekable();
        states.peek().is_some()
            && !states.any(|it| matches!(it, LinkState::Disconnected | LinkState::Stalled))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outage_of_a_link_counts_as_a_reconnect_for_a_limited_time() {
        let (mut settling, peer) = (Settling::default(), ClusterId(2));
        let mut reconnects = |down: &[ClusterId], now_ms: u64| {
            settling.observe_links(down, now_ms);
            settling.reconnecting(now_ms).contains(&peer)
        };
        assert!(reconnects(&[peer], 0));
        assert!(reconnects(&[peer], RECONNECT_MS - 1));
        assert!(!reconnects(&[peer], RECONNECT_MS));
        assert!(!reconnects(&[], RECONNECT_MS + 1));
        assert!(reconnects(&[peer], RECONNECT_MS + 2));
    }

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
