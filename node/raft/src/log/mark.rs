//! The high-water mark: a small file that records how far the log's files are durable.
//!
//! A log that ends before its mark has lost synced writes; without the mark that would look like a
//! write torn by a crash. Invariants:
//! * The mark is written after each sync of the log and before that sync is reported. It is never
//!   ahead of what is durable, and it is exact after the process was killed.
//! * The mark itself is synced only by [`HighWaterMark::sync`], about once a second. After a power
//!   cut it may be that much behind.
//!
//! Format, version 1: version byte, then 8 bytes each for the file number and offset of each queue,
//! `full_from` and `full_bytes`, then a CRC-32C. It is overwritten in place, within one sector.

use super::format::{FileId, Queue};
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use parking_lot::Mutex;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

const VERSION: u8 = 1;

/// A position in a sequence of log files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct FilePosition {
    /// The file's number, from 1; 0 is the position before the first file.
    pub file: u64,
    /// Bytes from the start of that file.
    pub offset: u64,
}

/// How far each queue is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Durable {
    ends: [FilePosition; 2],
    /// The closed files of the append queue from this number on have at least `full_bytes`. Nothing
    /// else shows that an old file was cut off between two batches.
    pub(super) full_from: u64,
    pub(super) full_bytes: u64,
}

impl Durable {
    /// The mark of a log that continues from `end` with files of `file_bytes`.
    pub(super) fn resumed(self, end: FilePosition, file_bytes: u64) -> Durable {
        let is_current = self.full_bytes == file_bytes && self.of(Queue::Append).file == end.file;
        if is_current {
            self
        } else {
            Durable { full_from: end.file, full_bytes: file_bytes, ..self }
        }
    }

    pub(super) fn of(self, queue: Queue) -> FilePosition {
        self.ends[queue as usize]
    }

    /// Reads a mark. One that is missing or damaged says nothing about the log.
    pub(super) fn read(path: &Path) -> io::Result<Option<Durable>> {
        let bytes = match std::fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        let warn = |error: &DecodeError| {
            tracing::warn!(file = %path.display(), %error, "replacing a damaged log mark");
        };
        Ok(Durable::decode(&bytes).inspect_err(warn).ok())
    }

    fn decode(bytes: &[u8]) -> Result<Durable, DecodeError> {
        let mut input = Decoder::new(unseal(bytes)?);
        input.version(VERSION)?;
        let mut durable = Durable::default();
        for position in &mut durable.ends {
            *position = FilePosition { file: input.u64()?, offset: input.u64()? };
        }
        (durable.full_from, durable.full_bytes) = (input.u64()?, input.u64()?);
        input.finish()?;
        Ok(durable)
    }

    fn encode(self, out: &mut Encoder) {
        out.clear();
        out.put_u8(VERSION);
        for position in self.ends {
            out.put_u64(position.file);
            out.put_u64(position.offset);
        }
        out.put_u64(self.full_from);
        out.put_u64(self.full_bytes);
        out.seal(0);
    }
}

/// The open mark of a log.
pub(super) struct HighWaterMark {
    file: File,
    state: Mutex<(Durable, Encoder)>,
    unsynced: AtomicBool,
}

impl HighWaterMark {
    /// Opens or creates the file, and writes `durable` to it.
    pub(super) fn open(path: &Path, durable: Durable) -> io::Result<HighWaterMark> {
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        let mut out = Encoder::new();
        durable.encode(&mut out);
        file.write_all_at(out.as_slice(), 0)?;
        file.set_len(out.len() as u64)?;
        Ok(HighWaterMark {
            file,
            state: Mutex::new((durable, out)),
            unsynced: AtomicBool::new(true),
        })
    }

    pub(super) fn durable(&self) -> Durable {
        self.state.lock().0
    }

    /// Records that `file` is durable up to `offset`.
    pub(super) fn advance(&self, file: FileId, offset: u64) {
        let (durable, out) = &mut *self.state.lock();
        let position = FilePosition { file: file.number, offset };
        let before = durable.of(file.queue);
        if position <= before {
            return;
        }
        let closed = file.queue == Queue::Append && position.file > before.file;
        if closed && (before.offset < durable.full_bytes || position.file > before.file + 1) {
            durable.full_from = position.file; // a full disk makes the engine close a file early
        }
        durable.ends[file.queue as usize] = position;
        durable.encode(out);
        // A mark that stays behind detects less, but is still true.
        if self.file.write_all_at(out.as_slice(), 0).is_ok() {
            self.unsynced.store(true, Ordering::Release);
        }
    }

    /// Makes the mark durable if it has advanced.
    pub(super) fn sync(&self) {
        if self.unsynced.swap(false, Ordering::AcqRel)
            && let Err(error) = self.file.sync_data()
        {
            tracing::warn!(%error, "cannot sync the log mark");
        }
    }
}

#[cfg(feature = "lab")]
pub(super) fn fuzz_target() -> flotilla_base::fuzz::Target {
    let sample = Durable {
        ends: [FilePosition { file: 3, offset: 70_000 }; 2],
        full_from: 1,
        full_bytes: 1 << 20,
    };
    let encode = |durable: &Durable| {
        let mut out = Encoder::new();
        durable.encode(&mut out);
        out.into_bytes()
    };
    let decode = |bytes: &bytes::Bytes| Durable::decode(bytes);
    flotilla_base::fuzz::Target::new("log-mark", vec![sample], decode, encode).sealed()
}
