//! Groups that lose rows during a split, and the refill of a child from its retired parent.
//!
//! Invariants:
//! * A loss spoils the copy until the split ends, even if peers refill the parent meanwhile.
//! * A child that may lack rows does not open. It deletes the others only when a refill begins.
//! * Only a parent with all its rows of the swap's attempt refills a child.

use crate::leader::{Leader, LeaderClock};
use crate::messages::backup::Answer;
use crate::messages::split::{CopyLoss, SplitGate, SplitRecord, copied_ranges};
use crate::sync::incomplete::LossNote;
use flotilla_model::index::Catalog;
use flotilla_model::view::{Rows, View};
use flotilla_topology::ids::Epoch;
use std::io;

impl Leader {
    /// Records this replica's loss in a group that takes part in a copy.
    pub(in crate::leader) fn spoil_copy_if_lost(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
    ) -> io::Result<()> {
        if !self.split.record.is_copying() {
            return Ok(());
        }
        let loss = match LossNote::read(&View::new(rows, &mut self.run.overlay), clock.applied)? {
            None => CopyLoss::None,
            Some(note) if note.holes.is_empty() && self.split.is_frozen() => CopyLoss::AfterFreeze,
            Some(_) => CopyLoss::Rows,
        };
        if loss > self.split.record.loss {
            self.change_split(rows, |record| record.loss = loss);
            if self.split.record.is_refilling {
                self.await_refill(rows);
            }
        }
        Ok(())
    }

    /// Forgets the losses that have concerned only a copy which has ended.
    pub(super) fn forget_loss(&mut self, rows: &dyn Rows) -> io::Result<()> {
        if self.split.record.is_spoiled() {
            self.change_split(rows, |record| record.loss = CopyLoss::None);
        }
        // Any replica may have a note. In a synced group it also concerns the peers.
        if !self.run.synced(&self.context, rows)?.is_on() {
            View::new(rows, &mut self.run.overlay).delete(LossNote::ROW);
        }
        Ok(())
    }

    /// Drops the seal and the progress of a child that cannot open after the swap.
    pub(super) fn await_refill(&mut self, rows: &dyn Rows) {
        let waiting = SplitRecord {
            gate: SplitGate::Staged,
            loss: CopyLoss::Rows,
            // What it has lost may include an earlier opening.
            had_cold_start: true,
            is_refilling: true,
            ..SplitRecord::default()
        };
        if self.split.record != waiting {
            tracing::error!(
                group = %self.context.group,
                "this group of a split has only a part of its rows, and serves nothing: repeat \
                 `flotilla namespace split` to copy them again"
            );
            self.change_split(rows, |record| *record = waiting);
        }
    }

    /// Empties a child whose refill begins.
    pub(super) fn discard_copy(&mut self, rows: &dyn Rows) {
        let mut view = View::new(rows, &mut self.run.overlay);
        view.set_catalog(&Catalog::default()); // the overlay caches it
        copied_ranges().for_each(|range| view.delete_range(range));
        view.delete(LossNote::ROW);
        self.change_split(rows, |record| record.loss = CopyLoss::None);
    }

    /// A retired parent's answer to a freeze.
    pub(super) fn offer_refill(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        attempt: Epoch,
    ) -> io::Result<Answer> {
        let is_whole = self.split.record.loss < CopyLoss::Rows;
        match self.split.record.gate {
            SplitGate::Frozen(known) if is_whole && known == attempt => {
                self.frozen_state(rows, clock)
            }
            SplitGate::Frozen(known) if is_whole && known > attempt => Ok(Answer::Gone),
            _ => {
                let reason = "it has lost rows too: restore the namespace from a backup or a peer";
                Ok(Answer::Refused(reason.to_owned()))
            }
        }
    }
}
