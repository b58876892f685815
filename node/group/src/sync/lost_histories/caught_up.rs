//! Shortens the entries by what a lagging copy has since received from their cluster: rules 10 and 11.
//!
//! A watermark that passes an entry usually proves nothing, since the cluster may have lost those
//! writes itself. It does if the cluster's last cold start, its history id, precedes them.

use super::shared_holes::{Received, pin_refill};
use super::{LostHistories, LostHistory, Merged, after};
use crate::context::GroupContext;
use crate::messages::sync::RemoteBatch;
use crate::sync::cursor::{self, Cursor, SourceGroup};
use crate::sync::full::import_request::{IntervalList, SourceWatermark, SyncSnapshotMeta};
use crate::sync::home::{LocalRow, Moment};
use crate::sync::incomplete::{intersection, union};
use crate::sync::live_set::LiveSet;
use crate::sync::receipts::history_at;
use flotilla_model::view::View;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;

/// Whether a source with this history id has run without a break since `time`. Zero is no id.
fn is_unbroken(history: Hlc, time: Hlc) -> bool {
    history != Hlc::ZERO && history <= time
}

/// Rule 10 and the pin of rule 11, for a batch that moves a cursor from `old` to `new`.
pub(crate) fn note_batch(
    view: &mut View<'_>,
    moment: Moment,
    batch: &RemoteBatch,
    old: Option<&Cursor>,
    new: &Cursor,
) -> io::Result<()> {
    let stored = LostHistories::stored(view)?;
    let (cluster, history) = (batch.origin.cluster, history_at(new, batch.origin));
    let from = old.map(|old| old.closed.hlc).filter(|from| {
        let is_ahead = |lost: &LostHistory| lost.cluster == cluster && *from < lost.gap.before;
        stored.all.iter().any(is_ahead) && is_unbroken(history, *from)
    });
    // The level of a new peer becomes known only after the live set has changed.
    pin_refill(view, moment)?;
    let is_pinned = !stored.all.is_empty() && stored.must_pin(moment, None);
    if from.is_none() && is_pinned == stored.is_pinned {
        return Ok(());
    }
    let mut row = LostHistories { is_pinned, ..stored.clone() };
    if let Some(after) = from {
        let (slots, end) = (batch.source_slots, batch.closed.hlc);
        let sent = Received { cluster, slots, after, end, history };
        row.narrow(moment.now, |lost| sent.rest_of(lost));
    }
    row.replace(view, batch.target, &stored);
    Ok(())
}

/// Tells the receiver of a snapshot that its watermarks pass rows which it does not list.
pub(crate) fn mark_unlisted_loss(cut: &mut SyncSnapshotMeta) {
    cut.add_slots(IntervalList::UnlistedLoss, cut.slots);
}

pub(super) fn has_unlisted_loss(cut: &SyncSnapshotMeta) -> bool {
    !cut.intervals(IntervalList::UnlistedLoss).is_empty()
}

/// While a cluster is away, a group shares the loss of such a snapshot if it takes over the watermark
/// of the source or of a fenced cluster.
pub(super) fn inherit_loss(
    view: &mut View<'_>,
    context: &GroupContext,
    (set, fenced): (&LiveSet, &BTreeSet<ClusterId>),
    merged: Merged<'_>,
) -> io::Result<()> {
    let (Merged { cut, cursors, local, .. }, own) = (merged, context.origin.cluster);
    let is_taken_over = |(source, closed): (SourceGroup, Stamp)| {
        local.rewinding || cursors.get(&source).map(|cursor| cursor.closed) < Some(closed)
    };
    let heard = cut.heard.iter().filter(|it| it.origin.cluster != own && is_fenced(set, cut, it));
    let heard = heard.map(|it| ((it.origin, it.group), it.closed));
    let written = ((cut.origin, cut.group), cut.closed);
    if has_unlisted_loss(cut) && heard.chain([written]).any(is_taken_over) {
        let mut local = LocalRow::read(view)?;
        // A return or a removal ends the loss, and this group may have removed the fenced clusters.
        match set.is_any_away(cursors, context.slots) || fenced.iter().any(|it| set.has_peer(*it)) {
            true => local.has_accepted_loss = true,
            false => local.had_accepted_loss = true,
        }
        local.write(view);
    }
    Ok(())
}

fn is_fenced(set: &LiveSet, cut: &SyncSnapshotMeta, heard: &SourceWatermark) -> bool {
    let cluster = heard.origin.cluster;
    set.fenced.contains(&cluster) || cut.fenced.iter().any(|(it, _)| *it == cluster)
}

/// One of the two copies of a full sync.
struct Holder<'a> {
    slots: SlotRange,
    holes: Vec<SlotRange>,
    entries: &'a [LostHistory],
    /// Its watermarks that count, each with its history id.
    heard: Vec<(SourceWatermark, Hlc)>,
}

impl Holder<'_> {
    /// The parts of an entry that it may lack. `known` are the watermarks of both copies.
    fn lacks(&self, lost: LostHistory, known: &[SourceWatermark]) -> Vec<LostHistory> {
        let passing = self.heard.iter().filter(|(it, history)| {
            // A rewind between two incarnations may have undone the writes.
            let is_earlier = |earlier: &SourceWatermark| {
                earlier.origin.cluster == lost.cluster
                    && earlier.origin < it.origin
                    && earlier.closed.hlc >= lost.gap.after
            };
            it.origin.cluster == lost.cluster
                && after(it.closed.hlc) >= lost.gap.before
                && is_unbroken(*history, lost.gap.after)
                && !known.iter().any(is_earlier)
        });
        let passed = Vec::from_iter(passing.filter_map(|(it, _)| it.slots.common(&self.slots)));
        let mut passed = union(&passed, &[]);
        self.holes.iter().for_each(|hole| _ = cursor::take_slots(&mut passed, *hole));
        let (mut left, mut skipped) = (vec![lost.slots], Vec::new());
        for slots in intersection(&passed, &[lost.slots]) {
            cursor::take_slots(&mut left, slots);
            let part = LostHistory { slots, ..lost };
            skipped.extend(self.entries.iter().filter_map(|it| it.common(&part)));
        }
        left.into_iter()
            .map(|slots| LostHistory { slots, ..lost })
            .chain(outermost(skipped))
            .collect()
    }
}

/// These entries of one cluster, without the parts that lie inside another.
fn outermost(mut entries: Vec<LostHistory>) -> Vec<LostHistory> {
    entries.sort_by_key(|it| (it.gap.after, Reverse(it.gap.before)));
    let mut all = Vec::<LostHistory>::new();
    for lost in entries {
        let mut left = vec![lost.slots];
        let around = all.iter().filter(|it| it.gap.before >= lost.gap.before);
        around.for_each(|it| _ = cursor::take_slots(&mut left, it.slots));
        all.extend(left.into_iter().map(|slots| LostHistory { slots, ..lost }));
    }
    all
}

impl LostHistories {
    /// Rule 11. The group had the `earlier` entries before this full sync.
    pub(super) fn drop_passed(
        &mut self,
        context: &GroupContext,
        now: Hlc,
        set: &LiveSet,
        earlier: &[LostHistory],
        merged: Merged<'_>,
    ) {
        let Merged { cut, cursors, local, .. } = merged;
        let is_fenced = |it: &&SourceWatermark| is_fenced(set, cut, it);
        let (heard, mut holders) = (SourceWatermark::of(cursors), Vec::new());
        if !local.has_accepted_loss {
            let history =
                |it: &SourceWatermark| history_at(&cursors[&(it.origin, it.group)], it.origin);
            let counts =
                |it: &&SourceWatermark| is_fenced(it) || set.live.contains(&it.origin.cluster);
            let heard = heard.iter().filter(counts).map(|it| (*it, history(it))).collect();
            holders.push(Holder {
                slots: context.slots,
                holes: merged.lacking(context.slots),
                entries: earlier,
                heard,
            });
        }
        let entries = Self::of_snapshot(cut);
        if !has_unlisted_loss(cut) {
            let heard = cut.heard.iter().filter(is_fenced).filter_map(|it| {
                let (_, history) =
                    cut.histories.iter().find(|(of, _)| *of == (it.origin, it.group))?;
                Some((*it, *history))
            });
            // The source has its own writes, or its rewind has saved them.
            let &SyncSnapshotMeta { origin, group, slots, closed, .. } = cut;
            let own = cut.vector.iter().find(|(of, _)| *of == origin.cluster);
            let own = own.map(|(_, id)| (SourceWatermark { origin, group, slots, closed }, id.hlc));
            let holes = cut.unlisted_holes();
            holders.push(Holder {
                slots,
                holes,
                entries: &entries,
                heard: heard.chain(own).collect(),
            });
        }
        let known = [&heard[..], &cut.heard].concat();
        holders.iter().for_each(|holder| self.narrow(now, |lost| holder.lacks(lost, &known)));
    }
}
