//! Which writes the watermarks of west (cluster 2) cover, of those that north (cluster 3) has.

use crate::coverage::{Coverage, GroupState};
use flotilla_base::flaws::{self, LaterFlaw};
use flotilla_group::sync::full::import_request::{SourceWatermark, SyncSnapshotMeta};
use flotilla_group::sync::rollback_detection::{Gap, History};
use flotilla_model::entry::SequenceGuard;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, Origin};
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::{Hlc, Stamp};

/// A cluster, its incarnation and a time.
type Position = (u8, u32, u64);

fn watermark((cluster, incarnation, time): Position) -> SourceWatermark {
    let origin = Origin { cluster: ClusterId(cluster), incarnation: Incarnation(incarnation) };
    let closed = Stamp { hlc: Hlc(time), cluster: origin.cluster };
    SourceWatermark { origin, group: GroupId(1), slots: SlotRange::ALL, closed }
}

fn gaps(all: &[(u64, u64)]) -> Vec<Gap> {
    all.iter().map(|&(after, before)| Gap { after: Hlc(after), before: Hlc(before) }).collect()
}

fn group(own: Position, heard: &[Position], cold_starts: &[(u64, u64)]) -> GroupState {
    let SourceWatermark { origin, group, slots, closed } = watermark(own);
    let meta = SyncSnapshotMeta {
        origin,
        group,
        slots,
        position: LogId::default(),
        fence: SequenceGuard::default(),
        closed: Stamp::ZERO,
        vector: Vec::new(),
        forgotten_ms: 0,
        heard: heard.iter().copied().map(watermark).collect(),
        fenced: Vec::new(),
        home: None,
        histories: Vec::new(),
        holes: None,
    };
    GroupState { meta, clock: closed.hlc, cold_starts: gaps(cold_starts), basis: None }
}

/// East is cluster 1.
fn east(heard: &[Position], cold_starts: &[(u64, u64)]) -> [History; 1] {
    let GroupState { meta, cold_starts: gaps, .. } = group((1, 1, 99), heard, cold_starts);
    let SyncSnapshotMeta { origin, group, slots, position: applied, heard, .. } = meta;
    [History {
        origin,
        group,
        slots,
        applied,
        latest: Hlc(99),
        gaps,
        heard,
        barred: Incarnation(0),
    }]
}

/// Whether west has had the writes of a cluster at the times 10 and 30.
fn had(holder: &GroupState, other: &GroupState, thirds: &[History], of: u8) -> [bool; 2] {
    let coverage = Coverage { holder, other, thirds };
    [10, 30].map(|time| coverage.had(Slot(0), watermark((of, 1, time)).closed))
}

#[test]
fn a_later_incarnation_covers_only_what_the_other_copy_has_followed() {
    let west = group((2, 1, 99), &[(1, 1, 20), (1, 2, 80)], &[]);
    let north = group((3, 1, 40), &[(1, 1, 35)], &[]);
    assert_eq!(had(&west, &north, &[], 1), [true, false]);
    let old =
        flaws::with_later(LaterFlaw::WatermarkOfAnyIncarnation, || had(&west, &north, &[], 1));
    assert_eq!(old, [true, true]);
    let north = group((3, 1, 70), &[(1, 1, 35), (1, 2, 60)], &[]);
    assert_eq!(had(&west, &north, &[], 1), [true, true]);
    let restored_east = group((1, 1, 40), &[], &[]);
    assert_eq!(had(&west, &restored_east, &[], 1), [true, false]);
}

#[test]
fn a_watermark_does_not_cover_what_a_restored_cluster_lost_before_it() {
    let north = group((3, 1, 40), &[(1, 1, 35)], &[]);
    let restored = east(&[], &[(20, 50)]);
    assert_eq!(had(&group((2, 1, 99), &[(1, 1, 80)], &[]), &north, &restored, 1), [true, false]);
    assert_eq!(had(&group((2, 1, 99), &[(1, 1, 32)], &[]), &north, &restored, 1), [true, true]);
}

#[test]
fn a_wiped_survivor_has_those_of_its_own_writes_that_a_peer_gave_back() {
    let (west, north) = (group((2, 2, 99), &[], &[(0, 50)]), group((3, 1, 40), &[(2, 1, 35)], &[]));
    assert_eq!(had(&west, &north, &[], 2), [false, false]);
    assert_eq!(had(&west, &north, &east(&[(2, 1, 20)], &[]), 2), [false, false]);
    assert_eq!(had(&west, &north, &east(&[(2, 1, 20), (2, 2, 90)], &[]), 2), [true, false]);
}

#[test]
fn the_history_of_a_writer_that_is_away_is_unknown() {
    let (west, north) = (group((2, 1, 99), &[], &[]), group((3, 1, 40), &[], &[]));
    let knows = |thirds: &[History]| {
        let coverage = Coverage { holder: &west, other: &north, thirds };
        [1, 2, 3].map(|of| coverage.knows_history(watermark((of, 1, 10)).closed))
    };
    assert_eq!([knows(&[]), knows(&east(&[], &[]))], [[false, true, true], [true; 3]]);
}

#[test]
fn only_a_fence_or_a_lost_history_lets_a_group_collect_what_a_peer_lacks() {
    let mut north = group((3, 1, 40), &[(2, 1, 35)], &[]);
    let may = |holder: &GroupState, incarnation, cold_start| {
        let other = &group((2, incarnation, 99), &[], &[cold_start]);
        Coverage { holder, other, thirds: &[] }.may_have_collected()
    };
    assert!(!may(&north, 1, (35, 50)), "it was only restarted");
    assert!(may(&north, 1, (20, 50)) && may(&north, 2, (35, 50)));
    north.meta.fenced.push((ClusterId(2), Incarnation(1)));
    assert!(may(&north, 1, (35, 50)));
}
