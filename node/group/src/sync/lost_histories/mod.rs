//! The writes that a watermark skips.
//!
//! A cluster that was wiped or restored goes on with later timestamps. Its new watermarks thus pass
//! writes of its lost history that only a fenced cluster still has. When that cluster rejoins, it
//! must not take those writes for deleted. So:
//!
//! 1. A group lists its own cold starts until every peer has reported a later watermark of it. Its
//!    watermark of a peer would not do, since that may come from a reconciliation.
//! 2. Its sync snapshots carry the list. A receiver keeps the entries as long, and while a cluster
//!    is away.
//! 3. Each full sync shortens the entries by what the two copies have of those histories. A copy has
//!    nothing in its holes or during a rewind, and a watermark inside one of its own entries proves
//!    nothing.
//! 4. A rejoin drops no row whose timestamp lies in an entry of the snapshot.
//! 5. Those rows must reach the peers, whose watermarks already pass them. So the full syncs compare
//!    all rows, and the receiver of an entry collects nothing until its peers have its state.
//!
//! An incomplete copy (see `incomplete`) skips writes too:
//!
//! 6. While a cluster is away, a full sync adds an entry for the holes of a copy that is ahead of
//!    the other in the writes of a fenced or removed cluster, or in those of the source. Only the
//!    cluster that is away may still have the writes in between.
//! 7. If both copies have lost the same slots while a cluster is away, the end of the refill adds
//!    entries for the writes to those slots that no source has sent. A live third cluster's writes
//!    are listed only if the loss is accepted.
//! 8. A full sync also adds one for the source's holes if the group has lost its own writes there.
//! 9. An entry stays while only a peer has fenced its cluster, whatever the peers have reported: a
//!    peer may have lost the end of its log since.
//!
//! A lagging copy may yet receive those writes, and delete them. A rejoin must not bring them back:
//!
//! 10. The entries lose the writes that a cluster's log brings.
//! 11. A full sync drops the entries that one of its copies has passed, but for the writes that this
//!     copy skips. The source counts for its own writes and a fenced cluster's, the group also for a
//!     live one's. A copy that has accepted a loss does not count, nor does one that has taken over
//!     its watermarks while a cluster is away. A peer below level 6 takes over watermarks without
//!     their entries, and seems to have passed them after its upgrade. So a group pins the entries
//!     that it has beside such a peer, and those of a refill that was open then: this rule drops
//!     none of them, there or in a receiver.
//!
//! A lagging copy may also have the delete of a write that it never got, from the copy that has
//! lost both:
//!
//! 12. A group that adds an entry for holes, or will by rule 7, keeps the tombstones and passed
//!     expiries that it has then, while a cluster is away. A rejoin merges every live cluster's
//!     rows before it sends any, so one holder is enough. Later garbage is collected, so that the
//!     fence still bounds it: like any write that only a fenced cluster has, the write survives a
//!     later delete or expiry.
//!
//! The sources of a refill come in any order, and may each lack other writes:
//!
//! 13. In the group's holes an entry gets the earliest start that either copy knows, and then loses
//!     the writes for which the sources since the loss have vouched. A source with an accepted loss
//!     vouches for none, nor does any while a peer is below level 6 or the entries are pinned: a row
//!     that such a source lacks may be lost and not deleted, so a rejoin keeps it.
//! 14. A lagging group that inherits holes while a cluster is away keeps its rows there, and rule 6
//!     lists all that it skips. These rules do not count those slots as holes while the entries last.
//! 15. A report that passes an entry does not show that the group has those writes. So an entry that
//!     a refill or a lagging group takes over while a cluster is away, or that is cut out of a longer
//!     one, stays until the peers have reported watermarks from after that.
//!
//! With a home rule 1 does not apply, and the file of a cluster that was cut off gets the writes of
//! the entries. The row needs format level 6.

mod caught_up;
mod holes;
mod listed_holes;
pub(crate) mod shared_holes;
#[cfg(test)]
mod tests;
pub(crate) mod unfilled;

pub(crate) use caught_up::{mark_unlisted_loss, note_batch};

use crate::context::GroupContext;
use crate::sync::cursor::{self, Cursors, SourceGroup};
use crate::sync::full::import_request::{IntervalList, SourceWatermark, SyncSnapshotMeta};
use crate::sync::home::{HomeRow, LocalRow, Moment};
use crate::sync::incomplete::{Mark, intersection};
use crate::sync::live_set::{self, LiveSet};
use crate::sync::reconcile;
use crate::sync::rollback_detection::record::Record;
use crate::sync::rollback_detection::{Gap, gaps_of};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_base::flaws::{self, LaterFlaw};
use flotilla_model::view::View;
use flotilla_model::{Parts, Stability, keys};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, Origin};
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::{Hlc, Stamp};
use std::io;
use unfilled::Unfilled;

const VERSION: u8 = 1;
/// Of a row that ends with `garbage_kept_until`, `unfilled` and `is_pinned`.
const VERSION_HOLES: u8 = 2;
/// Entries that a group keeps; those of the oldest cold start are dropped first.
const ENTRIES_MAX: usize = 4096;
/// A snapshot has an entry as two `histories` of this incarnation, which no cluster has: the start
/// and the end of the gap. Their group id holds the slots. Earlier releases never look them up.
pub(crate) const LOST: Incarnation = Incarnation(0);

/// A group has none of the writes that `cluster` made to `slots` in `gap`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LostHistory {
    pub cluster: ClusterId,
    pub slots: SlotRange,
    pub gap: Gap,
}

impl LostHistory {
    /// Whether both come from one cold start or one full sync. Entries only lose their start.
    fn has_same_end(&self, other: &LostHistory) -> bool {
        (self.cluster, self.gap.before) == (other.cluster, other.gap.before)
    }

    /// Whether it is the entry of one of these cold starts.
    fn is_one_of(&self, cold_starts: &[Gap]) -> bool {
        cold_starts.iter().any(|gap| gap.before == self.gap.before)
    }

    /// Whether a watermark with this history id counts for the entry. One that has passed the entry
    /// may have jumped over it, if the entry is a cold start before that history.
    fn trusts(&self, watermark: Hlc, history: Hlc) -> bool {
        self.gap.contains(after(watermark)) || history < self.gap.before
    }

    /// The writes that are in both, if there can be any.
    fn common(&self, other: &LostHistory) -> Option<LostHistory> {
        let (ours, theirs) = (self.gap, other.gap);
        let gap =
            Gap { after: ours.after.max(theirs.after), before: ours.before.min(theirs.before) };
        let has_any = self.cluster == other.cluster && gap.contains(after(gap.after));
        let slots = self.slots.common(&other.slots).filter(|_| has_any)?;
        Some(LostHistory { slots, gap, ..*self })
    }
}

fn put_entries(out: &mut Encoder, entries: &[LostHistory]) {
    out.put_varint(entries.len() as u64);
    for LostHistory { cluster, slots, gap } in entries {
        out.put_cluster(*cluster);
        out.put_slots(*slots);
        out.put_hlc(gap.after);
        out.put_hlc(gap.before);
    }
}

fn take_entries(from: &mut Decoder<'_>) -> Result<Vec<LostHistory>, DecodeError> {
    let mut entries = Vec::new();
    for _ in 0..from.count(ENTRIES_MAX, 21)? {
        let (cluster, slots) = (from.cluster()?, from.slots()?);
        let gap = Gap { after: from.hlc()?, before: from.hlc()? };
        entries.push(LostHistory { cluster, slots, gap });
    }
    Ok(entries)
}

/// The value of the row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LostHistories {
    pub all: Vec<LostHistory>,
    /// When the group last merged a snapshot with an entry, or kept a peer's entry through a change
    /// of the live clusters. Zero once its peers have passed that time.
    pub merged_at: Hlc,
    /// Whether the namespace had a home then. Its first home voids the group's own cold starts.
    pub has_home: bool,
    /// When the group last added an entry for holes (rule 12).
    pub garbage_kept_until: Option<Hlc>,
    pub unfilled: Unfilled,
    /// Whether rules 11 and 13 trust no watermark until the last entry has ended.
    pub is_pinned: bool,
}

/// An item of a snapshot's `histories`.
type History = (SourceGroup, Hlc);

/// A finished full sync.
#[derive(Clone, Copy)]
pub(crate) struct Merged<'a> {
    pub cut: &'a SyncSnapshotMeta,
    /// The group's cursors and mark from before it.
    pub cursors: &'a Cursors,
    pub mark: &'a Mark,
    /// The group's local row from before it.
    pub local: &'a LocalRow,
}

impl Merged<'_> {
    /// The slots in which the group's watermarks prove nothing. A rewind replaces all its rows.
    fn lacking(self, own: SlotRange) -> Vec<SlotRange> {
        if self.local.rewinding { vec![own] } else { self.mark.unlisted_holes() }
    }
}

impl LostHistories {
    const ROW: Bytes = Bytes::from_static(&[keys::RECEIPTS, 0]);

    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        let has_holes =
            self.garbage_kept_until.is_some() || !self.unfilled.0.is_empty() || self.is_pinned;
        out.put_u8(if has_holes { VERSION_HOLES } else { VERSION });
        out.put_hlc(self.merged_at);
        out.put_bool(self.has_home);
        put_entries(&mut out, &self.all);
        if has_holes {
            out.put_option(self.garbage_kept_until, Encoder::put_hlc);
            self.unfilled.encode(&mut out);
            out.put_bool(self.is_pinned);
        }
        out.seal(0);
        out.into_bytes()
    }

    pub fn decode(value: &[u8]) -> Result<LostHistories, DecodeError> {
        let mut from = Decoder::new(unseal(value)?);
        let version = from.version(VERSION_HOLES)?;
        let (merged_at, has_home, all) = (from.hlc()?, from.bool()?, take_entries(&mut from)?);
        let mut row = LostHistories { all, merged_at, has_home, ..LostHistories::default() };
        if version == VERSION_HOLES {
            row.garbage_kept_until = from.option(Decoder::hlc)?;
            row.unfilled = Unfilled::decode(&mut from)?;
            row.is_pinned = from.bool()?;
        }
        from.finish()?;
        Ok(row)
    }

    fn stored(view: &View<'_>) -> io::Result<LostHistories> {
        let known = view.get(&Self::ROW)?.map(|value| LostHistories::decode(&value)).transpose();
        Ok(known.map_err(io::Error::other)?.unwrap_or_default())
    }

    /// Stores the row in place of `stored`, if it differs.
    fn replace(mut self, view: &mut View<'_>, group: GroupId, stored: &LostHistories) {
        self.all.sort_by_key(|lost| std::cmp::Reverse(lost.gap.before));
        if self.all.len() > ENTRIES_MAX {
            tracing::warn!(
                %group, dropped = self.all.len() - ENTRIES_MAX,
                "too many cold starts while a cluster is away: its rejoin may drop writes that \
                 were lost in the oldest ones, so back that cluster up first"
            );
            self.all.truncate(ENTRIES_MAX);
        }
        self.unfilled.0.sort_by_key(|(lost, _)| std::cmp::Reverse(lost.gap.before));
        self.unfilled.0.truncate(ENTRIES_MAX);
        self.garbage_kept_until = self.garbage_kept_until.filter(|_| !self.all.is_empty());
        self.is_pinned &= !self.all.is_empty();
        match self.all.is_empty() && self.merged_at == Hlc::ZERO {
            true if *stored != LostHistories::default() => view.delete(Self::ROW),
            false if self != *stored => view.put(Self::ROW, self.encode(), Parts::NONE),
            _ => {}
        }
    }

    /// The entries of a group.
    pub fn read(view: &View<'_>) -> io::Result<LostHistories> {
        let (mut row, has_home) = (LostHistories::stored(view)?, HomeRow::read(view)?.is_some());
        if has_home && !row.has_home && !row.all.is_empty() {
            let cold_starts = Record::read(view)?.map_or(Vec::new(), |record| record.gaps);
            let is_void = |lost: &LostHistory| lost.is_one_of(&cold_starts);
            let unfilled = row.take_unfilled(|_, _| true);
            row.all.retain(|lost| !is_void(lost));
            row.all.extend(unfilled);
        }
        Ok(LostHistories { has_home, ..row })
    }

    /// Adds the entries to a snapshot of their group.
    pub fn add_to(&self, cut: &mut SyncSnapshotMeta) {
        for LostHistory { cluster, slots, gap } in self.all.iter().copied() {
            let slots = GroupId(u32::from(slots.first.0) << 16 | u32::from(slots.last.0));
            let source = (Origin { cluster, incarnation: LOST }, slots);
            cut.histories.extend([(source, gap.after), (source, gap.before)]);
        }
        if self.is_pinned {
            cut.add_slots(IntervalList::PinnedEntries, cut.slots);
        }
    }

    /// Rules 11 and 13: whether a watermark may have skipped writes that no entry lists.
    fn must_pin(&self, moment: Moment, cut: Option<&SyncSnapshotMeta>) -> bool {
        self.is_pinned
            || !moment.allows(Feature::RefillTombstones)
            || cut.is_some_and(|cut| !cut.intervals(IntervalList::PinnedEntries).is_empty())
    }

    fn of_snapshot(cut: &SyncSnapshotMeta) -> Vec<LostHistory> {
        let ends = cut.histories.iter().filter(|((origin, _), _)| origin.incarnation == LOST);
        let entries = ends.clone().step_by(2).zip(ends.skip(1).step_by(2));
        let entry = |(&((origin, GroupId(slots)), after), &(_, before)): (&History, &History)| {
            let slots = SlotRange { first: Slot((slots >> 16) as u16), last: Slot(slots as u16) };
            LostHistory { cluster: origin.cluster, slots, gap: Gap { after, before } }
        };
        entries.map(entry).filter(|it| it.slots.first <= it.slots.last).collect()
    }

    /// The entries of a snapshot, for rule 4.
    pub fn for_rejoin(cut: &SyncSnapshotMeta) -> LostHistories {
        match flaws::has_later(LaterFlaw::WatermarkOfAnyIncarnation) {
            true => LostHistories::default(),
            false => LostHistories { all: Self::of_snapshot(cut), ..LostHistories::default() },
        }
    }

    pub fn contains(&self, slot: Slot, stamp: Stamp) -> bool {
        let mut of_writer = self.all.iter().filter(|it| it.cluster == stamp.cluster);
        of_writer.any(|it| it.slots.contains(slot) && it.gap.contains(stamp.hlc))
    }

    /// Whether a peer may have writes that the group's watermarks skip (rule 5). The group's own
    /// cold starts show a live peer which of its writes to send.
    pub fn awaits_writes(&self, context: &GroupContext, set: &LiveSet, cursors: &Cursors) -> bool {
        let peers = Peers::new(context, set, cursors);
        let is_other = |lost: &LostHistory| lost.cluster != context.origin.cluster;
        let is_awaited = |lost| is_other(lost) && peers.may_have(lost, self.merged_at);
        self.all.iter().any(|lost| peers.is_any_away || is_awaited(lost))
            || self.unfilled.0.iter().any(|(lost, since)| peers.lag_behind(lost.cluster, *since))
    }

    /// Whether the group may have tombstones that a peer lacks despite its watermarks (rule 5).
    pub fn delays_collection(&self, stability: &Stability) -> bool {
        !stability.peers_have(stability.own, self.merged_at)
    }

    /// Adds an entry for those of its slots that have none of the same cold start.
    fn add(&mut self, new: LostHistory) {
        let mut left = vec![new.slots];
        let same = self.all.iter().filter(|it| it.has_same_end(&new));
        same.for_each(|it| _ = cursor::take_slots(&mut left, it.slots));
        self.all.extend(left.into_iter().map(|slots| LostHistory { slots, ..new }));
    }

    /// Rule 3, for a copy that has a cluster's writes to `slots` up to `had`.
    fn shorten(&mut self, cluster: ClusterId, slots: SlotRange, had: Hlc) {
        let mut others = Vec::new();
        // An entry of rule 6 ends just after the watermark that skips it.
        let is_inside = |gap: Gap| gap.contains(had) && gap.contains(after(had));
        for lost in self.all.iter_mut().filter(|it| it.cluster == cluster && is_inside(it.gap)) {
            let Some(shared) = lost.slots.common(&slots) else { continue };
            others.extend(lost.slots.without(&shared).map(|slots| LostHistory { slots, ..*lost }));
            (lost.slots, lost.gap.after) = (shared, had);
        }
        self.all.append(&mut others);
    }

    /// Rule 3, for a copy with these holes and entries whose watermark for `slots` is `had`.
    fn shorten_by(
        &mut self,
        (holes, entries): (&[SlotRange], &[LostHistory]),
        (cluster, slots, had): (ClusterId, SlotRange, Hlc),
    ) {
        let skipping = entries.iter().filter(|it| it.cluster == cluster && it.gap.contains(had));
        let mut whole = vec![slots];
        for lacking in skipping.map(|it| &it.slots).chain(holes) {
            cursor::take_slots(&mut whole, *lacking);
        }
        whole.into_iter().for_each(|slots| self.shorten(cluster, slots, had));
    }

    /// Replaces each entry with those `parts` of it that the group still lacks.
    fn narrow(&mut self, now: Hlc, parts: impl Fn(LostHistory) -> Vec<LostHistory>) {
        let mut inner = Vec::new();
        for lost in std::mem::take(&mut self.all) {
            for part in parts(lost) {
                if part.has_same_end(&lost) { self.all.push(part) } else { inner.push(part) }
            }
        }
        for part in inner {
            let is_shorter =
                |it: &LostHistory| it.has_same_end(&part) && it.gap.after > part.gap.after;
            self.take_where(&[part.slots], is_shorter);
            self.add(part);
            self.unfilled.add(part, now);
        }
    }

    /// Removes and returns the parts of the entries in these slots.
    fn take(&mut self, holes: &[SlotRange]) -> Vec<LostHistory> {
        self.take_where(holes, |_| true)
    }

    /// The same for some of the entries.
    fn take_where(
        &mut self,
        holes: &[SlotRange],
        is_taken: impl Fn(&LostHistory) -> bool,
    ) -> Vec<LostHistory> {
        let mut taken = Vec::new();
        for lost in Vec::from_iter(self.all.extract_if(.., |it| is_taken(it))) {
            let (mut left, part) = (vec![lost.slots], |slots| LostHistory { slots, ..lost });
            holes.iter().for_each(|hole| _ = cursor::take_slots(&mut left, *hole));
            self.all.extend(left.into_iter().map(part));
            taken.extend(holes.iter().filter_map(|hole| hole.common(&lost.slots)).map(part));
        }
        taken
    }

    /// Rule 2: the entries of the snapshot that the group takes over.
    fn adopted(
        &self,
        context: &GroupContext,
        cold_starts: &[Gap],
        merged: Merged<'_>,
    ) -> Vec<LostHistory> {
        let Merged { cut, cursors, .. } = merged;
        let mut theirs = LostHistories { all: Self::of_snapshot(cut), ..LostHistories::default() };
        theirs.all = theirs.take(&[context.slots]);
        if cut.home.is_some() != self.has_home {
            // The first home voids the cold starts of both copies. One that the snapshot no longer
            // names stays, as in a peer that took it over before.
            let listed = theirs.take(&cut.slots_of(IntervalList::ListedHoles));
            for (cluster, gaps) in
                [(context.origin.cluster, cold_starts), (cut.origin.cluster, &gaps_of(cut))]
            {
                theirs.all.retain(|it| it.cluster != cluster || !it.is_one_of(gaps));
            }
            theirs.all.extend(listed);
        }
        // In its holes the source may also lack the writes before an entry.
        let mut heard = SourceWatermark::of(cursors);
        heard.sort_by_key(|it| std::cmp::Reverse(it.closed));
        for lost in theirs.take(&cut.unlisted_holes()) {
            let heard = heard.iter().filter(|it| it.origin.cluster == lost.cluster);
            let is_own = lost.cluster == context.origin.cluster;
            let unheard = (lost.slots, if is_own { lost.gap.after } else { Hlc::ZERO });
            let mut left = vec![lost.slots];
            for (slots, had) in heard.map(|it| (it.slots, it.closed.hlc)).chain([unheard]) {
                let gap = Gap { after: had.min(lost.gap.after), ..lost.gap };
                let parts = intersection(&left, &[slots]).into_iter();
                theirs.all.extend(parts.map(|slots| LostHistory { slots, gap, ..lost }));
                cursor::take_slots(&mut left, slots);
            }
        }
        theirs.all
    }

    /// Rules 2 and 3, with the `new` entries for the holes of this full sync.
    fn merge(
        &mut self,
        context: &GroupContext,
        now: Hlc,
        (new, adopted): (&[LostHistory], &[LostHistory]),
        merged: Merged<'_>,
    ) {
        let (cut, ours) = (merged.cut, SourceWatermark::of(merged.cursors));
        let (our_entries, their_entries) = (self.all.clone(), Self::of_snapshot(cut));
        let (our_holes, their_holes) = (merged.lacking(context.slots), cut.unlisted_holes());
        // The group may have lost the rows that had shortened these, so the earliest start counts.
        let mut all = [new, &self.take(&our_holes)].concat();
        if !adopted.is_empty() {
            self.merged_at = now;
        }
        all.extend(adopted);
        all.sort_by_key(|lost| lost.gap.after);
        all.into_iter().for_each(|lost| self.add(lost));
        let we_lack = (&our_holes[..], &our_entries[..]);
        let they_lack = (&their_holes[..], &their_entries[..]);
        for (entries, copy, lacks) in
            [(&our_entries[..], context.slots, we_lack), (adopted, cut.slots, they_lack)]
        {
            for (it, slots) in entries.iter().filter_map(|it| Some((it, it.slots.common(&copy)?))) {
                self.shorten_by(lacks, (it.cluster, slots, it.gap.after));
            }
        }
        for (heard, copy, lacks) in
            [(&ours, context.slots, we_lack), (&cut.heard, cut.slots, they_lack)]
        {
            for (it, slots) in heard.iter().filter_map(|it| Some((it, it.slots.common(&copy)?))) {
                self.shorten_by(lacks, (it.origin.cluster, slots, it.closed.hlc));
            }
        }
    }
}

fn after(time: Hlc) -> Hlc {
    Hlc(time.0.saturating_add(1))
}

impl SyncSnapshotMeta {
    /// Whether the snapshot may lack this write although its watermarks pass it.
    #[doc(hidden)]
    pub fn skips(&self, slot: Slot, stamp: Stamp) -> bool {
        LostHistories::for_rejoin(self).contains(slot, stamp)
    }
}

/// What a group knows of the live and the fenced clusters.
struct Peers {
    reports: Stability,
    is_any_away: bool,
}

impl Peers {
    fn new(context: &GroupContext, set: &LiveSet, cursors: &Cursors) -> Peers {
        let (all, slots) = (&set.live | &set.fenced, context.slots);
        Peers {
            reports: live_set::stability(context.origin.cluster, slots, cursors, &all),
            is_any_away: set.is_any_away(cursors, slots),
        }
    }

    /// Rules 1 and 2: whether one of them may have writes of this entry that the group lacks.
    fn may_have(&self, lost: &LostHistory, merged_at: Hlc) -> bool {
        let is_own = lost.cluster == self.reports.own;
        // The watermark of a removed cluster no longer advances: the peers must pass its removal.
        let (writer, end) = match is_own || self.is_peer(lost.cluster) {
            true => (lost.cluster, lost.gap.before),
            false => (self.reports.own, merged_at),
        };
        !self.reports.peers_have(writer, end) || (self.is_any_away && !is_own)
    }

    /// Rule 15: whether one of them has not yet reported the group's or this peer's writes up to
    /// `time`. A cluster that only the peer has fenced still reports those of the group.
    fn lag_behind(&self, writer: ClusterId, time: Hlc) -> bool {
        let lags = |cluster| !self.reports.peers_have(cluster, time);
        lags(self.reports.own) || (self.is_peer(writer) && lags(writer))
    }

    /// Whether the group's own watermark has passed this entry.
    fn has_passed(&self, lost: &LostHistory) -> bool {
        self.reports.heard.get(&lost.cluster).is_some_and(|heard| heard.hlc >= lost.gap.before)
    }

    fn is_peer(&self, cluster: ClusterId) -> bool {
        self.reports.told.contains_key(&cluster)
    }
}

/// Brings the row up to date with the set of live clusters, or with a full sync that has finished.
pub(crate) fn follow(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    merged: Option<Merged<'_>>,
) -> io::Result<()> {
    let (stored, mut row) = (LostHistories::stored(view)?, LostHistories::default());
    if moment.level.has(Feature::LostHistories) {
        row = LostHistories::read(view)?;
        let (cluster, slots) = (context.origin.cluster, context.slots);
        let cold_starts = Record::read(view)?.map_or(Vec::new(), |record| record.gaps);
        row.is_pinned = row.must_pin(moment, merged.map(|it| it.cut))
            || merged.is_some_and(|it| it.mark.is_pinned());
        let known = row.all.clone();
        if !row.has_home {
            cold_starts.iter().for_each(|&gap| row.add(LostHistory { cluster, slots, gap }));
        }
        let (set, cursors) = (LiveSet::read(view)?.unwrap_or_default(), cursor::read_view(view)?);
        if let Some(merged) = merged {
            let home = HomeRow::read(view)?;
            let fenced = holes::fenced(context, (&set, home.as_ref()), merged.cursors, merged.cut);
            let mut new = fenced.as_ref().map_or(Vec::new(), |fenced| {
                holes::entries(context, moment.now, (&set, fenced), &cold_starts, merged)
            });
            let is_alike = merged.cut.home.is_some() == row.has_home;
            match fenced.is_some() && is_alike && moment.allows(Feature::RefillTombstones) {
                true => listed_holes::add(view, merged.mark)?,
                false => listed_holes::forget(view)?,
            }
            // These are in the row by now, but rule 12 must also cover the last source's garbage.
            if Mark::read(view)?.is_none() {
                new.extend(merged.mark.shared.entries().all);
            }
            let adopted = row.adopted(context, &cold_starts, merged);
            row.note_unfilled(context, moment.now, (&known, &adopted), fenced.is_some(), merged);
            let earlier = row.all.clone();
            row.merge(context, moment.now, (&new, &adopted), merged);
            let own = (cluster, &cold_starts[..]);
            merged.mark.shared.shorten(&mut row, moment.now, &merged.mark.holes, own);
            if let Some(fenced) = &fenced {
                caught_up::inherit_loss(view, context, (&set, fenced), merged)?;
            }
            if !row.is_pinned {
                row.drop_passed(context, moment.now, &set, &earlier, merged);
            }
            if row.all.iter().any(|lost| new.iter().any(|it| it.common(lost).is_some())) {
                row.garbage_kept_until = Some(moment.now.max(merged.cut.closed.hlc));
            }
        }
        let peers = Peers::new(context, &set, &cursors);
        let deferred = reconcile::deferred_clusters(view)?;
        let unfilled = row.take_unfilled(|lost, since| peers.lag_behind(lost.cluster, since));
        let (kept, dropped): (Vec<_>, _) = row.all.iter().partition(|lost| {
            peers.may_have(lost, row.merged_at)
                || (deferred.contains(&lost.cluster) && !peers.has_passed(lost))
        });
        row.all = [kept, unfilled].concat();
        if dropped.iter().any(|lost| lost.cluster != cluster) {
            listed_holes::forget(view)?;
        }
        if merged.is_none() && row.all.iter().any(|lost| peers.is_peer(lost.cluster)) {
            row.merged_at = moment.now;
        }
        if !row.delays_collection(&peers.reports) {
            row.merged_at = Hlc::ZERO;
        }
    }
    row.replace(view, context.group, &stored);
    Ok(())
}
