use super::*;
use crate::sync::incomplete::tests::{compares_all_rows, full_sync, snapshot};
use crate::testing::{GROUP, HOME, Solo};
use flotilla_model::view::Overlay;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::time::Duration;

fn lost(cluster: u8, after: u64, before: u64) -> LostHistory {
    let gap = Gap { after: Hlc(after), before: Hlc(before) };
    LostHistory { cluster: ClusterId(cluster), slots: SlotRange::ALL, gap }
}

fn origin(cluster: u8, incarnation: u32) -> Origin {
    Origin { cluster: ClusterId(cluster), incarnation: Incarnation(incarnation) }
}

fn watermark(origin: Origin, time: u64) -> SourceWatermark {
    let closed = Stamp { hlc: Hlc(time), cluster: origin.cluster };
    SourceWatermark { origin, group: GROUP, slots: SlotRange::ALL, closed }
}

fn of(all: &[LostHistory]) -> LostHistories {
    LostHistories { all: all.to_vec(), ..LostHistories::default() }
}

/// The snapshot of a peer that has this group's writes up to `heard`.
fn cut(peer: SourceWatermark, heard: u64, all: &[LostHistory]) -> SyncSnapshotMeta {
    let (origin, closed, watermarks) = (peer.origin, peer.closed, vec![watermark(HOME, heard)]);
    let mut cut = SyncSnapshotMeta { origin, closed, heard: watermarks, ..snapshot(2, Hlc(heard)) };
    of(all).add_to(&mut cut);
    cut
}

fn merge(solo: &mut Solo, cut: SyncSnapshotMeta) -> Vec<LostHistory> {
    full_sync(solo, cut, |_| ());
    LostHistories::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap().all
}

#[test]
fn a_survivor_knows_what_a_wiped_cluster_has_lost_until_the_third_one_is_back() {
    for is_spared in [false, true] {
        let mut solo = Solo::linked(&[2, 3]);
        merge(&mut solo, cut(watermark(origin(2, 1), 50), 0, &[]));
        if !is_spared {
            solo.set_peers(2, &[2], &[3]);
        }
        let wiped = || cut(watermark(origin(2, 2), 120), 0, &[lost(2, 0, 100)]);
        assert!(!compares_all_rows(&solo));
        assert_eq!(merge(&mut solo, wiped()), [lost(2, 50, 100)]);
        solo.set_peers(3, &[2, 3], &[]);
        assert_eq!(merge(&mut solo, wiped()), [lost(2, 50, 100)]);
        assert!(compares_all_rows(&solo));
        let now = Hlc::from_ms(solo.wall_ms + 1).0;
        assert_eq!(
            merge(&mut solo, cut(watermark(origin(2, 2), now), now, &[])),
            [lost(2, 50, 100)]
        );
        let mut returned = cut(watermark(origin(3, 2), now), now, &[]);
        returned.vector.push((ClusterId(2), watermark(origin(2, 2), now).closed));
        assert_eq!(merge(&mut solo, returned), []);
        assert!(!compares_all_rows(&solo));
    }
}

#[test]
fn a_copy_shortens_no_entry_by_a_time_that_it_skips_itself() {
    let mut solo = Solo::linked(&[2, 3]);
    solo.set_peers(2, &[2], &[3]);
    let entries = [lost(2, 0, 110), lost(3, 0, 106), lost(2, 90, 100)];
    let mut source = cut(watermark(origin(2, 1), 120), 0, &entries);
    source.heard.push(watermark(origin(3, 1), 100));
    for _ in 0..2 {
        assert_eq!(merge(&mut solo, source.clone()), entries);
    }
}

#[test]
fn the_entries_of_a_removed_cluster_end_once_the_peers_have_passed_its_removal() {
    let mut solo = Solo::linked(&[2, 3]);
    solo.set_peers(2, &[2], &[3]);
    let (entries, source) = ([lost(3, 0, 106)], watermark(origin(2, 1), 120));
    assert_eq!(merge(&mut solo, cut(source, 0, &entries)), entries);
    let before_removal = Hlc::from_ms(solo.wall_ms + 5).0;
    solo.wall_ms += 10;
    solo.set_peers(3, &[2], &[]);
    assert_eq!(merge(&mut solo, cut(source, before_removal, &[])), entries);
    assert!(compares_all_rows(&solo));
    let after_removal = Hlc::from_ms(solo.wall_ms + 1).0;
    assert_eq!(merge(&mut solo, cut(source, after_removal, &[])), []);
}

#[test]
fn a_first_home_voids_only_the_groups_own_cold_starts() {
    let (mut solo, gaps) = (Solo::new(true), vec![lost(1, 0, 100).gap]);
    let record = Record { gaps, ..Record::renewed(None, HOME.incarnation, Hlc(100)) };
    solo.rows.insert(keys::single(keys::HISTORY), record.encode());
    solo.set_peers(1, &[2], &[3]);
    let entries = [lost(1, 0, 111), lost(3, 0, 106)];
    let source = cut(watermark(origin(2, 1), 120), 0, &entries);
    assert_eq!(merge(&mut solo, source), [&entries[..], &[lost(1, 0, 100)]].concat());
    solo.assign(1, 2);
    let row = LostHistories::read(&View::new(&solo.rows, &mut Overlay::new()));
    assert_eq!(row.unwrap().all, entries);
}

#[test]
fn a_fence_keeps_no_entry_that_all_peers_had_passed() {
    let mut solo = Solo::linked(&[2, 3]);
    let mut third = cut(watermark(origin(3, 1), 130), 0, &[]);
    third.vector.push((ClusterId(2), watermark(origin(2, 1), 120).closed));
    merge(&mut solo, third);
    solo.rows.insert(LostHistories::ROW, of(&[lost(2, 0, 100)]).encode());
    solo.set_peers(2, &[2], &[3]);
    assert!(!solo.rows.contains_key(&LostHistories::ROW));
}

#[test]
fn a_wiped_group_lists_its_loss_until_every_peer_has_followed_it() {
    let (mut solo, gaps) = (Solo::new(true), vec![lost(1, 0, 100).gap]);
    let record = Record { gaps, ..Record::renewed(None, HOME.incarnation, Hlc(100)) };
    solo.rows.insert(keys::single(keys::HISTORY), record.encode());
    solo.set_peers(1, &[2], &[3]);
    let mut refill = cut(watermark(origin(2, 1), 110), 50, &[]);
    refill.heard.push(watermark(origin(3, 1), 105));
    assert_eq!(merge(&mut solo, refill), [lost(1, 50, 100)]);
    assert_eq!(merge(&mut solo, cut(watermark(origin(2, 1), 120), 115, &[])), [lost(1, 50, 100)]);
    solo.set_peers(2, &[2, 3], &[]);
    assert_eq!(merge(&mut solo, cut(watermark(origin(3, 2), 130), 125, &[])), []);
}

#[test]
fn a_rejoin_keeps_the_writes_of_a_lost_history() {
    let skipped =
        LostHistories::for_rejoin(&cut(watermark(origin(3, 1), 120), 0, &[lost(2, 50, 100)]));
    let keeps = |(of, time)| skipped.contains(Slot(7), watermark(origin(of, 1), time).closed);
    assert_eq!([(2, 50), (2, 51), (2, 100), (3, 51)].map(keeps), [false, true, false, false]);
}

#[test]
fn the_tombstones_of_a_lost_history_stay_until_the_peers_have_them() {
    let mut solo = Solo::linked(&[2]);
    solo.line("SET k v");
    solo.line("DEL k");
    let deleted = solo.clock().applied.0;
    let is_kept_after = |solo: &mut Solo, heard: u64, all: &[LostHistory]| {
        solo.wall_ms += 10;
        merge(solo, cut(watermark(origin(2, 1), heard), heard, all));
        solo.waited += Duration::from_secs(2);
        solo.leader.housekeep(&solo.rows, solo.clock()).unwrap();
        solo.land();
        solo.rows.contains_key(&keys::head(Slot::of(b"k"), b"k"))
    };
    assert!(is_kept_after(&mut solo, deleted, &[lost(2, 0, 100)]));
    let ticked = Hlc::from_ms(solo.wall_ms + 1).0;
    assert!(!is_kept_after(&mut solo, ticked, &[]));
}

#[test]
fn a_full_row_drops_the_oldest_cold_start() {
    let all = Vec::from_iter((0..=ENTRIES_MAX as u64).map(|at| lost(2, 200 + at, 201 + at)));
    let mut solo = Solo::linked(&[2, 3]);
    let mut kept = merge(&mut solo, cut(watermark(origin(2, 1), 120), 0, &all));
    kept.reverse();
    assert_eq!(kept, all[1..]);
}

#[test]
fn a_full_row_notes_no_more_entries_than_it_can_read() {
    let (solo, mut row, mut overlay) = (Solo::new(true), of(&[lost(2, 0, 9)]), Overlay::new());
    (0..=ENTRIES_MAX as u64).for_each(|at| row.unfilled.add(lost(2, at, at + 9), Hlc(1)));
    let view = &mut View::new(&solo.rows, &mut overlay);
    row.replace(view, GROUP, &LostHistories::default());
    assert_eq!(LostHistories::read(view).unwrap().unfilled.0.len(), ENTRIES_MAX);
}

#[test]
fn a_copy_of_some_slots_shortens_only_their_part() {
    let [first, second] = [0, 1].map(|half| SlotRange::partition(half, 2));
    let mut all = of(&[lost(2, 0, 100), lost(3, 0, 100)]);
    all.shorten(ClusterId(2), second, Hlc(60));
    all.add(lost(2, 0, 100));
    let halves = [(second, 60), (first, 0)];
    let [short, whole] = halves.map(|(slots, after)| LostHistory { slots, ..lost(2, after, 100) });
    assert_eq!(all.all, [short, lost(3, 0, 100), whole]);
}

#[test]
fn a_part_that_is_cut_out_of_an_entry_replaces_a_shorter_one_with_its_end() {
    let (long, part) = (lost(2, 0, 100), lost(2, 0, 50));
    let mut row = of(&[long, lost(2, 30, 50)]);
    row.narrow(Hlc(200), |it| vec![if it == long { part } else { it }]);
    assert_eq!(row.all, [part]);
}

#[test]
fn an_entry_that_was_noted_twice_keeps_the_later_time() {
    let (entry, mut row) = (lost(2, 0, 100), of(&[lost(2, 0, 100)]));
    [200, 300].into_iter().for_each(|now| row.unfilled.add(entry, Hlc(now)));
    assert_eq!(row.take_unfilled(|_, _| true), [entry]);
    assert_eq!(row.unfilled.0, [(entry, Hlc(300))]);
}

#[test]
fn a_snapshot_carries_the_entries_beside_the_history_of_a_fenced_cluster() {
    let all = [LostHistory { slots: SlotRange::partition(1, 3), ..lost(2, 5, 9) }, lost(3, 0, 7)];
    let mut cut = cut(watermark(origin(2, 2), 120), 0, &all);
    cut.histories.insert(0, ((origin(4, 1), GROUP), Hlc(3)));
    assert_eq!(cut.histories[1], ((origin(2, 0), GroupId(0x1555_2AA9)), Hlc(5)));
    assert_eq!(LostHistories::of_snapshot(&cut), all);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..Default::default() })]

    #[test]
    fn any_entries_are_read_back_from_a_snapshot(
        entries in prop::collection::vec((1u8.., 0u32..64, any::<[u64; 2]>()), 0..8),
    ) {
        let entry = |(cluster, part, [after, before]): (u8, u32, [u64; 2])| LostHistory {
            slots: SlotRange::partition(part, 64),
            ..lost(cluster, after, before)
        };
        let all = Vec::from_iter(entries.into_iter().map(entry));
        let cut = cut(watermark(origin(2, 2), 120), 0, &all);
        prop_assert_eq!(LostHistories::of_snapshot(&cut), all);
    }

    #[test]
    fn any_snapshot_leaves_a_row_that_can_be_read(
        histories in prop::collection::vec((1u8..4, 0u32..2, any::<u32>(), any::<u64>()), 0..8),
    ) {
        let mut cut = cut(watermark(origin(2, 2), 120), 0, &[]);
        for (cluster, incarnation, group, time) in histories {
            cut.histories.push(((origin(cluster, incarnation), GroupId(group)), Hlc(time)));
        }
        let all = merge(&mut Solo::linked(&[2, 3]), cut);
        prop_assert!(all.iter().all(|it| SlotRange::ALL.common(&it.slots) == Some(it.slots)));
    }
}

#[test]
fn the_row_has_these_bytes() {
    let row = LostHistories { merged_at: Hlc(7), ..of(&[lost(2, 5, 9)]) };
    let [merged_at, after, before] = [7, 5, 9].map(u64::to_be_bytes);
    let fields = [&[1], &merged_at[..], &[0, 1, 2, 0, 0, 0x3F, 0xFF], &after, &before].concat();
    assert_eq!(unseal(&row.encode()).unwrap(), fields);
    assert_eq!(LostHistories::decode(&row.encode()).unwrap(), row);

    let unfilled = Unfilled(vec![(row.all[0], Hlc(6))]);
    let keeping =
        LostHistories { garbage_kept_until: Some(Hlc(8)), unfilled, is_pinned: true, ..row };
    let [kept_until, since] = [8, 6].map(u64::to_be_bytes);
    let fields = [&[2], &fields[1..], &[1], &kept_until, &fields[10..], &since, &[1]].concat();
    assert_eq!(unseal(&keeping.encode()).unwrap(), fields);
    for row in [LostHistories { garbage_kept_until: None, ..keeping.clone() }, keeping] {
        assert_eq!(LostHistories::decode(&row.encode()).unwrap(), row);
    }
}
