//! The entries for the holes of incomplete copies: rules 6 to 8.

use super::{LostHistories, LostHistory, Merged, after};
use crate::context::GroupContext;
use crate::sync::cursor;
use crate::sync::full::import_request::{SourceWatermark, SyncSnapshotMeta};
use crate::sync::home::HomeRow;
use crate::sync::incomplete::{Mark, intersection};
use crate::sync::live_set::LiveSet;
use crate::sync::rollback_detection::Gap;
use flotilla_model::view::View;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeMap;
use std::io;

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

fn through(end: Hlc) -> Gap {
    Gap { after: Hlc::ZERO, before: after(end) }
}

/// The latest of these watermarks for each cluster that has written.
fn latest<'a>(heard: impl Iterator<Item = &'a SourceWatermark>) -> BTreeMap<ClusterId, Hlc> {
    let mut ends = BTreeMap::new();
    for it in heard.filter(|it| it.closed.hlc > Hlc::ZERO) {
        let end = ends.entry(it.origin.cluster).or_insert(Hlc::ZERO);
        *end = it.closed.hlc.max(*end);
    }
    ends
}

/// The writes that only a fenced cluster may still have. The other rules shorten these entries.
pub(super) fn entries(
    context: &GroupContext,
    now: Hlc,
    (set, home): (&LiveSet, Option<&HomeRow>),
    cold_starts: &[Gap],
    merged: Merged<'_>,
) -> Vec<LostHistory> {
    let (cut, heard, mut all) = (merged.cut, SourceWatermark::of(merged.cursors), Vec::new());
    // A refill stops waiting for a cluster that is cut off, even before its fence.
    let cut_off = home.into_iter().flat_map(|row| row.cut_off.keys());
    let mut fenced = set.fenced.clone();
    fenced.extend(cut.fenced.iter().map(|(cluster, _)| cluster));
    fenced.extend(cut_off.filter(|it| set.live.contains(it)));
    if fenced.is_empty() {
        return all;
    }
    let side = |cluster, holes: &[SlotRange], heard| {
        let shared = holes.iter().filter_map(|it| it.common(&cut.slots)?.common(&context.slots));
        Side { cluster, holes: shared.collect(), heard }
    };
    let ours = side(context.origin.cluster, &merged.mark.holes, &heard[..]);
    let theirs = side(cut.origin.cluster, cut.holes.as_deref().unwrap_or_default(), &cut.heard);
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

    // Rule 7. The watermark of a cluster that is away does not advance, and could never pass `now`.
    let mut ends = latest(ours.heard.iter().chain(theirs.heard));
    // A live third cluster sends its own writes, or its holes or its fence bring the entry later.
    ends.retain(|cluster, _| fenced.contains(cluster) || !set.live.contains(cluster));
    ends.extend([(ours.cluster, now), (theirs.cluster, now)]);
    let shared = intersection(&ours.holes, &theirs.holes);
    ends.into_iter().for_each(|(cluster, end)| add(cluster, &shared, through(end)));

    // Rule 8.
    for gap in cold_starts {
        if theirs.watermarks_of(ours.cluster).any(|it| gap.contains(it.closed.hlc)) {
            add(ours.cluster, &theirs.holes, *gap);
        }
    }
    all
}

/// Completes rule 7 for a group that stops waiting for its refill: where the rule has listed all of
/// the group's own writes, it lists those of each cluster that has not sent its rows.
///
/// A refill that has started again counts nothing as sent. Such an entry brings no deleted row back
/// while that cluster is live, because a rejoin drops what any live cluster vouches for.
pub(crate) fn accept_loss(
    view: &mut View<'_>,
    context: &GroupContext,
    now: Hlc,
    mark: &Mark,
) -> io::Result<()> {
    let (stored, mut row) = (LostHistories::stored(view)?, LostHistories::read(view)?);
    let listed = Vec::from_iter(row.all.iter().copied().filter(|it| it.gap.after == Hlc::ZERO));
    let slots_of =
        |cluster| listed.iter().filter(move |it| it.cluster == cluster).map(|it| it.slots);
    let shared = intersection(&Vec::from_iter(slots_of(context.origin.cluster)), &mark.holes);
    for (cluster, end) in latest(SourceWatermark::of(&cursor::read_view(view)?).iter()) {
        let mut unlisted = intersection(&shared, mark.owed.get(&cluster).unwrap_or(&shared));
        slots_of(cluster).for_each(|slots| _ = cursor::take_slots(&mut unlisted, slots));
        for slots in unlisted {
            row.add(LostHistory { cluster, slots, gap: through(end) });
            row.garbage_kept_until = row.garbage_kept_until.max(Some(now));
        }
    }
    row.replace(view, context.group, &stored);
    Ok(())
}
