use super::*;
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
