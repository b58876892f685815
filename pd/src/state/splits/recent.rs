//! Bridges the moment after a swap in which the children have not reported yet, so that the status
//! shows neither a broken link nor a copy without a safe time, and a size limit does not lift.

use crate::state::State;
use flotilla_topology::api::{LinkState, LinkStatus, SafeTime};
use flotilla_topology::ids::{GroupId, NamespaceId};
use std::sync::Arc;

/// The time for children to open, for their streams to connect, and for both to be reported.
const FIRST_REPORTS_MS: u64 = 4_000;

/// The time for nodes to flush the children, and to measure and report their sizes.
const FIRST_SIZES_MS: u64 = 20_000;

/// The last swap of a namespace under this PD leader.
#[derive(Debug)]
pub(in crate::state) struct RecentSwap {
    at_ms: u64,
    /// Those of the parents. A sealed child has all that its parent had.
    safe_times: Vec<SafeTime>,
}

impl State {
    /// Must run while the parents still belong to `target`.
    pub(super) fn note_swap(&mut self, target: NamespaceId) {
        let mut safe_times = self.safe_times();
        safe_times.retain(|time| time.namespace == target);
        let swap = RecentSwap { at_ms: self.live.now_ms, safe_times };
        self.live.swaps.insert(target, Arc::new(swap));
    }

    fn recent_swap(&self, child: GroupId) -> Option<&RecentSwap> {
        let group = self.durable.groups.get(&child)?;
        let swap = self.live.swaps.get(&group.namespace)?;
        let is_recent = self.live.now_ms - swap.at_ms < FIRST_REPORTS_MS;
        (is_recent && !self.is_unfilled(child) && !self.may_lose_rows(group)).then_some(&**swap)
    }

    /// Whether the reported sizes of a namespace's groups may lack rows that a split has copied.
    pub(in crate::state) fn has_new_children(&self, target: NamespaceId) -> bool {
        let swap = self.live.swaps.get(&target);
        swap.is_some_and(|it| self.live.now_ms - it.at_ms < FIRST_SIZES_MS)
    }

    /// The safe times that stand in for those which a new child has yet to report.
    pub(in crate::state) fn inherited_safe_times(&self, child: GroupId) -> &[SafeTime] {
        self.recent_swap(child).map(|swap| swap.safe_times.as_slice()).unwrap_or_default()
    }

    /// Whether a new child is only opening its first stream to a peer.
    pub(in crate::state) fn is_connecting_child(&self, link: &LinkStatus) -> bool {
        link.state == LinkState::Disconnected && self.recent_swap(link.group).is_some()
    }
}
