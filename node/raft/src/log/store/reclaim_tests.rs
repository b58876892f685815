//! Reclaiming while entries are retained, or while the disk has little room.

use super::reclaim::STILL_AFTER;
use super::tests::append;
use super::*;
use crate::log::Log;
use crate::log::tests::{signal, small};
use bytes::Bytes;
use flotilla_topology::ids::LogId;
use std::ops::RangeInclusive;
use tempfile::TempDir;

const MIB: u64 = 1 << 20;
/// Eight such entries fill a file.
const ENTRY_BYTES: u64 = MIB / 8;
const PLENTY: u64 = 1 << 40;

/// A store that never reclaims by itself.
fn open(dir: &TempDir) -> Arc<LogStore> {
    LogStore::open(dir.path(), &LogConfig { reclaim_bytes: PLENTY, ..small() }).unwrap()
}

/// Reclaims at the usual interval, on a simulated clock.
struct Rounds<'a> {
    store: &'a LogStore,
    reclaimer: Reclaimer<'a>,
    now: Instant,
}

impl Rounds<'_> {
    fn of(store: &LogStore) -> Rounds<'_> {
        let reclaimer = Reclaimer::new(&store.engine, &store.shared, &store.drops);
        Rounds { store, reclaimer, now: Instant::now() }
    }

    /// Returns the size of the log afterwards.
    fn run(&mut self, rounds: u64, free_bytes: u64) -> u64 {
        for _ in 0..rounds {
            self.now += RECLAIM_EVERY;
            self.reclaimer.run(free_bytes, self.now);
        }
        self.store.disk_bytes() as u64
    }
}

/// The rounds before a log stands still.
const WAITING_ROUNDS: u64 = STILL_AFTER.as_secs() / RECLAIM_EVERY.as_secs();

/// The bytes in the rewrite queue, without the zeros that are allocated ahead.
fn copied_bytes(dir: &TempDir) -> u64 {
    let files = Queue::Rewrite.files(dir.path()).unwrap();
    let bytes = files.iter().flat_map(|file| std::fs::read(file.path(dir.path())).unwrap());
    bytes.filter(|byte| *byte != 0).count() as u64
}

async fn fill(store: &LogStore, group: u32, indexes: RangeInclusive<u64>) {
    for index in indexes {
        append(store, group, index, ENTRY_BYTES as usize).await;
    }
}

async fn vote(store: &LogStore, group: u32) {
    let (sender, flushed) = tokio::sync::oneshot::channel();
    store.group(GroupId(group)).unwrap().save_vote(Bytes::from_static(b"vote"), signal(sender));
    flushed.await.unwrap();
}

async fn purge(store: &LogStore, group: u32, index: u64) {
    store.group(GroupId(group)).unwrap().purge(LogId { term: 1, index });
    vote(store, 99).await; // flushes the purge
}

/// Writes entries of group 9, and purges them.
async fn write_garbage(store: &LogStore, files: u64) {
    let last = store.group(GroupId(9)).unwrap().state().last.index;
    fill(store, 9, last + 1..=last + 8 * files).await;
    purge(store, 9, last + 8 * files).await;
}

async fn assert_readable(store: &LogStore, group: u32, indexes: RangeInclusive<u64>) {
    let log = store.group(GroupId(group)).unwrap();
    assert_eq!((log.state().first, log.state().last.index), indexes.clone().into_inner());
    for index in indexes {
        assert_eq!(log.read(index, index + 1, 1).await.unwrap()[0].id.index, index);
    }
}

#[tokio::test]
async fn a_log_that_is_read_is_freed_from_its_front_and_not_copied() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    // A vote and an idle group pin the first file.
    vote(&store, 1).await;
    append(&store, 2, 1, 10).await;
    fill(&store, 1, 1..=200).await;
    let mut rounds = Rounds::of(&store);
    store.set_kept(200 * ENTRY_BYTES, false);
    let before = store.disk_bytes() as u64;
    assert_eq!(rounds.run(3 * WAITING_ROUNDS, PLENTY), before, "the receiver is absent");
    for read in (5..=180).step_by(5) {
        purge(&store, 1, read).await;
        let kept = (200 - read) * ENTRY_BYTES;
        store.set_kept(kept, false);
        let used = rounds.run(1, PLENTY);
        assert!(used <= kept + 3 * MIB, "{used} bytes after entry {read}");
        assert_eq!(store.take_in_the_way(), [GroupId(1), GroupId(2)]);
    }
    assert!(copied_bytes(&dir) < 1000, "{}", copied_bytes(&dir));
    drop(store);
    let store = open(&dir);
    assert_readable(&store, 1, 181..=200).await;
    assert_readable(&store, 2, 1..=1).await;
    assert_eq!(store.group(GroupId(1)).unwrap().vote().unwrap(), "vote");
}

#[tokio::test]
async fn a_log_that_is_read_is_not_copied_for_the_garbage_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    fill(&store, 1, 1..=40).await;
    write_garbage(&store, 15).await;
    store.set_kept(40 * ENTRY_BYTES, false);
    let mut rounds = Rounds::of(&store);
    for read in 1..=3 * WAITING_ROUNDS {
        purge(&store, 1, read).await;
        rounds.run(1, PLENTY);
    }
    assert!(copied_bytes(&dir) < 1000, "{}", copied_bytes(&dir));
}

#[tokio::test]
async fn entries_from_before_a_restart_are_not_copied() {
    let dir = tempfile::tempdir().unwrap();
    fill(&open(&dir), 1, 1..=64).await;
    let store = open(&dir);
    store.set_kept(0, true);
    Rounds::of(&store).run(3 * WAITING_ROUNDS, PLENTY);
    assert!(copied_bytes(&dir) < 1000, "{}", copied_bytes(&dir));
}

#[tokio::test]
async fn a_log_that_stands_still_is_copied_in_steps_once_that_frees_twice_its_size() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    fill(&store, 1, 1..=48).await;
    store.set_kept(48 * ENTRY_BYTES, false);
    write_garbage(&store, 2).await;
    let mut rounds = Rounds::of(&store);
    rounds.run(2 * WAITING_ROUNDS, PLENTY);
    assert!(copied_bytes(&dir) < 1000, "{}", copied_bytes(&dir));
    write_garbage(&store, 12).await;
    rounds.run(1, PLENTY);
    assert_eq!(copied_bytes(&dir) / MIB, 2);
    assert!(rounds.run(6, PLENTY) <= 9 * MIB, "{}", store.disk_bytes());
    assert_readable(&store, 1, 1..=48).await;
    // The copies are not copied again while they are read, and are freed in the end.
    let copies = Queue::Rewrite.files(dir.path()).unwrap();
    for read in 1..=40 {
        purge(&store, 1, read).await;
        rounds.run(1, PLENTY);
    }
    assert_eq!(Queue::Rewrite.files(dir.path()).unwrap(), copies);
    purge(&store, 1, 47).await;
    assert!(rounds.run(1, PLENTY) <= 2 * MIB, "{}", store.disk_bytes());
    drop(store);
    assert_readable(&open(&dir), 1, 48..=48).await;
}

#[tokio::test]
async fn a_slowly_written_log_does_not_pin_the_files_of_a_busy_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    store.set_kept(PLENTY, false);
    let mut rounds = Rounds::of(&store);
    for round in 1..=12 {
        for index in 10 * round - 9..=10 * round {
            append(&store, 1, index, 100).await;
        }
        purge(&store, 1, round).await;
        write_garbage(&store, 1).await;
        assert!(rounds.run(1, PLENTY) <= 3 * MIB, "{} in round {round}", store.disk_bytes());
    }
    drop(store);
    assert_readable(&open(&dir), 1, 13..=120).await;
}

#[tokio::test]
async fn nothing_is_copied_without_room_and_unused_files_are_freed_all_the_same() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    fill(&store, 1, 1..=64).await;
    write_garbage(&store, 8).await;
    purge(&store, 1, 24).await;
    let (mut rounds, before) = (Rounds::of(&store), store.disk_bytes() as u64);
    let empty = copied_bytes(&dir);
    assert_eq!(rounds.run(2, 0), before - 3 * MIB);
    assert_eq!(store.take_in_the_way(), [GroupId(1)]);
    assert_eq!(rounds.run(3 * WAITING_ROUNDS, 2 * MIB), before - 3 * MIB);
    assert_eq!(copied_bytes(&dir), empty);
    // Room for one file's entries is enough, because each step frees what it has copied.
    rounds.run(1, 3 * MIB);
    assert_eq!(copied_bytes(&dir) / MIB, 1);
    assert!(rounds.run(8, 3 * MIB) <= 7 * MIB, "{}", store.disk_bytes());
    assert_readable(&store, 1, 25..=64).await;
}

#[tokio::test]
async fn a_dropped_group_does_not_reappear_from_its_copied_entries() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    store.set_kept(PLENTY, false);
    append(&store, 1, 1, 10).await;
    write_garbage(&store, 3).await;
    let mut rounds = Rounds::of(&store);
    assert!(rounds.run(3, PLENTY) <= 2 * MIB);
    store.drop_group(GroupId(1)).await.unwrap();
    write_garbage(&store, 3).await;
    let before = store.disk_bytes() as u64;
    assert_eq!(rounds.run(1, 0), before, "there is no room for the tombstone");
    let dropping = store.drops.lock.read().await;
    assert_eq!(rounds.run(1, PLENTY), before, "another group is being dropped");
    drop(dropping);
    assert!(rounds.run(1, PLENTY) <= 2 * MIB);
    drop(store);
    assert!(!open(&dir).stored_groups().contains(&GroupId(1)));
}

#[tokio::test]
async fn a_damaged_entry_is_reported_before_it_would_be_copied() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir);
    store.set_kept(PLENTY, false);
    append(&store, 1, 1, 10).await;
    write_garbage(&store, 3).await;
    let path = FileId { queue: Queue::Append, number: 1 }.path(dir.path());
    File::options().write(true).open(&path).unwrap().set_len(10).unwrap();
    Rounds::of(&store).run(1, PLENTY);
    assert!(store.damage().unwrap().contains(path.to_str().unwrap()));
}
