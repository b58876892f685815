use super::*;
use crate::leader::Work;
use crate::leader::blocking::{WAIT_MAX, Wait, WaitResult};
use crate::leader::claims::tests::{TRIM, abandoned_after_commit, filled, finish};
use crate::messages::backup::{InPlaceRun, InPlaceStep};
use crate::messages::transaction::Ask;
use crate::proposer::EntryOutcome;
use crate::testing::Solo;
use flotilla_eval::StreamWait;
use flotilla_eval::load::Item;
use flotilla_model::{Type, keys};
use flotilla_topology::ids::Incarnation;
use flotilla_topology::policy::FormatLevel;
use std::time::Duration;
use tokio::sync::oneshot;

fn step(solo: &mut Solo, step: Step) -> Answer {
    match solo.ask(Ask::Backup(Box::new(step))) {
        Reply::Bulk(answer) => Answer::decode(&answer).unwrap(),
        other => panic!("{other:?}"),
    }
}

fn is_refused(answer: Answer, why: &str) -> bool {
    matches!(answer, Answer::Refused(reason) if reason.contains(why))
}

fn begin(attempt: u64) -> Step {
    Step::Begin(Progress { attempt, ..Progress::default() })
}

fn piece(ty: Type, offset: u64, values: &[&'static str], end: Option<u64>) -> Piece {
    let item =
        |value: &&'static str| Item { name: "".into(), value: (*value).into(), expires_ms: 0 };
    Piece { key: "k".into(), ty, offset, items: values.iter().map(item).collect(), end }
}

fn load(batch: u64, piece: Piece) -> Step {
    Step::Load { attempt: 1, batch, checksum: 0, pieces: vec![piece] }
}

fn commit(batches: u64) -> Step {
    Step::Commit { attempt: 1, batches, definitions: Definitions::default() }
}

#[test]
fn batches_are_written_once_and_clients_wait_for_the_commit() {
    let mut solo = Solo::new(false);
    step(&mut solo, begin(1));
    for _ in 0..2 {
        step(&mut solo, load(1, piece(Type::List, 0, &["a", "b"], None)));
    }
    let last = || piece(Type::List, 2, &["c"], Some(9_000));
    assert!(is_refused(step(&mut solo, load(3, last())), "out of order"));
    assert!(is_refused(step(&mut solo, begin(2)), "another restore"));
    solo.restart();
    solo.leader.load_settings(&solo.rows).unwrap();
    assert!(solo.line("RPUSH k x").contains("LOADING"));
    assert!(solo.transact(Vec::new(), &["LLEN k"]).contains("LOADING"));
    let (answer, mut verdict) = oneshot::channel();
    solo.submit(Work::SwitchOn { answer });
    assert_eq!(verdict.try_recv(), Ok(EntryOutcome::NotApplied));
    step(&mut solo, load(2, last()));
    assert!(is_refused(step(&mut solo, commit(3)), "another number"));
    step(&mut solo, commit(2));
    step(&mut solo, Step::Abort { attempt: 1 });
    let mut expected = Solo::new(false);
    expected.line("RPUSH k a b c");
    expected.line("PEXPIREAT k 9000");
    for line in ["LRANGE k 0 -1", "PEXPIRETIME k"] {
        assert_eq!(solo.line(line), expected.line(line));
    }
}

#[test]
fn a_restore_needs_an_empty_unsynced_group_and_a_rollback_leaves_no_row() {
    assert!(is_refused(step(&mut Solo::new(true), begin(1)), "synced"));
    let mut solo = Solo::new(false);
    solo.line("SET k v");
    assert!(is_refused(step(&mut solo, begin(1)), "not empty"));
    solo.line("DEL k");
    let before = solo.rows.clone();
    step(&mut solo, begin(1));
    let bad_score = piece(Type::SortedSet, 0, &["short"], None);
    assert!(is_refused(step(&mut solo, load(1, bad_score)), "not valid"));
    step(&mut solo, load(1, piece(Type::List, 0, &["a"], None)));
    step(&mut solo, Step::Abort { attempt: 1 });
    assert_eq!(solo.rows, before);
    assert!(is_refused(step(&mut solo, commit(1)), "rolled back"));
    assert!(solo.line("SET k v").contains("OK"));
}

#[test]
fn a_key_that_expires_between_its_pieces_is_gone_as_a_whole() {
    let mut solo = Solo::new(false);
    step(&mut solo, begin(1));
    step(&mut solo, load(1, piece(Type::List, 0, &["a"], None)));
    solo.wall_ms = 5_000;
    step(&mut solo, load(2, piece(Type::List, 1, &["b"], Some(4_000))));
    step(&mut solo, commit(2));
    assert!(solo.rows.keys().all(|row| row[0] >= 0x60), "{:?}", solo.rows);
}

#[test]
fn the_number_of_holds_is_limited() {
    let mut solo = Solo::new(true);
    let hold = |archive| Step::Hold(LogHold { archive, ..LogHold::default() });
    for archive in (1..=8).chain([8]) {
        assert_eq!(step(&mut solo, hold(archive)), Answer::Done);
    }
    assert!(is_refused(step(&mut solo, hold(9)), "at most 8"));
    for archive in 1..=8 {
        assert_eq!(step(&mut solo, Step::Release { archive, dry_run: false }), Answer::Done);
    }
    assert_eq!(step(&mut solo, Step::Release { archive: 1, dry_run: false }), Answer::Gone);
    assert!(!solo.rows.contains_key(&LogHold::ROW[..]));
}

fn begin_in_place(solo: &mut Solo, attempt: u64, only_missing: bool) {
    let progress = Progress { attempt, loading: true, ..Progress::default() };
    let run = InPlaceRun { progress, only_missing, ..InPlaceRun::default() };
    step(solo, Step::InPlace(InPlaceStep::Begin(run)));
}

fn write(solo: &mut Solo, (attempt, batch): (u64, u64), piece: Piece) -> Answer {
    let pieces = vec![piece];
    step(
        solo,
        Step::InPlace(InPlaceStep::Write {
            attempt,
            batch,
            checksum: 0,
            catches_up: false,
            pieces,
        }),
    )
}

fn assert_list(solo: &mut Solo, items: &str) {
    solo.finish_steps();
    let mut expected = Solo::new(false);
    expected.line(&format!("RPUSH k {items}"));
    for line in ["LRANGE k 0 -1", "LLEN k", "TTL k"] {
        assert_eq!(solo.line(line), expected.line(line));
    }
}

fn first_piece() -> Piece {
    piece(Type::List, 0, &["a", "b"], None)
}

fn last_piece() -> Piece {
    piece(Type::List, 2, &["c"], Some(0))
}

fn run_of(answer: Answer) -> InPlaceRun {
    let Answer::InPlace(run) = answer else { panic!("{answer:?}") };
    run
}

#[test]
fn a_restore_pauses_while_a_last_piece_waits_for_a_resend() {
    let solo = &mut filled();
    begin_in_place(solo, 1, false);
    let trim = &mut abandoned_after_commit(solo, TRIM, false);
    let end = |solo: &mut Solo| step(solo, Step::InPlace(InPlaceStep::Finish { attempt: 1 }));
    let answer = (0..10).map(|_| end(solo)).find(|answer| *answer != Answer::Done);
    assert_eq!(answer, Some(Answer::Retry { leader: None }));
    finish(solo, &mut [trim]);
    assert!(!run_of(end(solo)).progress.loading);
}

#[test]
fn a_restored_key_gets_neither_the_total_nor_the_expiry_that_a_concurrent_write_continues() {
    let [mut solo, mut peer] = Solo::merged("INCRBY k 5; PEXPIREAT k 9000", "", "");
    begin_in_place(&mut solo, 1, false);
    write(&mut solo, (1, 1), piece(Type::String, 0, &["70"], Some(0)));
    peer.wall_ms += 10;
    peer.line("INCR k");
    solo.pull(&peer);
    assert_eq!([solo.line("GET k"), solo.line("TTL k")], ["$2 70", ":-1"]);
}

#[test]
fn a_list_is_restored_in_place_once_and_is_locked_between_its_pieces() {
    for synced in [false, true] {
        let solo = &mut Solo::new(synced);
        // Nothing is staged at this level.
        solo.leader.policy.level = FormatLevel::THREE;
        solo.line("SET k bad EX 100");
        begin_in_place(solo, 1, false);
        write(solo, (1, 1), piece(Type::List, 0, &["a"], None));
        for _ in 0..2 {
            write(solo, (1, 2), piece(Type::List, 1, &["b"], None));
        }
        solo.line("RPUSH other x");
        for line in ["LPOP k", "RPUSH k x", "TTL k", "PERSIST k", "SET k v", "RENAME k j", "LLEN k"]
        {
            assert!(solo.line(line).starts_with("-LOADING"), "{line}");
        }
        assert!(solo.line("RPOPLPUSH other k").starts_with("-LOADING"));
        assert_eq!(solo.line("LLEN other"), ":1");
        solo.restart();
        begin_in_place(solo, 1, false);
        assert!(is_refused(write(solo, (1, 4), last_piece()), "out of order"));
        write(solo, (1, 3), last_piece());
        assert_list(solo, "a b c");

        solo.line("LPOP k");
        begin_in_place(solo, 2, true);
        assert!(is_refused(write(solo, (1, 4), last_piece()), "has replaced this one"));
        write(solo, (2, 1), first_piece());
        let tally = run_of(write(solo, (2, 2), last_piece())).tally;
        assert_eq!((tally.missing, tally.existing, tally.cut_short), (0, 1, None));
        begin_in_place(solo, 3, false);
        solo.wall_ms += 5_000;
        write(solo, (3, 1), piece(Type::List, 0, &["expired"], Some(4_000)));
        assert_list(solo, "b c");
    }
}

#[test]
fn a_partial_key_is_not_continued_after_a_delete_and_goes_with_an_abandoned_restore() {
    for synced in [false, true] {
        let solo = &mut Solo::new(synced);
        solo.leader.policy.level = FormatLevel::THREE;
        begin_in_place(solo, 1, false);
        write(solo, (1, 1), first_piece());
        assert_eq!(solo.line("DEL k"), ":1");
        solo.line("RPUSH k client");
        assert_eq!(run_of(write(solo, (1, 2), last_piece())).tally.cut_short, Some("k".into()));
        assert_list(solo, "client");

        solo.line("DEL k");
        begin_in_place(solo, 2, false);
        write(solo, (2, 1), first_piece());
        step(solo, Step::InPlace(InPlaceStep::Begin(InPlaceRun::default())));
        assert_eq!(solo.line("EXISTS k"), ":0");
    }
}

#[test]
fn another_cluster_knows_a_partial_key_and_replaces_it_with_only_missing() {
    let (home, peer) = (&mut Solo::new(true), &mut Solo::new(true));
    home.leader.policy.level = FormatLevel::THREE;
    begin_in_place(home, 1, true);
    write(home, (1, 1), first_piece());
    peer.merge(0, &home.shipped(home.log.last().unwrap()));
    assert!(peer.line("LLEN k").starts_with("-LOADING"));
    assert_eq!(step(peer, Step::InPlace(InPlaceStep::Count(vec!["k".into()]))), Answer::Count(0));
    assert_eq!(load::partial_keys(&peer.rows).unwrap(), ["k"]);
    begin_in_place(peer, 2, true);
    write(peer, (2, 1), first_piece());
    assert_eq!(run_of(write(peer, (2, 2), last_piece())).tally.missing, 1);
    assert_list(peer, "a b c");
    assert!(load::partial_keys(&peer.rows).unwrap().is_empty());
}

#[test]
fn a_restore_starts_again_after_a_rejoin() {
    let solo = &mut Solo::new(true);
    begin_in_place(solo, 1, true);
    let run = run_of(write(solo, (1, 1), first_piece()));
    let earlier = InPlaceRun { incarnation: Incarnation(0), ..run };
    solo.rows.insert(Bytes::from_static(&InPlaceRun::ROW), earlier.encode());
    solo.restart();
    assert!(is_refused(write(solo, (1, 2), last_piece()), "rejoined"));
    begin_in_place(solo, 1, true);
    assert!(is_refused(write(solo, (1, 2), last_piece()), "out of order"));
    write(solo, (1, 1), first_piece());
    write(solo, (1, 2), last_piece());
    assert_list(solo, "a b c");
}

#[test]
fn consumers_get_no_entry_of_a_stream_before_its_last_piece() {
    let item = |name: Vec<u8>, value: &'static [u8]| Item {
        name: name.into(),
        value: value.into(),
        expires_ms: 0,
    };
    let entry = |ms: u64| item([&[6][..], &ms.to_be_bytes(), &[0; 8]].concat(), b"\x06\x01f\x01v");
    let group = item(b"\x02g".to_vec(), b"\x02\0\0\0\0\0");
    let of_stream =
        |offset, items, end| Piece { key: "k".into(), ty: Type::Stream, offset, items, end };
    let solo = &mut Solo::new(false);
    let staging = &mut Solo::new(false);
    begin_in_place(staging, 1, false);
    write(staging, (1, 1), of_stream(0, vec![group.clone(), entry(1)], None));
    assert_eq!(staging.line("EXISTS k"), ":0");
    write(staging, (1, 2), of_stream(2, vec![entry(2)], Some(0)));
    assert_eq!(staging.attempt("XLEN k"), None);
    staging.finish_steps();
    assert!(staging.line("XADD k 2-0 f v").contains("equal or smaller"));
    assert!(staging.line("XREADGROUP GROUP g c STREAMS k >").contains("2-0"));

    solo.leader.policy.level = FormatLevel::THREE;
    let keys = vec!["k".into(), StreamWait::After([0; 16]).encode()];
    let mut blocked =
        solo.wait(Wait { keys, ty: Type::Stream, waited: Duration::ZERO, max: WAIT_MAX });
    begin_in_place(solo, 1, false);
    run_of(write(solo, (1, 1), of_stream(0, vec![group, entry(1)], None)));
    let read = "XREADGROUP GROUP g c STREAMS k >";
    for line in ["XADD k * f v", "XREAD STREAMS k 0", "XAUTOCLAIM k g c 0 0", read] {
        assert!(solo.line(line).starts_with("-LOADING"), "{line}");
    }
    assert!(blocked.try_recv().is_err());
    write(solo, (1, 2), of_stream(2, vec![entry(2)], Some(0)));
    assert_eq!(blocked.try_recv(), Ok(WaitResult::Ready("k".into())));
    solo.line("XADD k 3-0 f v");
    let delivered = solo.line(read);
    assert!(["1-0", "2-0", "3-0"].iter().all(|id| delivered.contains(id)), "{delivered}");
}

/// Sends a list of `count` pieces over a live key, and returns its last piece.
fn stage(solo: &mut Solo, count: u64, end: u64) -> Piece {
    solo.line("RPUSH k old");
    begin_in_place(solo, 1, false);
    for batch in (1..count).flat_map(|batch| [batch, batch]) {
        run_of(write(solo, (1, batch), piece(Type::List, batch - 1, &["new"], None)));
        assert_list(solo, "old");
    }
    piece(Type::List, count - 1, &["last"], Some(end))
}

fn has_staged_rows(solo: &Solo) -> bool {
    solo.rows.keys().any(|row| matches!(row[0], keys::STAGED | keys::PIECE | keys::INSTALL))
}

#[test]
fn a_rollback_at_any_point_leaves_the_old_value_or_the_whole_new_one() {
    let new = format!("{}last", "new ".repeat(19));
    for (synced, rounds) in (0..6).flat_map(|rounds| [(false, rounds), (true, rounds)]) {
        let solo = &mut Solo::new(synced);
        let last = stage(solo, 20, 0);
        for _ in 0..rounds {
            write(solo, (1, 20), last.clone());
        }
        solo.restart();
        let abandon = Step::InPlace(InPlaceStep::Begin(InPlaceRun::default()));
        assert!(!run_of(step(solo, abandon)).progress.loading);
        assert_list(solo, if rounds == 0 { "old" } else { &new });
        assert!(!has_staged_rows(solo));
    }
}

#[test]
fn a_peer_has_the_old_value_of_a_staged_key_until_it_can_finish_the_new_one() {
    let (home, peer) = (&mut Solo::new(true), &mut Solo::new(true));
    let last = stage(home, 3, 0);
    peer.merge(0, &Vec::from_iter(home.log.iter().flat_map(|entry| home.shipped(entry))));
    assert_list(peer, "old");
    home.restart();
    let run = run_of(write(home, (1, 3), last));
    assert_eq!(run.tally, load::Tally { existing: 1, ..Default::default() });
    peer.merge(1, &home.shipped(home.log.last().unwrap()));
    assert_list(peer, "new new last");
    assert_list(home, "new new last");
}

#[test]
fn a_staged_key_that_has_expired_replaces_nothing() {
    let solo = &mut Solo::new(false);
    let last = stage(solo, 20, 4_000);
    solo.wall_ms = 5_000;
    write(solo, (1, 20), last.clone());
    assert_eq!(run_of(write(solo, (1, 20), last)).progress.batches, 20);
    assert_list(solo, "old");
    assert!(!has_staged_rows(solo));
}

#[test]
fn no_expiry_of_a_client_locks_a_key() {
    let (solo, mark) = (&mut Solo::new(false), load::PARTIAL_KEY_EXPIRY_MS);
    solo.line("RPUSH k a");
    solo.line(&format!("PEXPIREAT k {mark}"));
    solo.line(&format!("SET string v PXAT {mark}"));
    assert_eq!(solo.line("PEXPIRETIME k"), format!(":{}", mark + 1));
    assert_eq!(solo.line("PEXPIRETIME string"), format!(":{mark}"));
    assert!(load::partial_keys(&solo.rows).unwrap().is_empty());
    assert_eq!(solo.line("PERSIST k"), ":1");
    assert_list(solo, "a");
}
