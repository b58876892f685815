//! A group that has lost rows outside its log is *incomplete* until its peers have refilled it.
//!
//! A repair or a forced recovery stores a [`LossNote`] in the replica before that runs again. Its
//! first entry as the leader replaces the note with the group's [`Mark`]. An anti-entropy check
//! marks a standby directly, and a full sync may pass holes on. An incomplete group:
//!
//! 1. does not open as a home, and tells the voters, so that it wins no takeover;
//! 2. says so in its sync snapshots. A rewind refuses them, and a rejoin does not take a row that
//!    is missing from their holes for a deleted one;
//! 3. answers a peer's log with a request for a full sync. It waits with that until the peer has
//!    the group's own last write, which may survive only in the log that is still being shipped;
//! 4. lets its peers take back the values whose tombstones it has lost (see `tombstones`), and
//!    passes none of those on (see `screen`).
//!
//! The mark ends with a full sync from the open home, or from every live peer that is not cut off.
//! It also ends when the last peer is removed, or an operator accepts the loss. A fence does not
//! end it.
//!
//! An incomplete copy has lost tombstones that its peers may collect. A peer that writes to the
//! lost slots while it lags sends them again once it has caught up, and the copy drops the values
//! there that the peer once had. Meanwhile a whole copy takes no row from those slots that it has
//! had before.

mod record;
pub(crate) mod screen;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod tombstones;

pub use record::{LossNote, Mark};
#[doc(hidden)]
pub use tombstones::has_doubtful_rows;

use crate::context::GroupContext;
use crate::messages::sync::{RemoteBatch, Vector};
use crate::sync::full::import;
use crate::sync::full::import_request::SyncSnapshotMeta;
use crate::sync::home::{self, HomeRow, Moment};
use crate::sync::live_set::LiveSet;
use crate::sync::lost_histories::shared_holes::{must_pin, pin_refill};
use crate::sync::{cursor, incarnation};
use flotilla_base::flaws;
use flotilla_model::keys;
use flotilla_model::view::View;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeSet;
use std::io;

/// The slots of both lists, as sorted ranges that do not touch.
pub fn union(some: &[SlotRange], others: &[SlotRange]) -> Vec<SlotRange> {
    let mut all = [some, others].concat();
    all.sort_by_key(|range| range.first);
    all.dedup_by(|next, kept| {
        let touches = next.first.0 <= kept.last.0 + 1;
        if touches {
            kept.last = kept.last.max(next.last);
        }
        touches
    });
    all
}

/// The slots that are in both lists.
pub(crate) fn intersection(some: &[SlotRange], others: &[SlotRange]) -> Vec<SlotRange> {
    some.iter().flat_map(|one| others.iter().filter_map(|it| it.common(one))).collect()
}

/// What a replica lacks, by its group's mark and by a note that no entry has replaced yet.
pub fn of_replica(view: &View<'_>, clock: Hlc) -> io::Result<Option<Mark>> {
    // In this order, because the entry that replaces the note may be applied between the reads.
    let (note, mark) = (LossNote::read(view, clock)?, Mark::read(view)?);
    let Some(note) = note else { return Ok(mark) };
    let mut mark = mark.unwrap_or_default();
    mark.shared.note_loss();
    mark.shared.is_trusted = !mark.is_pinned();
    Ok(Some(Mark { holes: union(&mark.holes, &note.holes), ..mark }))
}

/// Replaces a replica's note with the mark, unless no peer could refill the group or be misled.
pub(crate) fn take_note(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    note: &LossNote,
    written: Hlc,
) -> io::Result<()> {
    view.delete(LossNote::ROW);
    let row = HomeRow::read(view)?;
    let matters = if note.is_shared || row.is_some() {
        // All that such a home has lost was written after it had fenced its last peer.
        let was_alone = row.is_some_and(|row| row.open_in.is_some())
            && LiveSet::read(view)?.is_some_and(|set| set.live.is_empty());
        !was_alone || !note.holes.is_empty()
    } else {
        // A group that has lost only the end of its log is an older copy, which the links find.
        let is_new = LiveSet::read(view)?.is_none();
        is_new || (!note.holes.is_empty() && !cursor::read_view(view)?.is_empty())
    };
    if matters {
        tombstones::note_loss(view, context, moment, &note.holes, context.stamp(written))?;
        let mut earlier = Mark { written, ..Mark::read(view)?.unwrap_or_default() };
        earlier.shared.note_loss();
        mark(view, earlier, &note.holes, must_pin(view, moment, None)?)?;
    }
    Ok(())
}

/// Marks a standby whose rows differ from those of its home. Its refill drops no row, because the
/// home may be the one that has lost it.
pub(crate) fn differs(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
) -> io::Result<()> {
    let home = HomeRow::read(view)?.map(|row| row.statement.home.cluster);
    let is_standby = home.is_some_and(|home| home != context.origin.cluster);
    if is_standby && Mark::read(view)?.is_none() && !flaws::leaves_incomplete_unmarked() {
        mark(view, Mark::default(), &[context.slots], must_pin(view, moment, None)?)?;
    }
    Ok(())
}

/// Adds holes to a mark, and starts its refill again.
fn mark(view: &mut View<'_>, mut earlier: Mark, holes: &[SlotRange], pins: bool) -> io::Result<()> {
    earlier.shared.is_trusted = !(pins || earlier.is_pinned());
    let (holes, emptied) = (union(&earlier.holes, holes), !home::has_rows(view, keys::HEAD)?);
    Mark { holes, emptied, owed: Default::default(), ..earlier }.write(view);
    // A full sync in progress may have passed the rows that are lost now.
    import::abort(view, |_| true)
}

/// Ends the mark, and leaves the rows as they are.
pub(crate) fn clear(view: &mut View<'_>) {
    view.delete(Mark::ROW);
}

impl Mark {
    /// Whether a peer with this version vector has all that the group wrote before the loss.
    fn is_covered_by(&self, vector: &Vector, own: ClusterId) -> bool {
        let heard = vector.iter().find(|(cluster, _)| *cluster == own);
        heard.map_or(Hlc::ZERO, |(_, stamp)| stamp.hlc) >= self.written
    }

    pub(crate) fn is_refilled_by(&self, peer: ClusterId) -> bool {
        self.owed.get(&peer).is_some_and(Vec::is_empty)
    }
}

/// Whether the group asks the sender of this batch for a full sync (rules 3 and 4).
pub(crate) fn needs_full_sync(
    view: &View<'_>,
    context: &GroupContext,
    batch: &RemoteBatch,
) -> io::Result<bool> {
    if tombstones::needs_full_sync(view, context, batch)? {
        return Ok(true);
    }
    let Some(mark) = Mark::read(view)? else { return Ok(false) };
    let owed = mark.owed.get(&batch.origin.cluster);
    Ok(owed.is_none_or(|owed| owed.iter().any(|slots| slots.intersects(&batch.source_slots)))
        && mark.is_covered_by(&batch.vector, context.origin.cluster))
}

/// Counts a finished full sync. Call it before the cursor or the rejoin records that, and
/// [`settle`] afterwards.
pub(crate) fn record_full_sync(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    cut: &SyncSnapshotMeta,
) -> io::Result<()> {
    tombstones::close_full_sync(view, context, cut)?;
    inherit(view, context, moment, cut)?;
    let Some(mut mark) = Mark::read(view)? else { return Ok(()) };
    let peer = cut.origin.cluster;
    // After a rejoin the old log is never shipped, so the peer gets nothing more from it.
    if !mark.is_covered_by(&cut.vector, context.origin.cluster)
        && !incarnation::needs_full_sync(view, peer)?
    {
        return Ok(());
    }
    let is_open_home = cut.holes.is_none()
        && cut.home.as_ref().is_some_and(|row| row.is_open(cut.origin.incarnation));
    // An open home has whatever any peer could send.
    let others = LiveSet::read(view)?.filter(|_| is_open_home).unwrap_or_default().live;
    for cluster in others.into_iter().chain([peer]) {
        let owed = mark.owed.entry(cluster).or_insert_with(|| vec![context.slots]);
        *owed = owed.iter().flat_map(|slots| slots.without(&cut.slots)).collect();
    }
    mark.write(view);
    Ok(())
}

/// Marks a lagging group whose cursor is about to pass writes that the snapshot has lost, if a third
/// cluster may still have them. An open home has every write already.
fn inherit(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    cut: &SyncSnapshotMeta,
) -> io::Result<()> {
    let holes = cut.holes.iter().flatten().filter_map(|hole| hole.common(&context.slots));
    let (mut holes, earlier) = (Vec::from_iter(holes), Mark::read(view)?.unwrap_or_default());
    earlier.holes.iter().for_each(|known| _ = cursor::take_slots(&mut holes, *known));
    if holes.is_empty() {
        return Ok(());
    }
    let heard = cursor::read_view(view)?.get(&(cut.origin, cut.group)).map(|it| it.closed);
    let has_third = LiveSet::read(view)?.is_some_and(|set| set.live.len() > 1);
    let is_open = HomeRow::read(view)?.is_some_and(|row| row.is_open(context.origin.incarnation));
    if heard.unwrap_or_default() < cut.closed && has_third && !is_open {
        tombstones::note_loss(view, context, moment, &holes, cut.closed)?;
        mark(view, earlier, &holes, must_pin(view, moment, Some(cut))?)?;
        tombstones::close_full_sync(view, context, cut)?;
    }
    Ok(())
}

/// Starts the refill again if a peer is fenced, removed or cut off before it has sent its part. The
/// next full syncs record which of its writes the other peers lack (see `lost_histories`).
pub(crate) fn stop_waiting_for(
    view: &mut View<'_>,
    moment: Moment,
    peers: &BTreeSet<ClusterId>,
) -> io::Result<()> {
    let Some(mark) = Mark::read(view)? else { return Ok(()) };
    let live = LiveSet::read(view)?.unwrap_or_default().live;
    if live.intersection(peers).any(|peer| !mark.is_refilled_by(*peer))
        && !mark.holes.is_empty()
        && moment.level.has(Feature::RefillTombstones)
    {
        Mark { owed: Default::default(), ..mark }.write(view);
        // The source of an open one no longer seems to lag, and would end its own doubt.
        import::abort(view, |_| true)?;
    }
    Ok(())
}

/// Ends the mark once the peers have refilled the group, or none is left. Returns whether the group
/// is still incomplete.
pub(crate) fn settle(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
) -> io::Result<bool> {
    pin_refill(view, moment)?;
    let Some(mark) = Mark::read(view)? else { return Ok(false) };
    let Some(set) = LiveSet::read(view)? else { return Ok(true) };
    // Only a namespace with a home must exist in every cluster.
    let (home, cursors) = (HomeRow::read(view)?, cursor::read_view(view)?);
    let shares = |peer: &&ClusterId| {
        home.is_some() || cursors.is_empty() || cursors.keys().any(|(it, _)| it.cluster == **peer)
    };
    // Such a peer has nothing to give: it waits for a whole copy, to which it is rewound.
    let is_cut_off = |peer: &&ClusterId| home.iter().any(|row| row.cut_off.contains_key(peer));
    let mut sources = set.live.iter().filter(|it| shares(it) && !is_cut_off(it)).peekable();
    let is_whole = match sources.peek() {
        Some(_) => sources.all(|peer| mark.is_refilled_by(*peer)),
        None => !set.live.iter().chain(&set.fenced).any(|peer| shares(&peer)),
    };
    if is_whole {
        mark.shared.list(view, context, moment)?;
        clear(view);
    }
    Ok(!is_whole)
}
