//! The import side of full sync: merges the full state of a group of another cluster in the
//! proposer, one bounded step at a time. See `import_request` for the invariants.

use crate::context::{GroupContext, eval_context};
use crate::messages::sync::Answer;
use crate::proposer::{Proposer, number};
use crate::sync::cursor::{self, Cursor, SourceGroup};
use crate::sync::full::import_request::{
    ImportResult, OpenFullSync, StateRequest, StateStep, SyncSnapshotMeta,
};
use crate::sync::full::merge_id::is_former;
use crate::sync::home::{LocalRow, Moment, rewind};
use crate::sync::incomplete::screen::Screen;
use crate::sync::incomplete::tombstones::{self, Retraction};
use crate::sync::live_set::{self, LiveSet};
use crate::sync::lost_histories::{self, LostHistories, Merged};
use crate::sync::{batch, home, incarnation, incomplete, receipts, reconcile};
use bytes::Bytes;
use flotilla_base::flaws::{self, Flaw};
use flotilla_eval::{EvalContext, RejoinCursor, STEP_BYTES_MAX, SurvivorRange, Txn};
use flotilla_model::full_state::{RangeRows, Resume};
use flotilla_model::keys::{self, RowKey};
use flotilla_model::view::{Rows, View};
use flotilla_model::{Effect, Parts, VersionVector};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, LogId, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::io;

/// Maximum number of its own rows that a rejoining target scans in one step. The step ends earlier
/// if the rows are large.
const REJOIN_ROWS_MAX: usize = 4096;

/// The result of evaluating one step.
pub(crate) enum StepResult {
    /// Nothing was merged, and this is the answer.
    Answer(Answer<ImportResult>),
    /// The step was evaluated into the open entry.
    Entry {
        /// The source cluster.
        origin: Origin,
        /// The highest timestamp in the step.
        last: Stamp,
        /// The answer to send once the entry has taken effect.
        verdict: ImportResult,
    },
}

fn answered(verdict: ImportResult) -> io::Result<StepResult> {
    Ok(StepResult::Answer(Answer::Done(verdict)))
}

fn refused(reason: String) -> io::Result<StepResult> {
    Ok(StepResult::Answer(Answer::Refused { reason }))
}

/// Evaluates a step into the open entry, which must be empty.
pub(crate) fn evaluate(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    wall_ms: u64,
    request: &StateRequest,
) -> io::Result<StepResult> {
    assert!(
        proposer.is_stopped() || proposer.overlay.entry_is_empty(),
        "remote writes never share an entry with local ones"
    );
    match &request.step {
        StateStep::Open(cut) => open(context, proposer, rows, (wall_ms, request.id), cut),
        StateStep::Chunk { origin, group, effects } => {
            let view = View::new(rows, &mut proposer.overlay);
            let open = read_open(&view, *origin, *group)?.filter(|open| open.id == request.id);
            if open.is_none() && !flaws::has(Flaw::LateChunk) {
                return answered(ImportResult::NotOpen);
            }
            let source = (*origin, open.as_ref().map(|open| &open.cut));
            match batch::decode_effects(context, proposer, effects.iter()) {
                Ok(effects) => chunk(context, proposer, rows, wall_ms, source, &effects),
                Err(reason) => refused(reason),
            }
        }
        StateStep::Cover { origin, group, rows: stretches } => {
            let open = read_open(&View::new(rows, &mut proposer.overlay), *origin, *group)?;
            match open.filter(|open| open.id == request.id) {
                Some(open) => merge_ranges(context, proposer, rows, wall_ms, &open.cut, stretches),
                None => answered(ImportResult::NotOpen),
            }
        }
        StateStep::Close { origin, group } => {
            proposer.current_sources.clear();
            let row = keys::merge(*origin, *group);
            let moment = Moment::new(proposer, proposer.clock_at(wall_ms));
            let mut view = View::new(rows, &mut proposer.overlay);
            let Some(open) = read_open(&view, *origin, *group)?.filter(|o| o.id == request.id)
            else {
                return answered(ImportResult::NotOpen);
            };
            end_full_sync(&mut view, row)?;
            lost_histories::shared_holes::note_refill(&mut view, context, moment, &open.cut)?;
            let earlier = cursor::read_view(&view)?;
            let mark = incomplete::Mark::read(&view)?.unwrap_or_default();
            let local = home::LocalRow::read(&view)?;
            reconcile::merged(&mut view, context.slots, &open.cut)?;
            if proposer.policy.allows(Feature::DeferredWatermarks) {
                reconcile::defer_watermarks(&mut view, &open)?;
            }
            incomplete::record_full_sync(&mut view, context, moment, &open.cut)?;
            incarnation::record_full_sync(&mut view, &open.cut)?;
            let key = keys::cursor(*origin, *group);
            let cursor = cursor::read_one(&view, (*origin, *group))?;
            let cut = &open.cut;
            if cursor.is_none() {
                abort_superseded(&mut view, (*origin, *group), cut.slots)?;
            }
            let closed = cut.closed;
            let vector = cut.vector.clone();
            let to = Cursor { position: cut.position, closed, slots: cut.slots, vector };
            let next = batch::advanced(cursor.clone(), to);
            receipts::cursor_moved(&mut view, (*origin, *group), cursor.as_ref(), &next)?;
            if closed.hlc.ms().saturating_sub(wall_ms) > context.max_skew_ms {
                receipts::clock_ran_ahead(&mut view, *origin, closed.hlc.ms())?;
            }
            view.put(key, next.encode(), Parts::NONE);
            home::close_full_sync(
                &mut view,
                context,
                moment,
                (*origin, *group),
                cut.home.as_deref(),
            )?;
            let set = LiveSet::read(&view)?.unwrap_or_default();
            home::follow_accepted_loss(&mut view, context, (&set, &earlier))?;
            let merged = Merged { cut, cursors: &earlier, mark: &mark, local: &local };
            lost_histories::follow(&mut view, context, moment, Some(merged))?;
            // The source's GC horizon now applies here too: its rows no longer show what it has
            // collected.
            proposer.forget(rows, cut.forgotten_ms)?;
            proposer.observe(closed);
            Ok(StepResult::Entry { origin: *origin, last: closed, verdict: ImportResult::Done })
        }
    }
}

fn open(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    (wall_ms, id): (u64, u64),
    cut: &SyncSnapshotMeta,
) -> io::Result<StepResult> {
    if cut.home.is_some() && !proposer.policy.level.has(Feature::Homes) {
        return refused(batch::HOME_NEEDS_LEVEL_2.to_owned());
    }
    let moment = Moment::new(proposer, proposer.clock_at(wall_ms));
    let never = batch::refusal(context, proposer.synced(context, rows)?, cut.origin, cut.slots);
    let mut view = View::new(rows, &mut proposer.overlay);
    let source = (cut.origin, cut.group);
    let lost = rewind::lost_successors(&view, context, cut)?;
    let ended = live_set::refusal(&view, source, cut.slots)?.filter(|_| lost.is_empty());
    if let Some(reason) = never.or(ended) {
        return refused(reason);
    }
    if let Some(reason) = incarnation::full_sync_refusal(&view, context)? {
        return refused(reason);
    }
    let (position, outdated) = match cursor::read_one(&view, source)? {
        Some(cursor) if rewind::outdates(&view, cut, &cursor)? => (LogId::default(), Some(cursor)),
        cursor => (cursor.map_or(LogId::default(), |cursor| cursor.position), None),
    };
    if cut.position.index < position.index && !flaws::has(Flaw::OldSnapshot) {
        return answered(ImportResult::Older { cursor: position });
    }
    // A syncer that cannot reach PD does not learn that the group was assigned to another syncer.
    if read_open(&view, cut.origin, cut.group)?.is_some_and(|open| is_former(id, open.id)) {
        return refused(
            "a syncer with a newer assignment is running a full sync of that group".into(),
        );
    }
    if let Some(reason) = home::open_full_sync(&mut view, context, moment, cut)? {
        return refused(reason);
    }
    if let Some(cursor) = outdated {
        rewind::reset_cursor(&mut view, cut, &cursor)?;
    }
    rewind::drop_sources(&mut view, &lost)?;
    abort_superseded(&mut view, source, cut.slots)?;
    let row = keys::merge(cut.origin, cut.group);
    let opened = OpenFullSync { id, cut: reconcile::opened(&view, cut.clone())? };
    view.put(row, opened.encode(), Parts::NONE);
    tombstones::settle(&mut view, context)?;
    tombstones::open_full_sync(&mut view, context, cut)?;
    let covers = incarnation::needs_full_sync(&view, cut.origin.cluster)?
        || tombstones::retraction(&view, context, cut)?.is_some();
    let verdict = if covers { ImportResult::Covers } else { ImportResult::Done };
    Ok(StepResult::Entry { origin: cut.origin, last: Stamp::ZERO, verdict })
}

/// Merges whole row ranges of the snapshot. A rejoining group also drops its rows in those ranges
/// that the source once had and has deleted, and a rewinding group replaces them. A group that has
/// lost tombstones drops some of those rows.
fn merge_ranges(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    wall_ms: u64,
    cut: &SyncSnapshotMeta,
    stretches: &[RangeRows],
) -> io::Result<StepResult> {
    for RangeRows { stretch, .. } in stretches {
        let slot = stretch.slot;
        if !stretch.is_sound() || !cut.slots.contains(slot) || !context.slots.contains(slot) {
            return refused("a row range is outside the slots of this full sync".into());
        }
    }
    let all = stretches.iter().flat_map(|one| &one.effects);
    let effects = match batch::decode_effects(context, proposer, all) {
        Ok(effects) => effects,
        Err(reason) => return refused(reason),
    };
    let view = View::new(rows, &mut proposer.overlay);
    let rewinds = LocalRow::read(&view)?.rewinding;
    let rejoins = incarnation::needs_full_sync(&view, cut.origin.cluster)?;
    let only = if rejoins { None } else { tombstones::retraction(&view, context, cut)? };
    let is_in_flight = |slot, stamp: Stamp| {
        !rejoins && stamp.cluster == context.origin.cluster && !cut.had(slot, stamp)
    };
    let (admitted, rule): (_, RangeRule<'_>) = match rewinds {
        true => {
            (admit(context, proposer, rows, wall_ms, cut.origin, &effects)?, &flotilla_eval::rewind)
        }
        false => (
            chunk(context, proposer, rows, wall_ms, (cut.origin, Some(cut)), &effects)?,
            &|txn, range, budget| flotilla_eval::cover_except(txn, range, budget, &is_in_flight),
        ),
    };
    match admitted {
        StepResult::Entry { origin, last, .. } if rejoins || only.is_some() => {
            let (how, ranges) = ((cut, rule, only.as_ref()), (stretches, &effects[..]));
            let verdict = each_range(context, proposer, rows, wall_ms, how, ranges)?;
            Ok(StepResult::Entry { origin, last, verdict })
        }
        other => Ok(other),
    }
}

/// What a rejoining group does with a whole row range of the source.
type RangeRule<'r> =
    &'r dyn Fn(&mut Txn<'_>, &SurvivorRange<'_>, &mut usize) -> io::Result<Option<RejoinCursor>>;

/// Applies a rule to these ranges, up to the limits of one step. `effects` holds all the source's
/// rows in them. With `only`, the rule leaves all other rows alone.
fn each_range(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    wall_ms: u64,
    (cut, rule, only): (&SyncSnapshotMeta, RangeRule<'_>, Option<&Retraction>),
    (stretches, effects): (&[RangeRows], &[Effect]),
) -> io::Result<ImportResult> {
    let now = proposer.clock_at(wall_ms);
    let synced = proposer.synced(context, rows)?;
    let at = eval_context(context, synced, context.stamp(now), now.ms(), now.ms());
    let at = EvalContext { forgotten_ms: cut.forgotten_ms, ..at };
    let mut txn =
        Txn::new(View::new(rows, &mut proposer.overlay), at).with_policy(&proposer.policy);
    let (mut budget, mut effects) = (REJOIN_ROWS_MAX, effects);
    let lost = LostHistories::for_rejoin(cut);
    let bytes_max = txn.view().entry_bytes() + STEP_BYTES_MAX;
    for (done, RangeRows { stretch, effects: here }) in stretches.iter().enumerate() {
        if txn.view().entry_bytes() >= bytes_max {
            budget = 0;
        }
        let (here, others) = effects.split_at(here.len());
        effects = others;
        if only.is_some_and(|it| !it.has_slot(stretch.slot)) {
            continue;
        }
        let coverage = SurvivorRange {
            heads: stretch.heads(),
            elements: stretch.elements(),
            effects: here,
            had: &|slot, stamp| {
                cut.had(slot, stamp)
                    && !lost.contains(slot, stamp)
                    && only.is_none_or(|it| it.reaches(slot, stamp))
            },
        };
        if let Some((heads, elements)) = rule(&mut txn, &coverage, &mut budget)? {
            return Ok(ImportResult::More { done, from: Resume::new(heads, elements) });
        }
    }
    Ok(ImportResult::Done)
}

fn chunk(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    wall_ms: u64,
    (origin, cut): (Origin, Option<&SyncSnapshotMeta>),
    effects: &[Effect],
) -> io::Result<StepResult> {
    let admitted = admit(context, proposer, rows, wall_ms, origin, effects)?;
    if matches!(admitted, StepResult::Entry { .. }) {
        let view = View::new(rows, &mut proposer.overlay);
        let seen = seen(context, &view)?;
        let screen = cut.map_or(Ok(None), |cut| Screen::of(&view, context, cut))?;
        let passed =
            screen.map(|it| Vec::from_iter(effects.iter().filter(|one| it.passes(one)).cloned()));
        batch::join(context, proposer, rows, wall_ms, passed.as_deref().unwrap_or(effects), &seen)?;
    }
    Ok(admitted)
}

/// Advances the group's clock past these effects, unless they must be parked.
fn admit(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    wall_ms: u64,
    origin: Origin,
    effects: &[Effect],
) -> io::Result<StepResult> {
    let last = effects.iter().map(Effect::max_stamp).max().unwrap_or(Stamp::ZERO);
    let ahead_ms = last.hlc.ms().saturating_sub(wall_ms);
    if ahead_ms > context.max_skew_ms {
        receipts::clock_ran_ahead(
            &mut View::new(rows, &mut proposer.overlay),
            origin,
            last.hlc.ms(),
        )?;
        return answered(ImportResult::Parked { ahead_ms });
    }
    if !flaws::has(Flaw::ClockBehind) {
        proposer.observe(last);
    }
    Ok(StepResult::Entry { origin, last, verdict: ImportResult::Done })
}

/// The watermarks of the writes that this group has already received: all local writes, and remote
/// ones up to its cursors.
fn seen(context: &GroupContext, view: &View<'_>) -> io::Result<VersionVector> {
    let heard = cursor::version_vector(&cursor::read_view(view)?, context.slots);
    let mut seen: VersionVector = heard.into_iter().collect();
    seen.insert(context.origin.cluster, context.stamp(Hlc(u64::MAX)));
    Ok(seen)
}

/// Ends a full sync and counts it, so that a GC scan in progress notices that rows may have been
/// added.
fn end_full_sync(view: &mut View<'_>, row: Bytes) -> io::Result<()> {
    let merges = merges(view)? + 1;
    number::write(view, keys::MERGES, merges);
    view.delete(row);
    Ok(())
}

/// Aborts the full syncs from these source groups.
pub(crate) fn abort(view: &mut View<'_>, is_from: impl Fn(SourceGroup) -> bool) -> io::Result<()> {
    let mut open = all_open(view)?.into_iter().filter(|(_, source)| is_from(*source));
    open.try_for_each(|(row, _)| end_full_sync(view, row))
}

/// Aborts the full syncs from clusters that are no longer accepted. When the group starts a new
/// incarnation it aborts all of them, because one that was opened earlier would be mistaken for a
/// rejoin, without having dropped deleted rows.
pub(crate) fn abort_refused(
    view: &mut View<'_>,
    set: &LiveSet,
    is_new_incarnation: bool,
) -> io::Result<()> {
    for (row, (origin, _)) in all_open(view)? {
        let former = is_new_incarnation && !flaws::has(Flaw::CoveredByJoin);
        let refused = set.fenced.contains(&origin.cluster) || !set.live.contains(&origin.cluster);
        if former || (refused && !flaws::has(Flaw::MergesOnFenced)) {
            end_full_sync(view, row)?;
        }
    }
    Ok(())
}

/// Aborts the full syncs that a new source group supersedes: those from earlier incarnations of its
/// cluster, and from dropped groups whose slots it has taken over. They would never finish, and
/// would block garbage collection forever. Aborting them at the fence is not enough, because a
/// group that was down while the cluster was fenced never learns of the fence.
pub(crate) fn abort_superseded(
    view: &mut View<'_>,
    (origin, group): SourceGroup,
    slots: SlotRange,
) -> io::Result<()> {
    for (row, (of, former)) in all_open(view)? {
        let earlier = of.cluster == origin.cluster && of.incarnation < origin.incarnation;
        let dropped = of == origin && former < group && {
            let open = read_open(view, of, former)?;
            open.is_some_and(|open| open.cut.slots.intersects(&slots))
        };
        if earlier || dropped {
            end_full_sync(view, row)?;
        }
    }
    Ok(())
}

fn all_open(view: &View<'_>) -> io::Result<Vec<(Bytes, SourceGroup)>> {
    let open = view.scan(keys::of_kind(keys::MERGE), false);
    let origins = open.map(|row| {
        let (row, _) = row?;
        match keys::decode(&row).map_err(io::Error::other)? {
            RowKey::Merge { origin, group } => Ok((row, (origin, group))),
            other => Err(io::Error::other(format!("unexpected {other:?} among open full syncs"))),
        }
    });
    origins.collect()
}

/// Ends an open full sync once log shipping has passed its snapshot. It has nothing left to
/// deliver, and if its sender has abandoned it, it would block garbage collection forever.
pub(crate) fn overtaken(
    view: &mut View<'_>,
    origin: Origin,
    group: GroupId,
    cursor: LogId,
) -> io::Result<()> {
    match read_open(view, origin, group)? {
        Some(open)
            if open.cut.position.index <= cursor.index && !flaws::has(Flaw::GcWhileMerging) =>
        {
            end_full_sync(view, keys::merge(origin, group))
        }
        _ => Ok(()),
    }
}

fn read_open(view: &View<'_>, origin: Origin, group: GroupId) -> io::Result<Option<OpenFullSync>> {
    let row = view.get(&keys::merge(origin, group))?;
    row.map(|value| OpenFullSync::decode(&value)).transpose().map_err(io::Error::other)
}

/// Whether any full sync into the group is open.
pub(crate) fn any_open(view: &View<'_>) -> io::Result<bool> {
    Ok(view.scan(keys::of_kind(keys::MERGE), false).next().transpose()?.is_some())
}

/// The number of full syncs into the group that have ended.
pub(crate) fn merges(view: &View<'_>) -> io::Result<u64> {
    number::read(view, keys::MERGES)
}

#[cfg(test)]
mod tests;
