//! Rule 7: the entries for slots that a group and a source of its refill have both lost.
//!
//! Another source may have those writes, so the group adds the entries only when the refill ends,
//! or a cluster joins or returns. Entries that it added sooner would spread to the peers, where no
//! later watermark takes them back. Meanwhile the holes in its snapshots protect the writes.

use super::caught_up::has_unlisted_loss;
use super::holes::{latest, through};
use super::{ENTRIES_MAX, LostHistories, LostHistory};
use crate::context::GroupContext;
use crate::sync::cursor;
use crate::sync::full::import_request::{SourceWatermark, SyncSnapshotMeta};
use crate::sync::home::{HomeRow, LocalRow, Moment};
use crate::sync::incarnation::{put_ranges, take_ranges};
use crate::sync::incomplete::{Mark, intersection, union};
use crate::sync::live_set::LiveSet;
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

/// A source has sent all that `cluster` wrote to `slots` up to `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Received {
    pub cluster: ClusterId,
    pub slots: SlotRange,
    pub end: Hlc,
}

impl Received {
    fn includes(&self, other: &Received) -> bool {
        self.cluster == other.cluster
            && self.slots.common(&other.slots) == Some(other.slots)
            && self.end >= other.end
    }

    /// How far a snapshot has each cluster's writes without a gap.
    fn of_snapshot(cut: &SyncSnapshotMeta) -> Vec<Received> {
        let heard = cut.heard.iter().map(|it| (it.origin.cluster, it.slots, it.closed.hlc));
        let own = (cut.origin.cluster, cut.slots, cut.closed.hlc);
        let (entries, mut all) = (LostHistories::of_snapshot(cut), Vec::new());
        for (cluster, slots, closed) in heard.chain([own]) {
            let mut add = |left: &[SlotRange], end| {
                all.extend(left.iter().map(|&slots| Received { cluster, slots, end }));
            };
            let mut left = Vec::from_iter(slots.common(&cut.slots));
            cut.holes.iter().flatten().for_each(|hole| _ = cursor::take_slots(&mut left, *hole));
            let listed = entries.iter().filter(|it| it.cluster == cluster);
            if let Some(start) = listed.clone().map(|it| it.gap.after).min() {
                add(&left, start.min(closed));
            }
            listed.for_each(|it| _ = cursor::take_slots(&mut left, it.slots));
            add(&left, closed);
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
    /// What the sources have sent since the group's last loss. Beyond [`ENTRIES_MAX`] items, the
    /// entries list more than is missing.
    pub received: Vec<Received>,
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
        for Received { cluster, slots, end } in &self.received {
            out.put_cluster(*cluster);
            out.put_slots(*slots);
            out.put_hlc(*end);
        }
    }

    pub fn decode(from: &mut Decoder<'_>) -> Result<SharedHoles, DecodeError> {
        let mut shared = SharedHoles { slots: take_ranges(from)?, ..SharedHoles::default() };
        for _ in 0..from.count(CLUSTERS_MAX, 9)? {
            shared.ends.insert(from.cluster()?, from.hlc()?);
        }
        for _ in 0..from.count(ENTRIES_MAX, 13)? {
            let (cluster, slots, end) = (from.cluster()?, from.slots()?, from.hlc()?);
            shared.received.push(Received { cluster, slots, end });
        }
        Ok(shared)
    }

    fn receive(&mut self, new: Received) {
        if new.end > Hlc::ZERO && !self.received.iter().any(|it| it.includes(&new)) {
            self.received.retain(|it| !new.includes(it));
            self.received.push(new);
            self.received.truncate(ENTRIES_MAX);
        }
    }

    /// The writes to those slots that no source has sent.
    pub(super) fn entries(&self) -> Vec<LostHistory> {
        let mut all = Vec::new();
        for (&cluster, &end) in &self.ends {
            let lost = |&slots| LostHistory { cluster, slots, gap: through(end) };
            let mut left = LostHistories::default();
            left.all.extend(self.slots.iter().map(lost));
            for it in self.received.iter().filter(|it| it.cluster == cluster) {
                match it.end >= end {
                    true => drop(left.take(&[it.slots])),
                    false => left.shorten(cluster, it.slots, it.end),
                }
            }
            all.append(&mut left.all);
        }
        all
    }

    /// The time up to which rule 12 keeps garbage for these entries.
    pub fn end(&self) -> Option<Hlc> {
        self.ends.values().copied().max()
    }

    /// Adds the entries to the group's row.
    pub fn list(&self, view: &mut View<'_>, context: &GroupContext, now: Hlc) -> io::Result<()> {
        let new = self.entries();
        if new.is_empty() {
            return Ok(());
        }
        let (stored, mut row) = (LostHistories::stored(view)?, LostHistories::read(view)?);
        // The group may have lost the rows that had shortened these.
        let outdated = row.take(&self.slots);
        new.into_iter().chain(outdated).for_each(|lost| row.add(lost));
        row.garbage_kept_until = row.garbage_kept_until.max(self.end()).max(Some(now));
        row.replace(view, context.group, &stored);
        Ok(())
    }
}

/// Adds the entries for an accepted loss, also for the live clusters that have not sent their rows.
pub(crate) fn accept_loss(
    view: &mut View<'_>,
    context: &GroupContext,
    now: Hlc,
    mut mark: Mark,
) -> io::Result<()> {
    for (cluster, end) in latest(SourceWatermark::of(&cursor::read_view(view)?).iter()) {
        if !mark.is_refilled_by(cluster) {
            mark.shared.ends.entry(cluster).or_insert(end);
        }
    }
    mark.shared.list(view, context, now)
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
    let shared = &mut mark.shared;
    if LocalRow::read(view)?.rewinding {
        shared.received.retain(|it| !it.slots.intersects(&cut.slots));
    }
    // A peer of an earlier level lists nothing that it skips.
    if moment.allows(Feature::RefillTombstones) && !has_unlisted_loss(cut) {
        let all = Received::of_snapshot(cut).into_iter();
        all.filter(|it| it.slots.intersects(&context.slots)).for_each(|it| shared.receive(it));
    }
    let set = LiveSet::read(view)?.unwrap_or_default();
    let fenced = super::holes::fenced(&set, HomeRow::read(view)?.as_ref(), cut);
    let theirs = intersection(cut.holes.as_deref().unwrap_or_default(), &[cut.slots]);
    let in_both = intersection(&intersection(&mark.holes, &[context.slots]), &theirs);
    if !fenced.is_empty() && !in_both.is_empty() {
        shared.slots = union(&shared.slots, &in_both);
        // The watermark of a cluster that is away does not advance, and could never pass `now`.
        let heard = SourceWatermark::of(&cursor::read_view(view)?);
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

/// Adds the entries during the refill, if a cluster has joined or returned. Snapshots omit their
/// holes while a peer is below format level 5, and rule 6 ends with the last fence.
pub(crate) fn follow_live_set(
    view: &mut View<'_>,
    context: &GroupContext,
    now: Hlc,
    (known, set): (&LiveSet, &LiveSet),
) -> io::Result<()> {
    let has_grown = !(&set.live - &set.fenced).is_subset(&(&known.live - &known.fenced));
    let mark = Mark::read(view)?.filter(|_| has_grown);
    mark.map_or(Ok(()), |mark| mark.shared.list(view, context, now))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::incomplete::tests::snapshot;
    use crate::sync::rollback_detection::Gap;
    use flotilla_topology::stamp::Stamp;

    #[test]
    fn a_watermark_counts_only_up_to_the_first_entry_of_its_source() {
        let (cluster, slots) = (ClusterId(2), SlotRange::ALL);
        for (after, before, end) in [(50, 80, 50), (50, 95, 50), (92, 95, 90)] {
            let closed = Stamp { hlc: Hlc(90), cluster };
            let mut cut = SyncSnapshotMeta { closed, ..snapshot(2, Hlc::ZERO) };
            let gap = Gap { after: Hlc(after), before: Hlc(before) };
            let all = vec![LostHistory { cluster, slots, gap }];
            LostHistories { all, ..LostHistories::default() }.add_to(&mut cut);
            assert_eq!(Received::of_snapshot(&cut), [Received { cluster, slots, end: Hlc(end) }]);
        }
    }
}
