//! How the status of a cluster shows the automatic return of a region: in its notices, which both
//! operators and the other clusters' PDs read.

use crate::api::ClusterStatus;
use crate::ids::ClusterId;

/// How the notice begins with which a cluster says that it is rejoining its peers by itself.
pub const REJOINING_NOTICE_PREFIX: &str = "rejoining as a standby: ";

/// The notice of a cluster that lets the peer with this name rejoin without an operator.
pub fn expected_return_notice(peer: &str) -> String {
    format!("`{peer}` was fenced by an automatic failover, and may rejoin as a standby by itself")
}

impl ClusterStatus {
    /// Whether this cluster lets a peer rejoin without an operator.
    pub fn expects_return(&self, peer: ClusterId) -> bool {
        let peer = self.map.peers.iter().find(|it| it.id == peer);
        let notice = peer.map(|peer| expected_return_notice(&peer.name));
        notice.is_some_and(|notice| self.health.iter().any(|it| it.notices.contains(&notice)))
    }

    /// Whether this cluster is rejoining its peers without an operator, and needs none so far.
    pub fn is_rejoining_by_itself(&self) -> bool {
        let mut notices = self.health.iter().flat_map(|health| &health.notices);
        notices.any(|notice| notice.starts_with(REJOINING_NOTICE_PREFIX))
    }
}
