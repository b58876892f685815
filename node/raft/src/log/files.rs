//! Direct I/O for the log engine's files.
//!
//! A batch reaches the disk in one call (`O_DIRECT | O_DSYNC`), which costs 18 us of CPU, against
//! 43 us for a write plus `fdatasync`. The file contents are the same either way. Invariants:
//! * When [`Handle::sync`] returns, every change to the file is durable: direct writes already are,
//!   and any other change marks the file as needing a sync.
//! * A direct write covers whole blocks. It rewrites the existing contents of its first block and
//!   pads the last with zeros, which is safe because the engine only appends. It never extends the
//!   file.
//! * Each sync advances the high-water mark (`mark`) before it returns.
//! * A write that finds the disk full is repeated at the same offset, with space from the ballast
//!   or after a wait. Unlike a failed sync, it leaves no doubt about what the file holds.
//!
//! Reads use the page cache for its read-ahead; the kernel invalidates the pages that a direct
//! write replaces. Large writes also use the page cache, as do all writes on a file system without
//! direct I/O.

use super::format::{FILE_HEADER_BYTES, FileId, Queue};
use super::mark::HighWaterMark;
use super::spares::Spares;
use flotilla_base::ballast::{self, with_room};
use flotilla_base::log_repeated;
use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use std::cell::Cell;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

/// The alignment of a direct write's buffer, offset and length. It suits sectors of up to 4 KiB.
const BLOCK: usize = 4096;
/// A larger write goes through the page cache: its cost is in the bytes, not in the system calls.
const DIRECT_BYTES_MAX: usize = 512 << 10;
/// The first write to a preallocated block changes file system metadata, which must be synced as
/// well. So a small write is padded with zeros to this length, and the following writes avoid that
/// cost.
const AHEAD_BYTES: usize = 256 << 10;
/// A larger write is not padded: too few later writes would benefit.
const SMALL_BYTES_MAX: usize = AHEAD_BYTES / 16;
/// Pause between file deletions. A disk stalls syncs while it discards a file's blocks (measured:
/// 0.6 ms per MiB), and all replicas delete the log that they retained for a returning member at
/// the same moment.
const DELETE_PAUSE: Duration = Duration::from_millis(100);

/// How often a write that waits for disk space is repeated.
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The log engine over these files.
pub(super) type Engine = raft_engine::Engine<Files>;

/// The log engine's file system, with direct I/O.
#[derive(Default)]
pub(super) struct Files {
    pauses: AtomicU32,
    pub(super) spares: Spares,
    pub(super) mark: Option<Arc<HighWaterMark>>,
    /// See `LogStore::wait_for_space`.
    pub(super) waits_for_space: Arc<AtomicBool>,
}

thread_local! {
    /// The file that this thread read last. The engine's errors do not name the file.
    pub(super) static LAST_READ: Cell<Option<FileId>> = const { Cell::new(None) };
}

fn is_of_append_queue(path: &Path) -> bool {
    FileId::of(path).is_some_and(|file| file.queue == Queue::Append)
}

/// Runs a write to a log file, and repeats it while the disk is full. The engine would panic if a
/// copy of old entries failed.
fn with_space<T>(
    path: &Path,
    waits: &AtomicBool,
    mut write: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let is_full = |written: &io::Result<T>| written.as_ref().is_err_and(ballast::is_full);
    let mut written = with_room(path, &mut write);
    if is_full(&written) && waits.load(Ordering::Relaxed) {
        log_repeated!(error, "the disk is full: the log waits for space, and nothing is lost");
    }
    while is_full(&written) && waits.load(Ordering::Relaxed) {
        std::thread::sleep(SPACE_POLL_INTERVAL);
        written = with_room(path, &mut write);
    }
    written
}

impl Files {
    pub(super) fn new(mark: Option<HighWaterMark>) -> Files {
        Files { mark: mark.map(Arc::new), ..Files::default() }
    }

    fn handle(&self, file: File, path: &Path) -> io::Result<LogFile> {
        Ok(LogFile {
            len: AtomicUsize::new(file.metadata()?.len() as usize),
            file,
            path: path.to_owned(),
            id: FileId::of(path),
            // A process that was killed may have left writes in the page cache.
            unsynced: AtomicBool::new(true),
            written: AtomicUsize::new(0),
            mark: self.mark.clone(),
        })
    }

    /// Makes the next `count` deletions pause first; 0 turns the pauses off.
    pub(super) fn pace_deletions(&self, count: u32) {
        self.pauses.store(count, Ordering::Relaxed);
    }
}

/// An open log file.
pub(super) struct LogFile {
    file: File,
    path: PathBuf,
    id: Option<FileId>,
    /// Where the last write through this handle ended.
    written: AtomicUsize,
    /// The file is at least this long, unless something else has truncated it.
    len: AtomicUsize,
    mark: Option<Arc<HighWaterMark>>,
    /// Whether the file may have changes that are not durable yet.
    unsynced: AtomicBool,
}

impl LogFile {
    /// Runs a change, and marks the file as needing a sync.
    fn change<T>(&self, change: impl FnOnce(&File) -> T) -> T {
        let changed = change(&self.file);
        self.unsynced.store(true, Ordering::SeqCst);
        changed
    }
}

impl Handle for LogFile {
    fn truncate(&self, len: usize) -> io::Result<()> {
        self.len.store(len, Ordering::Relaxed);
        self.change(|file| file.set_len(len as u64))
    }

    fn file_size(&self) -> io::Result<usize> {
        usize::try_from(self.file.metadata()?.len()).map_err(io::Error::other)
    }

    fn sync(&self) -> io::Result<()> {
        // The engine lets one thread at a time write to a file or sync it.
        if self.unsynced.load(Ordering::SeqCst) {
            self.file.sync_data()?;
            self.unsynced.store(false, Ordering::SeqCst);
        }
        // A new file's header is synced before its directory is, so a power cut may still lose the
        // file.
        let written = self.written.load(Ordering::Relaxed);
        if let (Some(mark), Some(id), true) = (&self.mark, self.id, written > FILE_HEADER_BYTES) {
            mark.advance(id, written as u64);
        }
        Ok(())
    }
}

impl FileSystem for Files {
    type Handle = LogFile;
    type Reader = Cursor;
    type Writer = Appender;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<LogFile> {
        if is_of_append_queue(path.as_ref()) {
            self.spares.reuse(path.as_ref());
        }
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o644);
        let file = with_space(path.as_ref(), &self.waits_for_space, || options.open(&path))?;
        self.handle(file, path.as_ref())
    }

    fn open<P: AsRef<Path>>(&self, path: P, may: Permission) -> io::Result<LogFile> {
        let file = File::options().read(true).write(may == Permission::ReadWrite).open(&path)?;
        self.handle(file, path.as_ref())
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        if is_of_append_queue(path.as_ref()) && self.spares.keep(path.as_ref()) {
            return Ok(());
        }
        let fewer = |left: u32| left.checked_sub(1);
        if self.pauses.try_update(Ordering::Relaxed, Ordering::Relaxed, fewer).is_ok() {
            std::thread::sleep(DELETE_PAUSE);
        }
        std::fs::remove_file(path)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn new_reader(&self, of: Arc<LogFile>) -> io::Result<Cursor> {
        Ok(Cursor { of, at: 0 })
    }

    fn new_writer(&self, of: Arc<LogFile>) -> io::Result<Appender> {
        let (len, direct) = (of.file_size()?, Direct::open(&of.path));
        let waits_for_space = self.waits_for_space.clone();
        Ok(Appender { cursor: Cursor { of, at: 0 }, len, filled: len, direct, waits_for_space })
    }
}

/// A position in an open file.
pub(super) struct Cursor {
    of: Arc<LogFile>,
    at: usize,
}

impl Read for Cursor {
    /// Reads short only at the end of the file, which the engine relies on.
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        LAST_READ.set(self.of.id);
        let mut read = 0;
        while read < out.len() {
            match self.of.file.read_at(&mut out[read..], (self.at + read) as u64) {
                // The engine would panic on the short read.
                Ok(0) if self.at + read < self.of.len.load(Ordering::Relaxed) => {
                    return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "it was truncated"));
                }
                Ok(0) => break,
                Ok(bytes) => read += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.at += read;
        Ok(read)
    }
}

impl Seek for Cursor {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let at = match to {
            SeekFrom::Start(at) => Some(at),
            SeekFrom::Current(by) => (self.at as u64).checked_add_signed(by),
            SeekFrom::End(by) => (self.of.file_size()? as u64).checked_add_signed(by),
        };
        let at = at.ok_or(io::ErrorKind::InvalidInput)?;
        self.at = usize::try_from(at).map_err(io::Error::other)?;
        Ok(at)
    }
}

/// A file opened for direct writes.
struct Direct {
    file: File,
    /// One block larger than any write, so that it contains an aligned buffer.
    memory: Vec<u8>,
    /// The file offset whose preceding partial block is cached at the start of that buffer.
    cached_at: Option<usize>,
}

impl Direct {
    /// `None` if the file system does not support direct I/O.
    fn open(path: &Path) -> Option<Direct> {
        let file =
            File::options().write(true).custom_flags(libc::O_DIRECT | libc::O_DSYNC).open(path);
        let memory = vec![0; DIRECT_BYTES_MAX + 3 * BLOCK];
        Some(Direct { file: file.ok()?, memory, cached_at: None })
    }

    /// Durably writes `bytes` at the cursor, padded with zeros up to the block boundary `until`.
    fn write(&mut self, cursor: &Cursor, bytes: &[u8], until: usize) -> io::Result<()> {
        let before = cursor.at % BLOCK;
        let (from, used) = (cursor.at - before, before + bytes.len());
        let aligned = self.memory.as_ptr().align_offset(BLOCK);
        let blocks = &mut self.memory[aligned..][..until - from];
        if self.cached_at.take() != Some(cursor.at) {
            cursor.of.file.read_exact_at(&mut blocks[..before], from as u64)?;
        }
        blocks[before..used].copy_from_slice(bytes);
        blocks[used..].fill(0);
        self.file.write_all_at(blocks, from as u64)?;
        blocks.copy_within(used - used % BLOCK..used, 0);
        self.cached_at = Some(from + used);
        Ok(())
    }
}

/// Appends to a file from some offset on. Existing data after that offset may be overwritten.
pub(super) struct Appender {
    cursor: Cursor,
    /// The length of the file.
    len: usize,
    /// The blocks after this offset are allocated but were never written.
    filled: usize,
    direct: Option<Direct>,
    waits_for_space: Arc<AtomicBool>,
}

impl Appender {
    /// Writes at the cursor, without moving it.
    fn write_at_cursor(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.write_direct(bytes)? {
            return Ok(());
        }
        let Cursor { of, at } = &self.cursor;
        of.change(|file| file.write_all_at(bytes, *at as u64))
    }

    /// False if the bytes must go through the page cache.
    fn write_direct(&mut self, bytes: &[u8]) -> io::Result<bool> {
        let mut until = (self.cursor.at + bytes.len()).next_multiple_of(BLOCK);
        let Some(direct) = &mut self.direct else { return Ok(false) };
        if bytes.len() > DIRECT_BYTES_MAX || until > self.len {
            direct.cached_at = None;
            return Ok(false);
        }
        if until > self.filled && bytes.len() <= SMALL_BYTES_MAX {
            until = (self.cursor.at + AHEAD_BYTES).min(self.len) / BLOCK * BLOCK;
        }
        assert!(until.is_multiple_of(BLOCK), "a direct write covers whole blocks");
        assert!(until <= self.len, "a direct write never extends the file");
        match direct.write(&self.cursor, bytes, until) {
            Ok(()) => self.filled = self.filled.max(until),
            // The write was rejected as misaligned: this file system has larger blocks.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => self.direct = None,
            Err(error) => return Err(error),
        }
        Ok(self.direct.is_some())
    }
}

/// The engine recognizes a full disk by the word `nospace` in the error.
fn tag_disk_full(error: io::Error) -> io::Error {
    match ballast::is_full(&error) {
        true => io::Error::new(error.kind(), format!("nospace: {error}")),
        false => error,
    }
}

impl Write for Appender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (file, waits) = (self.cursor.of.clone(), self.waits_for_space.clone());
        with_space(&file.path, &waits, || self.write_at_cursor(bytes)).map_err(tag_disk_full)?;
        self.cursor.at += bytes.len();
        self.cursor.of.written.store(self.cursor.at, Ordering::Relaxed);
        self.cursor.of.len.fetch_max(self.cursor.at, Ordering::Relaxed);
        self.len = self.len.max(self.cursor.at);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Appender {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.cursor.seek(to)
    }
}

impl WriteExt for Appender {
    fn truncate(&mut self, len: usize) -> io::Result<()> {
        self.cursor.of.truncate(len)?;
        (self.cursor.at, self.len, self.filled) = (len, len, self.filled.min(len));
        Ok(())
    }

    fn allocate(&mut self, from: usize, bytes: usize) -> io::Result<()> {
        let allocate = |file: &File| {
            rustix::fs::fallocate(file, FallocateFlags::empty(), from as u64, bytes as u64)
        };
        match self.cursor.of.change(allocate) {
            Ok(()) => self.len = self.len.max(from + bytes),
            // The file then grows as it is written. The engine would log each failure, and go on.
            Err(error) if error == Errno::OPNOTSUPP || ballast::is_full(&error.into()) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn new_file(dir: &tempfile::TempDir) -> (Arc<LogFile>, Appender) {
        let file = Arc::new(Files::default().create(dir.path().join("log")).unwrap());
        (file.clone(), Files::default().new_writer(file).unwrap())
    }

    #[test]
    fn a_write_waits_for_space_until_waiting_is_turned_off() {
        let attempts = |waits_until: u32| {
            let path = Path::new("/no/such/directory/1.raftlog");
            let (waits, mut attempts) = (AtomicBool::new(true), 0);
            let written = with_space(path, &waits, || {
                attempts += 1;
                waits.store(attempts < waits_until, Ordering::Relaxed);
                if attempts < 4 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
            });
            (attempts, written.is_ok())
        };
        assert_eq!(attempts(9), (4, true));
        assert_eq!(attempts(3), (3, false));
    }

    #[test]
    fn only_the_requested_number_of_deletions_pause() {
        let (dir, files) = (tempfile::tempdir().unwrap(), Files::default());
        let began = std::time::Instant::now();
        files.pace_deletions(2);
        for left in [1, 0, 0] {
            let (file, _) = new_file(&dir);
            files.delete(&file.path).unwrap();
            assert!(!file.path.exists());
            assert_eq!(files.pauses.load(Ordering::Relaxed), left);
        }
        assert!(began.elapsed() >= 2 * DELETE_PAUSE);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// Reads after each step, so that the page cache holds the data that the next step
        /// replaces.
        #[test]
        fn a_file_holds_what_was_appended_and_is_as_long_as_it_was_made(
            steps in proptest::collection::vec((0..12_u8, 1..3 * BLOCK), 1..30)
        ) {
            let dir = tempfile::tempdir().unwrap();
            let (file, mut out) = new_file(&dir);
            let (mut wanted, mut len) = (Vec::new(), 0);
            for (what, size) in steps {
                match what {
                    0 | 1 => {
                        out.allocate(len, size * 100).unwrap();
                        len += size * 100;
                    }
                    2 => {
                        len = wanted.len().saturating_sub(size);
                        wanted.truncate(len);
                        out.truncate(len).unwrap();
                    }
                    3 => {
                        out = Files::default().new_writer(file.clone()).unwrap();
                        out.seek(SeekFrom::Start(wanted.len() as u64)).unwrap();
                    }
                    _ => {
                        let mut bytes = vec![0; match what {
                            4 => DIRECT_BYTES_MAX - BLOCK + size,
                            5 => BLOCK - wanted.len() % BLOCK,
                            _ => size,
                        }];
                        rand::fill(&mut bytes[..]);
                        out.write_all(&bytes).unwrap();
                        wanted.extend(bytes);
                        len = len.max(wanted.len());
                    }
                }
                let mut found = vec![1; len + 1];
                let read = Files::default().new_reader(file.clone()).unwrap().read(&mut found).unwrap();
                prop_assert_eq!(read, len);
                prop_assert!(found.starts_with(&wanted));
                prop_assert!(found[wanted.len()..len].iter().all(|byte| *byte == 0));
            }
        }
    }

    #[test]
    fn all_but_direct_writes_wait_for_a_sync() {
        let dir = tempfile::tempdir().unwrap();
        let (file, mut out) = new_file(&dir);
        let needed_sync = || {
            let needed = file.unsynced.load(Ordering::SeqCst);
            file.sync().unwrap();
            needed
        };
        assert!(needed_sync(), "an opened file may have unsynced writes");
        out.write_all(b"makes it longer").unwrap();
        assert!(needed_sync());
        out.allocate(0, 4 * DIRECT_BYTES_MAX).unwrap();
        assert!(needed_sync());
        out.write_all(b"small").unwrap();
        assert_eq!(needed_sync(), out.direct.is_none());
        out.write_all(&vec![7; DIRECT_BYTES_MAX + 1]).unwrap();
        assert!(needed_sync());
        out.direct = None;
        out.write_all(b"small").unwrap();
        assert!(needed_sync());
        out.truncate(1).unwrap();
        assert!(needed_sync());
    }
}
