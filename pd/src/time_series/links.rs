//! The condition of a whole link, from the reports of its groups.

use flotilla_topology::api::{ClusterStatus, LinkLag, LinkState, LinkStatus, PeerCluster};

/// A link that moves is behind once its lag exceeds the round trip by this much.
const BEHIND_SECONDS: f64 = 1.0;

/// The link from a cluster to one of its peers.
pub(crate) struct Link<'a> {
    pub peer: &'a PeerCluster,
    /// The report of each group that has one.
    pub groups: Vec<&'a LinkStatus>,
    pub lag: LinkLag,
}

impl<'a> Link<'a> {
    pub fn of(status: &'a ClusterStatus, peer: &'a PeerCluster) -> Link<'a> {
        let groups = status.links.iter().filter(|link| link.peer == peer.id).collect();
        Link { peer, groups, lag: status.lag_to(peer.id) }
    }

    /// The state of its worst group. A syncer reports `catching-up` for a write that waits a
    /// millisecond for its batch, and `live` once a whole backlog is in flight, so the lag decides
    /// between these two.
    pub fn state(&self) -> Option<LinkState> {
        let worst = self.groups.iter().map(|group| group.state).max()?;
        let normal = BEHIND_SECONDS + self.peer.rtt_ms.unwrap_or(0.0) / 1000.0;
        Some(match worst {
            _ if !worst.is_served() => worst,
            _ if self.lag.at_least > normal => LinkState::CatchingUp,
            _ if self.lag.complete => LinkState::Live,
            _ => worst,
        })
    }

    pub fn sum(&self, value: impl Fn(&LinkStatus) -> f64) -> f64 {
        self.groups.iter().map(|group| value(group)).sum()
    }
}
