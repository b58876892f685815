//! What the sources of a refill have sent (rule 13), and the entries for the slots that one of them
//! has lost too (rule 7).
//!
//! Another source may have those writes, so the group adds the entries only when the refill ends.
//! Entries that it added sooner would spread to the peers, where no later watermark takes them
//! back. Meanwhile the holes in its snapshots protect the writes.

use super::caught_up::has_unlisted_loss;
use super::holes::{latest, through};
use super::{ENTRIES_MAX, LostHistories, LostHistory, after};
use crate::context::GroupContext;
use crate::sync::cursor;
use crate::sync::full::import_request::{SourceWatermark, SyncSnapshotMeta};
use crate::sync::home::{HomeRow, LocalRow, Moment};
use crate::sync::incarnation::{put_ranges, take_ranges};
use crate::sync::incomplete::{Mark, intersection, union};
use crate::sync::live_set::LiveSet;
use crate::sync::receipts::UNKNOWN_HISTORY;
use crate::sync::rollback_detection::Gap;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_model::view::View;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeMap;
use std::io;

/// Cluster ids are 1 to 255.
const CLUSTERS_MAX: usize = 255;

/// A source has sent all that `cluster` wrote to `slots` later than `after`, up to `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Received {
    pub cluster: ClusterId,
    pub slots: SlotRange,
    pub after: Hlc,
    pub end: Hlc,
    /// The history id of the source's watermark, which may have jumped over earlier cold starts.
    pub history: Hlc,
}

impl Received {
    fn includes(&self, other: &Received) -> bool {
        self.cluster == other.cluster
            && self.slots.common(&other.slots) == Some(other.slots)
            && self.after <= other.after
            && self.end >= other.end
            && self.history <= other.history
    }

    /// The parts outside an entry.
    fn without(self, lost: &LostHistory) -> Vec<Received> {
        let shared = self.slots.common(&lost.slots).filter(|_| self.cluster == lost.cluster);
        let Some(slots) = shared else { return vec![self] };
        let last_lost = Hlc(lost.gap.before.0.saturating_sub(1));
        let earlier = Received { slots, end: self.end.min(lost.gap.after), ..self };
        let later = Received { slots, after: self.after.max(last_lost), ..self };
        let beside = self.slots.without(&slots).map(|slots| Received { slots, ..self });
        beside.chain([earlier, later]).filter(|it| it.after < it.end).collect()
    }

    /// The parts of an entry that the source has not sent.
    pub(super) fn rest_of(&self, lost: LostHistory) -> Vec<LostHistory> {
        let gap = Gap { after: self.after, before: after(self.end) };
        let sent = LostHistory { cluster: self.cluster, slots: self.slots, gap };
        let Some(LostHistory { slots, .. }) = lost.common(&sent) else { return vec![lost] };
        let ends =
            [Gap { before: after(self.after), ..lost.gap }, Gap { after: self.end, ..lost.gap }];
        let gaps = ends.into_iter().filter(|gap| gap.contains(after(gap.after)));
        let beside = lost.slots.without(&slots).map(|slots| LostHistory { slots, ..lost });
        beside.chain(gaps.map(|gap| LostHistory { slots, gap, ..lost })).collect()
    }

    /// The writes for which a snapshot vouches in a rejoin. A rewind of their cluster has undone only
    /// those that its source lacked: the failback has saved them, or the cluster lists them.
    fn of_snapshot(cut: &SyncSnapshotMeta) -> Vec<Received> {
        let heard = cut.heard.iter().map(|it| {
            let history = cut.histories.iter().find(|(of, _)| *of == (it.origin, it.group));
            (it.origin.cluster, it.slots, it.closed.hlc, history.map(|(_, id)| *id))
        });
        let history = cut.vector.iter().find(|(of, _)| *of == cut.origin.cluster);
        let own = (cut.origin.cluster, cut.slots, cut.closed.hlc, history.map(|(_, id)| id.hlc));
        let (holes, mut all) = (cut.unlisted_holes(), Vec::new());
        for (cluster, slots, end, history) in heard.chain([own]) {
            let mut left = Vec::from_iter(slots.common(&cut.slots));
            holes.iter().for_each(|hole| _ = cursor::take_slots(&mut left, *hole));
            let (after, history) = (Hlc::ZERO, history.filter(|id| *id != Hlc::ZERO));
            let history = history.unwrap_or(UNKNOWN_HISTORY);
            all.extend(left.iter().map(|&slots| Received { cluster, slots, after, end, history }));
        }
        for lost in LostHistories::of_snapshot(cut) {
            all = all.iter().flat_map(|it| it.without(&lost)).take(ENTRIES_MAX).collect();
        }
        all
    }
}

/// The part of a [`Mark`] from which the entries are made.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SharedHoles {
    /// The slots that a source had lost too, while a cluster was fenced.
    pub slots: Vec<SlotRange>,
    /// The last write of each cluster that the entries must cover.
    pub ends: BTreeMap<ClusterId, Hlc>,
    /// What the sources have sent since the group's last loss, ordered by its start. Beyond
    /// [`ENTRIES_MAX`] items, the entries list more than is missing.
    pub received: Vec<Received>,
    /// The holes that the group has only inherited, with entries (rule 14).
    pub listed: Vec<SlotRange>,
    /// Whether no cluster has been below level 6 since the first hole, so that rule 11 needs no pin.
    pub is_trusted: bool,
}

impl SharedHoles {
    pub fn encode(&self, out: &mut Encoder) {
        put_ranges(out, &self.slots);
        out.put_varint(self.ends.len() as u64);
        for (cluster, end) in &self.ends {
            out.put_cluster(*cluster);
            out.put_hlc(*end);
        }
        out.put_varint(self.received.len() as u64);
        for Received { cluster, slots, after, end, history } in &self.received {
            out.put_cluster(*cluster);
            out.put_slots(*slots);
            [after, end, history].into_iter().for_each(|time| out.put_hlc(*time));
        }
        put_ranges(out, &self.listed);
        out.put_bool(self.is_trusted);
    }

    pub fn decode(from: &mut Decoder<'_>) -> Result<SharedHoles, DecodeError> {
        let mut shared = SharedHoles { slots: take_ranges(from)?, ..SharedHoles::default() };
        for _ in 0..from.count(CLUSTERS_MAX, 9)? {
            shared.ends.insert(from.cluster()?, from.hlc()?);
        }
        for _ in 0..from.count(ENTRIES_MAX, 29)? {
            let (cluster, slots) = (from.cluster()?, from.slots()?);
            let (after, end, history) = (from.hlc()?, from.hlc()?, from.hlc()?);
            shared.received.push(Received { cluster, slots, after, end, history });
        }
        (shared.listed, shared.is_trusted) = (take_ranges(from)?, from.bool()?);
        Ok(shared)
    }

    /// Forgets what the group had, because it has lost rows again.
    pub fn note_loss(&mut self) {
        self.received.clear();
        self.listed.clear();
    }

    fn receive(&mut self, new: Received) {
        if new.after < new.end && !self.received.iter().any(|it| it.includes(&new)) {
            self.received.retain(|it| !new.includes(it));
            self.received.push(new);
            self.received.sort_by_key(|it| it.after);
            self.received.truncate(ENTRIES_MAX);
        }
    }

    /// Rule 13, for the entries in these holes. `own` is the group's cluster, with its cold starts.
    pub(super) fn shorten(
        &self,
        row: &mut LostHistories,
        now: Hlc,
        holes: &[SlotRange],
        (own, cold_starts): (ClusterId, &[Gap]),
    ) {
        // A watermark that has jumped over a cold start has still passed the writes before it.
        let is_widened = |gap: &&Gap| {
            let mut same =
                row.all.iter().filter(|it| (it.cluster, it.gap.before) == (own, gap.before));
            same.any(|it| it.gap.after < gap.after)
        };
        let starts = Vec::from_iter(cold_starts.iter().filter(is_widened).map(|gap| gap.after));
        for it in &self.received {
            let passed = starts.iter().filter(|time| it.cluster == own && **time < it.end);
            for &end in passed.chain([&it.end]) {
                for slots in intersection(holes, &[it.slots]) {
                    let sent = Received { slots, end, ..*it };
                    row.narrow(now, |lost| match lost.trusts(end, it.history) {
                        true => sent.rest_of(lost),
                        false => vec![lost],
                    });
                }
            }
        }
    }

    /// The writes to those slots that no source has sent.
    pub fn entries(&self) -> LostHistories {
        let mut row = LostHistories::default();
        for (&cluster, &end) in &self.ends {
            let lost = |&slots| LostHistory { cluster, slots, gap: through(end) };
            row.all.extend(self.slots.iter().map(lost));
        }
        // A cold start that a watermark has jumped over gets an entry of its own.
        for it in &self.received {
            row.all = row.all.iter().flat_map(|lost| it.rest_of(*lost)).collect();
        }
        row
    }

    /// The time up to which rule 12 keeps garbage for these entries.
    pub fn end(&self) -> Option<Hlc> {
        self.ends.values().copied().max()
    }

    /// Adds the entries to the group's row.
    pub fn list(
        &self,
        view: &mut View<'_>,
        context: &GroupContext,
        moment: Moment,
    ) -> io::Result<()> {
        let (new, now) = (self.entries().all, moment.now);
        if new.is_empty() {
            return Ok(());
        }
        let (stored, mut row) = (LostHistories::stored(view)?, LostHistories::read(view)?);
        // The group may have lost the rows that had shortened these.
        let outdated = row.take(&self.slots);
        new.iter().for_each(|lost| row.unfilled.add(*lost, now));
        new.into_iter().chain(outdated).for_each(|lost| row.add(lost));
        row.garbage_kept_until = row.garbage_kept_until.max(self.end()).max(Some(now));
        row.is_pinned = !self.is_trusted || row.must_pin(moment, None);
        row.replace(view, context.group, &stored);
        Ok(())
    }
}

/// Adds the entries for an accepted loss, also for the live clusters that have not sent their rows.
pub(crate) fn accept_loss(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    mut mark: Mark,
) -> io::Result<()> {
    for (cluster, end) in latest(SourceWatermark::of(&cursor::read_view(view)?).iter()) {
        if !mark.is_refilled_by(cluster) {
            mark.shared.ends.entry(cluster).or_insert(end);
        }
    }
    mark.shared.list(view, context, moment)
}

impl Mark {
    /// Whether the entries of this refill are pinned (rule 11).
    pub(crate) fn is_pinned(&self) -> bool {
        !self.holes.is_empty() && !self.shared.is_trusted
    }
}

/// Whether the group's row, a peer's level or the snapshot of a full sync pins a refill.
pub(crate) fn must_pin(
    view: &View<'_>,
    moment: Moment,
    cut: Option<&SyncSnapshotMeta>,
) -> io::Result<bool> {
    Ok(LostHistories::stored(view)?.must_pin(moment, cut))
}

/// Notes in the mark that a peer below level 6 may take over watermarks that pass its holes.
pub(crate) fn pin_refill(view: &mut View<'_>, moment: Moment) -> io::Result<()> {
    if !moment.allows(Feature::RefillTombstones)
        && let Some(mut mark) = Mark::read(view)?.filter(|it| it.shared.is_trusted)
    {
        mark.shared.is_trusted = false;
        mark.write(view);
    }
    Ok(())
}

/// Notes a finished full sync in the mark. Call it before the full sync moves any cursor.
pub(crate) fn note_refill(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    cut: &SyncSnapshotMeta,
) -> io::Result<()> {
    let mark = Mark::read(view)?.filter(|it| !it.holes.is_empty());
    let Some(mut mark) = mark.filter(|_| moment.level.has(Feature::LostHistories)) else {
        return Ok(());
    };
    let (ours, shared) = (mark.unlisted_holes(), &mut mark.shared);
    if LocalRow::read(view)?.rewinding {
        shared.received.retain(|it| !it.slots.intersects(&cut.slots));
    }
    shared.is_trusted &= !must_pin(view, moment, Some(cut))?;
    if shared.is_trusted && !has_unlisted_loss(cut) {
        let all = Received::of_snapshot(cut).into_iter();
        all.filter(|it| it.slots.intersects(&context.slots)).for_each(|it| shared.receive(it));
    }
    let set = LiveSet::read(view)?.unwrap_or_default();
    let (home, cursors) = (HomeRow::read(view)?, cursor::read_view(view)?);
    let fenced = super::holes::fenced(context, (&set, home.as_ref()), &cursors, cut);
    let theirs = intersection(&cut.unlisted_holes(), &[cut.slots]);
    let in_both = intersection(&intersection(&ours, &[context.slots]), &theirs);
    if let Some(fenced) = fenced.filter(|_| !in_both.is_empty()) {
        shared.slots = union(&shared.slots, &in_both);
        // The watermark of a cluster that is away does not advance, and could never pass `now`.
        let heard = SourceWatermark::of(&cursors);
        let mut ends = latest(heard.iter().chain(&cut.heard));
        // A live third cluster sends its own writes, or its holes or its fence add it later.
        ends.retain(|cluster, _| fenced.contains(cluster) || !set.live.contains(cluster));
        let now = moment.now.max(cut.closed.hlc);
        ends.extend([(context.origin.cluster, now), (cut.origin.cluster, now)]);
        for (cluster, end) in ends {
            let known = shared.ends.entry(cluster).or_default();
            *known = end.max(*known);
        }
    }
    mark.write(view);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::incomplete::tests::snapshot;
    use flotilla_topology::stamp::Stamp;

    #[test]
    fn a_watermark_counts_only_outside_the_entries_of_its_source() {
        let (cluster, slots) = (ClusterId(2), SlotRange::ALL);
        for (after, before, expected) in
            [(50, 80, &[(0, 50), (79, 90)][..]), (50, 95, &[(0, 50)]), (92, 95, &[(0, 90)])]
        {
            let closed = Stamp { hlc: Hlc(90), cluster };
            let mut cut = SyncSnapshotMeta { closed, ..snapshot(2, Hlc::ZERO) };
            let gap = Gap { after: Hlc(after), before: Hlc(before) };
            let all = vec![LostHistory { cluster, slots, gap }];
            LostHistories { all, ..LostHistories::default() }.add_to(&mut cut);
            let received = Received::of_snapshot(&cut);
            assert_eq!(Vec::from_iter(received.iter().map(|it| (it.after.0, it.end.0))), expected);
        }
    }
}
