//! The entries for the holes of incomplete copies: rules 6 and 8.

use super::{LostHistory, Merged, after};
use crate::context::GroupContext;
use crate::sync::cursor::{self, Cursors};
use crate::sync::full::import_request::{SourceWatermark, SyncSnapshotMeta};
use crate::sync::home::HomeRow;
use crate::sync::incomplete::intersection;
use crate::sync::live_set::LiveSet;
use crate::sync::rollback_detection::Gap;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;
use std::collections::{BTreeMap, BTreeSet};

/// One of the two copies, with its holes in the slots that both have.
struct Side<'a> {
    cluster: ClusterId,
    holes: Vec<SlotRange>,
    heard: &'a [SourceWatermark],
}

impl Side<'_> {
    fn watermarks_of(&self, cluster: ClusterId) -> impl Iterator<Item = &SourceWatermark> {
        self.heard.iter().filter(move |it| it.origin.cluster == cluster)
    }

    /// The holes in which `other` lags behind this watermark.
    fn holes_ahead(&self, ahead: &SourceWatermark, other: &Side<'_>) -> Vec<SlotRange> {
        let holes = self.holes.iter().filter(|_| !ahead.closed.is_zero());
        let mut left = Vec::from_iter(holes.filter_map(|hole| hole.common(&ahead.slots)));
        for it in other.watermarks_of(ahead.origin.cluster).filter(|it| it.closed >= ahead.closed) {
            cursor::take_slots(&mut left, it.slots);
        }
        left
    }

    /// The same for a removed cluster. Where `other` was filled from this copy after the removal, it
    /// has that cluster's rows but no watermark.
    fn holes_ahead_of_removed(&self, ahead: &SourceWatermark, other: &Side<'_>) -> Vec<SlotRange> {
        let mut left = self.holes_ahead(ahead, other);
        if other.watermarks_of(ahead.origin.cluster).next().is_none() {
            let later = other.watermarks_of(self.cluster).filter(|it| it.closed > ahead.closed);
            later.for_each(|it| _ = cursor::take_slots(&mut left, it.slots));
        }
        left
    }
}

pub(super) fn through(end: Hlc) -> Gap {
    Gap { after: Hlc::ZERO, before: after(end) }
}

/// The latest of these watermarks for each cluster that has written.
pub(super) fn latest<'a>(
    heard: impl Iterator<Item = &'a SourceWatermark>,
) -> BTreeMap<ClusterId, Hlc> {
    let mut ends = BTreeMap::new();
    for it in heard.filter(|it| it.closed.hlc > Hlc::ZERO) {
        let end = ends.entry(it.origin.cluster).or_insert(Hlc::ZERO);
        *end = it.closed.hlc.max(*end);
    }
    ends
}

/// The clusters that either copy has fenced, or `None` if no cluster is away. A refill stops waiting
/// for one that is cut off, even before its fence.
pub(super) fn fenced(
    context: &GroupContext,
    (set, home): (&LiveSet, Option<&HomeRow>),
    cursors: &Cursors,
    cut: &SyncSnapshotMeta,
) -> Option<BTreeSet<ClusterId>> {
    let cut_off = home.into_iter().flat_map(|row| row.cut_off.keys());
    let mut fenced = set.fenced.clone();
    fenced.extend(cut.fenced.iter().map(|(cluster, _)| cluster));
    fenced.extend(cut_off.filter(|it| set.live.contains(it)));
    // A cluster without this namespace never sends its rows, and has no watermark.
    let heard =
        cursors.keys().map(|(origin, _)| origin).chain(cut.heard.iter().map(|it| &it.origin));
    let is_any_returning = heard.map(|origin| origin.cluster).any(|it| {
        it != cut.origin.cluster
            && set.live.contains(&it)
            && set.is_away(it, cursors, context.slots)
    });
    (is_any_returning || !fenced.is_empty()).then_some(fenced)
}

/// The writes that only a fenced cluster may still have. The other rules shorten these entries.
pub(super) fn entries(
    context: &GroupContext,
    now: Hlc,
    (set, fenced): (&LiveSet, &BTreeSet<ClusterId>),
    cold_starts: &[Gap],
    merged: Merged<'_>,
) -> Vec<LostHistory> {
    let (cut, heard, mut all) = (merged.cut, SourceWatermark::of(merged.cursors), Vec::new());
    let side = |cluster, holes: &[SlotRange], heard| {
        let shared = holes.iter().filter_map(|it| it.common(&cut.slots)?.common(&context.slots));
        Side { cluster, holes: shared.collect(), heard }
    };
    let mut ours = side(context.origin.cluster, &merged.mark.unlisted_holes(), &heard[..]);
    let mut theirs = side(cut.origin.cluster, &cut.unlisted_holes(), &cut.heard);
    let their_holes = theirs.holes.clone();
    // Rule 7 lists these.
    for slots in intersection(&ours.holes, &their_holes) {
        cursor::take_slots(&mut ours.holes, slots);
        cursor::take_slots(&mut theirs.holes, slots);
    }
    let mut add = |cluster, holes: &[SlotRange], gap| {
        all.extend(holes.iter().map(|&slots| LostHistory { cluster, slots, gap }));
    };
    // A group drops an entry of its own writes once all peers have reported a later watermark.
    // The fenced one may have reported a later one than that of the source's last write.
    let now = now.max(cut.closed.hlc);

    // Rule 6.
    for (copy, other) in [(&ours, &theirs), (&theirs, &ours)] {
        for ahead in copy.heard.iter().filter(|it| it.origin.cluster != ours.cluster) {
            let cluster = ahead.origin.cluster;
            let gap = through(ahead.closed.hlc);
            if fenced.contains(&cluster) {
                add(cluster, &copy.holes_ahead(ahead, other), gap);
            } else if cluster != theirs.cluster && !set.live.contains(&cluster) {
                add(cluster, &copy.holes_ahead_of_removed(ahead, other), gap);
            }
        }
    }
    let &SyncSnapshotMeta { origin, group, slots, closed, .. } = cut;
    let written = SourceWatermark { origin, group, slots, closed };
    add(theirs.cluster, &theirs.holes_ahead(&written, &ours), through(now));

    // Rule 8.
    for gap in cold_starts {
        if theirs.watermarks_of(ours.cluster).any(|it| gap.contains(it.closed.hlc)) {
            add(ours.cluster, &their_holes, *gap);
        }
    }
    all
}
