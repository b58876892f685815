//! Keeps the deleted values that an incomplete peer may hold out of a whole group.
//!
//! Such a peer has lost tombstones, and may have been refilled with values that they hid (see
//! `tombstones`). A whole group therefore skips the rows in a snapshot's holes and doubtful slots
//! whose writes it has all had before: it either stores them or has deleted them.

use super::Mark;
use super::tombstones::LostTombstones;
use crate::context::GroupContext;
use crate::sync::full::import_request::{IntervalList, SyncSnapshotMeta};
use crate::sync::lost_histories::LostHistories;
use crate::sync::receipts::history_at;
use crate::sync::rollback_detection::Gap;
use crate::sync::rollback_detection::record::Record;
use crate::sync::{cursor, incarnation};
use flotilla_base::flaws::{self, LaterFlaw};
use flotilla_model::view::View;
use flotilla_model::{Effect, VersionVector};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Stamp;
use std::io;

/// Adds a group's doubtful slots to its snapshot. They may outlast its holes.
pub(crate) fn add_doubtful_slots(view: &View<'_>, cut: &mut SyncSnapshotMeta) -> io::Result<()> {
    let doubtful = LostTombstones::read(view)?.unwrap_or_default().doubtful;
    for slots in doubtful.values().fold(Vec::new(), |all, more| super::union(&all, more)) {
        cut.add_slots(IntervalList::DoubtfulSlots, slots);
    }
    Ok(())
}

/// What a whole group has had, in the holes of one snapshot.
pub(crate) struct Screen {
    holes: Vec<SlotRange>,
    own: ClusterId,
    heard: VersionVector,
    cold_starts: Vec<Gap>,
    lost: LostHistories,
}

impl Screen {
    /// `None` if the snapshot has no such slots, or the group may itself lack rows: it is
    /// incomplete, rejoining or new.
    pub fn of(
        view: &View<'_>,
        context: &GroupContext,
        cut: &SyncSnapshotMeta,
    ) -> io::Result<Option<Screen>> {
        let doubtful = cut.slots_of(IntervalList::DoubtfulSlots);
        let holes = [doubtful, cut.holes.clone().unwrap_or_default()].concat();
        if holes.is_empty() {
            return Ok(None);
        }
        let cursors = cursor::read_view(view)?;
        let mut heard = VersionVector::from_iter(cursor::version_vector(&cursors, context.slots));
        if Mark::read(view)?.is_some()
            || !incarnation::has_rejoined(view)?
            || !heard.contains_key(&cut.origin.cluster)
            || flaws::has_later(LaterFlaw::RefillOnlyJoins)
        {
            return Ok(None);
        }
        // After a restore of a third cluster, the watermark may pass writes that only the peer has.
        for (source @ (origin, _), cursor) in &cursors {
            if origin.cluster != cut.origin.cluster
                && cursor.slots.intersects(&cut.slots)
                && !cursor::has_later_incarnation(view, *origin)?
                && !cut.histories.contains(&(*source, history_at(cursor, *origin)))
            {
                heard.remove(&origin.cluster);
            }
        }
        let cold_starts = Record::read(view)?.map_or(Vec::new(), |record| record.gaps);
        let (own, lost) = (context.origin.cluster, LostHistories::read(view)?);
        Ok(Some(Screen { holes, own, heard, cold_starts, lost }))
    }

    /// Whether the group merges this row of the snapshot.
    pub fn passes(&self, effect: &Effect) -> bool {
        let slot = effect.slot();
        !self.holes.iter().any(|hole| hole.contains(slot))
            || writes_of(effect).any(|stamp| !self.had(slot, stamp))
    }

    fn had(&self, slot: Slot, stamp: Stamp) -> bool {
        let is_passed = match stamp.cluster == self.own {
            true => !self.cold_starts.iter().any(|gap| gap.contains(stamp.hlc)),
            false => self.heard.get(&stamp.cluster).is_some_and(|heard| stamp <= *heard),
        };
        is_passed && !self.lost.contains(slot, stamp)
    }
}

/// The writes of a row, and those that it has absorbed: older layers, and overwritten totals.
fn writes_of(effect: &Effect) -> impl Iterator<Item = Stamp> {
    let layers = effect.element().spans().into_iter().map(|(_, last)| last);
    let resets = effect.element().resets.iter().flat_map(|reset| [reset.stamp, reset.by]);
    effect.write_stamps().chain(layers).chain(resets).filter(|stamp| !stamp.is_zero())
}
