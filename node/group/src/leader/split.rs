//! The leader's part in a split: its gate, what it does for a map, and the steps of a parent.
//!
//! Invariants:
//! * A staged or frozen group evaluates no client work and no maintenance, and issues no timestamp.
//! * Only a map stages, opens or thaws a group, and an outdated map does none of these.
//! * A step that is refused has written nothing.
//!
//! A freeze releases blocked clients, which poll again. It waits for running large commands, and
//! new ones then wait for it, until 10 s after its last try. It is refused during a restore. A
//! frozen parent still serves its log, and moves or releases holds, but creates none.
//!
//! | change | condition |
//! |---|---|
//! | a parent thaws | a map shows that its attempt ended without a swap |
//! | a sealed child takes batches again | the same, so that a second command cannot change it before a swap |
//! | a child opens | it is sealed, and a map shows the swap |

mod child;
mod loss;
mod synced;
#[cfg(test)]
mod tests;

use super::{Leader, LeaderClock};
use crate::messages::backup::{Answer, InPlaceRun, LogHold};
use crate::messages::split::{
    CopyLoss, Inheritance, SplitGate, SplitRecord, SplitState, SplitStep, inherited_rows,
};
use crate::proposer::Proposal;
use crate::sync::incomplete::tombstones::LostTombstones;
use bytes::Bytes;
use flotilla_eval::copied;
use flotilla_model::Parts;
use flotilla_model::entry::Entry;
use flotilla_model::view::{Rows, View};
use flotilla_topology::api::{SplitOrder, SplitRole};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::Epoch;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const RETRY: Answer = Answer::Retry { leader: None };
/// No large command begins for this long after others have kept a parent from freezing. The next
/// attempt comes sooner, so overlapping ones cannot starve a split.
const FREEZE_WAIT: Duration = Duration::from_secs(10);

/// The group's role in the node's latest map. The replica sets it, and its leader reads it.
pub(crate) type SharedOrder = Arc<Mutex<Option<SplitOrder>>>;

/// What a leader knows of splits.
#[derive(Default)]
pub(crate) struct Splitting {
    pub(crate) order: SharedOrder,
    /// The row, including pending writes.
    pub(super) record: SplitRecord,
    freeze_refused: Option<Instant>,
    /// The group was frozen when it closed its last entry.
    pub(super) was_frozen: bool,
}

impl Splitting {
    /// Whether the group is staged or frozen.
    #[inline]
    pub(super) fn is_closed(&self) -> bool {
        !matches!(self.record.gate, SplitGate::Open)
    }

    pub(super) fn is_staged(&self) -> bool {
        self.record.gate == SplitGate::Staged
    }

    pub(super) fn is_frozen(&self) -> bool {
        matches!(self.record.gate, SplitGate::Frozen(_))
    }

    /// Whether new large commands must wait.
    pub(super) fn awaits_freeze(&self, now: Instant) -> bool {
        self.record.followed.is_some()
            && self.freeze_refused.is_some_and(|then| now < then + FREEZE_WAIT)
    }

    fn order(&self) -> Option<SplitOrder> {
        *self.order.lock()
    }

    fn answer(&self) -> Answer {
        Answer::Split(self.record.state())
    }
}

fn is_copied(order: SplitOrder) -> bool {
    matches!(order.role, SplitRole::Copying | SplitRole::Pausing(_))
}

/// Whether an entry changes the rows of any key.
pub(super) fn writes_keys(proposal: &Proposal) -> bool {
    Entry::decode(&proposal.bytes).is_ok_and(|entry| entry.header.slots.is_some())
}

/// Whether PD has swapped, by the order of a child.
pub(crate) fn shows_swap(order: SplitOrder) -> bool {
    order.role == SplitRole::Serving || is_copied(order)
}

impl Leader {
    /// Takes the role from a new map, for a leader without a replica. Its next step of a split or
    /// of maintenance acts on it.
    #[doc(hidden)]
    pub fn set_split_order(&self, order: SplitOrder) {
        *self.split.order.lock() = Some(order);
    }

    fn change_split(&mut self, rows: &dyn Rows, change: impl FnOnce(&mut SplitRecord)) {
        let (record, row) = (&mut self.split.record, Bytes::from_static(&SplitRecord::ROW));
        change(record);
        let mut view = View::new(rows, &mut self.run.overlay);
        match *record == SplitRecord::default() {
            true => view.delete(row),
            false => view.put(row, record.encode(), Parts::NONE),
        }
    }

    /// The latest map's order, if the leader can act on it.
    fn order_to_follow(&self) -> Option<SplitOrder> {
        let may_write = self.policy.allows(Feature::Splits) && !self.run.is_stopped();
        self.split.order().filter(|_| may_write)
    }

    /// Closes a group that must not serve. A new leader does so before it issues any timestamp.
    pub(super) fn close_if_ordered(&mut self, rows: &dyn Rows) {
        let Some(order) = self.order_to_follow() else { return };
        match (self.split.record.gate, order.role) {
            (SplitGate::Open, SplitRole::Staged) if self.split.record.lineage.is_none() => {
                self.close_gate(rows, SplitGate::Staged);
            }
            // A forced recovery has lost the freeze.
            (SplitGate::Open, SplitRole::Retired) => {
                self.close_gate(rows, SplitGate::Frozen(order.epoch));
                self.change_split(rows, |record| record.loss = CopyLoss::Rows);
            }
            _ => {}
        }
    }

    /// Evaluates what the latest map asks of the group. A thaw or an opening has its own entry.
    pub(crate) fn follow_split(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<()> {
        let Some(order) = self.order_to_follow() else { return Ok(()) };
        self.close_if_ordered(rows);
        self.spoil_copy_if_lost(rows, clock)?;
        let was_copying = self.split.record.is_copying();
        match self.split.record.gate {
            SplitGate::Frozen(attempt) if order.abandons(attempt) => {
                tracing::info!(group = %self.context.group, "serving again after a split's pause");
                self.close();
                self.change_split(rows, |record| record.gate = SplitGate::Open);
                self.resume_history(rows, clock, self.run.clock_at(0))?;
            }
            SplitGate::Staged if shows_swap(order) => self.follow_swap(rows, clock)?,
            _ => {}
        }
        if !is_copied(order) && self.split.record.followed.is_some_and(|it| order.epoch > it) {
            self.hold(rows, LogHold::SPLIT, None)?;
            self.change_split(rows, |record| record.followed = None);
        }
        if was_copying && !self.split.record.is_copying() {
            self.forget_loss(rows)?;
        }
        Ok(())
    }

    fn close_gate(&mut self, rows: &dyn Rows, gate: SplitGate) {
        assert!(!self.split.is_staged(), "only a swap ends the staging of a child");
        let has_opened = self.split.record.lineage.is_some();
        assert!(gate != SplitGate::Staged || !has_opened, "an opened child is never staged again");
        self.change_split(rows, |record| record.gate = gate);
        self.end_waits();
        self.run.overlay.waited = Default::default();
        self.run.overlay.waited.set_routing(self.policy.options.routing);
        self.maintenance = Default::default();
    }

    /// Evaluates a step. [`Answer::Done`] has the node repeat it for the rest of a batch.
    pub(super) fn split_step(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        step: &SplitStep,
    ) -> io::Result<Answer> {
        if !self.policy.allows(Feature::Splits) {
            let reason = "a split needs format level 5: upgrade every member first";
            return Ok(Answer::Refused(reason.to_owned()));
        }
        // The group has followed at least this map afterwards.
        let order = self.split.order();
        self.follow_split(rows, clock)?;
        let is_spoiled = self.split.record.is_spoiled() && !self.split.record.is_refilling;
        match (step, order) {
            (SplitStep::Inspect | SplitStep::Drain { .. }, _) => Ok(self.split.answer()),
            (_, None) => Ok(RETRY),
            (SplitStep::Freeze { attempt }, Some(SplitOrder { role: SplitRole::Retired, .. })) => {
                self.offer_refill(rows, clock, *attempt)
            }
            // No swap may come before the heartbeat that reports the loss.
            (SplitStep::Freeze { .. } | SplitStep::Seal { .. }, _) if is_spoiled => Ok(RETRY),
            (SplitStep::Follow { since }, Some(order)) => self.hold_for_copy(rows, order, *since),
            (SplitStep::Freeze { attempt }, Some(order)) => {
                self.freeze(rows, clock, order, *attempt)
            }
            (step, Some(order)) => self.child_step(rows, clock, order, step),
        }
    }

    fn hold_for_copy(
        &mut self,
        rows: &dyn Rows,
        order: SplitOrder,
        since: Epoch,
    ) -> io::Result<Answer> {
        if !is_copied(order) {
            return Ok(if order.epoch < since { RETRY } else { Answer::Gone });
        }
        let mut view = View::new(rows, &mut self.run.overlay);
        let mut holds = LogHold::read(&view)?;
        if !holds.iter().any(LogHold::is_of_split) {
            holds.push(LogHold { archive: LogHold::SPLIT, ..LogHold::default() });
            view.put(Bytes::from_static(&LogHold::ROW), LogHold::encode_all(&holds), Parts::NONE);
        }
        self.change_split(rows, |record| record.followed = record.followed.max(Some(since)));
        Ok(self.split.answer())
    }

    fn freeze(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        order: SplitOrder,
        attempt: Epoch,
    ) -> io::Result<Answer> {
        match self.split.record.gate {
            _ if order.abandons(attempt) || self.split.record.followed.is_none() => {
                return Ok(Answer::Gone);
            }
            SplitGate::Frozen(known) if known <= attempt => {}
            SplitGate::Frozen(_) | SplitGate::Staged => return Ok(Answer::Gone),
            SplitGate::Open => {
                let in_place = InPlaceRun::read(&View::new(rows, &mut self.run.overlay))?;
                if self.restore_lock || in_place.progress.loading {
                    let reason = "a restore into it has not finished: split it afterwards";
                    return Ok(Answer::Refused(reason.to_owned()));
                }
                let is_synced = self.run.synced(&self.context, rows)?.is_on();
                if is_synced && !self.are_links_settled(rows, clock)? {
                    return Ok(RETRY);
                }
                // The client of a large command gets its reply only from this group.
                if self.large.has_plans()
                    || self.resends.owes_large_reply(clock.now)
                    || self.is_installing(rows)?
                {
                    self.split.freeze_refused = Some(clock.now);
                    return Ok(RETRY);
                }
                self.split.freeze_refused = None;
                if is_synced {
                    self.review_pins(rows, clock)?;
                    self.announce(rows, clock, oneshot::channel().0)?;
                } else {
                    self.run.next_stamp(clock.wall_ms);
                }
            }
        }
        self.close_gate(rows, SplitGate::Frozen(attempt));
        self.frozen_state(rows, clock)
    }

    fn frozen_state(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<Answer> {
        assert!(self.split.is_frozen(), "only the state of a frozen parent is final");
        let inherited = self.inheritance(rows, clock)?;
        let frozen = self.run.synced(&self.context, rows)?.is_on().then_some(inherited.clock);
        let inheritance = Some(inherited.encode());
        Ok(Answer::Split(SplitState { inheritance, frozen, ..self.split.record.state() }))
    }

    fn inheritance(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<Inheritance> {
        let at = self.next_context(rows, clock, false)?;
        let builds = copied::unfinished_builds(&self.txn(rows, at))?;
        let (parent, clock) = (self.context.group, self.run.clock_at(0));
        let view = View::new(rows, &mut self.run.overlay);
        let (holds, mut rows) = (LogHold::of_followers(&view)?, inherited_rows(&view)?);
        // This row outlasts the mark of an incomplete group, which delays the split.
        rows.extend(view.get(&LostTombstones::ROW)?.map(|value| (LostTombstones::ROW, value)));
        let ancestors = self.split.record.ancestors.clone();
        Ok(Inheritance { parent, clock, holds, builds, rows, ancestors })
    }
}
