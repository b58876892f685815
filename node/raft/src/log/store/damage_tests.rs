//! Tests of damaged, truncated and torn log files, and of the space that files take.

use super::reclaim::reclaim;
use super::*;
use crate::log::salvage::DamagedLog;
use crate::log::tests::{signal, small};
use crate::log::{Log, Record, RecordKind};
use flotilla_topology::ids::LogId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::path::PathBuf;
use tempfile::TempDir;

const GROUP: GroupId = GroupId(1);

/// A closed log in which each entry is a batch.
struct Written {
    dir: TempDir,
    /// The mark before the last entry was written.
    earlier_mark: Vec<u8>,
    /// Where the last entry's batch starts.
    last_batch: usize,
}

impl Written {
    async fn new(entries: u64, len: usize) -> Written {
        let dir = tempfile::tempdir().unwrap();
        let mut written = Written { dir, earlier_mark: Vec::new(), last_batch: 0 };
        let store = written.open().unwrap();
        for index in 1..=entries {
            written.earlier_mark = std::fs::read(written.mark()).unwrap();
            written.last_batch = store.durable_end().offset as usize;
            append(&store, index, len).await;
        }
        written
    }

    fn log(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    fn mark(&self) -> PathBuf {
        self.dir.path().join("mark")
    }

    fn file(&self, number: u64) -> PathBuf {
        FileId { queue: Queue::Append, number }.path(&self.log())
    }

    fn open(&self) -> Result<Arc<LogStore>, LogError> {
        LogStore::open_marked(&self.log(), &self.mark(), &small())
    }

    /// Asserts that the log is refused because of this file, which stays as it is.
    fn is_refused_with(&self, number: u64, bytes: &[u8]) {
        std::fs::write(self.file(number), bytes).unwrap();
        let error = self.open().err().expect("the log is refused");
        let named = error.to_string().contains(self.file(number).to_str().unwrap());
        assert!(error.is_damage() && named, "{error}");
        assert!(std::fs::read(self.file(number)).unwrap() == bytes);
    }
}

async fn append(store: &LogStore, index: u64, len: usize) {
    let (id, payload) = (LogId { term: 1, index }, vec![7; len].into());
    let (flushed, wait) = tokio::sync::oneshot::channel();
    let record = Record { id, kind: RecordKind::Normal, payload };
    store.group(GROUP).unwrap().append(vec![record], signal(flushed)).await;
    wait.await.unwrap();
}

fn flipped(bytes: &[u8], bit: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[bit / 8] ^= 1 << (bit % 8);
    bytes
}

fn bytes_in(dir: &Path) -> u64 {
    std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().metadata().unwrap().len()).sum()
}

#[tokio::test]
async fn every_flipped_bit_and_every_truncation_of_synced_batches_is_refused() {
    let written = Written::new(3, 5).await;
    let bytes = std::fs::read(written.file(1)).unwrap();
    for bit in 0..bytes.len() * 8 {
        written.is_refused_with(1, &flipped(&bytes, bit));
    }
    for len in 0..bytes.len() {
        written.is_refused_with(1, &bytes[..len]);
    }
    std::fs::remove_dir_all(written.log()).unwrap();
    assert!(written.open().is_err_and(|error| error.to_string().contains("it is missing")));
}

#[tokio::test]
async fn without_a_mark_a_broken_batch_is_refused_if_a_valid_one_follows() {
    let written = Written::new(3, 5).await;
    std::fs::remove_file(written.mark()).unwrap();
    let bytes = std::fs::read(written.file(1)).unwrap();
    for bit in 0..written.last_batch * 8 {
        written.is_refused_with(1, &flipped(&bytes, bit));
    }
}

#[tokio::test]
async fn a_torn_last_batch_is_dropped_whichever_sectors_reached_the_disk() {
    let written = Written::new(3, 1500).await;
    let (bytes, last) = (std::fs::read(written.file(1)).unwrap(), written.last_batch);
    let sectors = last / 512..bytes.len().div_ceil(512);
    for missing in 1..1_u32 << sectors.len() {
        let mut torn = bytes.clone();
        for (at, byte) in torn.iter_mut().enumerate().skip(last) {
            if missing >> (at / 512 - sectors.start) & 1 == 1 {
                *byte = 0;
            }
        }
        torn.resize(bytes.len() + 5000, 0);
        std::fs::write(written.file(1), &torn).unwrap();
        std::fs::write(written.mark(), &written.earlier_mark).unwrap();
        let store = written.open().unwrap();
        assert_eq!(store.group(GROUP).unwrap().state().last.index, 2, "{missing:b}");
        append(&store, 3, 10).await;
    }
}

#[tokio::test]
async fn damage_in_an_old_file_is_found_at_the_start_or_by_a_scrub() {
    let written = Written::new(30, 100 << 10).await;
    let bytes = std::fs::read(written.file(1)).unwrap();
    written.is_refused_with(1, &flipped(&bytes, bytes.len() * 8 - 1));
    written.is_refused_with(1, &flipped(&bytes, (bytes.len() - 1000) * 8));
    written.is_refused_with(1, &bytes[..crate::log::format::FILE_HEADER_BYTES]);
    std::fs::write(written.file(1), flipped(&bytes, 350 << 13)).unwrap();
    let store = written.open().unwrap();
    let log = store.group(GROUP).unwrap();
    assert_eq!(store.damage(), None);
    assert_eq!(std::iter::successors(Some(0), |from| log.scrub(*from, 1)).last(), Some(4));
    assert!(store.damage().unwrap().contains(written.file(1).to_str().unwrap()));
}

#[tokio::test]
async fn salvage_keeps_the_entries_before_a_flipped_bit_and_can_resume_after_it() {
    let written = Written::new(20, 40).await;
    let bytes = std::fs::read(written.file(1)).unwrap();
    let (mut rng, batch) = (StdRng::seed_from_u64(1), bytes.len() - written.last_batch);
    for _ in 0..300 {
        let bit = rng.random_range(0..bytes.len() * 8);
        std::fs::write(written.file(1), flipped(&bytes, bit)).unwrap();
        let log = DamagedLog::read(&written.log(), &written.mark()).unwrap();
        assert!(log.damage.is_some());
        let hit = 20_u64.saturating_sub(((bytes.len() - 1 - bit / 8) / batch) as u64);
        let kept = log.continuation(GROUP, LogId::default()).last.index;
        assert!(kept == 20 || kept + 1 == hit, "bit {bit}: kept {kept}, hit {hit}");
        assert_eq!(log.continuation(GROUP, LogId { term: 1, index: hit }).last.index, 20);
        assert!((1..=kept).all(|index| log.record(GROUP, index).unwrap().payload == [7; 40][..]));
    }
}

#[tokio::test]
async fn rows_may_be_ahead_of_the_entries_but_not_of_the_vote_nor_behind_a_purge() {
    let written = Written::new(10, 5).await;
    let store = written.open().unwrap();
    let log = store.group(GROUP).unwrap();
    let fits = |term, index, is_sole| log.check_against(LogId { term, index }, is_sole).is_ok();
    assert!(fits(0, 0, false) && !fits(1, 5, false), "there is no vote");
    log.save_vote(crate::log::salvage::own_vote(1, Default::default()), Box::new(|| {}));
    assert!(fits(1, 10, true) && fits(1, 12, false));
    assert!(!fits(1, 12, true) && !fits(2, 10, false));
    log.purge(LogId { term: 1, index: 6 });
    assert!(fits(1, 6, false) && !fits(1, 5, false));
}

#[tokio::test]
async fn a_file_that_is_truncated_while_the_log_is_open_fails_reads_and_is_reported() {
    let written = Written::new(30, 100 << 10).await;
    let store = written.open().unwrap();
    let log = store.group(GROUP).unwrap();
    File::options().write(true).open(written.file(1)).unwrap().set_len(1000).unwrap();
    assert!(log.read(2, 3, 1).await.is_err());
    assert!(store.damage().unwrap().contains(written.file(1).to_str().unwrap()));
}

#[tokio::test]
async fn files_before_a_gap_are_deleted() {
    let written = Written::new(60, 100 << 10).await;
    let first = std::fs::read(written.file(1)).unwrap();
    let store = written.open().unwrap();
    store.group(GROUP).unwrap().purge(LogId { term: 1, index: 60 });
    append(&store, 61, 10).await;
    reclaim(&store.engine, &store.shared);
    drop(store);
    assert!(!written.file(2).exists());
    // As earlier releases left it when they were killed while they kept it for reuse.
    std::fs::write(written.file(1), first).unwrap();
    let store = written.open().unwrap();
    store.delete_orphans().unwrap();
    assert!(!written.file(1).exists());
    assert_eq!(store.group(GROUP).unwrap().read(61, 62, 1).await.unwrap().len(), 1);
}

#[tokio::test]
async fn reclaimed_files_are_reused_until_the_disk_is_scarce_and_then_given_back() {
    let dir = tempfile::tempdir().unwrap();
    let config = LogConfig { reclaim_bytes: 32 << 20, ..small() };
    let store = LogStore::open(dir.path(), &config).unwrap();
    let fill = async |indexes: std::ops::RangeInclusive<u64>| {
        for index in indexes {
            store.group(GROUP).unwrap().purge(LogId { term: 1, index: index - 1 });
            append(&store, index, 100 << 10).await;
        }
    };
    fill(1..=100).await;
    reclaim(&store.engine, &store.shared);
    let spares = || files_named(dir.path(), SPARE).unwrap().len();
    let before = spares();
    fill(101..=150).await;
    assert!(before >= 7 && spares() <= before - 4, "{before}, then {}", spares());
    assert!(bytes_in(dir.path()) > 8 << 20);
    store.set_disk_scarce(true);
    let deadline = Instant::now() + Duration::from_secs(60);
    while store.can_shrink() || spares() > 0 {
        assert!(Instant::now() < deadline, "{} bytes", store.disk_bytes());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    drop(store);
    assert!(bytes_in(dir.path()) < 2 << 20);
    let store = LogStore::open(dir.path(), &config).unwrap();
    assert_eq!(store.group(GROUP).unwrap().state().last.index, 150);
}
