//! Passes a group's role in a split to its leader, and reads its gate.

use super::{AppliedState, Group};
use crate::leader::Work;
use crate::leader::split::shows_swap;
use crate::messages::backup::Step;
use crate::messages::split::{CopyLoss, Lineage, SplitGate, SplitRecord, SplitStep};
use crate::messages::transaction::Ask;
use crate::sync::succession::Succession;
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

    /// How the log of an opened child continues that of its synced parent.
    pub fn succession(&self) -> io::Result<Option<Succession>> {
        Succession::read(&self.rows())
    }

    /// Whether this child is not sealed although the node's map shows the swap.
    pub fn needs_refill(&self) -> bool {
        let flags = self.applied().backup;
        flags.split_gate == SplitGate::Staged
            && !flags.has_lineage
            && self.split_order.lock().is_some_and(shows_swap)
    }

    /// Whether this is a retired parent that still has the rows of its freeze.
    pub fn can_refill(&self) -> bool {
        let flags = self.applied().backup;
        matches!(flags.split_gate, SplitGate::Frozen(_))
            && flags.copy_loss < CopyLoss::Rows
            && self.split_order.lock().is_some_and(|order| order.role == SplitRole::Retired)
    }

    /// Whether the group has lost rows since the copy began, even if peers have refilled it.
    pub fn has_spoiled_copy(&self) -> bool {
        self.applied().backup.copy_loss != CopyLoss::None
    }

    /// Whether the replica belongs to a child that has not opened.
    pub fn is_staged(&self) -> bool {
        self.split_gate() == SplitGate::Staged
    }
}
