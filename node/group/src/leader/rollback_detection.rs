//! The leader's part in `sync::rollback_detection`: it records cold starts and lost rows, and
//! picks the id under which local commands store counter totals.

use super::{Leader, LeaderClock};
use crate::proposer::EntryOutcome;
use crate::sync::home::{self, HomeRow, Moment};
use crate::sync::incomplete::{self, LossNote, Mark};
use crate::sync::rollback_detection::record::{Record, passed};
use crate::sync::rollback_detection::{Gap, current_id};
use flotilla_model::Synced;
use flotilla_model::view::{Rows, View};
use flotilla_topology::features::Feature;
use flotilla_topology::stamp::Hlc;
use std::io;
use tokio::sync::oneshot;

/// What a leader still has to do about its group's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Tracking {
    /// [`Leader::begin_history`] has not been called.
    #[default]
    Off,
    /// The record starts when sync is enabled, or continues when a split opens the group.
    Unsynced,
    /// The provisional id is in use until the peers have passed the last cold start.
    Unconfirmed,
    /// Nothing is left to do.
    Confirmed,
}

impl Leader {
    /// Whether [`Leader::begin_history`] has been called.
    pub(crate) fn tracks_history(&self) -> bool {
        self.rollback_detection != Tracking::Off
    }

    /// Marks the group as incomplete if this replica has lost rows. Call it before a new leader
    /// evaluates anything. `written` is the timestamp of the group's last own write.
    pub fn record_loss(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        written: Hlc,
    ) -> io::Result<()> {
        self.close_if_ordered(rows);
        self.spoil_copy_if_lost(rows, clock)?;
        // Where no peer is concerned, the note stays until the copy ends.
        let has_links = !self.split.is_staged() && self.run.synced(&self.context, rows)?.is_on();
        if self.split.record.is_copying() && !has_links {
            return Ok(());
        }
        let note = LossNote::read(&View::new(rows, &mut self.run.overlay), clock.applied)?;
        let (Some(note), context) = (note, self.context.clone()) else { return Ok(()) };
        tracing::debug!(group = %context.group, "leading with a replica that may have lost rows");
        self.entry(clock, oneshot::channel().0, |proposer, stamp| {
            let moment = Moment::new(proposer, stamp.hlc);
            let view = &mut View::new(rows, &mut proposer.overlay);
            incomplete::take_note(view, &context, moment, &note, written)?;
            home::settle(view, &context, moment, None)
        })?;
        self.close();
        self.load_home(rows)
    }

    /// Brings the history row up to date; the open entry must hold no command. After a cold
    /// start, `cold_after` is the group's clock in applied state.
    pub fn begin_history(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        cold_after: Option<Hlc>,
    ) -> io::Result<()> {
        self.rollback_detection = Tracking::Unsynced;
        self.close_if_ordered(rows);
        if self.split.is_closed() {
            if cold_after.is_some() {
                self.defer_cold_start(rows);
            }
            return Ok(());
        }
        let synced = self.run.synced(&self.context, rows)?;
        if !synced.is_on() {
            return Ok(());
        }
        let incarnation = self.context.origin.incarnation;
        let known = Record::read(&View::new(rows, &mut self.run.overlay))?;
        let current = known.as_ref().is_some_and(|known| known.incarnation >= incarnation);
        if !current || cold_after.is_some() {
            let (answer, _nobody_waits) = oneshot::channel();
            self.entry(clock, answer, |proposer, stamp| {
                let mut view = View::new(rows, &mut proposer.overlay);
                let passed = passed(&view)?.unwrap_or(Hlc(u64::MAX));
                let (now, first) = (stamp.hlc, known.is_none());
                let is_open = HomeRow::read(&view)?.is_some_and(|row| row.is_open(incarnation));
                let mut record = match known {
                    Some(mut known) if current => {
                        known.distrust(now);
                        known
                    }
                    // A home that stays open in a rejoin still needs its peers' confirmation.
                    Some(known) if is_open && known.unconfirmed(passed).is_some() => {
                        let mut record = Record::renewed(Some(known), incarnation, now);
                        record.distrust(now);
                        record
                    }
                    known => Record::renewed(known, incarnation, now),
                };
                if let (true, Synced::Since(since)) = (first, synced) {
                    // Nothing from before that entry is ever shipped.
                    record.add(Gap { after: Hlc::ZERO, before: since.hlc }, passed);
                }
                if let Some(after) = cold_after {
                    record.add(Gap { after, before: now }, passed);
                }
                record.write(&mut view);
                Ok(())
            })?;
            self.close();
        }
        self.choose_counter_id(rows)?;
        let view = View::new(rows, &mut self.run.overlay);
        let asks_voters = self.gate.is_guarded() && self.policy.allows(Feature::OlderCopies);
        if self.rollback_detection == Tracking::Unconfirmed
            && (asks_voters || passed(&view)?.is_some())
        {
            self.gate.hold(clock, current_id(&view)?, asks_voters);
        }
        Ok(())
    }

    /// Writes the history row again. Syncers ship such an entry at once, with the history's id.
    pub(super) fn announce(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        answer: oneshot::Sender<EntryOutcome>,
    ) -> io::Result<()> {
        self.entry(clock, answer, |proposer, _| {
            let mut view = View::new(rows, &mut proposer.overlay);
            if let Some(record) = Record::read(&view)? {
                record.write(&mut view);
            }
            Ok(())
        })
    }

    /// Starts the history or confirms a cold start, once that is possible. The open entry must be
    /// empty.
    pub(super) fn follow_history(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<()> {
        match self.rollback_detection {
            Tracking::Unsynced => self.begin_history(rows, clock, None),
            Tracking::Unconfirmed => self.choose_counter_id(rows),
            Tracking::Off | Tracking::Confirmed => Ok(()),
        }
    }

    fn choose_counter_id(&mut self, rows: &dyn Rows) -> io::Result<()> {
        let view = View::new(rows, &mut self.run.overlay);
        let Some(record) = Record::read(&view)? else { return Ok(()) };
        // A restored copy may be older than the first link, so having no peer confirms nothing.
        // An incomplete group may lack its own totals, and must not begin them again.
        let passed = if Mark::read(&view)?.is_some() { None } else { passed(&view)? };
        let provisional = record.unconfirmed(passed.unwrap_or(Hlc::ZERO));
        self.rollback_detection =
            provisional.map_or(Tracking::Confirmed, |_| Tracking::Unconfirmed);
        self.run.home.incarnation = provisional.unwrap_or(record.id);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
