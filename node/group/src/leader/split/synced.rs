//! What a split adds in a synced namespace, where a child's log continues its parent's.
//!
//! Invariants:
//! * The freeze carries the parent's last timestamp, so a peer at that watermark lacks nothing.
//! * A cold start of a closed group is recorded by the entry that issues its next timestamp.
//! * A child continues its parent's history, and so keeps its tokens and its counter id.

use crate::leader::{Leader, LeaderClock};
use crate::messages::backup::Position;
use crate::messages::split::Inheritance;
use crate::messages::sync::AckedPosition;
use crate::sync::full::import;
use crate::sync::home::{self, HomeRow, LocalRow};
use crate::sync::incarnation::{self, IncarnationState};
use crate::sync::live_set::LiveSet;
use crate::sync::succession::Succession;
use crate::sync::{cursor, incomplete};
use flotilla_model::view::{Rows, View};
use flotilla_model::{Parts, keys};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::Origin;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;
use std::io;

impl Leader {
    /// Whether children could take over the state of this synced group's links as it is.
    pub(super) fn are_links_settled(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
    ) -> io::Result<bool> {
        let view = View::new(rows, &mut self.run.overlay);
        let Some(set) = LiveSet::read(&view)? else { return Ok(false) };
        let (local, own) = (LocalRow::read(&view)?, self.context.origin.cluster);
        let home = HomeRow::read(&view)?.map(|row| row.statement.home.cluster);
        // Children without an inherited position are not vetted, and the home would refuse them.
        let awaits_position = home.is_some()
            && !set.live.is_empty()
            && home::has_rows(&view, keys::CURSOR)?
            && !home::has_rows(&view, keys::LINK_FLOOR)?;
        let is_alone = set.live.is_empty() && !local.guard.automatic;
        let is_whole = incarnation::is_current(&view, &self.context)?
            && incarnation::has_rejoined(&view)?
            && !local.rewinding
            && !local.is_cut_off()
            && incomplete::of_replica(&view, clock.applied)?.is_none();
        Ok(is_whole
            && (is_alone || home != Some(own))
            && !awaits_position
            && set.fenced.is_empty()
            && self.policy.allows(Feature::LinkedSplits)
            && !import::any_open(&view)?)
    }

    /// Adapts the unpacked link state to this child, whose links begin at `start`.
    pub(super) fn take_over_links(
        &mut self,
        rows: &dyn Rows,
        inherited: &Inheritance,
        start: Position,
    ) -> io::Result<Succession> {
        let (context, frozen) = (&self.context, inherited.clock);
        let mut view = View::new(rows, &mut self.run.overlay);
        drop_other_sources(&mut view, context.slots)?;
        incomplete::tombstones::keep_slots(&mut view, context.slots)?;
        let vector = cursor::version_vector(&cursor::read_view(&view)?, context.slots);
        let live = LiveSet::read(&view)?.unwrap_or_default().live;
        for (row, value) in inherited.rows.iter().filter(|it| it.0.starts_with(&[keys::LINK_FLOOR]))
        {
            let acked = AckedPosition {
                group: context.group,
                position: start.log_id,
                fence: start.guard,
                closed: context.stamp(frozen),
                vector: vector.clone(),
                ..AckedPosition::decode(value).map_err(io::Error::other)?
            };
            match live.contains(&acked.peer) {
                true => view.put(row.clone(), acked.encode(), Parts::NONE),
                false => view.delete(row.clone()),
            }
        }
        // A peer that has acknowledged the parent's log has accepted this copy.
        if home::has_rows(&view, keys::LINK_FLOOR)? {
            home::vet_child(&mut view)?;
        }
        // The cluster may have begun another incarnation since the freeze.
        let incarnation = IncarnationState::read(&view)?.unwrap_or_default().life;
        let origin = Origin { incarnation, ..context.origin };
        Ok(Succession { origin, parent: inherited.parent, frozen, start: start.log_id })
    }

    /// Keeps the cold start of a closed group for whichever leader opens it.
    pub(in crate::leader) fn defer_cold_start(&mut self, rows: &dyn Rows) {
        if !self.split.record.had_cold_start {
            self.change_split(rows, |record| record.had_cold_start = true);
        }
    }

    /// Continues the history after `frozen`, and closes the entry that opens the gate.
    pub(super) fn resume_history(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        frozen: Hlc,
    ) -> io::Result<()> {
        let cold_after = self.split.record.had_cold_start.then_some(frozen);
        self.change_split(rows, |record| record.had_cold_start = false);
        self.begin_history(rows, clock, cold_after)?;
        self.close();
        Ok(())
    }
}

/// Deletes the rows about source groups that share none of these slots. They would never advance.
fn drop_other_sources(view: &mut View<'_>, slots: SlotRange) -> io::Result<()> {
    for ((origin, group), cursor) in cursor::read_view(view)? {
        if !cursor.slots.intersects(&slots) {
            view.delete(keys::cursor(origin, group));
            view.delete(keys::home_statement(origin, group));
            view.delete(keys::levelled(origin, group));
        }
    }
    Ok(())
}
