//! The steps of a split's child, and its opening.
//!
//! Invariants:
//! * A run's batches are applied once and in order: rows and their count share an entry.
//! * A sealed child has exactly the rows of its frozen parent. It stays sealed while PD may
//!   swap in that attempt, even if another run of the command takes it over.
//! * Only a sealed child opens.

use super::RETRY;
use crate::leader::{Leader, LeaderClock};
use crate::messages::backup::{Answer, LogHold, Position};
use crate::messages::split::{
    ChildSeal, CopyCheckpoint, CopyRun, Destination, Inheritance, Lineage, SplitGate, SplitRecord,
    SplitStep, split_destination_under,
};
use bytes::Bytes;
use flotilla_base::codec::DecodeError;
use flotilla_eval::admission::DISK_FULL;
use flotilla_eval::copied;
use flotilla_model::entry::RowOp;
use flotilla_model::view::{Rows, View};
use flotilla_model::{Parts, keys};
use flotilla_topology::api::SplitOrder;
use flotilla_topology::ids::Epoch;
use flotilla_topology::policy::DiskLevel;
use std::io;
use tokio::sync::oneshot;

/// A batch continues in another entry once its rows take this much memory. The index entries of a
/// batch can be many times its size.
const LOAD_BYTES_MAX: usize = if cfg!(test) { 8 << 10 } else { 8 << 20 };

impl Leader {
    pub(super) fn child_step(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        order: SplitOrder,
        step: &SplitStep,
    ) -> io::Result<Answer> {
        let sealed_in = self.split.record.seal.as_ref().map(|seal| seal.attempt);
        let SplitRecord { is_refilling, lineage, .. } = self.split.record;
        let opened_at = lineage.filter(|_| !self.split.is_staged()).map(|it| it.start.log_id);
        Ok(match (step, self.split.record.copy.clone()) {
            (SplitStep::Seal { start, .. }, _) if opened_at == Some(start.log_id) => {
                self.split.answer()
            }
            _ if self.split.record.gate != SplitGate::Staged => Answer::Gone,
            (SplitStep::Begin { parent, .. }, Some(copy)) if copy.parent != *parent => {
                Answer::Refused(format!("it is a copy of group {}", copy.parent))
            }
            (SplitStep::Begin { run, .. }, Some(copy)) if copy.run == *run => self.split.answer(),
            (SplitStep::Begin { parent, run }, earlier) => {
                if is_refilling && self.split.record.is_spoiled() {
                    self.discard_copy(rows);
                }
                let checkpoint = earlier.and_then(|copy| copy.checkpoint);
                let copy = CopyRun { parent: *parent, run: *run, checkpoint, ..CopyRun::default() };
                self.change_split(rows, |record| record.copy = Some(copy));
                self.split.answer()
            }
            (SplitStep::Load { run, batch, ops, checkpoint }, Some(copy)) if copy.run == *run => {
                if *batch <= copy.batches {
                    self.split.answer()
                } else if *batch > copy.batches + 1 || sealed_in >= Some(order.epoch) {
                    RETRY
                } else {
                    self.load_batch(rows, clock, copy, ops, checkpoint)?
                }
            }
            (SplitStep::Seal { run, batches, attempt, inheritance, start }, Some(copy))
                if (copy.run, copy.batches, copy.partial) == (*run, *batches, None)
                    && (is_refilling || sealed_in.max(Some(order.epoch)) <= Some(*attempt)) =>
            {
                if let Err(reason) = self.seal(rows, &copy, *attempt, inheritance, *start) {
                    return Ok(Answer::Refused(reason));
                }
                // A refilled child opens at once.
                self.follow_split(rows, clock)?;
                self.split.answer()
            }
            _ => Answer::Gone,
        })
    }

    /// The operations of a batch without the documents of other children, or why it is refused.
    fn own_ops<'a>(&self, ops: &'a [RowOp]) -> Result<Vec<&'a RowOp>, String> {
        let invalid = |error: DecodeError| format!("a copied row is not valid: {error}");
        let mut own = Vec::with_capacity(ops.len());
        for op in ops {
            match split_destination_under(op, Some(self.policy.options.routing)).map_err(invalid)? {
                Destination::Nowhere => {}
                Destination::Slot(slot) if !self.context.slots.contains(slot) => match op {
                    RowOp::Put { key, .. } | RowOp::Delete { key }
                        if key[0] == keys::INDEX_DOCUMENT => {}
                    _ => return Err(format!("slot {} belongs to another group", slot.0)),
                },
                _ => {
                    copied::check(op).map_err(invalid)?;
                    own.push(op);
                }
            }
        }
        Ok(own)
    }

    fn load_batch(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        mut copy: CopyRun,
        ops: &[RowOp],
        checkpoint: &CopyCheckpoint,
    ) -> io::Result<Answer> {
        if self.policy.voters_disk >= DiskLevel::BelowReserve {
            let error = self.space_error.as_deref().unwrap_or(DISK_FULL);
            return Ok(Answer::Refused(error.trim_start_matches("ERR ").to_owned()));
        } else if self.policy.own_disk >= DiskLevel::BelowHalf {
            // The node is transferring its leadership to a voter with room.
            return Ok(RETRY);
        }
        let ops = match self.own_ops(ops) {
            Ok(own) => own,
            Err(reason) => return Ok(Answer::Refused(reason)),
        };
        let at = self.next_context(rows, clock, false)?;
        let mut txn = self.txn(rows, at);
        let mut applied = copy.partial.unwrap_or(0) as usize;
        while applied < ops.len() && txn.view().entry_bytes() < LOAD_BYTES_MAX {
            copied::apply(&mut txn, ops[applied])?;
            applied += 1;
        }
        let is_whole = applied >= ops.len() && copied::derive(&mut txn)?;
        copy.partial = (!is_whole).then_some(applied as u64);
        if is_whole {
            copy.batches += 1;
            copy.checkpoint = Some(checkpoint.clone());
        }
        self.change_split(rows, |record| {
            (record.copy, record.seal, record.lineage) = (Some(copy), None, None);
        });
        Ok(if is_whole { self.split.answer() } else { Answer::Done })
    }

    fn seal(
        &mut self,
        rows: &dyn Rows,
        copy: &CopyRun,
        attempt: Epoch,
        inheritance: &Bytes,
        start: Position,
    ) -> Result<(), String> {
        if copy.batches == 0 || copy.checkpoint.as_ref().is_none_or(|it| it.next_row.is_some()) {
            return Err("it does not have all rows of its parent".to_owned());
        }
        let inheritance = match Inheritance::decode(inheritance) {
            Ok(inheritance) if inheritance.parent == copy.parent => inheritance,
            Ok(_) => return Err(format!("it is a copy of group {}", copy.parent)),
            Err(error) => return Err(format!("the inheritance is not valid: {error}")),
        };
        self.run.observe(self.context.stamp(inheritance.clock));
        let start = Position { time_ms: inheritance.clock.ms(), ..start };
        self.change_split(rows, |record| {
            // No child opens before its attempt's first seal, so it had no history to lose.
            let is_repeated = record.seal.as_ref().is_some_and(|seal| seal.attempt == attempt);
            record.had_cold_start &= is_repeated || record.is_refilling;
            record.lineage = Some(Lineage { parent: copy.parent, start });
            record.seal = Some(ChildSeal { attempt, inheritance });
        });
        Ok(())
    }

    /// Opens a staged child whose map shows the swap, or has it wait for a refill.
    pub(super) fn follow_swap(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<()> {
        let record = &self.split.record;
        match (record.seal.clone().zip(record.lineage), record.is_spoiled()) {
            (Some((seal, lineage)), false) => {
                self.open_child(rows, clock, seal.inheritance, lineage)?
            }
            (None, false) if record.is_refilling => {}
            _ => self.await_refill(rows),
        }
        Ok(())
    }

    fn open_child(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        mut inherited: Inheritance,
        lineage: Lineage,
    ) -> io::Result<()> {
        self.close();
        // Archives restore whole milliseconds, so a child shares none with its parent.
        self.run.observe(self.context.stamp_at_ms(clock.wall_ms.max(inherited.clock.ms() + 1)));
        let mut view = View::new(rows, &mut self.run.overlay);
        for (row, value) in &inherited.rows {
            view.put(row.clone(), value.clone(), Parts::NONE);
        }
        if !inherited.holds.is_empty() {
            inherited.holds.iter_mut().for_each(|hold| hold.index = lineage.start.log_id.index);
            let holds = LogHold::encode_all(&inherited.holds);
            view.put(Bytes::from_static(&LogHold::ROW), holds, Parts::NONE);
        }
        self.run.drop_cached_rows();
        let at = self.next_context(rows, clock, false)?;
        copied::continue_builds(&mut self.txn(rows, at), &inherited.builds)?;
        self.change_split(rows, |record| {
            (record.gate, record.copy, record.seal) = (SplitGate::Open, None, None);
            record.is_refilling = false;
            record.ancestors =
                inherited.ancestors.iter().copied().chain([lineage.parent]).collect();
        });
        if at.synced.is_on() {
            let succession = self.take_over_links(rows, &inherited, lineage.start)?;
            self.change_split(rows, |record| record.succession = Some(succession));
            // This timestamp becomes the child's last own write, and is shipped at once.
            self.announce(rows, clock, oneshot::channel().0)?;
        }
        tracing::info!(group = %self.context.group, parent = %lineage.parent, "serving after a split");
        self.load_home(rows)?;
        self.load_settings(rows)?;
        self.resume_history(rows, clock, inherited.clock)
    }
}
