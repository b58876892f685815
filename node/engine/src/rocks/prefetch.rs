//! Reads rows into the caches on other threads, before the single thread of an evaluator needs
//! them. It would otherwise search RocksDB, and perhaps wait for the disk, once per row.
//!
//! A prefetch is an ordinary read whose result is dropped, so it cannot change any result. It takes
//! the place of the evaluator's lookup, and is withdrawn once its work has been evaluated. Handing
//! a row over costs CPU time, and so happens only while reads are seen to be expensive. Many
//! threads read while the disk is the cause, and the spare cores while it is the search of many
//! cached files.
//!
//! While reads are costly but do not wait for the disk, up to half of `threads` prefetch, so none
//! if that is 1. The newest row is read first, so that these threads and the evaluator seldom look
//! up the same row.

mod queue;

use super::Engine;
use crate::row_cache::VALUE_BYTES_MAX;
use crate::tablet::TabletId;
use bytes::Bytes;
use flotilla_model::{Type, keys};
use flotilla_topology::slot::Slot;
use parking_lot::Mutex;
use queue::{Job, Queue};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;

/// A read that takes this long has probably waited for the disk: one from the page cache takes a
/// fifth of it.
const SLOW_READ: Duration = Duration::from_micros(80);
/// Rows are prefetched while this many of the last 64 reads from RocksDB were slow.
const SLOW_READS_MIN: u32 = 8;
/// A read that takes this long costs several times as much as handing it to another thread.
const COSTLY_READ: Duration = Duration::from_micros(5);
/// Rows are also prefetched while this many of the last 64 reads were costly.
const COSTLY_READS_MIN: u32 = 32;
/// Queued rows for which a thread is woken, when reads are slow and when they are only costly.
const ROWS_PER_SLOW_READER: usize = 4;
const ROWS_PER_COSTLY_READER: usize = 64;
/// Prefetching ends after this many calls in a row found all their rows cached. RocksDB is then no
/// longer read, so nothing else would end it.
const NEEDLESS_CALLS_MAX: u64 = 1024;
/// Rows that wait to be prefetched. Beyond this, the oldest are left to their evaluator.
pub const PREFETCH_ROWS_MAX: usize = 4096;
/// The most elements that a reader takes at once, so that several readers share a large command.
const JOB_ELEMENTS_MAX: usize = 16;
/// Concurrent prefetches, which is the queue depth that the disk sees.
const READERS_MAX: usize = 16;

/// The rows of one key that some work will read: its metadata, and perhaps elements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyReads {
    /// The key's slot in its namespace.
    pub slot: Slot,
    /// The key's name.
    pub key: Bytes,
    /// The type and the name of each element.
    pub elements: Vec<(Type, Bytes)>,
    /// Whether the elements are read even if the key has no metadata.
    pub even_if_new: bool,
}

/// The rows that were queued for one piece of work. Dropping it withdraws those that no reader has
/// taken.
#[must_use]
pub struct Prefetch {
    queue: Arc<Mutex<Queue>>,
    number: u64,
}

impl Drop for Prefetch {
    fn drop(&mut self) {
        // The jobs are freed after the lock is released.
        let _jobs = self.queue.lock().withdraw(self.number);
    }
}

#[derive(Default)]
pub(super) struct Prefetcher {
    slow_reads: History,
    costly_reads: History,
    needless_calls: AtomicU64,
    /// The most readers while reads are costly, but not slow.
    spare_cores: AtomicUsize,
    queue: Arc<Mutex<Queue>>,
}

/// One bit for each of the last 64 reads. Concurrent updates may lose one of their bits.
#[derive(Default)]
struct History(AtomicU64);

impl History {
    fn push(&self, bit: bool) {
        let before = self.0.load(Ordering::Relaxed);
        let after = before << 1 | u64::from(bit);
        if after != before {
            self.0.store(after, Ordering::Relaxed);
        }
    }

    fn count(&self) -> u32 {
        self.0.load(Ordering::Relaxed).count_ones()
    }
}

impl Prefetcher {
    /// Records the duration of a read from RocksDB.
    pub(super) fn note_read(&self, took: Duration) {
        self.slow_reads.push(took >= SLOW_READ);
        self.costly_reads.push(took >= COSTLY_READ);
    }

    fn note_needless_call(&self) {
        if self.needless_calls.fetch_add(1, Ordering::Relaxed) >= NEEDLESS_CALLS_MAX {
            for count in [&self.slow_reads.0, &self.costly_reads.0, &self.needless_calls] {
                count.store(0, Ordering::Relaxed);
            }
        }
    }

    fn waits_for_disk(&self) -> bool {
        self.slow_reads.count() >= SLOW_READS_MIN
    }

    /// How many threads should read this many queued rows.
    fn readers_for(&self, rows: usize) -> usize {
        match self.waits_for_disk() {
            true => rows.div_ceil(ROWS_PER_SLOW_READER).min(READERS_MAX),
            false => (rows / ROWS_PER_COSTLY_READER).min(self.spare_cores.load(Ordering::Relaxed)),
        }
    }
}

impl Engine {
    /// Lets half of this many command threads' cores prefetch. With one, which is the default, only
    /// reads that wait for the disk are prefetched.
    pub fn set_command_threads(&self, threads: usize) {
        self.prefetcher.spare_cores.store((threads / 2).min(READERS_MAX), Ordering::Relaxed);
    }

    /// Whether reads have recently waited for the disk, so that [`Engine::prefetch`] pays.
    pub fn is_cold(&self) -> bool {
        self.prefetcher.waits_for_disk()
    }

    /// Whether [`Engine::prefetch`] pays for work that waits in a queue before it reads its rows.
    pub fn has_costly_reads(&self) -> bool {
        let Prefetcher { spare_cores, costly_reads, .. } = &self.prefetcher;
        self.is_cold()
            || (spare_cores.load(Ordering::Relaxed) > 0 && costly_reads.count() >= COSTLY_READS_MIN)
    }

    /// Starts reading rows of a tablet into the caches, unless all are cached. Never waits.
    pub fn prefetch(
        self: &Arc<Engine>,
        tablet: TabletId,
        reads: impl Iterator<Item = KeyReads>,
    ) -> Option<Prefetch> {
        let runtime = Handle::try_current().ok()?;
        let jobs = self.jobs_for(tablet, reads);
        if jobs.is_empty() {
            self.prefetcher.note_needless_call();
            return None;
        }
        self.prefetcher.needless_calls.store(0, Ordering::Relaxed);
        let mut queue = self.prefetcher.queue.lock();
        let number = queue.push(jobs);
        let readers = self.prefetcher.readers_for(queue.rows()).saturating_sub(queue.readers);
        queue.readers += readers;
        drop(queue);
        for _ in 0..readers {
            let engine = self.clone();
            runtime.spawn_blocking(move || engine.read_queued());
        }
        Some(Prefetch { queue: self.prefetcher.queue.clone(), number })
    }

    /// The jobs that load those rows that are not cached, up to about [`PREFETCH_ROWS_MAX`].
    fn jobs_for(&self, tablet: TabletId, reads: impl Iterator<Item = KeyReads>) -> Vec<Job> {
        let (mut jobs, mut rows) = (Vec::new(), 0);
        for mut reads in reads {
            if self.rows.has(&head_row(tablet, &reads)) {
                let mut elements = std::mem::take(&mut reads.elements);
                elements.retain(|element| !self.rows.has(&element_row(tablet, &reads, element)));
                if elements.is_empty() {
                    continue;
                }
                reads.elements = elements;
            }
            rows += 1 + reads.elements.len();
            if reads.elements.len() <= JOB_ELEMENTS_MAX {
                jobs.push(Job { tablet, reads });
            } else {
                let elements = std::mem::take(&mut reads.elements);
                jobs.extend(elements.chunks(JOB_ELEMENTS_MAX).map(|part| Job {
                    tablet,
                    reads: KeyReads { elements: part.to_vec(), ..reads.clone() },
                }));
            }
            if rows >= PREFETCH_ROWS_MAX {
                break;
            }
        }
        jobs
    }

    /// Runs one reader, until the queue is empty. An error is left to the read that needs the row.
    fn read_queued(&self) {
        let loaded = metrics::counter!("flotilla_storage_prefetched_rows_total");
        let load = |row: &[u8]| {
            loaded.increment(u64::from(!self.rows.has(row)));
            self.get(row).ok().flatten()
        };
        let next = || self.prefetcher.queue.lock().next();
        while let Some((number, Job { tablet, reads })) = next() {
            let is_too_large = |value: &Bytes| value.len() > VALUE_BYTES_MAX;
            let head = load(&head_row(tablet, &reads));
            let mut in_vain = head.as_ref().is_some_and(is_too_large);
            if head.is_some() || reads.even_if_new {
                in_vain |= reads.elements.iter().rev().any(|element| {
                    let value = load(&element_row(tablet, &reads, element));
                    value.as_ref().is_some_and(is_too_large) && !self.is_cold()
                });
            }
            // The evaluator looks up a row again if it is too large for the row cache. Only a saved
            // wait for the disk is worth that, and the work's other rows are probably alike.
            if in_vain && !self.is_cold() {
                let _jobs = self.prefetcher.queue.lock().withdraw(number);
            }
        }
    }
}

fn head_row(tablet: TabletId, reads: &KeyReads) -> Vec<u8> {
    tablet.key(&keys::head(reads.slot, &reads.key))
}

fn element_row(tablet: TabletId, reads: &KeyReads, (ty, name): &(Type, Bytes)) -> Vec<u8> {
    tablet.key(&keys::element(reads.slot, &reads.key, *ty, name))
}

#[cfg(test)]
mod tests;
