use super::reclaim::reclaim;
use super::*;
use crate::log::tests::{signal, small};
use crate::log::{Log, LogState, Record, RecordKind};
use bytes::Bytes;
use flotilla_topology::ids::LogId;
use tempfile::TempDir;

/// A store of small files in a new directory.
fn open() -> (TempDir, Arc<LogStore>) {
    let dir = tempfile::tempdir().unwrap();
    let store = LogStore::open(dir.path(), &small()).unwrap();
    (dir, store)
}

/// Like `open`, with twenty entries in group 1.
async fn open_with_twenty() -> (TempDir, Arc<LogStore>) {
    let (dir, store) = open();
    for index in 1..=20 {
        append(&store, 1, index, 10).await;
    }
    (dir, store)
}

fn open_again(dir: &TempDir, store: Arc<LogStore>) -> Arc<LogStore> {
    drop(store);
    LogStore::open(dir.path(), &small()).unwrap()
}

pub(super) async fn append(store: &LogStore, group: u32, index: u64, len: usize) -> GroupLog {
    append_at(store, group, LogId { term: 1, index }, len).await
}

async fn append_at(store: &LogStore, group: u32, id: LogId, len: usize) -> GroupLog {
    let record = Record { id, kind: RecordKind::Normal, payload: Bytes::from(vec![7; len]) };
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let log = store.group(GroupId(group)).unwrap();
    log.append(vec![record], signal(sender)).await;
    receiver.await.unwrap();
    log
}

/// Fills files with group 2 and reclaims them, which copies other groups' entries forward.
async fn pass_files(store: &LogStore) {
    let last = store.group(GroupId(2)).unwrap().state().last.index;
    for index in last + 1..=last + 100 {
        append(store, 2, index, 100 << 10).await.purge(LogId { term: 1, index });
    }
    let before = store.disk_bytes();
    reclaim(&store.engine, &store.shared);
    assert!(store.disk_bytes() <= before / 2, "{} of {before}", store.disk_bytes());
}

#[tokio::test]
async fn a_purge_survives_reclaiming_its_files() {
    let (dir, store) = open_with_twenty().await;
    pass_files(&store).await;
    append(&store, 1, 21, 10).await.purge(LogId { term: 1, index: 10 });
    append(&store, 1, 22, 10).await;
    pass_files(&store).await;
    let store = open_again(&dir, store);
    let log = store.group(GroupId(1)).unwrap();
    let state = log.state();
    assert_eq!((state.purged.index, state.first, state.last.index), (10, 11, 22));
    append(&store, 1, 23, 10).await;
    assert_eq!(log.read(11, 23, 1 << 20).await.unwrap().len(), 12);
    assert_eq!(store.engine.first_index(1), Some(11), "the engine knows it again");
}

#[tokio::test]
async fn a_log_continues_after_a_snapshot_when_old_entries_reappear() {
    let (dir, store) = open_with_twenty().await;
    pass_files(&store).await;
    let snapshot = LogId { term: 2, index: 100 };
    store.group(GroupId(1)).unwrap().purge(snapshot);
    pass_files(&store).await;
    let store = open_again(&dir, store);
    assert_eq!(store.group(GroupId(1)).unwrap().state(), LogState::behind(snapshot));
    let log = append_at(&store, 1, LogId { term: 2, index: 101 }, 10).await;
    assert_eq!(log.read(101, 102, 1).await.unwrap().len(), 1);
}

#[tokio::test]
async fn an_old_truncation_does_not_remove_later_entries() {
    let (dir, store) = open_with_twenty().await;
    store.group(GroupId(1)).unwrap().truncate_after(10);
    pass_files(&store).await;
    for index in 11..=30 {
        append_at(&store, 1, LogId { term: 2, index }, 10).await;
    }
    pass_files(&store).await;
    let store = open_again(&dir, store);
    let log = store.group(GroupId(1)).unwrap();
    assert_eq!(log.state().last, LogId { term: 2, index: 30 });
}

#[tokio::test]
async fn overwritten_entries_do_not_reappear_after_a_purge() {
    let (dir, store) = open_with_twenty().await;
    pass_files(&store).await;
    store.group(GroupId(1)).unwrap().truncate_after(10);
    let last = LogId { term: 2, index: 11 };
    append_at(&store, 1, last, 10).await.purge(last);
    pass_files(&store).await;
    let store = open_again(&dir, store);
    assert_eq!(store.group(GroupId(1)).unwrap().state(), LogState::behind(last));
    let log = append_at(&store, 1, LogId { term: 2, index: 12 }, 10).await;
    assert_eq!(log.read(12, 21, 1 << 20).await.unwrap().len(), 1);
}

#[tokio::test]
async fn purged_files_are_reclaimed_and_an_idle_group_survives_it() {
    let (dir, store) = open();
    append(&store, 1, 1, 10).await; // idle from now on
    for index in 1..=100 {
        let log = append(&store, 2, index, 100 << 10).await;
        log.purge(LogId { term: 1, index });
    }
    let before = store.disk_bytes();
    assert!(before > 8 << 20, "{before}");
    reclaim(&store.engine, &store.shared);
    assert!(store.disk_bytes() <= 4 << 20, "{} of {before}", store.disk_bytes());
    let store = open_again(&dir, store);
    let idle = store.group(GroupId(1)).unwrap();
    assert_eq!(idle.read(1, 2, 1).await.unwrap()[0].payload, &[7; 10][..]);
    assert_eq!(store.group(GroupId(2)).unwrap().state().purged.index, 100);
}

#[tokio::test]
async fn a_group_that_pins_old_files_is_reported_until_purged() {
    let (_dir, store) = open();
    for index in 1..=100 {
        append(&store, 1, index, 10).await;
    }
    for index in 1..=100 {
        append(&store, 2, index, 100 << 10).await.purge(LogId { term: 1, index });
    }
    let before = store.disk_bytes();
    reclaim(&store.engine, &store.shared);
    assert_eq!(store.take_in_the_way(), [GroupId(1)]);
    assert_eq!(store.take_in_the_way(), []);
    assert!(store.disk_bytes() > 8 << 20, "{} of {before}", store.disk_bytes());
    append(&store, 1, 101, 10).await.purge(LogId { term: 1, index: 100 });
    append(&store, 1, 102, 10).await; // flushes the purge too
    reclaim(&store.engine, &store.shared);
    assert_eq!(store.take_in_the_way(), []);
    assert!(store.disk_bytes() <= 4 << 20, "{} of {before}", store.disk_bytes());
}

#[test]
fn opening_waits_for_the_lock_and_reports_a_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(LOCK);
    let held = File::create(&path).unwrap();
    held.lock().unwrap();
    let error = wait_until_free(&path, Duration::from_millis(20)).unwrap_err();
    assert!(error.to_string().contains("stop that one first"), "{error}");
    let inherited = held.try_clone().unwrap(); // like a forked child
    drop(held);
    let child = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(50));
        drop(inherited);
    });
    assert!(LogStore::open(dir.path(), &small()).is_ok());
    child.join().unwrap();
}

#[test]
fn only_a_new_store_fills_files_with_zeros_and_later_starts_keep_them() {
    let dir = tempfile::tempdir().unwrap();
    let spares_after = |prefill_bytes| {
        let config = LogConfig { prefill_bytes, reclaim_bytes: 32 << 20, ..small() };
        drop(LogStore::open(dir.path(), &config).unwrap());
        files_named(dir.path(), SPARE).unwrap().len()
    };
    assert_eq!([5 << 20, 9 << 20, 1 << 20].map(spares_after), [7; 3]);
    assert_eq!(spares_after(0), 0, "no spare files without a prefill");
}

#[test]
fn callbacks_run_in_order_on_the_runtime_for_them_and_on_the_writer_once_that_is_gone() {
    let (_dir, store) = open();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    store.call_back_on(runtime.handle());
    let (log, here) = (store.group(GroupId(1)).unwrap(), std::thread::current().id());
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let vote = |number: u8| {
        let sender = sender.clone();
        let flushed = move || sender.send((number, std::thread::current().id() == here)).unwrap();
        log.save_vote(Bytes::from(vec![number]), Box::new(flushed));
    };
    (0..100).for_each(vote);
    (0..100).for_each(|number| assert_eq!(runtime.block_on(receiver.recv()), Some((number, true))));
    drop(runtime);
    vote(100);
    assert_eq!(receiver.blocking_recv(), Some((100, false)));
}
