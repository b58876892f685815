//! A rewind undoes the writes of a group that was cut off, without deleting its copy first.
//!
//! It is a rejoin in which the full syncs of one peer, the *source*, replace the row ranges that
//! differ instead of being joined with them. Nothing else is merged until the source has finished,
//! so the group then equals an empty one that the source has filled. If the source is fenced
//! or loses rows, another peer takes its place. If all peers are fenced, the group goes on with what
//! it has.

use super::{HomeRow, LocalRow, Moment, Statement, has_rows};
use crate::context::GroupContext;
use crate::messages::split::SplitRecord;
use crate::sync::cursor::{self, Cursor, Cursors, SourceGroup};
use crate::sync::full::import;
use crate::sync::full::import_request::{SourceWatermark, SyncSnapshotMeta};
use crate::sync::incarnation::{self, IncarnationState};
use crate::sync::live_set::{self, LiveSet};
use crate::sync::receipts;
use crate::sync::rollback_detection::record::Record;
use crate::sync::rollback_detection::{GAPS_MAX, Gap};
use flotilla_base::flaws::{self, Flaw};
use flotilla_model::view::View;
use flotilla_model::{Parts, keys};
use flotilla_topology::api::Discard;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{Incarnation, LogId};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::io;

/// The last row kind that is reserved for indexes over keys.
const LAST_INDEX_KIND: u8 = 0x3F;

/// Starts the rewind that PD has ordered, in the entry with this timestamp. Replicas recognise that
/// entry by its rows, and first keep what they have: see `replica::checkpoints`.
pub(crate) fn begin(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    order: Discard,
) -> io::Result<()> {
    let Some(known) = HomeRow::read(view)? else { return Ok(()) };
    let mut row = HomeRow::new(known.statement, context.origin.incarnation);
    (row.discarded_ms, row.discarded_by) = (order.cut_off_ms, known.discarded_by);
    if !moment.level.has(Feature::Rewinds) || flaws::has(Flaw::FailbackDeletesFirst) {
        delete_data(view, context)?;
        row.discarded_by = context.stamp(moment.now);
    }
    if moment.level.has(Feature::Rewinds) {
        let LocalRow { mut undone, guard, remembers_from, .. } = LocalRow::read(view)?;
        if undone.len() == GAPS_MAX {
            let oldest = undone.remove(0);
            undone[0].after = undone[0].after.min(oldest.after);
        }
        undone.push(Gap { after: moment.now, before: moment.now });
        let kept = LocalRow { undone, guard, remembers_from, ..LocalRow::default() };
        LocalRow { trusted_at: moment.now, rewinding: true, ..kept }.write(view);
    }
    delete_kinds(view, [keys::MERGE, keys::LEVELLED, keys::LEVELS])?;
    void_statements(view)?;
    // The group then starts the incarnation afresh, and needs a full sync from every live cluster.
    let before = Incarnation(context.origin.incarnation.0.saturating_sub(1));
    let rejoining = IncarnationState { life: before, ..IncarnationState::default() };
    view.put(keys::single(keys::LIFE), rejoining.encode(), Parts::NONE);
    row.write(view);
    Ok(())
}

/// The peers' statements vouch for writes that the rewind may undo, so they must not count towards
/// opening. Their rows stay with an epoch that no assignment has, because rule 7 needs them.
fn void_statements(view: &mut View<'_>) -> io::Result<()> {
    for source in cursor::read_view(view)?.into_keys() {
        if let Some(mut statement) = Statement::read(view, source)? {
            statement.home.epoch = 0;
            statement.write(view, source);
        }
    }
    Ok(())
}

/// Deletes all keys, as release 0.2.0 does. A leader of that release may take over at level 2.
fn delete_data(view: &mut View<'_>, context: &GroupContext) -> io::Result<()> {
    // A range of slots, even an empty one, makes the entry count as a write of this cluster. Sync
    // snapshots then have a watermark at or above `discarded_by`, which tells them from older ones.
    view.delete_range(keys::of_slots(keys::HEAD, context.slots));
    delete_kinds(view, (keys::EXPIRY..=LAST_INDEX_KIND).chain([keys::ELEMENT, keys::RECEIPTS]))?;
    for ((origin, group), Cursor { slots, .. }) in cursor::read_view(view)? {
        view.put(keys::cursor(origin, group), reset(slots, Stamp::ZERO).encode(), Parts::NONE);
    }
    Ok(())
}

fn delete_kinds(view: &mut View<'_>, kinds: impl IntoIterator<Item = u8>) -> io::Result<()> {
    for kind in kinds {
        if has_rows(view, kind)? {
            view.delete_range(keys::of_kind(kind));
        }
    }
    Ok(())
}

/// A cursor that needs a full sync. Its row stays, to record that earlier groups are out of date.
fn reset(slots: SlotRange, closed: Stamp) -> Cursor {
    Cursor { position: LogId::default(), closed, slots, vector: Vec::new() }
}

/// Why a rewinding group must not be replaced with this snapshot, if it must not.
pub(super) fn refusal(
    local: &LocalRow,
    context: &GroupContext,
    cursors: &Cursors,
    cut: &SyncSnapshotMeta,
) -> Option<String> {
    if let Some(source) = local.source.filter(|source| *source != cut.origin.cluster) {
        return Some(flotilla_topology::refusal::rewinding_to(source));
    }
    if cut.holes.is_some() {
        return Some(flotilla_topology::refusal::incomplete_source());
    }
    // The syncer has checked the history of a group that we know, but not that of its replacement.
    let mut known = cursors.iter().filter(|((origin, _), _)| origin.cluster == cut.origin.cluster);
    let is_replacement = !cursors.contains_key(&(cut.origin, cut.group))
        && known.any(|(_, cursor)| cursor.slots.intersects(&cut.slots));
    // A new incarnation has had a full sync from each of its peers.
    let is_refilled = !cut.heard.is_empty() && cursors.keys().all(|(it, _)| *it != cut.origin);
    let went_on = cut.home.as_ref().is_some_and(|row| {
        row.is_open(cut.origin.incarnation) || row.cut_off.contains_key(&context.origin.cluster)
    });
    let mut unheard = Vec::from_iter(cut.slots.common(&context.slots));
    for heard in cut.watermarks_of(context.origin.cluster) {
        unheard = unheard.iter().flat_map(|slots| slots.without(&heard.slots)).collect();
    }
    (is_replacement && !is_refilled && !went_on && !unheard.is_empty())
        .then(flotilla_topology::refusal::incomplete_source)
}

/// Makes the snapshot's cluster the source, and gives up the claim to writes that it lacks.
pub(super) fn accept(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    cut: &SyncSnapshotMeta,
) -> io::Result<()> {
    let watermark = |is_wanted: &dyn Fn(&&SourceWatermark) -> bool| {
        cut.heard.iter().filter(is_wanted).map(|heard| heard.closed).max().unwrap_or(Stamp::ZERO)
    };
    let is_other = |(origin, _): SourceGroup| origin.cluster != cut.origin.cluster;
    for (source @ (origin, group), cursor) in cursor::read_view(view)? {
        let kept = watermark(&|heard| (heard.origin, heard.group) == source);
        if origin != cut.origin && cursor.slots.intersects(&cut.slots) && kept < cursor.closed {
            view.put(keys::cursor(origin, group), reset(cursor.slots, kept).encode(), Parts::NONE);
            receipts::forget(view, source)?;
            if is_other(source) && !live_set::has_ended(view, origin)? {
                // An earlier source may have finished here, and its log has undone writes too.
                // A child that keeps its cursor would never send its slots again.
                let mut own = vec![cursor.slots];
                for child in cursor::successors(view, source, cursor.slots)?.values() {
                    cursor::take_slots(&mut own, child.slots);
                }
                for slots in own {
                    incarnation::owe_again(view, context, origin.cluster, slots)?;
                }
            }
        }
    }
    import::abort(view, is_other)?;
    let mut local = LocalRow { source: Some(cut.origin.cluster), ..LocalRow::read(view)? };
    let mut own = SplitRecord::read(view)?.ancestors;
    own.push(context.group);
    let kept =
        watermark(&|it| it.origin.cluster == context.origin.cluster && own.contains(&it.group));
    if let Some(undone) = local.undone.last_mut() {
        undone.after = undone.after.min(kept.hlc);
    }
    if moment.level.has(Feature::LostHistories) {
        let gaps = Record::read(view)?.map_or(Vec::new(), |record| record.gaps);
        let heard = cut.watermarks_of(context.origin.cluster);
        let lost = heard.filter(|it| gaps.iter().any(|gap| gap.contains(it.closed.hlc)));
        let incarnations = lost.map(|it| it.origin.incarnation);
        local.remembers_from = incarnations.fold(local.remembers_from, Incarnation::max);
    }
    local.write(view);
    Ok(())
}

/// Whether a rewound group must trust this snapshot more than its cursor for the same source. That
/// is so if the source had a cold start after all that the cursor covers: the snapshot is then the
/// newer of the two, although a restore may have left the source with a shorter log.
pub(crate) fn outdates(
    view: &View<'_>,
    cut: &SyncSnapshotMeta,
    cursor: &Cursor,
) -> io::Result<bool> {
    let history = cut.vector.iter().find(|(cluster, _)| *cluster == cut.origin.cluster);
    Ok(history.is_some_and(|(_, id)| id.hlc > cursor.closed.hlc)
        && !LocalRow::read(view)?.undone.is_empty()
        && incarnation::needs_full_sync(view, cut.origin.cluster)?)
}

/// Resets a cursor that the snapshot [`outdates`]. Tokens of the earlier history are then refused.
pub(crate) fn reset_cursor(
    view: &mut View<'_>,
    cut: &SyncSnapshotMeta,
    cursor: &Cursor,
) -> io::Result<()> {
    let cursor = reset(cursor.slots, cursor.closed.min(cut.closed));
    view.put(keys::cursor(cut.origin, cut.group), cursor.encode(), Parts::NONE);
    receipts::forget(view, (cut.origin, cut.group))
}

/// The cursors that supersede the snapshot's group, if the rewind must drop them all: a failover
/// went to a copy that was restored from before those groups existed.
pub(crate) fn lost_successors(
    view: &View<'_>,
    context: &GroupContext,
    cut: &SyncSnapshotMeta,
) -> io::Result<Cursors> {
    let overrules = cut.home.iter().any(|row| row.cut_off.contains_key(&context.origin.cluster));
    if !overrules || !LocalRow::read(view)?.rewinding || live_set::has_ended(view, cut.origin)? {
        return Ok(Cursors::new());
    }
    let successors = cursor::successors(view, (cut.origin, cut.group), cut.slots)?;
    for cursor in successors.values() {
        if cursor.closed.is_zero() || !outdates(view, cut, cursor)? {
            return Ok(Cursors::new());
        }
    }
    Ok(successors)
}

/// Deletes what the group knows of [`lost_successors`], whose ids may be used again.
pub(crate) fn drop_sources(view: &mut View<'_>, lost: &Cursors) -> io::Result<()> {
    for &(origin, group) in lost.keys() {
        view.delete(keys::cursor(origin, group));
        view.delete(keys::home_statement(origin, group));
        receipts::forget(view, (origin, group))?;
    }
    Ok(())
}

/// Ends the rewind once its source has finished, or no peer is left to finish it.
pub(super) fn follow(
    view: &View<'_>,
    context: &GroupContext,
    local: &mut LocalRow,
) -> io::Result<()> {
    if !local.rewinding || !incarnation::is_current(view, context)? {
        return Ok(());
    }
    let live = LiveSet::read(view)?.unwrap_or_default().live;
    local.source = local.source.filter(|source| live.contains(source));
    local.rewinding = match local.source {
        Some(source) => incarnation::needs_full_sync(view, source)?,
        None => !incarnation::has_rejoined(view)?,
    };
    Ok(())
}

/// Whether a write of an earlier incarnation of this group is known to have survived all rewinds.
pub(crate) fn has_kept(view: &View<'_>, of: Incarnation, written: Hlc) -> io::Result<bool> {
    let (Some(row), local) = (HomeRow::read(view)?, LocalRow::read(view)?) else {
        return Ok(false);
    };
    Ok(written >= row.discarded_by.hlc
        && of >= local.remembers_from
        && !local.rewinding
        && !local.undone.iter().any(|undone| undone.contains(written)))
}
