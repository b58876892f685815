use super::*;
use crate::messages::backup::{InPlaceRun, InPlaceStep};
use crate::proposer::EntryOutcome;
use crate::testing::Solo;
use flotilla_eval::load::Item;
use flotilla_model::Type;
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
    let hold = |archive| Step::Hold(Hold { archive, ..Hold::default() });
    for archive in (1..=8).chain([8]) {
        assert_eq!(step(&mut solo, hold(archive)), Answer::Done);
    }
    assert!(is_refused(step(&mut solo, hold(9)), "at most 8"));
    for archive in 1..=8 {
        assert_eq!(step(&mut solo, Step::Release { archive, dry_run: false }), Answer::Done);
    }
    assert_eq!(step(&mut solo, Step::Release { archive: 1, dry_run: false }), Answer::Gone);
    assert!(!solo.rows.contains_key(&Hold::ROW[..]));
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
    let mut expected = Solo::new(false);
    expected.line(&format!("RPUSH k {items}"));
    for line in ["LRANGE k 0 -1", "LLEN k", "TTL k"] {
        assert_eq!(solo.line(line), expected.line(line));
    }
}

#[test]
fn a_list_is_restored_in_place_once_and_keeps_what_clients_push_between_its_pieces() {
    for synced in [false, true] {
        let solo = &mut Solo::new(synced);
        solo.line("SET k bad EX 100");
        begin_in_place(solo, 1, false);
        write(solo, (1, 1), piece(Type::List, 0, &["a"], None));
        solo.line("LPOP k");
        for _ in 0..2 {
            write(solo, (1, 2), piece(Type::List, 1, &["b"], None));
        }
        solo.line("RPUSH k client");
        solo.restart();
        begin_in_place(solo, 1, false);
        let last = || piece(Type::List, 2, &["c"], Some(0));
        assert!(is_refused(write(solo, (1, 4), last()), "out of order"));
        write(solo, (1, 3), last());
        assert_list(solo, "b client c");

        begin_in_place(solo, 2, true);
        assert!(is_refused(write(solo, (1, 4), last()), "has replaced this one"));
        write(solo, (2, 1), piece(Type::List, 0, &["a", "b"], None));
        let Answer::InPlace(run) = write(solo, (2, 2), last()) else { panic!("it was refused") };
        assert_eq!((run.tally.missing, run.tally.existing), (0, 1));
        begin_in_place(solo, 3, false);
        solo.wall_ms += 5_000;
        write(solo, (3, 1), piece(Type::List, 0, &["expired"], Some(4_000)));
        assert_list(solo, "b client c");
    }
}
