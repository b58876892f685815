//! Whether a replica is in contact with a leader that has a quorum, for health reports.
//!
//! OpenRaft's view is not enough: a leader without a quorum keeps its role, and a follower whose
//! pre-votes fail keeps naming its last leader.

use super::RaftGroup;
use crate::leader_lease::Moment;
use std::time::Duration;

impl RaftGroup {
    /// Whether the group had a working leader within the last `window`, as seen from this replica.
    /// A leader must have been answered by a majority. Any other replica must have heard from a
    /// leader that had one. This also holds for a parked group, and does not wake it.
    pub fn has_working_leader(&self, window: Duration) -> bool {
        self.reader().has_working_leader(Moment::now().before(window))
    }

    /// Leader only: whether a majority has responded recently enough for a proposal to be accepted.
    pub fn has_quorum(&self) -> bool {
        let lease = self.settings().lease();
        self.has_working_leader(lease)
            || self.status().last_quorum_ack.is_some_and(|at| at.elapsed() < lease)
    }
}
