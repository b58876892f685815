//! Tests of what `Integrity` remembers across restarts, on real stores.

use super::*;

const REPLICA: ReplicaId = ReplicaId(5);

fn open(dir: &Path, standalone: bool) -> Result<Arc<Integrity>, StartError> {
    let config = Config { memory: Some(128 << 20), ..Config::standalone(dir.into(), 0) };
    Integrity::open(&config, standalone)
}

#[test]
fn wiped_stores_are_damage_and_unused_ones_are_not() {
    for standalone in [false, true] {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        for _ in 0..2 {
            assert!(open(dir, standalone).unwrap().admits(REPLICA));
        }
        std::fs::remove_dir_all(dir.join(stores::DATA)).unwrap();
        std::fs::remove_dir_all(dir.join(stores::LOG)).unwrap();
        std::fs::remove_file(dir.join(stores::MARK)).unwrap();
        for _ in 0..2 {
            let opened = open(dir, standalone);
            if standalone {
                assert!(matches!(opened, Err(StartError::Damaged { .. })));
            } else {
                assert!(opened.unwrap().state.lock().is_lost(REPLICA));
            }
        }
    }
}

#[test]
fn an_io_error_is_damage_only_when_the_same_file_fails_again_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    for (file, offset, is_damage) in [(7, 0, false), (8, 0, false), (8, 4096, true)] {
        let cause = format!("While pread offset {offset}: data/{file}.sst: Input/output error");
        assert_eq!(open(dir.path(), false).unwrap().record(&cause).is_ok(), is_damage);
        assert_eq!(State::load(dir.path()).unwrap().is_lost(REPLICA), is_damage);
    }
}

#[test]
fn a_replica_whose_deletion_was_interrupted_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path(), false).unwrap().set_dropping(REPLICA, true).unwrap();
    let integrity = open(dir.path(), false).unwrap();
    assert!(!integrity.admits(REPLICA) && integrity.admits(ReplicaId(6)));
    integrity.set_dropping(REPLICA, false).unwrap();
    assert!(State::load(dir.path()).unwrap().dropping.is_empty());
}
