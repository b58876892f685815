//! Reconciliation after a fence.
//!
//! Each surviving cluster may hold a different part of the fenced cluster's last writes, so the
//! survivors full-sync with each other, from snapshots taken after they stopped accepting its data.
//! Each then holds the union and may advertise that. Otherwise those writes could never be
//! garbage-collected, and on rejoin the ones deleted in the meantime would look new. Until a group
//! has merged every survivor's snapshot, it treats the fenced cluster as live.
//!
//! Clusters fence at different times, so a snapshot may arrive while the group still accepts the
//! fenced cluster's stream. The snapshot's watermarks are then stored, and take effect in the entry
//! that applies the fence. Below format level 5 they come with PD's next full sync, seconds later.

use crate::sync::cursor::{self, Cursor, SourceGroup};
use crate::sync::full::import_request::{OpenFullSync, SourceWatermark, SyncSnapshotMeta};
use crate::sync::incarnation::{put_ranges, take_ranges};
use crate::sync::live_set::LiveSet;
use crate::sync::receipts;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_base::flaws::{self, Flaw, LaterFlaw};
use flotilla_model::view::{Row, View};
use flotilla_model::{Parts, keys};
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, Origin};
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Stamp;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

const RECONCILIATION_VERSION: u8 = 1;
/// Maximum number of records in a row. Each comes from a group that overlaps this group's slots.
const RECORDS_MAX: usize = 1 << 16;

/// The watermarks that groups of live clusters had for one group of a fenced cluster, each with the
/// slots to which it applies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FencedWatermarks(pub(crate) BTreeMap<SourceGroup, (SlotRange, Stamp)>);

impl FencedWatermarks {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(RECONCILIATION_VERSION);
        out.put_varint(self.0.len() as u64);
        for ((origin, group), (slots, closed)) in &self.0 {
            out.put_origin(*origin);
            out.put_group(*group);
            out.put_slots(*slots);
            out.put_stamp(*closed);
        }
        out.seal(0);
        out.into_bytes()
    }

    pub(crate) fn decode(value: &[u8]) -> Result<FencedWatermarks, DecodeError> {
        let mut input = Decoder::new(unseal(value)?);
        input.version(RECONCILIATION_VERSION)?;
        let mut reported = BTreeMap::new();
        for _ in 0..input.count(RECORDS_MAX, 1)? {
            let source: (Origin, GroupId) = (input.origin()?, input.group()?);
            reported.insert(source, (input.slots()?, input.stamp()?));
        }
        input.finish()?;
        Ok(FencedWatermarks(reported))
    }

    /// The watermark that holds for all `slots`: the minimum, over the slots, of each slot's
    /// highest watermark.
    fn closed(&self, slots: SlotRange) -> Stamp {
        let ends = self.0.values().map(|(reported, _)| reported.last.0.saturating_add(1));
        let starts = self.0.values().map(|(reported, _)| reported.first.0);
        let points = starts.chain(ends).chain([slots.first.0]).map(Slot);
        let of = |slot: Slot| {
            let reporting = self.0.values().filter(|(reported, _)| reported.contains(slot));
            reporting.map(|(_, closed)| *closed).max().unwrap_or(Stamp::ZERO)
        };
        points.filter(|slot| slots.contains(*slot)).map(of).min().unwrap_or(Stamp::ZERO)
    }
}

/// The progress of reconciliation. For each pair of a fenced and a surviving cluster, it holds the
/// slots merged from snapshots that the survivor took after the fence. It also holds the last
/// fenced incarnation that the survivor knew, which earlier releases compare.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Reconciliation(
    pub(crate) BTreeMap<(ClusterId, ClusterId), (Incarnation, Vec<SlotRange>)>,
);

impl Reconciliation {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(RECONCILIATION_VERSION);
        out.put_varint(self.0.len() as u64);
        for ((fenced, by), (incarnation, slots)) in &self.0 {
            out.put_cluster(*fenced);
            out.put_cluster(*by);
            out.put_u32(incarnation.0);
            put_ranges(&mut out, slots);
        }
        out.seal(0);
        out.into_bytes()
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Reconciliation, DecodeError> {
        let mut input = Decoder::new(unseal(value)?);
        input.version(RECONCILIATION_VERSION)?;
        let mut progress = BTreeMap::new();
        for _ in 0..input.count(RECORDS_MAX, 1)? {
            let pair = (input.cluster()?, input.cluster()?);
            let incarnation = Incarnation(input.u32()?);
            progress.insert(pair, (incarnation, take_ranges(&mut input)?));
        }
        input.finish()?;
        Ok(Reconciliation(progress))
    }

    fn read(view: &View<'_>) -> io::Result<Reconciliation> {
        let row = view.get(&keys::single(keys::LEVELS))?;
        let known = row.map(|value| Reconciliation::decode(&value)).transpose();
        Ok(known.map_err(io::Error::other)?.unwrap_or_default())
    }

    fn write(&self, view: &mut View<'_>) {
        view.put(keys::single(keys::LEVELS), self.encode(), Parts::NONE);
    }

    /// Whether all slots in `own` were merged from snapshots that `by` took after it fenced
    /// `fenced`. Incarnations are not compared: a cluster may rejoin and be fenced again before
    /// `by` learns of its new incarnation.
    fn has(&self, fenced: ClusterId, by: ClusterId, own: SlotRange) -> bool {
        let Some((_, slots)) = self.0.get(&(fenced, by)) else { return false };
        let mut left = vec![own];
        for slots in slots {
            left = left.iter().flat_map(|range| range.without(slots)).collect();
        }
        left.is_empty()
    }
}

/// The clusters for which garbage collection must wait in a group with these slots: the live ones,
/// and fenced ones whose writes are not reconciled yet.
pub(crate) fn counting(
    view: &View<'_>,
    own: SlotRange,
    set: &LiveSet,
) -> io::Result<BTreeSet<ClusterId>> {
    let progress = Reconciliation::read(view)?;
    let mut counting = set.live.clone();
    for fenced in &set.fenced {
        let is_reconciled = set.live.iter().all(|by| progress.has(*fenced, *by, own));
        if !is_reconciled && !flaws::has(Flaw::NoLevel) {
            counting.insert(*fenced);
        }
    }
    Ok(counting)
}

/// Removes the fences that were already lifted here from the snapshot of a new full sync. If such a
/// cluster is fenced again before the full sync ends, the source may have more of its writes than
/// the snapshot.
pub(crate) fn opened(view: &View<'_>, mut cut: SyncSnapshotMeta) -> io::Result<SyncSnapshotMeta> {
    let set = LiveSet::read(view)?.unwrap_or_default();
    let is_over = |(fenced, incarnation): &(ClusterId, Incarnation)| {
        set.live.contains(fenced) && set.barred.get(fenced).is_some_and(|last| incarnation <= last)
    };
    cut.fenced.retain(|fenced| !is_over(fenced));
    Ok(cut)
}

/// Updates the rows for a new live set. Once a fence is lifted, neither finished nor open full
/// syncs count as reconciliation for that cluster.
pub(crate) fn follow(view: &mut View<'_>, own: SlotRange, set: &LiveSet) -> io::Result<()> {
    let deferred: Vec<Row> =
        view.scan(keys::all_deferred_watermarks(), false).collect::<Result<_, _>>()?;
    for (row, value) in deferred {
        let sync = OpenFullSync::decode(&value).map_err(io::Error::other)?;
        adopt_watermarks(view, own, set, &sync.cut)?;
        view.delete(row);
    }
    let known = Reconciliation::read(view)?;
    let mut progress = known.clone();
    progress.0.retain(|(fenced, _), _| !set.live.contains(fenced));
    if progress != known {
        progress.write(view);
    }
    let merges: Vec<Row> =
        view.scan(keys::of_kind(keys::MERGE), false).collect::<Result<_, _>>()?;
    for (row, value) in merges {
        let mut open = OpenFullSync::decode(&value).map_err(io::Error::other)?;
        let many = open.cut.fenced.len();
        open.cut.fenced.retain(|(fenced, _)| !set.live.contains(fenced));
        if open.cut.fenced.len() < many {
            view.put(row, open.encode(), Parts::NONE);
        }
    }
    Ok(())
}

/// Records a finished full sync: this group now has the snapshot's writes of fenced clusters.
pub(crate) fn merged(
    view: &mut View<'_>,
    own: SlotRange,
    cut: &SyncSnapshotMeta,
) -> io::Result<()> {
    if !cut.fenced.is_empty() {
        let mut progress = Reconciliation::read(view)?;
        for (fenced, incarnation) in &cut.fenced {
            let record = progress.0.entry((*fenced, cut.origin.cluster)).or_default();
            record.0 = record.0.max(*incarnation);
            if !record.1.contains(&cut.slots) {
                record.1.push(cut.slots);
            }
        }
        progress.write(view);
    }
    let set = LiveSet::read(view)?.unwrap_or_default();
    adopt_watermarks(view, own, &set, cut)
}

/// Stores a finished full sync's watermarks of the clusters that only its source has fenced.
pub(crate) fn defer_watermarks(view: &mut View<'_>, sync: &OpenFullSync) -> io::Result<()> {
    let (set, mut deferred) = (LiveSet::read(view)?.unwrap_or_default(), sync.clone());
    deferred.cut.heard.retain(|heard| {
        let cluster = heard.origin.cluster;
        !set.gave_up(cluster) && sync.cut.fenced.iter().any(|(fenced, _)| *fenced == cluster)
    });
    if !deferred.cut.heard.is_empty() && !flaws::has_later(LaterFlaw::EarlyWatermarksDropped) {
        let row = keys::deferred_watermarks(sync.cut.origin, sync.cut.group);
        view.put(row, deferred.encode(), Parts::NONE);
    }
    Ok(())
}

/// The clusters whose watermarks wait for this group's fence.
pub(crate) fn deferred_clusters(view: &View<'_>) -> io::Result<BTreeSet<ClusterId>> {
    let mut clusters = BTreeSet::new();
    for row in view.scan(keys::all_deferred_watermarks(), false) {
        let sync = OpenFullSync::decode(&row?.1).map_err(io::Error::other)?;
        clusters.extend(sync.cut.heard.iter().map(|heard| heard.origin.cluster));
    }
    Ok(clusters)
}

/// Raises the watermarks of fenced clusters to those of a merged snapshot.
fn adopt_watermarks(
    view: &mut View<'_>,
    own: SlotRange,
    set: &LiveSet,
    cut: &SyncSnapshotMeta,
) -> io::Result<()> {
    // This includes clusters that have since been removed, or their last rows could never be
    // collected.
    for heard in cut.heard.iter().filter(|heard| set.gave_up(heard.origin.cluster)) {
        let Some(wanted) = heard.slots.common(&own) else { continue };
        let Some(reported) = cut.slots.common(&wanted) else { continue };
        take(view, cut, heard, wanted, reported)?;
    }
    Ok(())
}

fn take(
    view: &mut View<'_>,
    cut: &SyncSnapshotMeta,
    heard: &SourceWatermark,
    wanted: SlotRange,
    reported: SlotRange,
) -> io::Result<()> {
    let row = keys::levelled(heard.origin, heard.group);
    let known = view.get(&row)?.map(|value| FencedWatermarks::decode(&value)).transpose();
    let mut watermarks = known.map_err(io::Error::other)?.unwrap_or_default();
    watermarks.0.insert((cut.origin, cut.group), (reported, heard.closed));
    view.put(row, watermarks.encode(), Parts::NONE);

    let (source, cluster) = ((heard.origin, heard.group), heard.origin.cluster);
    let history = cut.histories.iter().find(|(of, _)| *of == source).map(|(_, id)| *id);
    // A group that is new here, such as a child, is in the history of its only report.
    let first_history = history.filter(|_| watermarks.0.len() == 1);
    let known = cursor::read_one(view, source)?.unwrap_or_else(|| Cursor {
        position: LogId::default(),
        closed: Stamp::ZERO,
        slots: heard.slots,
        vector: Vec::from_iter(first_history.map(|hlc| (cluster, Stamp { hlc, cluster }))),
    });
    let mut cursor = known.clone();
    if heard.closed > known.closed {
        receipts::follow_history(view, source, &mut cursor, history)?;
    }
    // A cursor's watermark must hold for all shared slots.
    cursor.closed = cursor.closed.max(watermarks.closed(wanted));
    if cursor != known && !cursor.closed.is_zero() && !flaws::has(Flaw::LevelUntold) {
        view.put(keys::cursor(heard.origin, heard.group), cursor.encode(), Parts::NONE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::cursor::Cursors;
    use flotilla_model::entry::SequenceGuard;
    use flotilla_model::view::Overlay;
    use flotilla_topology::stamp::Hlc;

    fn stamp(hlc: u64) -> Stamp {
        Stamp { hlc: Hlc(hlc), cluster: ClusterId(9) }
    }

    fn by(cluster: u8, group: u32) -> SourceGroup {
        (Origin { cluster: ClusterId(cluster), incarnation: Incarnation(1) }, GroupId(group))
    }

    #[test]
    fn the_reconciled_watermark_is_the_minimum_over_all_slots() {
        let mut watermarks = FencedWatermarks::default();
        watermarks.0.insert(by(2, 1), (SlotRange::partition(0, 2), stamp(5)));
        assert_eq!(watermarks.closed(SlotRange::ALL), Stamp::ZERO, "half is missing");
        assert_eq!(watermarks.closed(SlotRange::partition(0, 4)), stamp(5));
        watermarks.0.insert(by(2, 2), (SlotRange::partition(1, 2), stamp(9)));
        assert_eq!(watermarks.closed(SlotRange::ALL), stamp(5));
        assert_eq!(watermarks.closed(SlotRange::partition(1, 2)), stamp(9));
        watermarks.0.insert(by(3, 1), (SlotRange::ALL, stamp(7)));
        assert_eq!(watermarks.closed(SlotRange::ALL), stamp(7), "the highest of each slot");
        let mut progress = Reconciliation::default();
        let halves = vec![SlotRange::partition(0, 2), SlotRange::partition(1, 2)];
        progress.0.insert((ClusterId(9), ClusterId(2)), (Incarnation(3), halves));
        let has = |by| progress.has(ClusterId(9), ClusterId(by), SlotRange::ALL);
        assert!(has(2) && !has(4));
        assert_eq!(Reconciliation::decode(&progress.encode()).unwrap(), progress);
        assert_eq!(FencedWatermarks::decode(&watermarks.encode()).unwrap(), watermarks);
    }

    /// A snapshot of one half of cluster 2, with this incarnation and watermark of cluster 9.
    fn cut(part: u32, incarnation: u32, closed: u64) -> SyncSnapshotMeta {
        let (cluster, incarnation) = (ClusterId(9), Incarnation(incarnation));
        let origin = Origin { cluster, incarnation };
        let (group, slots) = (GroupId(1), SlotRange::ALL);
        SyncSnapshotMeta {
            origin: by(2, 0).0,
            group: GroupId(part),
            slots: SlotRange::partition(part, 2),
            position: LogId::default(),
            fence: SequenceGuard::default(),
            closed: Stamp::ZERO,
            vector: Vec::new(),
            forgotten_ms: 0,
            heard: vec![SourceWatermark { origin, group, slots, closed: stamp(closed) }],
            fenced: vec![(cluster, incarnation)],
            home: None,
            histories: Vec::new(),
            holes: None,
        }
    }

    /// The state after merging these snapshots, with cluster 2 live and cluster 9 fenced in
    /// incarnation 2.
    fn after(snapshots: &[SyncSnapshotMeta], fenced: &[u8]) -> (BTreeSet<ClusterId>, Cursors) {
        let set = LiveSet {
            version: 1,
            live: BTreeSet::from([ClusterId(2)]),
            fenced: fenced.iter().map(|id| ClusterId(*id)).collect(),
            barred: BTreeMap::from([(ClusterId(9), Incarnation(2))]),
        };
        let rows = BTreeMap::from([(keys::single(keys::LIVE), set.encode())]);
        let mut overlay = Overlay::new();
        let mut view = View::new(&rows, &mut overlay);
        for cut in snapshots {
            merged(&mut view, SlotRange::ALL, cut).unwrap();
        }
        let counting = counting(&view, SlotRange::ALL, &set).unwrap();
        (counting, cursor::read_view(&view).unwrap())
    }

    #[test]
    fn a_survivor_that_missed_the_last_incarnation_still_reconciles() {
        let counting = |snapshots: &[SyncSnapshotMeta]| after(snapshots, &[9]).0.len();
        assert_eq!(counting(&[cut(0, 1, 5)]), 2, "half is missing");
        assert_eq!(counting(&[cut(0, 1, 5), cut(1, 1, 5)]), 1);
        assert_eq!(counting(&[cut(0, 1, 5), cut(1, 2, 5)]), 1, "it had reached half of its groups");
    }

    #[test]
    fn a_full_sync_from_before_a_rejoin_does_not_reconcile_the_next_fence() {
        let set = |standing: &str| {
            let mut set = LiveSet { live: BTreeSet::from([ClusterId(2)]), ..LiveSet::default() };
            let of = if standing == "live" { &mut set.live } else { &mut set.fenced };
            of.insert(ClusterId(9));
            set.barred.insert(ClusterId(9), Incarnation(1));
            set
        };
        let cut = SyncSnapshotMeta { slots: SlotRange::ALL, ..cut(0, 1, 5) };
        let row = keys::merge(cut.origin, cut.group);
        let is_reconciled = |opens: &str, meanwhile: &str| {
            let rows = BTreeMap::from([(keys::single(keys::LIVE), set(opens).encode())]);
            let mut overlay = Overlay::new();
            let mut view = View::new(&rows, &mut overlay);
            let cut = opened(&view, cut.clone()).unwrap();
            view.put(row.clone(), OpenFullSync { id: 1, cut }.encode(), Parts::NONE);
            for standing in [meanwhile, "fenced"] {
                follow(&mut view, SlotRange::ALL, &set(standing)).unwrap();
            }
            let open = OpenFullSync::decode(&view.get(&row).unwrap().unwrap()).unwrap();
            merged(&mut view, SlotRange::ALL, &open.cut).unwrap();
            counting(&view, SlotRange::ALL, &set("fenced")).unwrap().len() == 1
        };
        assert!(is_reconciled("fenced", "fenced"));
        assert!(!is_reconciled("fenced", "live"), "it was back meanwhile");
        assert!(!is_reconciled("live", "fenced"), "it was back already");
    }

    #[test]
    fn an_early_snapshot_gives_its_watermarks_exactly_when_it_counts_as_reconciliation() {
        let live = LiveSet { live: [2, 9].map(ClusterId).into(), ..LiveSet::default() };
        let fenced =
            LiveSet { live: [ClusterId(2)].into(), fenced: [ClusterId(9)].into(), ..live.clone() };
        let after_sets = |sets: &[&LiveSet]| {
            let rows = BTreeMap::from([(keys::single(keys::LIVE), live.encode())]);
            let mut overlay = Overlay::new();
            let mut view = View::new(&rows, &mut overlay);
            for cut in [cut(0, 1, 5), cut(1, 1, 7)] {
                merged(&mut view, SlotRange::ALL, &cut).unwrap();
                defer_watermarks(&mut view, &OpenFullSync { id: 1, cut }).unwrap();
            }
            assert!(cursor::read_view(&view).unwrap().is_empty(), "its stream is still accepted");
            sets.iter().for_each(|set| follow(&mut view, SlotRange::ALL, set).unwrap());
            assert_eq!(view.scan(keys::all_deferred_watermarks(), false).count(), 0);
            let is_reconciled = counting(&view, SlotRange::ALL, &fenced).unwrap() == fenced.live;
            let cursors = cursor::read_view(&view).unwrap();
            (is_reconciled, cursor::version_vector(&cursors, SlotRange::ALL))
        };
        assert_eq!(after_sets(&[&fenced]), (true, vec![(ClusterId(9), stamp(5))]));
        assert_eq!(after_sets(&[&live, &fenced]), (false, Vec::new()));
    }

    #[test]
    fn watermarks_of_a_removed_cluster_are_still_reconciled() {
        for fenced in [&[9][..], &[]] {
            let (_, cursors) = after(&[cut(0, 2, 5), cut(1, 2, 7)], fenced);
            let closed = cursor::version_vector(&cursors, SlotRange::ALL);
            assert_eq!(closed, vec![(ClusterId(9), stamp(5))], "fenced: {fenced:?}");
        }
    }
}
