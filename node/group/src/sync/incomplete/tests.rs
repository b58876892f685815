use super::tombstones::LostTombstones;
use super::*;
use crate::fuzz::sample;
use crate::leader::Work;
use crate::messages::sync::Answer;
use crate::sync::full::import_request::{ImportResult, SourceWatermark, StateRequest, StateStep};
use crate::sync::home::notice::{Notice, NoticeRequest};
use crate::sync::home::{LocalRow, Statement};
use crate::testing::{GROUP, HOME, Solo, remote_batch};
use flotilla_base::codec::unseal;
use flotilla_model::full_state::{RangeRows, RowRange, encode_effect};
use flotilla_model::view::Overlay;
use flotilla_topology::api::Home;
use flotilla_topology::ids::Origin;
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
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
fn a_rewind_leaves_a_source_that_has_become_incomplete() {
    let (mut solo, row) = (with_home(2), keys::single(keys::HOME_LOCAL));
    let local = LocalRow { rewinding: true, source: Some(ClusterId(2)), ..LocalRow::default() };
    solo.rows.insert(row.clone(), local.encode());
    solo.restart();
    let cut = SyncSnapshotMeta { holes: Some(Vec::new()), ..snapshot(2, WRITTEN) };
    full_sync(&mut solo, cut, |_| ());
    assert_eq!(LocalRow::decode(&solo.rows[&row]).unwrap(), LocalRow { source: None, ..local });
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

/// A key that cluster 2 wrote at 1,000 ms.
fn written_by_2() -> Vec<flotilla_model::Effect> {
    let [_, mut writer] = Solo::pair();
    writer.line("SET k v");
    writer.shipped(writer.log.last().unwrap())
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
    assert!(!asks_for_full_sync(&solo, between_peers(3, 1200)));
    assert!(asks_for_full_sync(&solo, between_peers(3, 1500)));
    assert!(!keeps_key(&mut solo, between_peers(3, 1500), false));
    assert_eq!(LostTombstones::read(&View::new(&solo.rows, &mut Overlay::new())).unwrap(), None);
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
fn a_peer_stands_in_for_a_fenced_one_unless_it_may_have_lost_the_write() {
    let whole = between_peers(2, 1500);
    let mut wiped = whole.clone();
    wiped.vector.push((ClusterId(2), sample::stamp(1800, 2)));
    let incomplete = SyncSnapshotMeta { holes: Some(Vec::new()), ..whole.clone() };
    for (cut, is_kept) in [(whole, false), (wiped, true), (incomplete, true)] {
        let mut solo = emptied([1500, 1500]);
        assert!(keeps_key(&mut solo, between_peers(3, 1200), true));
        solo.set_peers(2, &[2], &[3]);
        assert_eq!(keeps_key(&mut solo, cut, false), is_kept);
    }
}

#[test]
fn a_peer_takes_back_its_late_write_if_a_lost_tombstone_may_hide_it() {
    for (third_ms, is_kept) in [(1500, false), (900, true)] {
        let mut solo = emptied([800, third_ms]);
        assert!(keeps_key(&mut solo, between_peers(3, 1500), true));
        assert_eq!(keeps_key(&mut solo, between_peers(2, 1500), false), is_kept);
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
    let position = flotilla_topology::ids::LogId { term: 1, index: 9 };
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
    let mark = Mark { holes: vec![HOLE], emptied: true, written: Hlc(9), owed };
    let fields = [1, 1, 0, 3, 0, 7, 1, 0, 0, 0, 0, 0, 0, 0, 9, 1, 2, 0];
    assert_eq!(unseal(&mark.encode()).unwrap(), fields);
    assert_eq!(Mark::decode(&mark.encode()).unwrap(), mark);
    let had = [(ClusterId(2), Stamp { hlc: Hlc(9), cluster: ClusterId(2) })].into();
    let lost = LostTombstones { holes: vec![HOLE], had, doubtful: mark.owed };
    let fields = [1, 1, 0, 3, 0, 7, 1, 2, 0, 0, 0, 0, 0, 0, 0, 9, 2, 1, 2, 0];
    assert_eq!(unseal(&lost.encode()).unwrap(), fields);
    assert_eq!(LostTombstones::decode(&lost.encode()).unwrap(), lost);
}
