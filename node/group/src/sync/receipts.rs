//! What a group can vouch for about the writes of other clusters: its safe time, and whether the
//! writes of a mark have arrived.
//!
//! A cursor's watermark alone proves neither:
//! * A source group that lost entries goes on with later timestamps, so its watermark passes writes
//!   that never arrived. The source therefore sends its history id (see `WriteMark::history`) as
//!   its own entry of the version vector, which garbage collection never reads. When the id
//!   changes, the group records how far it had come under the old one.
//! * A watermark is a reading of the source's clock. The group records when it has seen that clock
//!   run ahead of its own, and then does not take the watermark for a time.
//!
//! Both are kept in one row, which earlier releases ignore. Losing part of it refuses a token.
//!
//! The snapshots that survivors exchange after a fence name the history of each watermark, so a
//! token also holds for a write that came that way.
//!
//! The children of a split keep their parent's history id, and so vouch for its marks. The groups
//! of a namespace that was created again have other ids.

use crate::context::GroupContext;
use crate::messages::marks::{Arrival, ArrivalRequest};
use crate::messages::split::SplitRecord;
use crate::messages::sync::VECTOR_MAX;
use crate::messages::token::WriteMark;
use crate::sync::cursor::{self, Cursor, Cursors, SourceGroup};
use crate::sync::full::import_request::SyncSnapshotMeta;
use crate::sync::rollback_detection::GAPS_MAX;
use crate::sync::rollback_detection::record::Record;
use crate::sync::{home, incarnation, incomplete, live_set};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_model::view::View;
use flotilla_model::{Parts, keys};
use flotilla_topology::ids::{ClusterId, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

const RECEIPTS_VERSION: u8 = 1;
/// Ended histories that a group remembers; the oldest is dropped first.
const ENDED_MAX: usize = 256;
/// A clock that was seen ahead is distrusted for its next 30 to 60 seconds.
const DISTRUST_MS: u64 = 30_000;
/// The history id of a cursor that a third cluster has advanced through another history.
pub(crate) const UNKNOWN_HISTORY: Hlc = Hlc(u64::MAX);

/// How far a source group had come here when its history id changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EndedHistory {
    pub source: SourceGroup,
    pub history: Hlc,
    pub watermark: Hlc,
}

/// The value of the row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Receipts {
    /// Oldest first.
    pub ended: Vec<EndedHistory>,
    /// The timestamps of a cluster up to this one may be far ahead of the true time.
    pub ahead: BTreeMap<Origin, Hlc>,
}

impl Receipts {
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(RECEIPTS_VERSION);
        out.put_varint(self.ended.len() as u64);
        for EndedHistory { source: (origin, group), history, watermark } in &self.ended {
            out.put_origin(*origin);
            out.put_group(*group);
            out.put_hlc(*history);
            out.put_hlc(*watermark);
        }
        out.put_varint(self.ahead.len() as u64);
        for (origin, until) in &self.ahead {
            out.put_origin(*origin);
            out.put_hlc(*until);
        }
        out.seal(0);
        out.into_bytes()
    }

    pub fn decode(value: &[u8]) -> Result<Receipts, DecodeError> {
        let mut from = Decoder::new(unseal(value)?);
        from.version(RECEIPTS_VERSION)?;
        let mut receipts = Receipts::default();
        for _ in 0..from.count(ENDED_MAX, 19)? {
            let source = (from.origin()?, from.group()?);
            let (history, watermark) = (from.hlc()?, from.hlc()?);
            receipts.ended.push(EndedHistory { source, history, watermark });
        }
        for _ in 0..from.count(2 * VECTOR_MAX, 10)? {
            receipts.ahead.insert(from.origin()?, from.hlc()?);
        }
        from.finish()?;
        Ok(receipts)
    }

    fn read(view: &View<'_>) -> io::Result<Receipts> {
        let row = view.get(&keys::single(keys::RECEIPTS))?;
        let known = row.map(|value| Receipts::decode(&value)).transpose();
        Ok(known.map_err(io::Error::other)?.unwrap_or_default())
    }

    /// Whether a source had sent the writes of a mark when the mark's history ended.
    fn covers(&self, source: SourceGroup, mark: WriteMark) -> bool {
        self.ended.iter().any(|ended| {
            (ended.source, ended.history) == (source, mark.history)
                && ended.watermark >= mark.written
        })
    }

    /// Whether a later group of a mark's slots has continued its history, and delivered its writes.
    fn continues(&self, source: SourceGroup, cursor: &Cursor, mark: WriteMark) -> bool {
        let is_current =
            history_at(cursor, source.0) == mark.history && cursor.closed.hlc >= mark.written;
        ![Hlc::ZERO, UNKNOWN_HISTORY].contains(&mark.history)
            && (is_current || self.covers(source, mark))
    }

    fn write(&self, view: &mut View<'_>) {
        view.put(keys::single(keys::RECEIPTS), self.encode(), Parts::NONE);
    }
}

fn vector_entry(cursor: &Cursor, of: ClusterId) -> Option<Hlc> {
    cursor.vector.iter().find(|(cluster, _)| *cluster == of).map(|(_, stamp)| stamp.hlc)
}

/// The id of the source's history at a cursor.
pub(crate) fn history_at(cursor: &Cursor, origin: Origin) -> Hlc {
    vector_entry(cursor, origin.cluster).unwrap_or_default()
}

/// The third clusters whose writes a snapshot's watermarks may skip although this group has them:
/// the snapshot has followed them into a history that this group has not. After a rollback, only a
/// group that had none of the lost writes does that.
pub(crate) fn unfollowed(
    cursors: &Cursors,
    context: &GroupContext,
    cut: &SyncSnapshotMeta,
) -> BTreeSet<ClusterId> {
    let is_followed = |source: SourceGroup| {
        let ours = cursors.get(&source).map(|cursor| history_at(cursor, source.0));
        let theirs = cut.histories.iter().find(|(of, _)| *of == source).map(|(_, id)| *id);
        ours.zip(theirs).is_some_and(|(ours, theirs)| theirs <= ours && ours != UNKNOWN_HISTORY)
    };
    let heard = cut.heard.iter().filter(|it| it.slots.intersects(&context.slots));
    let unfollowed = heard.filter(|it| !is_followed((it.origin, it.group)));
    unfollowed.map(|it| it.origin.cluster).filter(|it| *it != context.origin.cluster).collect()
}

/// Must be called in the entry that replaces the cursor `old` with `new`.
pub(crate) fn cursor_moved(
    view: &mut View<'_>,
    source: SourceGroup,
    old: Option<&Cursor>,
    new: &Cursor,
) -> io::Result<()> {
    let Some(old) = old else { return Ok(()) };
    new.assert_not_behind(old);
    let history = history_at(old, source.0);
    if history == history_at(new, source.0) {
        return Ok(());
    }
    let mut receipts = Receipts::read(view)?;
    if receipts.ended.len() == ENDED_MAX {
        receipts.ended.remove(0);
    }
    receipts.ended.push(EndedHistory { source, history, watermark: old.closed.hlc });
    receipts.write(view);
    Ok(())
}

/// Must be called before a fenced cluster's watermark is raised to that of a third cluster, which
/// may have followed it into another history. `theirs` is that history's id, if it is known.
pub(crate) fn follow_history(
    view: &mut View<'_>,
    source: SourceGroup,
    cursor: &mut Cursor,
    theirs: Option<Hlc>,
) -> io::Result<()> {
    if theirs == Some(history_at(cursor, source.0)) {
        return Ok(());
    }
    let (old, cluster) = (cursor.clone(), source.0.cluster);
    cursor.vector.retain(|(of, _)| *of != cluster);
    cursor.vector.push((cluster, Stamp { hlc: UNKNOWN_HISTORY, cluster }));
    cursor.vector.sort_unstable();
    cursor_moved(view, source, Some(&old), cursor)
}

/// Drops the ended histories of a source group whose writes a rewind may undo.
pub(crate) fn forget(view: &mut View<'_>, source: SourceGroup) -> io::Result<()> {
    let mut receipts = Receipts::read(view)?;
    receipts.ended.retain(|ended| ended.source != source);
    receipts.write(view);
    Ok(())
}

/// Records that `origin` has sent a timestamp that is too far ahead of this cluster's clock.
pub(crate) fn clock_ran_ahead(view: &mut View<'_>, origin: Origin, ms: u64) -> io::Result<()> {
    let after = |ms_more: u64| Hlc::from_ms(ms.saturating_add(ms_more).min(Hlc(u64::MAX).ms()));
    let mut receipts = Receipts::read(view)?;
    if receipts.ahead.get(&origin).is_some_and(|until| *until >= after(DISTRUST_MS)) {
        return Ok(()); // a parked batch is retried often
    }
    // Two incarnations per cluster bound the row, and `safe_times` reads no more than that.
    let others = receipts.ahead.keys().filter(|it| it.cluster == origin.cluster && **it != origin);
    let newest = others.max().copied();
    receipts.ahead.retain(|it, _| it.cluster != origin.cluster || Some(*it) == newest);
    receipts.ahead.insert(origin, after(2 * DISTRUST_MS));
    receipts.write(view);
    Ok(())
}

/// How much a timestamp may lead the true time unnoticed: a leader's clock may lead its voters' by
/// the skew limit, and a group adopts timestamps that lead its leader's clock by as much again.
pub(crate) fn margin_ms(context: &GroupContext) -> u64 {
    2 * context.max_skew_ms
}

/// For each cluster, the time before which all its acknowledged writes to the group's slots are
/// here. Clusters for which that is unknown are left out.
pub(crate) fn safe_times(
    view: &View<'_>,
    context: &GroupContext,
) -> io::Result<BTreeMap<ClusterId, u64>> {
    // Cursors first: the record of a clock is never younger than the watermarks that it covers.
    let cursors = cursor::read_view(view)?;
    let receipts = Receipts::read(view)?;
    let origins: BTreeSet<Origin> = cursors.keys().map(|(origin, _)| *origin).collect();
    let mut times = BTreeMap::new();
    for origin in origins.iter().copied() {
        // The previous incarnation stands in while the newest has not sent all its groups.
        let later = origins.range(origin..).filter(|it| it.cluster == origin.cluster).count() - 1;
        if later > 1 || incarnation::needs_full_sync(view, origin.cluster)? {
            continue;
        }
        let time_of = |cursor: &Cursor| {
            let watermark = cursor.closed.hlc;
            if receipts.ahead.get(&origin).is_none_or(|until| *until < watermark) {
                return Some(watermark);
            }
            // The source's log had one of our own timestamps by then, so it was at least that late.
            Some(watermark.min(vector_entry(cursor, context.origin.cluster)?))
        };
        let sources = cursor::sources_of(&cursors, origin, context.slots).unwrap_or_default();
        let earliest = sources.into_iter().map(time_of).min().flatten();
        if let Some(ms) = earliest.and_then(|hlc| hlc.ms().checked_sub(margin_ms(context))) {
            let known = times.entry(origin.cluster).or_insert(ms);
            *known = ms.max(*known);
        }
    }
    Ok(times)
}

/// Whether the group has the writes of a mark. `own` is the timestamp of its own last write, and
/// `clock` the group's clock, both read before the rows. Unless it `scans`, it does not look for
/// fences and successors, and is pending where only those can tell.
pub fn answer(
    view: &View<'_>,
    context: &GroupContext,
    (own, clock): (Hlc, Hlc),
    request: &ArrivalRequest,
    scans: bool,
) -> io::Result<Arrival> {
    let is_own = request.origin.cluster == context.origin.cluster;
    // Before the cursor is read, so that nothing can arrive in between.
    let is_cut_off = scans && !is_own && is_cut_off(view, request)?;
    let received = match scans {
        true => arrival(view, context, own, request)?,
        false => quick_arrival(view, context, own, request)?,
    };
    Ok(match received {
        // A refill brings the rows back, even if their writer is fenced.
        Arrival::Arrived if may_have_dropped(view, clock, request)? => Arrival::Pending,
        Arrival::Pending if is_cut_off => Arrival::Lost,
        received => received,
    })
}

/// Whether the rows of a token's writes may have been lost since they arrived. Requests that accept
/// any history only ask how far a log has come.
fn may_have_dropped(view: &View<'_>, clock: Hlc, request: &ArrivalRequest) -> io::Result<bool> {
    if request.any_history {
        return Ok(false);
    }
    let holes = incomplete::of_replica(view, clock)?.unwrap_or_default().holes;
    Ok(holes.iter().any(|hole| hole.intersects(&request.mark.slots)))
}

/// Whether the group has received or made the writes of a mark.
pub(crate) fn arrival(
    view: &View<'_>,
    context: &GroupContext,
    own: Hlc,
    request: &ArrivalRequest,
) -> io::Result<Arrival> {
    let (known, cluster) = (quick_arrival(view, context, own, request)?, request.origin.cluster);
    let awaits_peer = known == Arrival::Pending && cluster != context.origin.cluster;
    match awaits_peer && !incarnation::needs_full_sync(view, cluster)? {
        true => successors_arrival(view, context.slots, request),
        false => Ok(known),
    }
}

/// As [`arrival`], but pending where only the successors of a peer's group can tell. Finding those
/// scans the cursor rows, which flushes the write-behind buffer.
fn quick_arrival(
    view: &View<'_>,
    context: &GroupContext,
    own: Hlc,
    request: &ArrivalRequest,
) -> io::Result<Arrival> {
    let ArrivalRequest { origin, mark, any_history, .. } = *request;
    if origin.cluster == context.origin.cluster {
        // First, because a child gets all its other rows when it opens.
        let split = SplitRecord::read(view)?;
        let is_ours = mark.group == context.group || split.ancestors.contains(&mark.group);
        if split.gate.hides_arrival(!is_ours) {
            return Ok(Arrival::Pending);
        }
        let is_kept = origin < context.origin
            && home::rewind::has_kept(view, origin.incarnation, mark.written)?;
        return match is_ours && (origin == context.origin || is_kept) {
            true => own_arrival(view, own, mark),
            false => Ok(Arrival::Lost),
        };
    }
    if any_history && mark.written == Hlc::ZERO {
        return Ok(Arrival::Arrived);
    }
    if incarnation::needs_full_sync(view, origin.cluster)? {
        return Ok(Arrival::Pending);
    }
    direct_arrival(view, request)
}

/// What the cursor of a mark's own group says.
fn direct_arrival(view: &View<'_>, request: &ArrivalRequest) -> io::Result<Arrival> {
    let ArrivalRequest { origin, mark, any_history, .. } = *request;
    let source = (origin, mark.group);
    let Some(cursor) = cursor::read_one(view, source)? else { return Ok(Arrival::Pending) };
    let history = if any_history { mark.history } else { history_at(&cursor, origin) };
    Ok(if history > mark.history {
        match Receipts::read(view)?.covers(source, mark) {
            true => Arrival::Arrived,
            false => Arrival::Lost,
        }
    } else if history == mark.history && cursor.closed.hlc >= mark.written {
        Arrival::Arrived
    } else {
        Arrival::Pending
    })
}

/// What the cursors of the groups that have taken over a mark's slots say.
fn successors_arrival(
    view: &View<'_>,
    own: SlotRange,
    request: &ArrivalRequest,
) -> io::Result<Arrival> {
    let ArrivalRequest { origin, mark, any_history, .. } = *request;
    let slots = mark.slots.common(&own).unwrap_or(mark.slots);
    let successors = cursor::successors(view, (origin, mark.group), slots)?;
    if successors.is_empty() {
        return Ok(Arrival::Pending);
    }
    let (receipts, mut left) = (Receipts::read(view)?, vec![slots]);
    for (source, later) in &successors {
        let has_passed = any_history && later.closed.hlc >= mark.written;
        if has_passed || receipts.continues(*source, later, mark) {
            cursor::take_slots(&mut left, later.slots);
        }
    }
    let is_replaced = |slots: &SlotRange| successors.values().any(|it| it.slots.intersects(slots));
    Ok(if left.is_empty() {
        Arrival::Arrived
    } else if left.iter().any(is_replaced) {
        // The mark's own cursor is final now, but may have moved since it was read.
        match direct_arrival(view, request)? {
            Arrival::Pending => Arrival::Lost,
            settled => settled,
        }
    } else {
        Arrival::Pending
    })
}

/// The source groups that were split, and whose writes to `own` slots are covered by the cursors
/// of their descendants.
pub(crate) fn parents(
    view: &View<'_>,
    own: SlotRange,
    cursors: &Cursors,
) -> io::Result<Vec<SourceGroup>> {
    let (receipts, mut parents) = (Receipts::read(view)?, Vec::new());
    for (&(origin, group), cursor) in cursors {
        let (history, written) = (history_at(cursor, origin), cursor.closed.hlc);
        let mark = WriteMark { group, slots: cursor.slots, history, written };
        let later = cursors.range((origin, group)..).skip(1).take_while(|(it, _)| it.0 == origin);
        let mut left = vec![mark.slots.common(&own).unwrap_or(mark.slots)];
        for (source, it) in later {
            if it.slots.intersects(&mark.slots) && receipts.continues(*source, it, mark) {
                cursor::take_slots(&mut left, it.slots);
            }
        }
        if left.is_empty() {
            parents.push((origin, group));
        }
    }
    Ok(parents)
}

/// Whether the group accepts nothing more from the cluster of a mark, after a fence or a rejoin.
pub(crate) fn is_cut_off(view: &View<'_>, request: &ArrivalRequest) -> io::Result<bool> {
    live_set::has_ended(view, request.origin)
}

/// Whether the group still has the writes of a mark that it has issued itself.
fn own_arrival(view: &View<'_>, own: Hlc, mark: WriteMark) -> io::Result<Arrival> {
    let gaps = Record::read(view)?.map(|record| record.gaps).unwrap_or_default();
    let current = gaps.last().map_or(Hlc::ZERO, |gap| gap.before);
    if mark.history >= current {
        let arrived = mark.history == current && mark.written <= own;
        return Ok(if arrived { Arrival::Arrived } else { Arrival::Pending });
    }
    // Each history ends where the next gap begins, unless a full list has dropped that gap.
    let histories = std::iter::once(Hlc::ZERO).chain(gaps.iter().map(|gap| gap.before));
    let mut ends = histories.zip(&gaps);
    let kept = ends.any(|(history, next)| history == mark.history && mark.written <= next.after);
    Ok(if kept && gaps.len() < GAPS_MAX { Arrival::Arrived } else { Arrival::Lost })
}

#[cfg(test)]
mod tests;
