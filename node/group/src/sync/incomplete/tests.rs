use super::*;
use crate::fuzz::sample;
use crate::leader::Work;
use crate::sync::full::import_request::{StateRequest, StateStep};
use crate::sync::home::notice::{Notice, NoticeRequest};
use crate::sync::home::{LocalRow, Statement};
use crate::testing::{GROUP, HOME, Solo};
use flotilla_base::codec::unseal;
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

pub(crate) fn full_sync(solo: &mut Solo, cut: SyncSnapshotMeta, meanwhile: impl FnOnce(&mut Solo)) {
    let send = |solo: &mut Solo, step| {
        let request = StateRequest { target: GROUP, id: 1, step };
        solo.submit(Work::State { request, answer: oneshot::channel().0 });
        solo.land();
    };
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
}
