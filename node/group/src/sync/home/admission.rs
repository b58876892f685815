//! Keeps out the writes that the home must never get: rules 4 to 7 of the parent module.

use super::{HomeRow, LocalRow, Moment, Statement, VETTED_MS, has_rows, rewind, settle_inheriting};
use crate::context::GroupContext;
use crate::sync::cursor::{self, Cursor, SourceGroup};
use crate::sync::full::import_request::SyncSnapshotMeta;
use crate::sync::incarnation;
use crate::sync::rollback_detection::{self, record::Record};
use flotilla_base::flaws::{self, Flaw};
use flotilla_model::keys;
use flotilla_model::view::View;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, LogId};
use flotilla_topology::refusal;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;
use std::io;

/// Why a batch of a source group's log is refused, if it is.
pub(crate) fn refuses_log(
    view: &View<'_>,
    moment: Moment,
    (source, slots): (SourceGroup, SlotRange),
    cursor: Option<&Cursor>,
) -> io::Result<Option<String>> {
    let local = LocalRow::read(view)?;
    if local.is_cut_off() {
        return Ok(Some(refusal::cut_off("receiving")));
    }
    // From its start, the log may have writes that a rewind of its own cluster has undone.
    let is_reset = cursor.is_some_and(|it| it.position == LogId::default());
    if local.rewinding || (is_reset && incarnation::needs_full_sync(view, source.0.cluster)?) {
        return Ok(Some(refusal::needs_full_sync()));
    }
    if cursor.is_some() {
        return Ok(None);
    }
    if HomeRow::read(view)?.is_some_and(|row| row.cut_off.contains_key(&source.0.cluster)) {
        return Ok(Some(refusal::cut_off("sending")));
    }
    Ok(needs_vetting(view, moment, source, slots)?.then(refusal::needs_full_sync))
}

/// Rule 7: whether a source group is new, and replaces one that had stated an assignment.
fn needs_vetting(
    view: &View<'_>,
    moment: Moment,
    source: SourceGroup,
    slots: SlotRange,
) -> io::Result<bool> {
    let cursors = cursor::read_view(view)?;
    let is_checked = moment.allows(Feature::LostState) && !flaws::has(Flaw::LostStateTrusted);
    if !is_checked || cursors.contains_key(&source) {
        return Ok(false);
    }
    for (former, cursor) in cursors.iter().filter(|((it, _), _)| it.cluster == source.0.cluster) {
        if cursor.slots.intersects(&slots) && Statement::read(view, *former)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Checks a full sync that is about to open, and returns the reason if it is refused. If it is
/// accepted, the group adopts the source's assignment.
pub(crate) fn open_full_sync(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    cut: &SyncSnapshotMeta,
) -> io::Result<Option<String>> {
    let (ours, local) = (HomeRow::read(view)?, LocalRow::read(view)?);
    let is_vetted = cut.home.as_ref().is_some_and(|theirs| theirs.discarded_ms >= VETTED_MS);
    // A third cluster that never knew the source's group cannot vet it, but has gone on with it.
    let is_taken_in =
        local.rewinding && cut.heard.iter().any(|it| it.origin.cluster != context.origin.cluster);
    if !is_vetted
        && !is_taken_in
        && needs_vetting(view, moment, (cut.origin, cut.group), cut.slots)?
    {
        return Ok(Some(refusal::cut_off("sending")));
    }
    if local.is_cut_off() {
        return Ok(Some(refusal::cut_off("receiving")));
    }
    if local.rewinding
        && let Some(reason) = rewind::refusal(&local, context, &cursor::read_view(view)?, cut)
    {
        if cut.holes.is_some() && local.source == Some(cut.origin.cluster) {
            // The source has lost rows since it began, so another peer may take its place.
            LocalRow { source: None, ..local }.write(view);
        }
        return Ok(Some(reason));
    }
    if let Some(theirs) = &cut.home {
        let mark = ours.as_ref().and_then(|ours| ours.cut_off.get(&cut.origin.cluster));
        if mark.is_some_and(|at_ms| *at_ms > theirs.discarded_ms) {
            return Ok(Some(refusal::cut_off("sending")));
        }
        if !vet(view, context, moment, cut, theirs)? {
            return Ok(Some(refusal::cut_off("receiving")));
        }
    }
    if local.rewinding {
        rewind::accept(view, context, moment, cut)?;
    }
    Ok(None)
}

/// Applies rules 4 to 6 to this group, as the snapshot's cluster knows it. Returns whether the
/// group may keep what it has.
fn vet(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    cut: &SyncSnapshotMeta,
    theirs: &HomeRow,
) -> io::Result<bool> {
    let (ours, has_keys) = (HomeRow::read(view)?, has_rows(view, keys::HEAD)?);
    let mark_ms = theirs.cut_off.get(&context.origin.cluster).copied().unwrap_or(0);
    let is_marked = mark_ms > ours.as_ref().map_or(0, |ours| ours.discarded_ms);
    // A group that never knew of a home wrote as one of many, and its writes are still valid.
    if is_marked && has_keys && ours.is_some() {
        return Ok(false);
    }
    settle_inheriting(view, context, moment, Some(&theirs.statement), Some(theirs))?;
    let shared = cut.watermarks_of(context.origin.cluster);
    let shared = shared.filter(|heard| heard.slots.intersects(&context.slots));
    let known = shared.map(|heard| heard.closed.hlc).max();
    let heard = known.filter(|hlc| hlc.0 != 0);
    let (local, record) = (LocalRow::read(view)?, Record::read(view)?);
    let gaps = record.iter().flat_map(|record| &record.gaps);
    let mut untrusted = gaps.filter(|gap| gap.before > local.trusted_at);
    let is_checked = moment.level.has(Feature::LostState) && !flaws::has(Flaw::LostStateTrusted);
    // A peer that fenced the group before its first tick has no watermark by which to vet it.
    let is_unknown = known == Some(Hlc::ZERO)
        && ours.is_some_and(|ours| ours.discarded_ms < VETTED_MS)
        && incarnation::needs_full_sync(view, cut.origin.cluster)?;
    let has_lost = heard.is_some_and(|hlc| untrusted.any(|gap| gap.contains(hlc)));
    if is_checked && (has_lost || is_unknown) {
        if has_keys {
            cut_off(view, moment)?;
            return Ok(false);
        }
        LocalRow { trusted_at: moment.now, ..local }.write(view);
    }
    let clean_ms = match (is_marked, heard) {
        (true, _) => mark_ms.max(moment.now.ms()),
        (false, None) if !is_unknown => 0,
        (false, _) => VETTED_MS,
    };
    record_clean(view, clean_ms)?;
    Ok(true)
}

/// Rule 7, for an opening child whose parent had live links, and so has passed rule 6.
pub(crate) fn vet_child(view: &mut View<'_>) -> io::Result<()> {
    record_clean(view, VETTED_MS)
}

fn record_clean(view: &mut View<'_>, clean_ms: u64) -> io::Result<()> {
    if let Some(row) = HomeRow::read(view)?.filter(|row| row.discarded_ms < clean_ms) {
        HomeRow { discarded_ms: clean_ms, ..row }.write(view);
    }
    Ok(())
}

/// Rule 6, for a loss that a syncer has found.
pub(crate) fn rolled_back(view: &mut View<'_>, moment: Moment) -> io::Result<()> {
    let is_new = rollback_detection::current_id(view)? > LocalRow::read(view)?.trusted_at;
    if is_new && !flaws::has(Flaw::LostStateTrusted) { cut_off(view, moment) } else { Ok(()) }
}

/// Rule 6: what the group lost up to this time does not stop its link with `peer`.
pub(crate) fn excused_until(view: &View<'_>, peer: ClusterId) -> io::Result<Hlc> {
    let overrules = |row: HomeRow| row.open_in.is_some() && row.cut_off.contains_key(&peer);
    match HomeRow::read(view)?.is_some_and(overrules) {
        true => Ok(LocalRow::read(view)?.trusted_at),
        false => Ok(Hlc::ZERO),
    }
}

/// Closes a group that has a home until it has been rewound.
pub(crate) fn cut_off(view: &mut View<'_>, moment: Moment) -> io::Result<()> {
    let mut local = LocalRow::read(view)?;
    let Some(row) = HomeRow::read(view)?.filter(|_| !local.is_cut_off()) else { return Ok(()) };
    let cut_off_ms = moment.now.ms().max(row.discarded_ms + 1);
    if row.open_in.is_some() {
        local.note_closing(moment);
        HomeRow { open_in: None, ..row }.write(view);
    }
    LocalRow { cut_off_ms, successors: None, is_handed_over: false, ..local }.write(view);
    Ok(())
}
