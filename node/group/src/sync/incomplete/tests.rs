use super::tombstones::{Doubt, LostTombstones};
use super::*;
use crate::fuzz::sample;
use crate::leader::Work;
use crate::messages::sync::Answer;
use crate::replica::export::{fit_to_reader, snapshot_meta};
use crate::sync::full::changes::Basis;
use crate::sync::full::import_request::{
    ImportResult, IntervalList, SourceWatermark, StateRequest, StateStep,
};
use crate::sync::home::notice::{Notice, NoticeRequest};
use crate::sync::home::{LocalRow, Statement};
use crate::sync::lost_histories::shared_holes::{Received, SharedHoles};
use crate::sync::lost_histories::{LostHistories, LostHistory, mark_unlisted_loss};
use crate::sync::rollback_detection::record::Record;
use crate::sync::rollback_detection::{self, Gap};
use crate::testing::{GROUP, HOME, Solo, remote_batch};
use flotilla_base::codec::unseal;
use flotilla_engine::meta::GroupMeta;
use flotilla_engine::tablet::TabletId;
use flotilla_model::Effect;
use flotilla_model::full_state::{RangeRows, RowRange, encode_effect};
use flotilla_model::view::Overlay;
use flotilla_topology::api::Home;
use flotilla_topology::ids::{GroupId, LogId, Origin, ReplicaId};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

const WRITTEN: Hlc = Hlc(500);
const HOLE: SlotRange = SlotRange { first: Slot(3), last: Slot(7) };

fn statement(home: u8) -> Statement {
    Statement { home: Home { epoch: 1, cluster: ClusterId(home) }, name: format!("c{home}") }
}

/// A group of cluster 1, whose peers 2 and 3 have confirmed this home.
fn with_home(home: u8) -> Solo {
    let mut solo = Solo::linked(&[2, 3]);
    solo.assign(1, home);
    [2, 3].into_iter().for_each(|peer| solo.hear(peer, &statement(home)));
    solo
}

fn lose(solo: &mut Solo, holes: &[SlotRange]) {
    solo.rows
        .insert(LossNote::ROW, LossNote { holes: holes.to_vec(), ..LossNote::default() }.encode());
    assert!(is_incomplete(solo), "the note counts before any entry");
    let clock = solo.clock();
    solo.leader.record_loss(&solo.rows, clock, WRITTEN).unwrap();
    solo.land();
    assert!(!solo.rows.contains_key(&LossNote::ROW));
}

fn is_incomplete(solo: &Solo) -> bool {
    of_replica(&View::new(&solo.rows, &mut Overlay::new()), solo.clock().applied).unwrap().is_some()
}

/// The snapshot of a peer that has the group's writes up to `heard`.
pub(crate) fn snapshot(peer: u8, heard: Hlc) -> SyncSnapshotMeta {
    SyncSnapshotMeta {
        origin: Origin { cluster: ClusterId(peer), ..HOME },
        group: GROUP,
        slots: SlotRange::ALL,
        vector: vec![(HOME.cluster, Stamp { hlc: heard, cluster: HOME.cluster })],
        heard: Vec::new(),
        fenced: Vec::new(),
        ..sample::cut()
    }
}

fn send(solo: &mut Solo, step: StateStep) -> Answer<ImportResult> {
    let (request, (answer, mut result)) =
        (StateRequest { target: GROUP, id: 1, step }, oneshot::channel());
    solo.submit(Work::State { request, answer });
    solo.land();
    result.try_recv().unwrap()
}

pub(crate) fn full_sync(solo: &mut Solo, cut: SyncSnapshotMeta, meanwhile: impl FnOnce(&mut Solo)) {
    let close = StateStep::Close { origin: cut.origin, group: cut.group };
    send(solo, StateStep::Open(cut));
    meanwhile(solo);
    send(solo, close);
}

fn notify(solo: &mut Solo, notice: Notice) {
    let request = NoticeRequest { group: GROUP, incarnation: HOME.incarnation, notice };
    solo.submit(Work::Notice { request, answer: oneshot::channel().0 });
    solo.land();
}

#[test]
fn a_home_is_closed_until_every_peer_has_sent_a_snapshot_with_its_last_write() {
    let mut solo = with_home(1);
    full_sync(&mut solo, snapshot(2, WRITTEN), |solo| lose(solo, &[HOLE]));
    full_sync(&mut solo, snapshot(3, WRITTEN), |_| ());
    assert!(solo.is_held("SET k v"), "the first full sync began before the loss");
    full_sync(&mut solo, snapshot(2, Hlc(WRITTEN.0 - 1)), |_| ());
    assert!(solo.is_held("SET k v"));
    full_sync(&mut solo, snapshot(2, WRITTEN), |_| ());
    assert_eq!(solo.line("SET k v"), "+OK");
}

#[test]
fn a_standby_that_differs_is_refilled_by_the_open_home_alone() {
    let (mut home, mut standby) = (with_home(1), with_home(2));
    notify(&mut home, Notice::Differs);
    notify(&mut standby, Notice::Differs);
    assert_eq!([&home, &standby].map(is_incomplete), [false, true]);
    let mut row = HomeRow::new(statement(2), HOME.incarnation);
    for open_in in [None, Some(HOME.incarnation)] {
        row.open_in = open_in;
        let cut = SyncSnapshotMeta { home: Some(Box::new(row.clone())), ..snapshot(2, WRITTEN) };
        full_sync(&mut standby, cut, |_| ());
        assert_eq!(is_incomplete(&standby), open_in.is_none());
    }
}

#[test]
fn a_lagging_standby_inherits_the_holes_of_a_snapshot_until_a_third_cluster_fills_them() {
    let (mut home, mut standby) = (with_home(1), with_home(2));
    let cut = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..snapshot(2, WRITTEN) };
    full_sync(&mut home, cut.clone(), |_| ());
    full_sync(&mut standby, cut, |_| ());
    assert_eq!([&home, &standby].map(is_incomplete), [false, true]);
    full_sync(&mut standby, snapshot(3, WRITTEN), |_| ());
    assert!(!is_incomplete(&standby));
}

#[test]
fn a_lagging_standby_adds_the_holes_of_a_snapshot_to_its_own_and_asks_its_peers_again() {
    let (mut solo, own_hole) = (with_home(2), SlotRange { first: Slot(100), last: Slot(100) });
    lose(&mut solo, &[own_hole]);
    full_sync(&mut solo, snapshot(3, WRITTEN), |_| ());
    let holed = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..snapshot(2, WRITTEN) };
    full_sync(&mut solo, holed, |_| ());
    let mark = Mark::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap().unwrap();
    assert_eq!((mark.holes, mark.written), (vec![HOLE, own_hole], WRITTEN));
    full_sync(&mut solo, snapshot(3, WRITTEN), |_| ());
    assert!(!is_incomplete(&solo));
}

#[test]
fn a_rewind_leaves_a_source_that_has_become_incomplete() {
    let (mut solo, row) = (with_home(2), keys::single(keys::HOME_LOCAL));
    let local = LocalRow { rewinding: true, source: Some(ClusterId(2)), ..LocalRow::default() };
    solo.rows.insert(row.clone(), local.encode());
    solo.restart();
    let cut = SyncSnapshotMeta { holes: Some(Vec::new()), ..snapshot(2, WRITTEN) };
    full_sync(&mut solo, cut, |_| ());
    assert_eq!(LocalRow::decode(&solo.rows[&row]).unwrap(), LocalRow { source: None, ..local });
}

fn owed(solo: &Solo) -> BTreeMap<ClusterId, Vec<SlotRange>> {
    incarnation::IncarnationState::decode(&solo.rows[&keys::single(keys::LIFE)]).unwrap().owed
}

fn rejoin_from(solo: &mut Solo, peers: &[u8]) {
    let owed = peers.iter().map(|peer| (ClusterId(*peer), vec![SlotRange::ALL])).collect();
    let state = incarnation::IncarnationState { life: HOME.incarnation, owed };
    solo.rows.insert(keys::single(keys::LIFE), state.encode());
}

fn rewind_from(solo: &mut Solo, peers: &[u8]) {
    rejoin_from(solo, peers);
    let local = LocalRow { rewinding: true, ..LocalRow::default() };
    solo.rows.insert(keys::single(keys::HOME_LOCAL), local.encode());
    solo.restart();
}

#[test]
fn the_next_source_of_a_rewind_voids_what_the_first_one_has_sent() {
    let mut solo = with_home(2);
    rewind_from(&mut solo, &[2, 3]);
    let [finished, open, holed] = [0, 1, 2].map(|part| {
        let mut row = HomeRow::new(statement(2), HOME.incarnation);
        (row.open_in, row.discarded_ms) = (Some(HOME.incarnation), 1);
        let (group, slots) = (GroupId(part + 11), SlotRange::partition(part, 3));
        SyncSnapshotMeta { group, slots, home: Some(Box::new(row)), ..between_peers(2, 0) }
    });
    full_sync(&mut solo, finished.clone(), |_| ());
    full_sync(&mut solo, open, |solo| {
        full_sync(solo, SyncSnapshotMeta { holes: Some(Vec::new()), ..holed }, |_| ());
        full_sync(solo, snapshot(3, WRITTEN), |_| ());
    });
    assert_eq!(owed(&solo), [(ClusterId(2), vec![SlotRange::ALL])].into());
    let (origin, source_group, source_slots) = (finished.origin, finished.group, finished.slots);
    let batch =
        RemoteBatch { origin, source_group, source_slots, ..remote_batch(0, &written_by_2()) };
    let (answer, mut result) = oneshot::channel();
    solo.submit(Work::Remote { batch, answer });
    solo.land();
    let reason = flotilla_topology::refusal::needs_full_sync();
    assert_eq!(result.try_recv().unwrap(), Answer::Refused { reason });
}

#[test]
fn the_next_source_of_a_rewind_voids_no_child_for_the_cursor_of_its_parent() {
    let mut solo = having([1500, 1500]);
    solo.assign(1, 2);
    rewind_from(&mut solo, &[2, 3]);
    let [finished, holed] = [0, 1].map(|part| {
        let mut row = HomeRow::new(statement(2), HOME.incarnation);
        (row.open_in, row.discarded_ms) = (Some(HOME.incarnation), 1);
        let (group, slots) = (GroupId(part + 11), SlotRange::partition(part, 2));
        SyncSnapshotMeta { group, slots, home: Some(Box::new(row)), ..between_peers(2, 1500) }
    });
    full_sync(&mut solo, finished.clone(), |_| ());
    let unfinished = holed.slots;
    full_sync(&mut solo, SyncSnapshotMeta { holes: Some(Vec::new()), ..holed }, |_| ());
    // Cluster 3 lags behind the parent, but has had a full sync from the first child.
    let mut next = between_peers(3, 1200);
    let SyncSnapshotMeta { origin, group, slots, closed, .. } = finished;
    next.heard.push(SourceWatermark { origin, group, slots, closed });
    full_sync(&mut solo, next, |_| ());
    assert_eq!(owed(&solo), [(ClusterId(2), vec![unfinished])].into());
}

#[test]
fn a_rejoin_owes_no_full_sync_for_the_slots_of_another_group() {
    let mut solo = with_home(2);
    rewind_from(&mut solo, &[]);
    let context = GroupContext { slots: SlotRange::partition(0, 2), ..*solo.context };
    let mut overlay = Overlay::new();
    let view = &mut View::new(&solo.rows, &mut overlay);
    for (part, has_rejoined) in [(1, true), (0, false)] {
        let slots = SlotRange::partition(part, 2);
        incarnation::owe_again(view, &context, ClusterId(2), slots).unwrap();
        assert_eq!(incarnation::has_rejoined(view).unwrap(), has_rejoined);
    }
}

#[test]
fn a_rewind_does_not_wait_for_a_cluster_that_was_fenced_when_it_began() {
    let mut solo = having([1500, 1500]);
    solo.assign(1, 3);
    solo.set_peers(2, &[3], &[2]);
    rewind_from(&mut solo, &[3]);
    solo.set_peers(3, &[2, 3], &[]);
    full_sync(&mut solo, between_peers(3, 1200), |_| ());
    assert_eq!(owed(&solo), [].into());
}

#[test]
fn a_fence_accepts_no_loss_but_an_operator_and_the_removal_of_all_peers_do() {
    let accepts: [fn(&mut Solo); 2] =
        [|solo| notify(solo, Notice::AcceptLoss), |solo| solo.set_peers(3, &[], &[])];
    for accept in accepts {
        let mut solo = with_home(1);
        lose(&mut solo, &[]);
        solo.set_peers(2, &[], &[2, 3]);
        solo.assign(2, 1);
        assert!(solo.is_held("SET k v"));
        accept(&mut solo);
        assert_eq!(solo.line("SET k v"), "+OK");
    }
}

#[test]
fn an_accepted_loss_is_remembered_while_a_fenced_cluster_may_have_the_rows() {
    let row = keys::single(keys::HOME_LOCAL);
    for has_lost in [false, true] {
        let mut solo = with_home(1);
        if has_lost {
            lose(&mut solo, &[HOLE]);
        }
        solo.set_peers(2, &[], &[2, 3]);
        solo.assign(2, 1);
        notify(&mut solo, Notice::AcceptLoss);
        assert_eq!(solo.line("SET k v"), "+OK");
        assert_eq!(LocalRow::decode(&solo.rows[&row]).unwrap().has_accepted_loss, has_lost);
    }
}

#[test]
fn an_accepted_loss_is_remembered_although_no_cluster_is_fenced_yet() {
    let mut solo = with_home(1);
    lose(&mut solo, &[HOLE]);
    notify(&mut solo, Notice::AcceptLoss);
    assert_eq!(solo.line("SET k v"), "+OK");
    let local = LocalRow::decode(&solo.rows[&keys::single(keys::HOME_LOCAL)]);
    assert!(local.unwrap().has_accepted_loss);
}

#[test]
fn an_accepted_loss_is_forgotten_once_the_fenced_cluster_is_back() {
    let has_accepted = |solo: &Solo| {
        LocalRow::decode(&solo.rows[&keys::single(keys::HOME_LOCAL)]).unwrap().has_accepted_loss
    };
    let mut solo = with_home(1);
    lose(&mut solo, &[HOLE]);
    solo.set_peers(2, &[2], &[3]);
    notify(&mut solo, Notice::AcceptLoss);
    solo.set_peers(3, &[2, 3], &[]);
    assert!(has_accepted(&solo), "the returning cluster has not compared its rows yet");
    let mut cut = snapshot(3, WRITTEN);
    cut.origin.incarnation.0 += 1;
    let vetted = HomeRow { discarded_ms: 1, ..HomeRow::new(statement(1), cut.origin.incarnation) };
    cut.home = Some(Box::new(vetted));
    full_sync(&mut solo, cut, |_| ());
    assert!(!has_accepted(&solo));
}

#[test]
fn an_accepted_loss_is_forgotten_while_the_fenced_clusters_are_removed() {
    let mut solo = with_home(1);
    lose(&mut solo, &[HOLE]);
    solo.set_peers(2, &[], &[2, 3]);
    notify(&mut solo, Notice::AcceptLoss);
    solo.set_peers(3, &[], &[2]);
    assert!(compares_all_rows(&solo), "cluster 2 may still have the rows");
    solo.set_peers(4, &[], &[]);
    assert!(!compares_all_rows(&solo));
    solo.set_peers(5, &[4], &[]);
    assert!(!compares_all_rows(&solo), "a new cluster has none of the rows");
    solo.set_peers(6, &[4], &[3]);
    assert!(compares_all_rows(&solo), "cluster 3 was added again");
}

/// The snapshot of cluster 2 or 3 at 2,000 ms, with the other's writes up to `heard_ms`.
fn between_peers(peer: u8, heard_ms: u64) -> SyncSnapshotMeta {
    let mut cut = SyncSnapshotMeta { closed: sample::stamp(2000, peer), ..snapshot(peer, WRITTEN) };
    let (origin, closed) = (snapshot(5 - peer, WRITTEN).origin, sample::stamp(heard_ms, 5 - peer));
    cut.heard.push(SourceWatermark { origin, group: GROUP, slots: SlotRange::ALL, closed });
    cut.vector.push((origin.cluster, closed));
    cut.histories.push(((origin, GROUP), Hlc::ZERO));
    cut
}

/// A group that has the writes of clusters 2 and 3 up to these times.
fn having(heard_ms: [u64; 2]) -> Solo {
    let mut solo = Solo::linked(&[2, 3]);
    solo.wall_ms = 2000;
    for (peer, ms) in [2, 3].into_iter().zip(heard_ms) {
        let cut = SyncSnapshotMeta { closed: sample::stamp(ms, peer), ..between_peers(peer, 0) };
        full_sync(&mut solo, cut, |_| ());
    }
    solo
}

/// The same after it has lost all slots.
fn emptied(heard_ms: [u64; 2]) -> Solo {
    let mut solo = having(heard_ms);
    lose(&mut solo, &[SlotRange::ALL]);
    solo
}

/// The effects of a command that cluster 2 ran at 1,000 ms.
fn effects_of_2(line: &str) -> Vec<Effect> {
    let [_, mut writer] = Solo::pair();
    writer.line(line);
    writer.shipped(writer.log.last().unwrap())
}

fn written_by_2() -> Vec<Effect> {
    effects_of_2("SET k v")
}

/// Ships a peer's next log entry, with the version vector of this snapshot.
fn ship(solo: &mut Solo, cut: SyncSnapshotMeta, effects: &[Effect]) {
    let batch = remote_batch(cut.position.index, effects);
    let (origin, from, vector) = (cut.origin, cut.position, cut.vector);
    let (to, closed) = (LogId { index: from.index + 1, ..from }, cut.closed);
    let batch = RemoteBatch { origin, from, to, closed, vector, ..batch };
    solo.submit(Work::Remote { batch, answer: oneshot::channel().0 });
    solo.land();
    assert_eq!(solo.line("EXISTS k"), ":1");
}

fn lagging(peer: u8) -> SyncSnapshotMeta {
    SyncSnapshotMeta { vector: Vec::new(), ..between_peers(peer, 0) }
}

/// The same snapshot after that entry.
fn later(mut cut: SyncSnapshotMeta) -> SyncSnapshotMeta {
    cut.position.index += 1;
    cut
}

fn gap(after_ms: u64, before_ms: u64) -> Gap {
    Gap { after: Hlc::from_ms(after_ms), before: Hlc::from_ms(before_ms) }
}

fn with_gap(solo: &mut Solo, gap: Gap) {
    let record = Record { gaps: vec![gap], ..Record::renewed(None, HOME.incarnation, gap.before) };
    solo.rows.insert(keys::single(keys::HISTORY), record.encode());
}

pub(crate) fn compares_all_rows(solo: &Solo) -> bool {
    let meta = GroupMeta::new(TabletId(1), ReplicaId(1));
    Basis::read(&solo.context, &meta, &solo.rows, 0).unwrap().is_none()
}

/// Runs a full sync whose snapshot has that key, or lacks it. Returns whether the group has it then.
fn keeps_key(solo: &mut Solo, cut: SyncSnapshotMeta, is_in_snapshot: bool) -> bool {
    let effects = written_by_2();
    let effects = effects.iter().filter(|_| is_in_snapshot).map(encode_effect).collect();
    let rows = vec![RangeRows { stretch: RowRange::of_slot(Slot::of(b"k")), effects }];
    let step = StateStep::Cover { origin: cut.origin, group: GROUP, rows };
    full_sync(solo, cut, |solo| _ = send(solo, step));
    solo.line("EXISTS k") == ":1"
}

fn asks_for_full_sync(solo: &Solo, cut: SyncSnapshotMeta) -> bool {
    let batch =
        RemoteBatch { origin: cut.origin, vector: cut.vector, ..remote_batch(0, &written_by_2()) };
    needs_full_sync(&View::new(&solo.rows, &mut Overlay::new()), &solo.context, &batch).unwrap()
}

#[test]
fn a_peer_that_lagged_in_the_refill_takes_back_what_it_has_deleted_since() {
    let mut solo = emptied([1500, 1500]);
    assert!(keeps_key(&mut solo, between_peers(3, 1200), true));
    assert!(keeps_key(&mut solo, between_peers(2, 1500), false), "cluster 2 did not send it");
    assert!(!is_incomplete(&solo));
    assert!(compares_all_rows(&solo), "the peer's log no longer names the key");
    assert!(!asks_for_full_sync(&solo, between_peers(3, 1200)));
    assert!(asks_for_full_sync(&solo, between_peers(3, 1500)));
    assert!(!keeps_key(&mut solo, between_peers(3, 1500), false));
    assert_eq!(LostTombstones::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap(), None);
    assert!(!compares_all_rows(&solo));
}

#[test]
fn a_refill_by_peers_that_do_not_lag_drops_nothing_that_the_group_had() {
    let mut solo = emptied([1500, 1500]);
    assert!(keeps_key(&mut solo, between_peers(2, 1500), true));
    assert!(keeps_key(&mut solo, between_peers(3, 1500), false));
}

#[test]
fn a_whole_group_takes_nothing_that_it_has_had_from_the_holes_of_a_peer() {
    let holed = |hole| SyncSnapshotMeta { holes: Some(vec![hole]), ..between_peers(3, 1500) };
    for (heard_ms, hole, is_taken) in
        [(1500, SlotRange::ALL, false), (900, SlotRange::ALL, true), (1500, HOLE, true)]
    {
        let mut solo = having([heard_ms, 2000]);
        assert_eq!(keeps_key(&mut solo, holed(hole), true), is_taken);
    }
    let mut cut = holed(SlotRange::ALL);
    assert!(keeps_key(&mut emptied([1500, 2000]), cut.clone(), true));
    cut.histories[0].1 = Hlc(1);
    assert!(keeps_key(&mut having([1500, 2000]), cut, true), "the writer may have been restored");
}

#[test]
fn a_group_takes_from_the_holes_of_a_peer_what_its_watermarks_may_have_skipped() {
    let holed = SyncSnapshotMeta { holes: Some(vec![SlotRange::ALL]), ..between_peers(3, 1500) };
    let mut skipping = having([800, 2000]);
    let lost = LostHistory { cluster: ClusterId(2), slots: SlotRange::ALL, gap: gap(900, 1900) };
    let mut restored = between_peers(2, 0);
    LostHistories { all: vec![lost], ..LostHistories::default() }.add_to(&mut restored);
    full_sync(&mut skipping, restored, |_| ());
    assert!(keeps_key(&mut skipping, holed.clone(), true), "its writer has lost the write");

    let mut rejoining = having([1500, 2000]);
    let owed = [(ClusterId(2), vec![SlotRange::ALL])].into();
    let state = incarnation::IncarnationState { life: HOME.incarnation, owed };
    rejoining.rows.insert(keys::single(keys::LIFE), state.encode());
    assert!(keeps_key(&mut rejoining, holed, true));
}

#[test]
fn a_group_takes_its_own_write_from_the_holes_of_a_peer_only_if_it_may_have_lost_it() {
    let cases = [(gap(900, 1100), true), (gap(1100, 1200), false)];
    for ((gap, is_taken), is_rollback) in cases.into_iter().flat_map(|it| [(it, true), (it, false)])
    {
        let [mut peer, mut writer] = Solo::pair();
        writer.wall_ms = 2000;
        writer.set_peers(9, &[1], &[]);
        let meta = GroupMeta::new(TabletId(1), ReplicaId(1));
        peer.line("SET other v");
        let cut = snapshot_meta(&peer.context, &meta, &peer.rows).unwrap();
        full_sync(&mut writer, cut.clone(), |_| ());
        if is_rollback {
            with_gap(&mut writer, gap);
        } else {
            let all = vec![LostHistory { cluster: ClusterId(2), slots: SlotRange::ALL, gap }];
            let mut skipping = cut.clone();
            LostHistories { all, ..LostHistories::default() }.add_to(&mut skipping);
            full_sync(&mut writer, skipping, |_| ());
        }
        let holed = SyncSnapshotMeta { holes: Some(vec![SlotRange::ALL]), ..cut };
        assert_eq!(keeps_key(&mut writer, holed, true), is_taken);
    }
}

#[test]
fn a_peer_stands_in_for_a_fenced_one_unless_it_may_have_lost_the_write() {
    let [_, mut source] = Solo::pair();
    for (gap, is_kept) in [(gap(1700, 1800), false), (gap(900, 1800), true)] {
        let mut cut = between_peers(2, 1500);
        with_gap(&mut source, gap);
        let meta = GroupMeta::new(TabletId(1), ReplicaId(1));
        let own = snapshot_meta(&source.context, &meta, &source.rows).unwrap();
        assert_eq!(rollback_detection::gaps_of(&own), [gap]);
        cut.histories.extend(own.histories);
        cut.vector.extend(own.vector);
        let mut solo = emptied([1500, 1500]);
        assert!(keeps_key(&mut solo, between_peers(3, 1200), true));
        solo.set_peers(2, &[2], &[3]);
        assert!(asks_for_full_sync(&solo, cut.clone()));
        assert_eq!(keeps_key(&mut solo, cut, false), is_kept);
    }
}

#[test]
fn a_peer_drops_no_write_of_a_third_cluster_that_may_have_been_restored() {
    let mut solo = emptied([1500, 1500]);
    assert!(keeps_key(&mut solo, between_peers(3, 1200), true));
    full_sync(&mut solo, between_peers(2, 1500), |_| ());
    let mut follower = between_peers(3, 1900);
    follower.histories[0].1 = Hlc::from_ms(1800);
    assert!(keeps_key(&mut solo, follower.clone(), false));
    assert!(!asks_for_full_sync(&solo, follower));
    assert!(asks_for_full_sync(&solo, between_peers(2, 1500)));
    assert!(!keeps_key(&mut solo, between_peers(2, 1500), false), "it has only restarted");
}

#[test]
fn a_peer_drops_no_write_that_is_later_than_the_lost_tombstones() {
    let mut solo = emptied([900, 900]);
    assert!(keeps_key(&mut solo, between_peers(3, 800), true));
    assert!(keeps_key(&mut solo, between_peers(3, 1500), false));
}

#[test]
fn a_peer_drops_no_layer_that_a_write_in_flight_has_continued() {
    let mut solo = emptied([1500, 800]);
    ship(&mut solo, lagging(3), &effects_of_2("PFADD k a"));
    assert_eq!(solo.line("PFADD k b"), ":1");
    assert!(keeps_key(&mut solo, later(between_peers(3, 1500)), false));
}

#[test]
fn a_peer_need_not_catch_up_with_a_cluster_that_was_removed() {
    let mut solo = emptied([1500, 1500]);
    assert!(keeps_key(&mut solo, between_peers(3, 1200), true));
    solo.set_peers(2, &[3], &[]);
    assert!(asks_for_full_sync(&solo, between_peers(3, 1200)));
}

#[test]
fn a_full_sync_that_was_open_at_a_fence_ends_no_doubt() {
    let mut solo = emptied([1500, 1500]);
    assert!(keeps_key(&mut solo, between_peers(3, 1200), true));
    full_sync(&mut solo, between_peers(2, 1500), |solo| solo.set_peers(2, &[2], &[3]));
    assert!(asks_for_full_sync(&solo, between_peers(2, 1500)));

    let mut solo = emptied([1500, 1500]);
    full_sync(&mut solo, between_peers(3, 1200), |solo| solo.set_peers(2, &[3], &[2]));
    assert!(has_doubtful_rows(&View::new(&solo.rows, &mut Overlay::new())).unwrap());
}

#[test]
fn the_next_peer_is_asked_about_the_holes_of_a_snapshot() {
    let mut solo = emptied([1500, 1500]);
    assert!(keeps_key(&mut solo, between_peers(3, 1200), true));
    let holed = SyncSnapshotMeta { holes: Some(vec![SlotRange::ALL]), ..between_peers(3, 1500) };
    full_sync(&mut solo, between_peers(2, 1500), |solo| assert!(keeps_key(solo, holed, false)));
    assert!(!asks_for_full_sync(&solo, between_peers(3, 1500)));
    assert!(asks_for_full_sync(&solo, between_peers(2, 1500)));
    assert!(!keeps_key(&mut solo, between_peers(2, 1500), false));
}

#[test]
fn two_peers_with_the_same_holes_are_asked_once_each() {
    let mut solo = emptied([1500, 1500]);
    full_sync(&mut solo, between_peers(3, 1200), |_| ());
    let holed =
        |peer| SyncSnapshotMeta { holes: Some(vec![SlotRange::ALL]), ..between_peers(peer, 1500) };
    [3, 2].into_iter().for_each(|peer| full_sync(&mut solo, holed(peer), |_| ()));
    assert_eq!([2, 3].map(|peer| asks_for_full_sync(&solo, holed(peer))), [false; 2]);
}

#[test]
fn a_refilled_group_passes_on_no_doubtful_row() {
    let mut solo = emptied([1500, 1500]);
    full_sync(&mut solo, between_peers(3, 1200), |_| ());
    full_sync(&mut solo, between_peers(2, 1500), |_| ());
    let meta = GroupMeta::new(TabletId(1), ReplicaId(1));
    let own = snapshot_meta(&solo.context, &meta, &solo.rows).unwrap();
    assert_eq!(own.holes, None);
    let mut cut = between_peers(3, 1500);
    assert!(keeps_key(&mut having([1500, 2000]), cut.clone(), true));
    for ends in own.intervals(IntervalList::DoubtfulSlots) {
        cut.add_interval(IntervalList::DoubtfulSlots, ends);
    }
    assert!(!keeps_key(&mut having([1500, 2000]), cut, true));
}

#[test]
fn a_peer_takes_back_what_its_log_brought_while_it_lagged() {
    for has_caught_up in [false, true] {
        let mut solo = emptied([800, 1500]);
        if has_caught_up {
            full_sync(&mut solo, between_peers(2, 1500), |_| ());
        }
        ship(&mut solo, lagging(2), &written_by_2());
        assert_eq!(keeps_key(&mut solo, later(between_peers(2, 1500)), false), has_caught_up);
    }
}

#[test]
fn a_late_log_drops_the_write_of_another_cluster_only_as_the_start_of_a_layer() {
    for (line, is_kept) in [("SET k v", true), ("PFADD k a", false)] {
        let mut solo = emptied([1500, 800]);
        ship(&mut solo, lagging(3), &effects_of_2(line));
        assert_eq!(keeps_key(&mut solo, later(between_peers(3, 1500)), false), is_kept);
    }
}

#[test]
fn a_late_log_is_taken_back_after_the_open_home_has_ended_the_mark() {
    let mut solo = emptied([800, 1500]);
    let mut row = HomeRow::new(statement(3), HOME.incarnation);
    row.open_in = Some(HOME.incarnation);
    let open_home = SyncSnapshotMeta { home: Some(Box::new(row)), ..between_peers(3, 1500) };
    full_sync(&mut solo, open_home, |_| ());
    assert!(!is_incomplete(&solo));
    assert!(!asks_for_full_sync(&solo, between_peers(2, 1500)));
    ship(&mut solo, between_peers(2, 1500), &written_by_2());
    assert!(asks_for_full_sync(&solo, between_peers(2, 1500)));
}

#[test]
fn a_late_log_aborts_the_full_sync_that_may_have_passed_its_rows() {
    let mut solo = emptied([800, 1500]);
    let cut = later(later(between_peers(2, 1500)));
    full_sync(&mut solo, cut, |solo| ship(solo, lagging(2), &written_by_2()));
    let has_doubt = has_doubtful_rows(&View::new(&solo.rows, &mut Overlay::new()));
    assert!(has_doubt.unwrap());
}

/// Whether the group's snapshot skips the writes that cluster 2 made to its holes at these times.
fn skips<const N: usize>(solo: &Solo, times_ms: [u64; N]) -> [bool; N] {
    let meta = GroupMeta::new(TabletId(1), ReplicaId(1));
    let cut = snapshot_meta(&solo.context, &meta, &solo.rows).unwrap();
    assert!(times_ms.iter().all(|ms| !cut.skips(Slot(8), sample::stamp(*ms, 2))));
    times_ms.map(|ms| cut.skips(HOLE.first, sample::stamp(ms, 2)))
}

#[test]
fn a_refilled_group_does_not_vouch_for_what_only_a_fenced_peer_could_have_sent() {
    for has_home in [false, true] {
        for (heard_ms, expected) in [(1200, [false, true, true]), (1500, [false; 3])] {
            let mut solo = having([1500, 1500]);
            if has_home {
                solo.assign(1, 3);
            }
            lose(&mut solo, &[HOLE]);
            full_sync(&mut solo, between_peers(3, heard_ms), |_| ());
            solo.set_peers(2, &[3], &[2]);
            assert!(is_incomplete(&solo), "that snapshot was from before the fence");
            for _ in 0..2 {
                full_sync(&mut solo, between_peers(3, heard_ms), |_| ());
                assert!(!is_incomplete(&solo));
                assert_eq!(skips(&solo, [1200, 1201, 1500]), expected);
            }
        }
    }
}

/// The keys that have a row once the group has collected what it may, with cluster 3 up to date.
fn stored_after_collection(solo: &mut Solo) -> Vec<&'static str> {
    solo.wall_ms += 1000;
    let (now, mut cut) = (solo.wall_ms, after_fence(1500, 100));
    cut.closed = sample::stamp(now, 3);
    cut.vector[0].1 = sample::stamp(now, 1);
    cut.vector[1].1 = sample::stamp(now, 2);
    // The group has refilled cluster 3, which lacks the same writes.
    let mut overlay = Overlay::new();
    let view = View::new(&solo.rows, &mut overlay);
    if !LiveSet::read(&view).unwrap().unwrap().fenced.is_empty() {
        LostHistories::read(&view).unwrap().add_to(&mut cut);
    }
    full_sync(solo, cut, |_| ());
    solo.collect();
    ["deleted", "expired", "later"].into_iter().filter(|key| is_stored(solo, key)).collect()
}

fn is_stored(solo: &Solo, key: &str) -> bool {
    solo.rows.contains_key(&keys::head(Slot::of(key.as_bytes()), key.as_bytes()))
}

#[test]
fn a_group_keeps_the_deletes_that_may_hide_the_last_copy_of_a_write() {
    for (heard_ms, kept) in [(1200, &["deleted", "expired"][..]), (1500, &[])] {
        let mut solo = having([heard_ms, 1500]);
        solo.set_peers(2, &[3], &[2]);
        for line in ["SET deleted v", "DEL deleted", "SET expired v PX 10"] {
            solo.line(line);
        }
        solo.wall_ms += 100;
        let holed = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..after_fence(1500, 100) };
        let holed = SyncSnapshotMeta { closed: sample::stamp(1500, 3), ..holed };
        full_sync(&mut solo, holed, |_| ());
        solo.wall_ms += 100;
        for line in ["SET later v", "DEL later"] {
            solo.line(line);
        }
        assert_eq!(stored_after_collection(&mut solo), kept);
        solo.set_peers(3, &[3], &[]);
        solo.wall_ms += 100;
        stored_after_collection(&mut solo);
        assert!(stored_after_collection(&mut solo).is_empty(), "cluster 2 has been removed");
    }
}

#[test]
fn the_kept_deletes_are_collected_after_the_rejoin_although_the_entry_is_still_stored() {
    let mut solo = having([1200, 1500]);
    solo.set_peers(2, &[3], &[2]);
    for line in ["SET deleted v", "DEL deleted"] {
        solo.line(line);
    }
    let holed = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..after_fence(1500, 100) };
    full_sync(&mut solo, holed, |_| ());
    solo.set_peers(3, &[2, 3], &[]);
    solo.wall_ms = 3000;
    // Cluster 3 reports the new incarnation only in its log, which prunes no entry.
    let mut returned =
        SyncSnapshotMeta { closed: sample::stamp(3000, 2), ..between_peers(2, 3000) };
    returned.origin.incarnation.0 += 1;
    returned.vector[0].1 = sample::stamp(3000, 1);
    full_sync(&mut solo, returned, |_| ());
    let mut report = SyncSnapshotMeta { closed: sample::stamp(3000, 3), ..between_peers(3, 3000) };
    report.vector[0].1 = sample::stamp(3000, 1);
    ship(&mut solo, report, &written_by_2());
    let row = LostHistories::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap();
    assert!(row.garbage_kept_until.is_some());
    solo.collect();
    assert!(!is_stored(&solo, "deleted"));
}

#[test]
fn a_group_does_not_vouch_for_slots_that_its_source_has_lost_too() {
    for (their_hole, expected) in
        [(HOLE, true), (SlotRange { first: Slot(8), last: Slot(9) }, false)]
    {
        let mut solo = having([1500, 2000]);
        solo.set_peers(2, &[3], &[2]);
        lose(&mut solo, &[HOLE]);
        let holes = Some(vec![their_hole]);
        solo.wall_ms = 3000;
        full_sync(&mut solo, SyncSnapshotMeta { holes, ..between_peers(3, 1500) }, |_| ());
        assert!(!is_incomplete(&solo));
        let meta = GroupMeta::new(TabletId(1), ReplicaId(1));
        let cut = snapshot_meta(&solo.context, &meta, &solo.rows).unwrap();
        // Cluster 3 has last written at 2,000 ms, and its ticks go on.
        for (writer, ms) in [(1, 1000), (2, 1000), (3, 1000), (3, 2500)] {
            let stamp = sample::stamp(ms, writer);
            assert_eq!(cut.skips(HOLE.first, stamp), expected, "{writer} at {ms}");
            assert!(!cut.skips(Slot(8), stamp));
        }
    }
}

#[test]
fn two_copies_with_the_same_holes_vouch_for_a_third_cluster_once_it_has_sent_its_writes() {
    fn holed(peer: u8) -> SyncSnapshotMeta {
        SyncSnapshotMeta { holes: Some(vec![HOLE]), ..between_peers(peer, 1500) }
    }
    let is_whole: fn(&mut Solo) = |solo| full_sync(solo, between_peers(2, 1500), |_| ());
    let has_holes: fn(&mut Solo) = |solo| full_sync(solo, holed(2), |_| ());
    let is_fenced: fn(&mut Solo) = |solo| {
        solo.set_peers(3, &[3], &[2, 4]);
        full_sync(solo, holed(3), |_| ());
    };
    let is_removed: fn(&mut Solo) = |solo| {
        solo.set_peers(3, &[3], &[4]);
        assert!(is_incomplete(solo));
        full_sync(solo, holed(3), |_| ());
    };
    let is_given_up: fn(&mut Solo) = |solo| notify(solo, Notice::AcceptLoss);
    let is_fenced_by_force: fn(&mut Solo) = |solo| {
        solo.set_peers(3, &[3], &[2, 4]);
        notify(solo, Notice::AcceptLoss);
    };
    let lacking = [has_holes, is_fenced, is_removed, is_given_up, is_fenced_by_force];
    for (third, is_skipped) in lacking.map(|it| (it, true)).into_iter().chain([(is_whole, false)]) {
        let mut solo = having([1500, 1500]);
        solo.set_peers(2, &[2, 3], &[4]);
        lose(&mut solo, &[HOLE]);
        full_sync(&mut solo, holed(3), |_| ());
        third(&mut solo);
        assert!(!is_incomplete(&solo));
        assert_eq!(skips(&solo, [1000]), [is_skipped]);
    }
}

#[test]
fn an_accepted_loss_lists_no_writes_of_a_third_cluster_that_has_sent_them() {
    let mut solo = having([1500, 1500]);
    solo.set_peers(2, &[2, 3, 5], &[4]);
    lose(&mut solo, &[HOLE]);
    solo.assign(1, 1);
    let holed = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..between_peers(3, 1500) };
    full_sync(&mut solo, holed, |_| ());
    full_sync(&mut solo, between_peers(2, 1500), |_| ());
    assert!(is_incomplete(&solo), "cluster 5 has sent nothing");
    let log = SyncSnapshotMeta { closed: sample::stamp(2500, 2), ..between_peers(2, 1500) };
    ship(&mut solo, log, &written_by_2());
    notify(&mut solo, Notice::AcceptLoss);
    assert!(!is_incomplete(&solo));
    assert_eq!(skips(&solo, [1000, 2200]), [false; 2]);
}

/// A group that has lost [`HOLE`] while cluster 4 is fenced.
fn holed_among(live: &[u8]) -> Solo {
    let mut solo = having([1500, 1500]);
    solo.set_peers(2, live, &[4]);
    lose(&mut solo, &[HOLE]);
    solo
}

fn holed_too() -> SyncSnapshotMeta {
    SyncSnapshotMeta { holes: Some(vec![HOLE]), ..between_peers(3, 1500) }
}

/// The snapshot of cluster 2, with the writes of clusters 1 and 3 up to this time.
fn whole_until(heard_ms: u64) -> SyncSnapshotMeta {
    let (mut cut, closed) = (between_peers(2, heard_ms), sample::stamp(heard_ms, 1));
    cut.heard.push(SourceWatermark { origin: HOME, group: GROUP, slots: SlotRange::ALL, closed });
    cut
}

/// Whether the group's snapshot skips what clusters 1, 2 and 3 wrote to its holes at this time.
fn skips_by_writer(solo: &Solo, ms: u64) -> [bool; 3] {
    let meta = GroupMeta::new(TabletId(1), ReplicaId(1));
    let cut = snapshot_meta(&solo.context, &meta, &solo.rows).unwrap();
    [1, 2, 3].map(|writer| cut.skips(HOLE.first, sample::stamp(ms, writer)))
}

#[test]
fn shared_holes_list_only_what_no_other_source_has_sent() {
    for (heard_ms, is_late_write_lost) in [(1200, true), (9000, false)] {
        for order in [[holed_too(), whole_until(heard_ms)], [whole_until(heard_ms), holed_too()]] {
            let mut solo = holed_among(&[2, 3]);
            order.into_iter().for_each(|cut| full_sync(&mut solo, cut, |_| ()));
            assert!(!is_incomplete(&solo));
            assert_eq!(skips_by_writer(&solo, 1200), [false; 3]);
            let late = [is_late_write_lost, false, is_late_write_lost];
            assert_eq!(skips_by_writer(&solo, 1201), late);
        }
    }
}

#[test]
fn shared_holes_list_what_the_other_source_does_not_vouch_for() {
    let (mut with_loss, mut listing) = (whole_until(9000), whole_until(9000));
    mark_unlisted_loss(&mut with_loss);
    let lost = LostHistory { cluster: ClusterId(3), slots: HOLE, gap: gap(900, 1100) };
    LostHistories { all: vec![lost], ..LostHistories::default() }.add_to(&mut listing);
    for (cut, expected) in [(with_loss, [true, false, true]), (listing, [false, false, true])] {
        let mut solo = holed_among(&[2, 3]);
        [cut, holed_too()].into_iter().for_each(|cut| full_sync(&mut solo, cut, |_| ()));
        assert_eq!(skips_by_writer(&solo, 1000), expected);
    }
}

#[test]
fn a_second_loss_forgets_what_was_sent_but_not_the_shared_holes() {
    let mut solo = holed_among(&[2, 3, 5]);
    solo.assign(1, 1);
    [whole_until(9000), holed_too()].into_iter().for_each(|cut| full_sync(&mut solo, cut, |_| ()));
    lose(&mut solo, &[HOLE]);
    notify(&mut solo, Notice::AcceptLoss);
    assert_eq!(skips_by_writer(&solo, 1000), [true; 3]);
}

#[test]
fn a_forced_failover_lists_nothing_that_was_sent_before_its_fence() {
    let mut solo = holed_among(&[2, 3, 5]);
    solo.assign(1, 1);
    [whole_until(1200), holed_too()].into_iter().for_each(|cut| full_sync(&mut solo, cut, |_| ()));
    solo.set_peers(3, &[2, 3], &[4, 5]);
    assert!(is_incomplete(&solo), "the refill has started again");
    notify(&mut solo, Notice::AcceptLoss);
    assert_eq!(skips_by_writer(&solo, 1200), [false; 3]);
    assert_eq!(skips_by_writer(&solo, 1201), [true, false, true]);
}

#[test]
fn an_accepted_loss_adds_nothing_to_the_entries_of_an_earlier_refill() {
    let mut solo = holed_among(&[2, 3]);
    solo.assign(1, 1);
    let others = [holed_too(), between_peers(2, 0)];
    others.into_iter().for_each(|cut| full_sync(&mut solo, cut, |_| ()));
    assert_eq!(skips_by_writer(&solo, 1000), [true, false, true]);
    lose(&mut solo, &[HOLE]);
    notify(&mut solo, Notice::AcceptLoss);
    assert_eq!(skips_by_writer(&solo, 1000), [true, false, true]);
}

#[test]
fn shared_holes_replace_an_entry_that_the_lost_rows_had_shortened() {
    let end = Hlc(sample::stamp(1500, 2).hlc.0 + 1);
    for is_own_entry in [true, false] {
        let mut solo = having([1500, 1500]);
        solo.set_peers(2, &[3], &[2]);
        let shortened = |cut| skipping(cut, Gap { after: Hlc::from_ms(1200), before: end });
        if is_own_entry {
            full_sync(&mut solo, shortened(after_fence(1500, 0)), |_| ());
            assert_eq!(skips(&solo, [1000, 1300]), [false, true]);
        }
        lose(&mut solo, &[HOLE]);
        full_sync(&mut solo, shortened(holed_too()), |_| ());
        assert_eq!(skips(&solo, [1000, 1300]), [true; 2]);
    }
}

#[test]
fn a_source_vouches_for_none_of_the_writes_that_it_makes_after_its_snapshot() {
    let mut solo = holed_among(&[2, 3]);
    let lost_since = SyncSnapshotMeta { closed: sample::stamp(2500, 3), ..later(holed_too()) };
    for cut in [between_peers(3, 1500), lost_since, whole_until(1200)] {
        full_sync(&mut solo, cut, |_| ());
    }
    assert_eq!([2000, 2200].map(|ms| skips_by_writer(&solo, ms)[2]), [false, true]);
}

#[test]
fn a_rewind_forgets_what_other_sources_have_sent() {
    let mut solo = holed_among(&[2, 3, 5]);
    solo.assign(1, 1);
    [whole_until(9000), holed_too()].into_iter().for_each(|cut| full_sync(&mut solo, cut, |_| ()));
    let received = |solo: &Solo| {
        let mark = Mark::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap().unwrap();
        mark.shared.received.iter().map(|it| it.end.ms()).max()
    };
    assert_eq!(received(&solo), Some(9000));
    rewind_from(&mut solo, &[2]);
    let mut home = HomeRow::new(statement(2), HOME.incarnation);
    home.discarded_ms = 1;
    let source = SyncSnapshotMeta { home: Some(Box::new(home)), ..later(whole_until(1200)) };
    full_sync(&mut solo, source, |_| ());
    assert_eq!(received(&solo), Some(2000));
}

#[test]
fn a_cluster_that_joins_or_returns_during_the_refill_makes_the_group_list_nothing() {
    for (live, fenced) in [(&[2, 3, 4][..], &[][..]), (&[2, 3, 5], &[4])] {
        let mut solo = holed_among(&[2, 3]);
        full_sync(&mut solo, holed_too(), |_| ());
        solo.set_peers(3, live, fenced);
        assert_eq!(skips_by_writer(&solo, 1000), [false; 3], "a peer would keep the entries");
        full_sync(&mut solo, whole_until(9000), |_| ());
        assert_eq!(skips_by_writer(&solo, 1000), [false; 3]);
    }
}

#[test]
fn a_reader_that_cannot_see_shared_holes_gets_their_entries() {
    let mut solo = holed_among(&[2, 3]);
    full_sync(&mut solo, holed_too(), |_| ());
    let (six, four) = (FormatLevel::CURRENT, FormatLevel::FOUR);
    for (peer, level, is_skipped) in [(2, six, false), (2, four, true), (0, six, true)] {
        let (mut cut, mut policy) = (snapshot(1, WRITTEN), solo.leader.policy);
        cut.home = Some(Box::new(HomeRow::new(statement(1), HOME.incarnation)));
        policy.shipped_level = level;
        fit_to_reader(&mut cut, &solo.rows, &policy, ClusterId(peer)).unwrap();
        assert_eq!(cut.skips(HOLE.first, sample::stamp(1000, 3)), is_skipped, "{peer}");
    }
}

#[test]
fn a_lagging_group_does_not_vouch_for_the_holes_of_its_source_while_a_cluster_returns() {
    let mut solo = having([1200, 1500]);
    solo.set_peers(2, &[2], &[3]);
    solo.set_peers(3, &[2, 3], &[]);
    let holed = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..between_peers(2, 1500) };
    full_sync(&mut solo, holed, |_| ());
    assert_eq!(skips(&solo, [1200, 1201, 2000]), [false, true, true]);
}

#[test]
fn a_returning_cluster_without_the_namespace_makes_the_group_list_nothing() {
    let mut solo = having([1200, 1500]);
    solo.set_peers(2, &[2, 3], &[5]);
    solo.set_peers(3, &[2, 3, 5], &[]);
    let holed = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..between_peers(2, 1500) };
    full_sync(&mut solo, holed, |_| ());
    assert_eq!(skips(&solo, [1201, 2000]), [false; 2]);
}

/// The same snapshot with entries for the writes of this cluster.
fn listing(mut cut: SyncSnapshotMeta, cluster: u8, gaps: &[Gap]) -> SyncSnapshotMeta {
    let lost = |&gap| LostHistory { cluster: ClusterId(cluster), slots: HOLE, gap };
    let all = gaps.iter().map(lost).collect();
    LostHistories { all, ..LostHistories::default() }.add_to(&mut cut);
    cut
}

#[test]
fn shared_holes_list_a_gap_of_the_other_source_that_the_lost_rows_had_shortened() {
    // Cluster 2 is the other source, and 3 has lost the slots too.
    for writer in [2, 3] {
        let holed = listing(holed_too(), writer, &[gap(1300, 1501)]);
        let whole = listing(whole_until(9000), writer, &[gap(900, 1501)]);
        for order in [[&holed, &whole], [&whole, &holed]] {
            let mut solo = having([1000, 1000]);
            solo.set_peers(2, &[2, 3], &[4]);
            let earlier = listing(between_peers(3, 1000), writer, &[gap(1200, 1501)]);
            full_sync(&mut solo, earlier, |_| ());
            lose(&mut solo, &[HOLE]);
            order.into_iter().for_each(|cut| full_sync(&mut solo, cut.clone(), |_| ()));
            let skipped = [899, 1000].map(|ms| skips_by_writer(&solo, ms)[usize::from(writer - 1)]);
            assert_eq!(skipped, [false, true], "{writer}");
        }
    }
}

/// The same snapshot, whose cluster reports the writes of all others up to this time.
fn reporting(mut cut: SyncSnapshotMeta, ms: u64) -> SyncSnapshotMeta {
    let others = (1..=4).filter(|it| ClusterId(*it) != cut.origin.cluster);
    cut.vector = others.map(|it| (ClusterId(it), sample::stamp(ms, it))).collect();
    cut
}

/// A group to which cluster 4 has reported all writes up to 1,500 ms.
fn after_a_report(heard_ms: [u64; 2], fenced: &[u8]) -> Solo {
    let mut solo = having(heard_ms);
    solo.set_peers(2, &[2, 3, 4], &[]);
    full_sync(&mut solo, reporting(snapshot(4, WRITTEN), 1500), |_| ());
    solo.set_peers(3, &[2, 3, 4][..3 - fenced.len()], fenced);
    solo
}

/// The same after it has lost [`HOLE`].
fn holed_after_a_report(fenced: &[u8]) -> Solo {
    let mut solo = after_a_report([1500, 1500], fenced);
    lose(&mut solo, &[HOLE]);
    solo
}

/// Lets cluster 4 return, and all peers report a watermark from after the refill.
fn end_fence(solo: &mut Solo) {
    solo.set_peers(9, &[2, 3, 4], &[]);
    let mut returned = snapshot(4, WRITTEN);
    returned.origin.incarnation.0 += 1;
    for cut in [returned, between_peers(2, 1500), between_peers(3, 1500)] {
        full_sync(solo, reporting(later(cut), 9000), |_| ());
    }
}

#[test]
fn a_refill_lists_only_the_gap_of_its_source_although_the_fenced_cluster_had_passed_it() {
    for (writer, is_shared) in [(1, true), (2, true), (3, true), (1, false)] {
        let mut solo = holed_after_a_report(&[4]);
        let whole = listing(whole_until(9000), writer, &[gap(900, 1100)]);
        let other = match is_shared {
            true => holed_too(),
            false => listing(between_peers(3, 1500), writer, &[gap(900, 1100)]),
        };
        let skipped = |solo: &Solo| {
            [899, 1000, 1100, 1400].map(|ms| skips_by_writer(solo, ms)[usize::from(writer - 1)])
        };
        for cut in [other, whole.clone(), later(whole)] {
            full_sync(&mut solo, reporting(cut, 1900), |_| ());
        }
        assert!(!is_incomplete(&solo));
        assert_eq!(skipped(&solo), [false, true, false, false], "{writer} {is_shared}");
        end_fence(&mut solo);
        assert_eq!(skipped(&solo), [false; 4], "{writer} {is_shared}");
    }
}

#[test]
fn the_gap_in_a_shared_hole_waits_for_the_fence_that_only_a_peer_has() {
    let mut solo = holed_after_a_report(&[]);
    let fenced = vec![(ClusterId(4), HOME.incarnation)];
    // Only the mark remembers this gap, since its source does not know of the fence.
    let whole = listing(whole_until(9000), 3, &[gap(900, 1100)]);
    for cut in [SyncSnapshotMeta { fenced, ..holed_too() }, whole] {
        full_sync(&mut solo, reporting(cut, 1900), |_| ());
    }
    notify(&mut solo, Notice::AcceptLoss);
    assert!(!is_incomplete(&solo));
    // Cluster 4 still hears from the group, but not from cluster 3.
    let mut fourth = reporting(snapshot(4, WRITTEN), 9000);
    fourth.vector[2].1 = sample::stamp(1500, 3);
    for cut in [fourth, reporting(between_peers(2, 0), 9000), reporting(between_peers(3, 0), 9000)]
    {
        full_sync(&mut solo, later(cut), |_| ());
    }
    let mut overlay = Overlay::new();
    let view = View::new(&solo.rows, &mut overlay);
    let (set, cursors) =
        (LiveSet::read(&view).unwrap().unwrap(), cursor::read_view(&view).unwrap());
    assert!(LostHistories::read(&view).unwrap().awaits_writes(&solo.context, &set, &cursors));
    solo.set_peers(4, &[2, 3], &[4]);
    assert_eq!([899, 1000, 1100].map(|ms| skips_by_writer(&solo, ms)[2]), [false, true, false]);
}

#[test]
fn a_lagging_group_keeps_the_gap_of_its_source_for_the_fence_that_only_the_source_has() {
    for (heard_ms, is_skipped) in [(800, true), (1200, false)] {
        let mut solo = after_a_report([heard_ms, 1500], &[]);
        full_sync(&mut solo, reporting(between_peers(3, 1900), 1900), |_| ());
        let mut source = reporting(skipping(between_peers(2, 1500), gap(900, 1100)), 1900);
        source.vector.push((ClusterId(2), sample::stamp(1900, 2)));
        source.fenced = vec![(ClusterId(4), HOME.incarnation)];
        for cut in [source.clone(), later(source)] {
            full_sync(&mut solo, cut, |_| ());
        }
        solo.set_peers(4, &[2, 3], &[4]);
        assert_eq!(skips(&solo, [899, 1000, 1100]), [false, is_skipped, false], "{heard_ms}");
        end_fence(&mut solo);
        assert_eq!(skips(&solo, [1000]), [false]);
    }
}

#[test]
fn a_rewind_keeps_a_gap_in_its_own_writes_although_the_fenced_cluster_had_passed_it() {
    let mut solo = after_a_report([1500, 1500], &[4]);
    full_sync(&mut solo, reporting(between_peers(3, 1900), 1900), |_| ());
    rewind_from(&mut solo, &[2]);
    let mut source = reporting(listing(whole_until(1900), 1, &[gap(900, 1100)]), 1900);
    // The rewind keeps the reports of the clusters that its source has heard as far.
    let cursors = cursor::read_view(&View::new(&solo.rows, &mut Overlay::new())).unwrap();
    source.heard.retain(|it| it.origin.cluster == ClusterId(1));
    source.heard.extend(SourceWatermark::of(&cursors).iter().filter(|it| it.origin.cluster.0 > 2));
    full_sync(&mut solo, source, |_| ());
    assert_eq!([899, 1000, 1100].map(|ms| skips_by_writer(&solo, ms)[0]), [false, true, false]);
}

/// A group whose refill has left a gap in the writes of this cluster, while cluster 4 is fenced.
fn refilled_without(writer: u8) -> Solo {
    let mut solo = holed_after_a_report(&[4]);
    for cut in [holed_too(), listing(whole_until(9000), writer, &[gap(900, 1100)])] {
        full_sync(&mut solo, reporting(cut, 1900), |_| ());
    }
    solo
}

#[test]
fn the_child_of_a_split_keeps_a_gap_that_the_fenced_cluster_had_passed() {
    let mut child = refilled_without(1);
    child.context = child.child(SlotRange::partition(0, 2)).context;
    child.restart();
    child.set_peers(4, &[2, 3], &[4]);
    assert!(skips_by_writer(&child, 1000)[0]);
    end_fence(&mut child);
    assert!(!skips_by_writer(&child, 1000)[0]);
}

#[test]
fn a_gap_in_the_writes_of_a_removed_cluster_ends_with_the_fence() {
    let mut solo = refilled_without(3);
    solo.set_peers(4, &[2], &[4]);
    assert!(skips_by_writer(&solo, 1000)[2]);
    solo.set_peers(5, &[2, 4], &[]);
    let mut returned = snapshot(4, WRITTEN);
    returned.origin.incarnation.0 += 1;
    for cut in [returned, between_peers(2, 1500)] {
        let mut cut = reporting(later(cut), 9000);
        cut.vector.retain(|(of, _)| *of != ClusterId(3));
        full_sync(&mut solo, cut, |_| ());
    }
    assert!(!skips_by_writer(&solo, 1000)[2]);
}

#[test]
fn a_later_source_leaves_its_gap_inside_an_entry_that_it_shortens() {
    let mut solo = holed_after_a_report(&[4]);
    for cut in [holed_too(), whole_until(800)] {
        full_sync(&mut solo, reporting(cut, 1900), |_| ());
    }
    assert_eq!([850, 1000, 1400].map(|ms| skips_by_writer(&solo, ms)[0]), [true; 3]);
    let further = listing(later(whole_until(1900)), 1, &[gap(900, 1100)]);
    full_sync(&mut solo, reporting(further, 1900), |_| ());
    assert_eq!([850, 1000, 1400].map(|ms| skips_by_writer(&solo, ms)[0]), [false, true, false]);
}

#[test]
fn a_group_keeps_no_passed_entry_of_its_own_writes_outside_its_holes() {
    let mut solo = holed_after_a_report(&[4]);
    with_gap(&mut solo, gap(0, 1100));
    let lost = LostHistory { cluster: HOME.cluster, slots: SlotRange::ALL, gap: gap(900, 1100) };
    let mut whole = reporting(whole_until(9000), 1900);
    LostHistories { all: vec![lost], ..LostHistories::default() }.add_to(&mut whole);
    for cut in [reporting(holed_too(), 1900), whole.clone(), later(whole)] {
        full_sync(&mut solo, cut, |_| ());
    }
    let row = LostHistories::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap();
    let own = Vec::from_iter(row.all.into_iter().filter(|it| it.cluster == HOME.cluster));
    assert_eq!(own, [LostHistory { slots: HOLE, ..lost }]);
}

#[test]
fn a_refill_keeps_only_the_cold_start_of_an_entry_that_a_lagging_peer_has_widened() {
    let mut solo = holed_after_a_report(&[4]);
    with_gap(&mut solo, gap(900, 1100));
    let mut whole = whole_until(9000);
    whole.histories.push(((HOME, GROUP), Hlc::from_ms(1100)));
    for cut in [listing(between_peers(3, 1500), 1, &[gap(500, 1100)]), whole] {
        full_sync(&mut solo, reporting(cut, 1900), |_| ());
    }
    assert_eq!([700, 1000].map(|ms| skips_by_writer(&solo, ms)[0]), [false, true]);
}

#[test]
fn a_first_home_voids_no_cold_start_whose_writes_a_refill_has_not_brought_back() {
    let mut solo = holed_after_a_report(&[4]);
    with_gap(&mut solo, gap(900, 1100));
    for cut in [holed_too(), listing(whole_until(9000), 1, &[gap(900, 1100)])] {
        full_sync(&mut solo, reporting(cut, 1900), |_| ());
    }
    solo.assign(1, 1);
    assert!(skips_by_writer(&solo, 1000)[0]);
}

#[test]
fn a_refill_keeps_no_passed_entry_while_no_cluster_is_away() {
    let mut solo = holed_after_a_report(&[]);
    for cut in [between_peers(3, 1500), listing(whole_until(9000), 1, &[gap(900, 1100)])] {
        full_sync(&mut solo, reporting(cut, 1900), |_| ());
    }
    assert!(!skips_by_writer(&solo, 1000)[0]);
}

#[test]
fn shared_holes_list_the_gap_of_a_source_that_knows_no_home_yet() {
    let mut solo = holed_among(&[2, 3]);
    solo.assign(1, 1);
    let whole = listing(whole_until(9000), 3, &[gap(900, 1100)]);
    [whole, holed_too()].into_iter().for_each(|cut| full_sync(&mut solo, cut, |_| ()));
    assert_eq!([899, 1000].map(|ms| skips_by_writer(&solo, ms)[2]), [false, true]);
}

#[test]
fn shared_holes_trust_no_watermark_while_a_peer_lists_nothing_that_it_skips() {
    let mut solo = holed_among(&[2, 3]);
    let mut policy = solo.leader.policy;
    policy.shipped_level = FormatLevel::FIVE;
    solo.leader.set_policy(policy);
    [whole_until(9000), holed_too()].into_iter().for_each(|cut| full_sync(&mut solo, cut, |_| ()));
    assert_eq!(skips_by_writer(&solo, 1000), [true, false, true]);
}

#[test]
fn a_group_that_waits_for_its_refill_keeps_only_the_tombstones_from_before_its_shared_holes() {
    let mut solo = holed_among(&[2, 3]);
    for line in ["SET deleted v", "DEL deleted"] {
        solo.line(line);
    }
    full_sync(&mut solo, holed_too(), |_| ());
    solo.set_peers(3, &[], &[2, 3, 4]);
    solo.wall_ms += 1000;
    for line in ["SET later v", "DEL later"] {
        solo.line(line);
    }
    solo.wall_ms += 1000;
    solo.collect();
    assert!(is_incomplete(&solo));
    assert_eq!(["deleted", "later"].map(|key| is_stored(&solo, key)), [true, false]);
}

#[test]
fn a_rejoin_drops_a_listed_write_if_any_live_cluster_vouches_for_it() {
    let (mut listing, whole) = (between_peers(3, 1500), between_peers(2, 1500));
    let lost = LostHistory { cluster: ClusterId(2), slots: SlotRange::ALL, gap: gap(0, 1501) };
    LostHistories { all: vec![lost], ..LostHistories::default() }.add_to(&mut listing);
    for (cuts, kept) in [([&listing, &whole], [true, false]), ([&whole, &listing], [false; 2])] {
        let mut solo = having([900, 900]);
        assert!(keeps_key(&mut solo, between_peers(3, 1200), true));
        rejoin_from(&mut solo, &[2, 3]);
        solo.restart();
        assert_eq!(cuts.map(|cut| keeps_key(&mut solo, cut.clone(), false)), kept);
        assert!(owed(&solo).is_empty());
    }
}

#[test]
fn a_lagging_group_does_not_vouch_for_the_holes_of_the_watermark_that_it_takes_over() {
    let mut solo = having([1200, 1500]);
    solo.set_peers(2, &[3], &[2]);
    let (fenced, holes) = (vec![(ClusterId(2), HOME.incarnation)], Some(vec![HOLE]));
    let holed = SyncSnapshotMeta { fenced, holes, ..between_peers(3, 1500) };
    for cut in [holed.clone(), SyncSnapshotMeta { holes: None, ..holed }] {
        full_sync(&mut solo, cut, |_| ());
        assert_eq!(skips(&solo, [1200, 1201, 1500, 1501]), [false, true, true, false]);
    }
}

#[test]
fn an_entry_waits_for_the_fence_although_the_source_has_reported_more_than_it_has() {
    let mut solo = having([1200, 1500]);
    full_sync(&mut solo, between_peers(3, 1600), |_| ());
    // Cluster 3 has since lost the end of its log, and has fenced cluster 2 first.
    let (fenced, holes) = (vec![(ClusterId(2), HOME.incarnation)], Some(vec![HOLE]));
    full_sync(&mut solo, SyncSnapshotMeta { fenced, holes, ..between_peers(3, 1500) }, |_| ());
    solo.set_peers(2, &[3], &[2]);
    assert_eq!(skips(&solo, [1200, 1201, 1500, 1501]), [false, true, true, false]);
}

/// The snapshot of cluster 2 at this time, with its last cold start at `started_ms`.
fn of_writer(closed_ms: u64, started_ms: u64) -> SyncSnapshotMeta {
    let mut cut = SyncSnapshotMeta { closed: sample::stamp(closed_ms, 2), ..lagging(2) };
    cut.vector.extend((started_ms > 0).then(|| (ClusterId(2), sample::stamp(started_ms, 2))));
    cut
}

/// The snapshot of cluster 3 after it has fenced cluster 2, which it has followed since `started_ms`.
fn after_fence(heard_ms: u64, started_ms: u64) -> SyncSnapshotMeta {
    let fenced = vec![(ClusterId(2), HOME.incarnation)];
    let mut cut = SyncSnapshotMeta { fenced, ..between_peers(3, heard_ms) };
    cut.histories[0].1 = Hlc::from_ms(started_ms);
    cut
}

#[test]
fn a_lagging_group_vouches_for_what_the_log_brings_before_its_fence() {
    for (closed_ms, started_ms, expected) in [
        (1400, 100, [false, false, true]),
        (1500, 100, [false; 3]),
        (1900, 100, [false; 3]),
        // Cluster 2 was restored, or does not say.
        (1900, 1800, [true; 3]),
        (1900, 0, [true; 3]),
    ] {
        let mut solo = having([1200, 2000]);
        let holed = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..after_fence(1500, 100) };
        full_sync(&mut solo, holed, |_| ());
        ship(&mut solo, of_writer(closed_ms, started_ms), &written_by_2());
        solo.set_peers(2, &[3], &[2]);
        assert_eq!(skips(&solo, [1201, 1400, 1500]), expected, "{closed_ms} {started_ms}");
    }
}

#[test]
fn a_lagging_group_vouches_for_what_a_full_sync_brings_before_its_fence() {
    let holed = |cut| SyncSnapshotMeta { holes: Some(vec![HOLE]), ..cut };
    for (case, (cut, is_skipped)) in [
        (of_writer(1500, 100), false),
        (of_writer(1400, 100), true),
        (of_writer(1900, 1800), true),
        (holed(of_writer(1900, 100)), true),
    ]
    .into_iter()
    .enumerate()
    {
        let mut solo = having([1200, 2000]);
        full_sync(&mut solo, holed(after_fence(1500, 100)), |_| ());
        full_sync(&mut solo, cut, |_| ());
        solo.set_peers(2, &[3], &[2]);
        assert_eq!(skips(&solo, [1500]), [is_skipped], "{case}");
    }
}

#[test]
fn a_log_that_continues_after_an_entry_leaves_it() {
    let mut solo = having([1500, 1500]);
    lose(&mut solo, &[HOLE]);
    full_sync(&mut solo, after_fence(1200, 100), |_| ());
    ship(&mut solo, of_writer(1900, 100), &written_by_2());
    assert_eq!(skips(&solo, [1200, 1201, 1500]), [false, true, true]);
}

#[test]
fn a_log_that_continues_inside_an_entry_leaves_only_the_writes_before_it() {
    let mut solo = holed_after_a_report(&[]);
    let source = reporting(skipping(after_fence(1900, 100), gap(900, 1901)), 1600);
    let skipped = |solo: &Solo| skips(solo, [1000, 1500, 1600, 1900]);
    full_sync(&mut solo, source.clone(), |_| ());
    assert_eq!(skipped(&solo), [true; 4]);
    ship(&mut solo, of_writer(1700, 100), &written_by_2());
    assert_eq!(skipped(&solo), [true, true, false, true]);
    ship(&mut solo, later(of_writer(2000, 100)), &written_by_2());
    solo.set_peers(4, &[3, 4], &[2]);
    assert_eq!(skipped(&solo), [true, true, false, false]);
}

#[test]
fn a_group_keeps_the_first_part_of_an_entry_that_a_log_has_cut_in_its_source() {
    let mut solo = after_a_report([800, 1500], &[]);
    let fenced = vec![(ClusterId(4), HOME.incarnation)];
    let writer = SyncSnapshotMeta { fenced, ..reporting(of_writer(1200, 0), 1900) };
    full_sync(&mut solo, skipping(writer, gap(800, 1900)), |_| ());
    // Only the writer has fenced cluster 4, whose report passes the start.
    let cut = listing(between_peers(3, 1700), 2, &[gap(800, 1201), gap(1700, 1900)]);
    full_sync(&mut solo, reporting(cut, 1700), |_| ());
    assert_eq!(skips(&solo, [1000, 1500, 1800]), [true, false, true]);
}

#[test]
fn a_group_takes_over_no_entry_for_the_writes_that_a_live_cluster_has_sent_it() {
    for (started_ms, live, is_skipped) in
        [(100, &[2, 3][..], false), (1800, &[2, 3], true), (100, &[3], true)]
    {
        let mut solo = having([1200, 1500]);
        ship(&mut solo, of_writer(1900, started_ms), &written_by_2());
        solo.set_peers(2, live, &[4]);
        full_sync(&mut solo, skipping(between_peers(3, 1200), gap(1200, 1501)), |_| ());
        assert_eq!(skips(&solo, [1300]), [is_skipped], "{started_ms} {live:?}");
    }
}

#[test]
fn a_group_takes_over_an_entry_that_it_has_passed_through_an_accepted_loss_of_the_writer() {
    for (heard_ms, is_skipped) in [(1200, true), (1900, false)] {
        let mut solo = having([1100, 1500]);
        ship(&mut solo, of_writer(heard_ms, 100), &written_by_2());
        solo.set_peers(2, &[2, 3], &[4]);
        let mut writer = later(of_writer(1900, 100));
        mark_unlisted_loss(&mut writer);
        full_sync(&mut solo, writer, |_| ());
        full_sync(&mut solo, skipping(between_peers(3, 1200), gap(1200, 1501)), |_| ());
        assert_eq!(skips(&solo, [1300]), [is_skipped], "{heard_ms}");
    }
}

fn set_peer_level(solo: &mut Solo, level: FormatLevel) {
    let mut policy = solo.leader.policy;
    policy.shipped_level = level;
    solo.leader.set_policy(policy);
}

fn is_pinned(solo: &Solo) -> bool {
    let meta = GroupMeta::new(TabletId(1), ReplicaId(1));
    let cut = snapshot_meta(&solo.context, &meta, &solo.rows).unwrap();
    !cut.intervals(IntervalList::PinnedEntries).is_empty()
}

#[test]
fn an_entry_outlasts_the_upgrade_of_a_peer_that_may_have_jumped_over_it() {
    let (five, six) = (FormatLevel::FIVE, FormatLevel::CURRENT);
    for (level, is_refill) in [(five, false), (five, true), (six, false), (six, true)] {
        let mut solo = having([1500, 1500]);
        lose(&mut solo, &[HOLE]);
        solo.set_peers(2, &[3], &[2]);
        set_peer_level(&mut solo, level);
        full_sync(&mut solo, after_fence(1200, 100), |_| ());
        set_peer_level(&mut solo, six);
        if is_refill {
            lose(&mut solo, &[HOLE]);
        }
        full_sync(&mut solo, later(after_fence(1900, 100)), |_| ());
        let kept = [skips(&solo, [1300])[0], is_pinned(&solo)];
        assert_eq!(kept, [level == five; 2], "{level} {is_refill}");
    }
}

#[test]
fn a_refill_that_outlasts_the_upgrade_of_a_peer_pins_its_entries() {
    let (five, six) = (FormatLevel::FIVE, FormatLevel::CURRENT);
    for case in ["own level", "loss", "live set", "none"] {
        let level = |at| if case == at { five } else { six };
        let mut solo = having([1500, 1500]);
        let policy = solo.leader.policy;
        let mut earlier = policy;
        (earlier.level, earlier.shipped_level) = (level("own level"), level("loss"));
        solo.leader.set_policy(earlier);
        lose(&mut solo, &[HOLE]);
        solo.leader.set_policy(policy);
        set_peer_level(&mut solo, level("live set"));
        solo.set_peers(2, &[2, 3, 4], &[]);
        set_peer_level(&mut solo, six);
        let is_mixed = case != "none";
        assert_eq!(is_pinned(&solo), is_mixed, "{case}");
        solo.set_peers(3, &[3], &[2, 4]);
        for cut in [after_fence(1200, 100), after_fence(1900, 100)] {
            full_sync(&mut solo, later(cut), |_| ());
        }
        assert!(!is_incomplete(&solo));
        let kept = [skips(&solo, [1300])[0], is_pinned(&solo)];
        assert_eq!(kept, [is_mixed; 2], "{case}");
    }
}

#[test]
fn a_batch_beside_an_older_peer_pins_an_open_refill_also_through_another_loss() {
    let mut solo = having([1500, 1500]);
    lose(&mut solo, &[HOLE]);
    full_sync(&mut solo, of_writer(1600, 100), |_| ());
    assert!(is_incomplete(&solo) && !is_pinned(&solo));
    set_peer_level(&mut solo, FormatLevel::FIVE);
    ship(&mut solo, of_writer(1700, 100), &written_by_2());
    set_peer_level(&mut solo, FormatLevel::CURRENT);
    lose(&mut solo, &[HOLE]);
    assert!(is_pinned(&solo));
}

#[test]
fn no_source_of_a_pinned_refill_shortens_an_earlier_entry() {
    for level in [FormatLevel::FIVE, FormatLevel::CURRENT] {
        let mut solo = having([1500, 1500]);
        lose(&mut solo, &[HOLE]);
        solo.set_peers(2, &[3], &[2]);
        full_sync(&mut solo, after_fence(1200, 100), |_| ());
        set_peer_level(&mut solo, level);
        lose(&mut solo, &[HOLE]);
        set_peer_level(&mut solo, FormatLevel::CURRENT);
        full_sync(&mut solo, later(after_fence(1900, 100)), |_| ());
        assert_eq!(skips(&solo, [1300]), [level == FormatLevel::FIVE]);
    }
}

#[test]
fn inherited_holes_keep_the_pin_of_their_source() {
    for is_sent_pinned in [false, true] {
        let mut solo = having([1200, 1500]);
        let mut source = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..of_writer(1900, 100) };
        if is_sent_pinned {
            source.add_slots(IntervalList::PinnedEntries, SlotRange::ALL);
        }
        full_sync(&mut solo, source, |_| ());
        assert!(is_incomplete(&solo));
        assert_eq!(is_pinned(&solo), is_sent_pinned);
    }
}

#[test]
fn a_loss_that_no_entry_has_marked_yet_pins_nothing() {
    let (solo, mut overlay) = (having([1500, 1500]), Overlay::new());
    let mut view = View::new(&solo.rows, &mut overlay);
    let note = LossNote { holes: vec![HOLE], ..LossNote::default() };
    view.put(LossNote::ROW, note.encode(), flotilla_model::Parts::NONE);
    assert!(!of_replica(&view, Hlc::ZERO).unwrap().unwrap().is_pinned());
}

#[test]
fn a_refill_from_a_pinned_source_pins_the_entries_of_an_accepted_loss() {
    for is_sent_pinned in [false, true] {
        let (mut solo, mut source) = (holed_after_a_report(&[4]), holed_too());
        if is_sent_pinned {
            source.add_slots(IntervalList::PinnedEntries, SlotRange::ALL);
        }
        full_sync(&mut solo, source, |_| ());
        notify(&mut solo, Notice::AcceptLoss);
        assert!(!is_incomplete(&solo));
        assert_eq!(is_pinned(&solo), is_sent_pinned);
    }
}

#[test]
fn a_group_pins_an_entry_that_it_has_taken_over_once_an_older_peer_is_added() {
    let mut solo = after_a_report([1200, 1500], &[4]);
    full_sync(&mut solo, skipping(between_peers(3, 1200), gap(1200, 1501)), |_| ());
    solo.set_peers(4, &[2, 3, 5], &[4]);
    assert!(!is_pinned(&solo));
    set_peer_level(&mut solo, FormatLevel::FIVE);
    ship(&mut solo, of_writer(1250, 1240), &written_by_2());
    assert!(is_pinned(&solo));
}

#[test]
fn an_accepted_loss_beside_an_older_peer_pins_its_entries() {
    for level in [FormatLevel::FIVE, FormatLevel::CURRENT] {
        let mut solo = holed_after_a_report(&[4]);
        full_sync(&mut solo, holed_too(), |_| ());
        set_peer_level(&mut solo, level);
        notify(&mut solo, Notice::AcceptLoss);
        assert!(!is_incomplete(&solo));
        assert_eq!(is_pinned(&solo), level == FormatLevel::FIVE);
    }
}

#[test]
fn a_group_takes_over_a_pinned_entry_that_it_has_passed_and_keeps_it_until_the_fence_ends() {
    for is_sent_pinned in [false, true] {
        let mut solo = after_a_report([1200, 1500], &[4]);
        ship(&mut solo, of_writer(1900, 100), &written_by_2());
        let mut source = skipping(between_peers(3, 1200), gap(1200, 1501));
        if is_sent_pinned {
            source.add_slots(IntervalList::PinnedEntries, SlotRange::ALL);
        }
        for cut in [source, later(between_peers(3, 1200))] {
            full_sync(&mut solo, cut, |_| ());
            assert_eq!([skips(&solo, [1300])[0], is_pinned(&solo)], [is_sent_pinned; 2]);
        }
        end_fence(&mut solo);
        assert_eq!([skips(&solo, [1300])[0], is_pinned(&solo)], [false; 2]);
    }
}

#[test]
fn an_accepted_loss_is_shared_while_a_peer_is_returning_or_fenced_only_by_the_source() {
    for is_returning in [true, false] {
        let mut solo = after_a_report([1200, 1500], if is_returning { &[4] } else { &[] });
        solo.set_peers(4, &[2, 3, 4], &[]);
        let mut writer = of_writer(1900, 100);
        writer.fenced.extend((!is_returning).then_some((ClusterId(4), HOME.incarnation)));
        mark_unlisted_loss(&mut writer);
        full_sync(&mut solo, writer, |_| ());
        assert!(compares_all_rows(&solo), "{is_returning}");
    }
}

#[test]
fn an_accepted_loss_is_not_passed_on_while_no_cluster_is_away() {
    let (mut solo, mut writer) = (having([1200, 1500]), of_writer(1900, 100));
    mark_unlisted_loss(&mut writer);
    full_sync(&mut solo, writer, |_| ());
    assert!(!compares_all_rows(&solo));
}

#[test]
fn an_accepted_loss_counts_for_a_removed_cluster_only_once_that_is_added_again() {
    let mut solo = having([1200, 1500]);
    solo.set_peers(2, &[3], &[]);
    let mut source = after_fence(1900, 100);
    mark_unlisted_loss(&mut source);
    full_sync(&mut solo, source, |_| ());
    assert!(!compares_all_rows(&solo));
    solo.set_peers(3, &[2, 3], &[]);
    assert!(compares_all_rows(&solo));
}

#[test]
fn a_new_entry_prolongs_none_that_all_peers_have_passed() {
    let mut solo = refilled_without(1);
    solo.set_peers(4, &[2, 3, 4], &[]);
    let mut returned = snapshot(4, WRITTEN);
    returned.origin.incarnation.0 += 1;
    let fenced = vec![(ClusterId(4), returned.origin.incarnation)];
    for cut in [returned, between_peers(2, 1500)] {
        full_sync(&mut solo, reporting(later(cut), 3000), |_| ());
    }
    assert!(skips_by_writer(&solo, 1000)[0], "cluster 3 has not reported yet");
    solo.wall_ms = 4000;
    let source = SyncSnapshotMeta { fenced, ..skipping(between_peers(3, 3500), gap(3200, 3400)) };
    full_sync(&mut solo, reporting(later(source), 3500), |_| ());
    assert_eq!([skips_by_writer(&solo, 1000)[0], skips(&solo, [3300])[0]], [false, true]);
}

/// The same snapshot with an entry for the writes of cluster 2.
fn skipping(cut: SyncSnapshotMeta, gap: Gap) -> SyncSnapshotMeta {
    listing(cut, 2, &[gap])
}

#[test]
fn a_refilled_group_vouches_for_what_its_peer_has_received_since() {
    let caught_up = || after_fence(1900, 100);
    let mut with_loss = caught_up();
    mark_unlisted_loss(&mut with_loss);
    let mut rewound = caught_up();
    rewound.heard[0].origin.incarnation.0 += 1;
    rewound.histories[0].0.0 = rewound.heard[0].origin;
    let slots = SlotRange { first: Slot(HOLE.first.0 + 1), ..SlotRange::ALL };
    let (six, five) = (FormatLevel::CURRENT, FormatLevel::FIVE);
    let cases = [
        (caught_up(), six, false),
        (skipping(caught_up(), gap(1700, 1800)), six, false),
        // The peer may lack these writes too.
        (skipping(caught_up(), gap(1200, 1600)), six, true),
        (after_fence(1900, 1800), six, true),
        (after_fence(1900, 0), six, true),
        (SyncSnapshotMeta { slots, ..caught_up() }, six, true),
        (with_loss, six, true),
        (rewound, six, true),
        (caught_up(), five, true),
    ];
    for (case, (cut, peer_level, is_skipped)) in cases.into_iter().enumerate() {
        let mut solo = having([1500, 1500]);
        lose(&mut solo, &[HOLE]);
        solo.set_peers(2, &[3], &[2]);
        full_sync(&mut solo, after_fence(1200, 100), |_| ());
        set_peer_level(&mut solo, peer_level);
        full_sync(&mut solo, cut, |_| ());
        assert_eq!(skips(&solo, [1201, 1500]), [is_skipped; 2], "{case}");
    }
}

#[test]
fn a_group_that_has_caught_up_takes_over_an_entry_only_if_it_may_lack_those_writes() {
    fn set_local(solo: &mut Solo, local: LocalRow) {
        solo.rows.insert(keys::single(keys::HOME_LOCAL), local.encode());
    }
    type Case = (u64, fn(&mut Solo), bool);
    let cases: [Case; 5] = [
        (100, |_| (), false),
        (1800, |_| (), true),
        (100, |solo| lose(solo, &[HOLE]), true),
        (
            100,
            |solo| set_local(solo, LocalRow { has_accepted_loss: true, ..LocalRow::default() }),
            true,
        ),
        (100, |solo| rewind_from(solo, &[3]), true),
    ];
    for (case, (started_ms, then, is_skipped)) in cases.into_iter().enumerate() {
        let mut solo = having([1200, 1500]);
        ship(&mut solo, of_writer(1900, started_ms), &written_by_2());
        solo.set_peers(2, &[3], &[2]);
        then(&mut solo);
        full_sync(&mut solo, skipping(after_fence(1900, 100), gap(1200, 1501)), |_| ());
        assert_eq!(skips(&solo, [1201, 1500]), [is_skipped; 2], "{case}");
    }
}

#[test]
fn an_accepted_loss_is_passed_on_with_the_watermark_of_a_fenced_cluster() {
    let marks_of = |solo: &Solo| {
        let meta = GroupMeta::new(TabletId(1), ReplicaId(1));
        let cut = snapshot_meta(&solo.context, &meta, &solo.rows).unwrap();
        cut.intervals(IntervalList::UnlistedLoss).len()
    };
    for (heard_ms, marks) in [(1200, 1), (1900, 0)] {
        let mut solo = having([heard_ms, 1500]);
        solo.set_peers(2, &[3], &[2]);
        let mut cut = SyncSnapshotMeta { closed: sample::stamp(1500, 3), ..after_fence(1900, 100) };
        mark_unlisted_loss(&mut cut);
        full_sync(&mut solo, cut, |_| ());
        assert_eq!(marks_of(&solo), marks, "{heard_ms}");
    }
}

#[test]
fn a_rewinding_group_shortens_no_entry_by_the_rows_that_it_discards() {
    let mut solo = having([1500, 1500]);
    solo.set_peers(2, &[3], &[2]);
    rewind_from(&mut solo, &[3]);
    full_sync(&mut solo, skipping(after_fence(1500, 100), gap(1200, 1700)), |_| ());
    assert_eq!(skips(&solo, [1201, 1500]), [true; 2]);
}

#[test]
fn a_rewind_widens_an_entry_that_the_discarded_rows_had_shortened() {
    let mut solo = having([1200, 1500]);
    solo.set_peers(2, &[3], &[2]);
    let source = skipping(after_fence(1500, 100), gap(900, 1700));
    full_sync(&mut solo, source.clone(), |_| ());
    assert_eq!(skips(&solo, [1000, 1300]), [false, true]);
    rewind_from(&mut solo, &[3]);
    full_sync(&mut solo, later(source), |_| ());
    assert_eq!(skips(&solo, [1000, 1300]), [true; 2]);
}

/// The snapshot of cluster 3, the home, after it has fenced and cut off cluster 2.
fn after_failover() -> SyncSnapshotMeta {
    let mut home = HomeRow::new(statement(3), HOME.incarnation);
    (home.discarded_ms, home.cut_off) = (1, [(ClusterId(2), 2000)].into());
    let (fenced, home) = (vec![(ClusterId(2), HOME.incarnation)], Some(Box::new(home)));
    SyncSnapshotMeta { fenced, home, ..between_peers(3, 1200) }
}

#[test]
fn a_refill_that_ends_because_a_peer_is_cut_off_does_not_vouch_for_that_peer() {
    let during_full_sync: [fn(&mut Solo); 3] = [
        |solo| notify(solo, Notice::Assignment(statement(3))),
        // This removes the fence from the open full sync.
        |solo| solo.set_peers(2, &[2, 3], &[]),
        // An older snapshot replaces it.
        |solo| full_sync(solo, between_peers(3, 1200), |_| ()),
    ];
    for (case, meanwhile) in during_full_sync.into_iter().enumerate() {
        let mut solo = having([1500, 1500]);
        solo.assign(1, 3);
        lose(&mut solo, &[HOLE]);
        full_sync(&mut solo, between_peers(3, 1200), |_| ());
        full_sync(&mut solo, after_failover(), meanwhile);
        solo.set_peers(3, &[3], &[2]);
        assert!(!is_incomplete(&solo), "{case}");
        assert_eq!(skips(&solo, [1200, 1201, 1500]), [false, true, true], "{case}");
    }
}

#[test]
fn a_lagging_group_does_not_vouch_for_what_its_source_has_written_to_its_holes() {
    for (fenced, expected) in [(&[3][..], [false, true, true]), (&[], [false; 3])] {
        let mut solo = having([1200, 1500]);
        solo.set_peers(2, &[2], fenced);
        solo.wall_ms = 3000;
        let holed = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..between_peers(2, 1500) };
        for closed in [2000, 2500].map(|ms| sample::stamp(ms, 2)) {
            full_sync(&mut solo, SyncSnapshotMeta { closed, ..later(holed.clone()) }, |_| ());
            assert_eq!(skips(&solo, [1200, 1201, 2000]), expected);
        }
    }
}

#[test]
fn a_lagging_group_does_not_vouch_for_what_a_removed_cluster_has_written_to_the_holes() {
    let mut solo = having([1200, 2000]);
    solo.set_peers(2, &[3], &[4]);
    let holed = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..between_peers(3, 1500) };
    full_sync(&mut solo, holed, |_| ());
    assert_eq!(skips(&solo, [1200, 1201, 1500, 1501]), [false, true, true, false]);
}

#[test]
fn a_peer_that_was_filled_after_a_removal_vouches_for_the_removed_cluster() {
    let (all, others) = (SlotRange::ALL, SlotRange::partition(1, 2));
    for (slots, heard_ms, is_skipped) in [(all, 0, true), (all, 1800, false), (others, 1800, true)]
    {
        let mut solo = having([1500, 1500]);
        solo.set_peers(2, &[3], &[4]);
        lose(&mut solo, &[HOLE]);
        let closed = sample::stamp(heard_ms, 1);
        let heard = vec![SourceWatermark { origin: HOME, group: GROUP, slots, closed }];
        full_sync(&mut solo, SyncSnapshotMeta { heard, ..snapshot(3, WRITTEN) }, |_| ());
        assert_eq!(skips(&solo, [1500]), [is_skipped]);
    }
}

#[test]
fn a_wiped_standby_does_not_vouch_for_its_own_writes_in_the_holes_of_its_source() {
    for (heard_ms, is_skipped) in [(1500, true), (1950, false)] {
        let mut solo = with_home(3);
        solo.wall_ms = 2000;
        solo.set_peers(2, &[3], &[2]);
        with_gap(&mut solo, gap(0, 1900));
        let (slots, closed) = (SlotRange::ALL, sample::stamp(heard_ms, 1));
        let heard = vec![SourceWatermark { origin: HOME, group: GROUP, slots, closed }];
        let holed = SyncSnapshotMeta { heard, holes: Some(vec![HOLE]), ..snapshot(3, WRITTEN) };
        full_sync(&mut solo, holed, |_| ());
        let lost = LostHistories::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap();
        let skipped = [HOLE.first, Slot(8)].map(|slot| lost.contains(slot, sample::stamp(1000, 1)));
        assert_eq!(skipped, [is_skipped, false]);
    }
}

/// A group that clusters 3 and 4 must refill, while cluster 2 is fenced.
fn holed_with_two_sources() -> Solo {
    let mut solo = having([1500, 1500]);
    solo.set_peers(2, &[3, 4], &[2]);
    full_sync(&mut solo, snapshot(4, WRITTEN), |_| ());
    lose(&mut solo, &[HOLE]);
    solo
}

/// The snapshot of cluster 4, with the writes of cluster 2 up to this time.
fn of_fourth(heard_ms: u64) -> SyncSnapshotMeta {
    SyncSnapshotMeta { heard: between_peers(3, heard_ms).heard, ..snapshot(4, WRITTEN) }
}

#[test]
fn a_refill_lists_only_what_the_source_that_is_furthest_ahead_lacks() {
    for (heard_ms, expected) in [(1200, [false, true]), (1500, [false; 2])] {
        let (ahead, behind) = (after_fence(heard_ms, 100), of_fourth(800));
        for order in [[&ahead, &behind], [&behind, &ahead]] {
            let mut solo = holed_with_two_sources();
            order.into_iter().for_each(|cut| full_sync(&mut solo, cut.clone(), |_| ()));
            assert!(!is_incomplete(&solo));
            assert_eq!(skips(&solo, [1200, 1201]), expected, "{heard_ms}");
        }
    }
}

#[test]
fn a_lagging_source_widens_no_entry_by_what_another_has_sent_between_two_gaps() {
    let mut solo = holed_with_two_sources();
    let ahead = listing(between_peers(3, 1500), 2, &[gap(100, 200), gap(1200, 1400)]);
    let behind = listing(of_fourth(1500), 2, &[gap(100, 200), gap(900, 1400)]);
    [ahead, behind].into_iter().for_each(|cut| full_sync(&mut solo, cut, |_| ()));
    assert_eq!(skips(&solo, [150, 1000, 1300]), [true, false, true]);
}

#[test]
fn a_refill_lists_only_the_gap_of_the_source_that_is_furthest_ahead() {
    let (ahead, behind) = (skipping(after_fence(1500, 100), gap(900, 1100)), of_fourth(800));
    for order in [[&ahead, &behind], [&behind, &ahead]] {
        let mut solo = holed_with_two_sources();
        order.into_iter().for_each(|cut| full_sync(&mut solo, cut.clone(), |_| ()));
        assert_eq!(skips(&solo, [850, 1000, 1300]), [false, true, false]);
    }
}

#[test]
fn a_whole_group_takes_over_no_more_of_an_entry_than_it_skips_itself() {
    let mut solo = having([900, 1500]);
    full_sync(&mut solo, skipping(of_writer(1500, 100), gap(900, 1100)), |solo| {
        solo.set_peers(2, &[2, 3], &[4]);
    });
    solo.set_peers(3, &[3], &[2, 4]);
    for _ in 0..3 {
        let nested = listing(after_fence(1500, 100), 2, &[gap(800, 1400), gap(900, 1100)]);
        full_sync(&mut solo, nested, |_| ());
        assert_eq!(skips(&solo, [850, 1000, 1300]), [false, true, false]);
        let row = LostHistories::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap();
        assert_eq!(row.all.len(), 1);
    }
}

#[test]
fn nested_entries_that_both_copies_list_stay_as_they_are() {
    let mut solo = having([800, 1500]);
    solo.set_peers(2, &[3], &[2]);
    let gaps = [gap(800, 1400), gap(800, 1100)];
    for _ in 0..3 {
        full_sync(&mut solo, listing(after_fence(1500, 100), 2, &gaps), |_| ());
        let row = LostHistories::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap();
        assert_eq!(row.all.len(), 2);
    }
}

#[test]
fn a_group_keeps_its_deletes_for_a_new_entry_that_another_source_has_cut_short() {
    let mut solo = holed_with_two_sources();
    let ahead = skipping(after_fence(1500, 100), gap(900, 1100));
    [ahead, of_fourth(800)].into_iter().for_each(|cut| full_sync(&mut solo, cut, |_| ()));
    let row = LostHistories::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap();
    assert!(row.garbage_kept_until.is_some());
}

#[test]
fn a_refill_drops_no_cold_start_that_the_watermark_of_a_source_has_jumped_over() {
    let (mut jumped, without_id) = (between_peers(3, 1900), between_peers(3, 1900));
    jumped.histories[0].1 = Hlc::from_ms(1400);
    let listed = skipping(of_fourth(1300), gap(1300, 1400));
    for order in [[&jumped, &listed], [&listed, &jumped], [&without_id, &listed]] {
        let has_no_id = order.contains(&&without_id);
        let mut solo = holed_with_two_sources();
        order.into_iter().for_each(|cut| full_sync(&mut solo, cut.clone(), |_| ()));
        assert_eq!(skips(&solo, [1250, 1350, 1450]), [false, true, has_no_id]);
    }
}

#[test]
fn shared_holes_list_nothing_of_a_cluster_that_has_only_restarted() {
    let (mut solo, mut whole) = (holed_among(&[2, 3]), whole_until(9000));
    whole.histories[0].1 = Hlc::from_ms(5000);
    [holed_too(), whole].into_iter().for_each(|cut| full_sync(&mut solo, cut, |_| ()));
    assert_eq!(skips_by_writer(&solo, 1000), [false; 3]);
}

/// A group that has inherited the hole of cluster 3, which is ahead in the writes of cluster 2.
fn inheriting(fenced: &[u8]) -> Solo {
    let mut solo = having([1200, 1500]);
    solo.set_peers(2, &[3, 4], fenced);
    full_sync(&mut solo, snapshot(4, WRITTEN), |_| ());
    full_sync(&mut solo, holed_too(), |_| ());
    assert!(is_incomplete(&solo));
    solo
}

/// Whether a group with the same hole would take this one's word for the early writes of cluster 2.
fn refills_early_writes(source: &Solo) -> bool {
    let meta = GroupMeta::new(TabletId(1), ReplicaId(1));
    let mut cut = snapshot_meta(&source.context, &meta, &source.rows).unwrap();
    let (own, origin) = (cut.origin, snapshot(3, WRITTEN).origin);
    cut.histories.iter_mut().filter(|((of, _), _)| *of == own).for_each(|it| it.0.0 = origin);
    cut.heard.retain(|it| it.origin.cluster == ClusterId(2));
    let mut solo = having([1500, 1500]);
    solo.set_peers(2, &[3], &[2]);
    lose(&mut solo, &[HOLE]);
    let SyncSnapshotMeta { holes, heard, histories, .. } = cut;
    full_sync(
        &mut solo,
        SyncSnapshotMeta { holes, heard, histories, ..between_peers(3, 0) },
        |_| (),
    );
    assert!(!is_incomplete(&solo));
    let [early, late] = skips(&solo, [1000, 1300]);
    assert!(late);
    !early
}

#[test]
fn a_group_that_has_only_inherited_a_hole_vouches_for_what_it_had_there() {
    let mut solo = inheriting(&[2]);
    assert!(refills_early_writes(&solo));
    let behind = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..of_fourth(800) };
    full_sync(&mut solo, behind, |_| ());
    assert!(!is_incomplete(&solo));
    assert_eq!(skips(&solo, [1000, 1300]), [false, true]);
}

#[test]
fn an_inherited_hole_counts_without_its_entries_and_after_a_loss() {
    assert!(!refills_early_writes(&inheriting(&[])), "no cluster was away");
    let mut solo = inheriting(&[2]);
    solo.rows.insert(LossNote::ROW, LossNote { holes: vec![HOLE], ..LossNote::default() }.encode());
    assert!(!refills_early_writes(&solo));
    lose(&mut solo, &[HOLE]);
    assert!(!refills_early_writes(&solo));
}

#[test]
fn an_inherited_hole_counts_again_after_a_full_sync_that_may_have_listed_too_little() {
    let mut solo = inheriting(&[2]);
    let mut policy = solo.leader.policy;
    policy.shipped_level = FormatLevel::FIVE;
    solo.leader.set_policy(policy);
    full_sync(&mut solo, later(holed_too()), |_| ());
    assert!(!refills_early_writes(&solo));
}

#[test]
fn an_inherited_hole_counts_again_once_its_entries_have_ended() {
    let mut solo = having([1200, 1500]);
    solo.set_peers(2, &[3, 4], &[2]);
    for cut in [snapshot(4, WRITTEN), holed_too()] {
        full_sync(&mut solo, reporting(cut, 9000), |_| ());
    }
    let listed = |solo: &Solo| {
        Mark::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap().unwrap().shared.listed
    };
    assert_eq!(listed(&solo), [HOLE]);
    solo.set_peers(3, &[3, 4], &[]);
    assert_eq!(listed(&solo), []);
}

#[test]
fn an_entry_from_the_hole_of_a_source_begins_at_the_groups_own_watermark() {
    let mut solo = having([1000, 1500]);
    solo.set_peers(2, &[2, 3], &[4]);
    full_sync(&mut solo, skipping(holed_too(), gap(1300, 1400)), |_| ());
    let writer = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..between_peers(2, 1500) };
    full_sync(&mut solo, writer, |_| ());
    assert!(!is_incomplete(&solo));
    assert_eq!(skips(&solo, [900, 1100]), [false, true]);
}

#[test]
fn a_source_that_knows_no_home_yet_passes_on_all_entries_but_the_cold_starts_of_both() {
    for (writer, is_cold_start, is_inherited, is_skipped) in [
        (2, true, false, true),
        (3, true, true, true),
        (3, true, false, false),
        (3, false, false, true),
        (1, true, false, false),
        (1, false, false, true),
    ] {
        let mut solo = having([1000, 1000]);
        solo.assign(1, 3);
        solo.set_peers(2, &[3], &[2]);
        let mut cut = listing(between_peers(3, 1500), writer, &[gap(1200, 1501)]);
        if is_cold_start {
            with_gap(&mut solo, gap(1200, 1501));
            cut.add_interval(IntervalList::Gaps, [1200, 1501].map(|ms| Hlc::from_ms(ms).0));
        }
        if is_inherited {
            cut.holes = Some(vec![HOLE]);
            cut.add_slots(IntervalList::ListedHoles, HOLE);
        }
        full_sync(&mut solo, cut, |_| ());
        let skipped = [1100, 1300].map(|ms| skips_by_writer(&solo, ms)[usize::from(writer - 1)]);
        assert_eq!(skipped, [false, is_skipped], "{writer} {is_cold_start} {is_inherited}");
    }
}

#[test]
fn an_entry_from_the_hole_of_a_source_is_not_widened_by_a_cluster_that_is_partly_back() {
    let mut solo = having([1500, 2000]);
    let mut back = SyncSnapshotMeta { slots: SlotRange::partition(1, 2), ..of_writer(1900, 1800) };
    back.origin.incarnation.0 += 1;
    full_sync(&mut solo, back, |_| ());
    solo.set_peers(2, &[2, 3], &[4]);
    full_sync(&mut solo, skipping(holed_too(), gap(1200, 1400)), |_| ());
    assert_eq!(skips(&solo, [1000, 1300]), [false, true]);
}

#[test]
fn a_whole_group_takes_over_no_entry_that_ends_with_its_own_watermark() {
    for (heard_ms, is_skipped) in [(1500, false), (1400, true)] {
        let mut solo = having([1200, 1500]);
        ship(&mut solo, of_writer(heard_ms, 100), &written_by_2());
        solo.set_peers(2, &[3], &[2]);
        let before = Hlc(sample::stamp(1500, 2).hlc.0 + 1);
        let lost = Gap { after: Hlc::from_ms(1200), before };
        full_sync(&mut solo, skipping(after_fence(1500, 100), lost), |_| ());
        assert_eq!(skips(&solo, [1300, 1500]), [false, is_skipped], "{heard_ms}");
    }
}

#[test]
fn a_second_loss_widens_what_a_refill_had_shortened() {
    let mut solo = having([1500, 1500]);
    solo.set_peers(2, &[3], &[2]);
    for (holes, expected) in [(None, [false, true]), (Some(vec![HOLE]), [true, true])] {
        lose(&mut solo, &[HOLE]);
        full_sync(&mut solo, SyncSnapshotMeta { holes, ..between_peers(3, 1200) }, |_| ());
        assert_eq!(skips(&solo, [1200, 1201]), expected);
    }
}

#[test]
fn a_refill_does_not_wait_for_a_peer_that_needs_a_rewind() {
    let mut solo = with_home(3);
    solo.set_peers(2, &[2], &[3]);
    solo.assign(2, 1);
    solo.hear(2, &Statement { home: Home { epoch: 2, ..statement(1).home }, ..statement(1) });
    solo.set_peers(3, &[2, 3], &[]);
    lose(&mut solo, &[HOLE]);
    let position = LogId { term: 1, index: 9 };
    full_sync(&mut solo, SyncSnapshotMeta { position, ..snapshot(2, WRITTEN) }, |_| ());
    assert!(!is_incomplete(&solo));
}

#[test]
fn a_home_without_live_peers_goes_on_after_losing_only_the_end_of_its_log() {
    let mut solo = with_home(1);
    solo.set_peers(2, &[], &[2, 3]);
    lose(&mut solo, &[]);
    assert_eq!(solo.line("SET k v"), "+OK");
    lose(&mut solo, &[HOLE]);
    assert!(solo.is_held("SET k v"));
}

#[test]
fn a_group_without_a_home_is_incomplete_when_it_was_created_again() {
    let (mut new, mut older) = (Solo::new(true), Solo::linked(&[2]));
    lose(&mut new, &[]);
    lose(&mut older, &[]);
    new.set_peers(1, &[2], &[]);
    assert_eq!([&new, &older].map(is_incomplete), [true, false]);
    full_sync(&mut new, snapshot(2, WRITTEN), |_| ());
    assert!(!is_incomplete(&new));
}

#[test]
fn the_note_of_one_voter_among_several_is_void_once_another_has_led() {
    let mut solo = Solo::linked(&[2]);
    let note = LossNote { void_after: Some(solo.clock().applied), ..LossNote::default() };
    solo.rows.insert(LossNote::ROW, note.encode());
    assert!(is_incomplete(&solo));
    solo.line("SET k v");
    assert!(!is_incomplete(&solo));
}

#[test]
fn a_snapshot_vouches_for_no_write_in_its_holes() {
    let cut = SyncSnapshotMeta { holes: Some(vec![HOLE]), ..sample::cut() };
    let had = [2, 3, 7, 8].map(|slot| cut.had(Slot(slot), sample::stamp(9, 3)));
    assert_eq!(had, [true, false, false, true]);
}

#[test]
fn the_holes_of_two_losses_are_joined() {
    let range = |first, last| SlotRange { first: Slot(first), last: Slot(last) };
    let joined = union(&[range(11, 11), HOLE], &[range(4, 5), range(8, 9)]);
    assert_eq!(joined, [range(3, 9), range(11, 11)]);
}

#[test]
fn the_rows_have_these_bytes() {
    let note = LossNote { holes: vec![HOLE], ..LossNote::default() };
    assert_eq!(unseal(&note.encode()).unwrap(), [1, 1, 0, 3, 0, 7, 0, 0]);
    let owed = [(ClusterId(2), Vec::new())].into();
    let mark = Mark { holes: vec![HOLE], emptied: true, written: Hlc(9), owed, ..Mark::default() };
    let fields = [1, 1, 0, 3, 0, 7, 1, 0, 0, 0, 0, 0, 0, 0, 9, 1, 2, 0];
    assert_eq!(unseal(&mark.encode()).unwrap(), fields);
    assert_eq!(Mark::decode(&mark.encode()).unwrap(), mark);
    let [after, end, history] = [4, 5, 3].map(Hlc);
    let received = vec![Received { cluster: ClusterId(2), slots: HOLE, after, end, history }];
    let ends = [(ClusterId(3), Hlc(8))].into();
    let shared =
        SharedHoles { slots: vec![HOLE], ends, received, listed: vec![HOLE], is_trusted: true };
    let mark = Mark { shared, ..mark };
    let ends = [1, 3, 0, 0, 0, 0, 0, 0, 0, 8];
    let received = [[4, 5, 3].map(u64::to_be_bytes).concat(), vec![1, 0, 3, 0, 7, 1]].concat();
    let fields = [&[2], &fields[1..], &[1, 0, 3, 0, 7], &ends, &[1, 2, 0, 3, 0, 7], &received];
    assert_eq!(unseal(&mark.encode()).unwrap(), fields.concat());
    assert_eq!(Mark::decode(&mark.encode()).unwrap(), mark);
    let had = [(ClusterId(2), Stamp { hlc: Hlc(9), cluster: ClusterId(2) })].into();
    let doubt = Doubt::new(ClusterId(2), Some(ClusterId(3)));
    let lost = LostTombstones { holes: vec![HOLE], had, doubtful: [(doubt, Vec::new())].into() };
    let fields = [1, 1, 0, 3, 0, 7, 1, 2, 0, 0, 0, 0, 0, 0, 0, 9, 2, 1, 2, 1, 3, 0, 0];
    assert_eq!(unseal(&lost.encode()).unwrap(), fields);
    assert_eq!(LostTombstones::decode(&lost.encode()).unwrap(), lost);
}
