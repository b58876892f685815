//! Passes a group's role in a split to its leader, and reads its gate.

use super::{AppliedState, Group};
use crate::leader::Work;
use crate::messages::backup::{Lineage, SplitGate, SplitRecord, SplitStep, Step};
use crate::messages::transaction::Ask;
use flotilla_topology::api::{SplitOrder, SplitRole};
use std::io;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

impl Group {
    /// Takes the role from a new map. A leader acts on it before any work that is queued later.
    ///
    /// During a pause, the epoch for a staged child must be that of the attempt. A higher one shows
    /// the child that the attempt is over.
    pub fn set_split_order(&self, order: SplitOrder) {
        self.was_staged.fetch_or(order.role == SplitRole::Staged, Ordering::Relaxed);
        let before = self.split_order.lock().replace(order);
        let has_new_role = before.map(|it| it.role).unwrap_or_default() != order.role;
        // A node may skip the map of a pause, and the freeze need not be applied yet.
        if has_new_role || (before != Some(order) && order.role == SplitRole::Copying) {
            // Each step follows the map. If the queue is full, the leader's next maintenance does.
            let ask = Ask::Backup(Box::new(Step::Split(SplitStep::Inspect)));
            let _ = self.submit(Work::Ask { ask, answer: oneshot::channel().0 });
        }
    }

    /// Whether this replica's applied state may be served.
    pub fn split_gate(&self) -> SplitGate {
        self.split_gate_in(&self.applied())
    }

    /// Whether the group is staged or frozen.
    pub fn is_closed_by_split(&self) -> bool {
        self.split_gate() != SplitGate::Open
    }

    #[inline]
    pub(super) fn split_gate_in(&self, applied: &AppliedState) -> SplitGate {
        // A child's replica may not have applied even the entry that stages it.
        match self.was_staged.load(Ordering::Relaxed) && !applied.backup.has_lineage {
            true => SplitGate::Staged,
            false => applied.backup.split_gate,
        }
    }

    /// Whether this replica has applied the opening of a child, which proves that PD has swapped.
    pub fn has_opened_as_child(&self) -> bool {
        let flags = self.applied().backup;
        flags.has_lineage && flags.split_gate != SplitGate::Staged
    }

    /// Where the data of a sealed or opened child came from.
    pub fn lineage(&self) -> io::Result<Option<Lineage>> {
        Ok(SplitRecord::read(&self.rows())?.lineage)
    }
}
