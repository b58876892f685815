//! Tells a damaged log from one whose last write was torn by a crash, without changing any file.
//!
//! The log engine drops everything after the first broken batch of its newest files, so these are
//! checked before it opens them. A broken batch is damage, and not a torn write, if:
//! * it lies before the high-water mark (`mark`), or
//! * a valid batch follows it in the append queue, where each batch is synced before the next, or
//! * it is in any but the newest file of its queue.

use super::LogError;
use super::format::{Contents, FileId, Queue};
use super::mark::{Durable, FilePosition};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// How far after a batch with a broken header the next one is searched for. The rest of a reused
/// file is old data, and searching all of it would slow down every start after a crash.
const SEARCH_BYTES: usize = 256 << 10;

/// Checks the newest file of a queue, and returns where its intact batches end.
pub(super) fn newest(dir: &Path, queue: Queue, mark: Durable) -> Result<FilePosition, LogError> {
    let files = queue.files(dir).map_err(|error| unreadable(dir, error))?;
    let (durable, last) = (mark.of(queue), files.last().map_or(0, |file| file.number));
    let marked = FileId { queue, number: durable.file };
    if durable.file > last {
        return Err(corrupt(&marked.path(dir), "it is missing".to_owned()));
    }
    let was_full = |file: &&FileId| (mark.full_from..durable.file).contains(&file.number);
    for file in files.iter().filter(|_| queue == Queue::Append).filter(was_full) {
        let path = file.path(dir);
        let len = path.metadata().map_err(|error| unreadable(&path, error))?.len();
        if len < mark.full_bytes {
            return Err(corrupt(&path, format!("it was truncated to {len} bytes")));
        }
    }
    if durable.file < last && files.contains(&marked) {
        newest_of(dir, marked, durable.offset)?;
    }
    let Some(file) = files.last() else { return Ok(FilePosition::default()) };
    let synced = if durable.file == last { durable.offset } else { 0 };
    Ok(FilePosition { file: last, offset: newest_of(dir, *file, synced)? })
}

fn newest_of(dir: &Path, file: FileId, synced: u64) -> Result<u64, LogError> {
    let path = file.path(dir);
    let (end, follows) =
        read_tail(&path, file, synced).map_err(|error| unreadable(&path, error))?;
    if end < synced {
        let reason = format!("only its first {end} bytes are intact, but {synced} were synced");
        return Err(corrupt(&path, reason));
    }
    match follows.filter(|_| file.queue == Queue::Append) {
        Some(next) => Err(corrupt(
            &path,
            format!("the batch at byte {end} is broken, and a valid one follows at byte {next}"),
        )),
        None => Ok(end),
    }
}

/// Where a file's intact batches end, and where a valid batch follows after that.
fn read_tail(path: &Path, file: FileId, synced: u64) -> io::Result<(u64, Option<usize>)> {
    // Most of a file may be unused, and it usually ends at the mark.
    let (mut input, mut bytes) = (File::open(path)?, Vec::new());
    let first = synced.saturating_add(2 * SEARCH_BYTES as u64);
    input.by_ref().take(first).read_to_end(&mut bytes)?;
    let mut end = Contents::new(file, &bytes).intact_end();
    let stated = Contents::new(file, &bytes).extent(end).map_or(end, |(_, stated)| stated);
    if stated + SEARCH_BYTES > bytes.len() && input.read_to_end(&mut bytes)? > 0 {
        end = Contents::new(file, &bytes).intact_end();
    }
    Ok((end as u64, Contents::new(file, &bytes).resume(end, SEARCH_BYTES)))
}

/// Checks every byte of the log.
pub(super) fn all(dir: &Path, mark: Durable) -> Result<(), LogError> {
    for queue in Queue::BOTH {
        let files = queue.files(dir).map_err(|error| unreadable(dir, error))?;
        for file in files.iter().rev().skip(1).rev() {
            let path = file.path(dir);
            let bytes = std::fs::read(&path).map_err(|error| unreadable(&path, error))?;
            let end = Contents::new(*file, &bytes).intact_end();
            if end == 0 || end < bytes.len() {
                return Err(corrupt(&path, format!("it is broken at byte {end}")));
            }
        }
        newest(dir, queue, mark)?;
    }
    Ok(())
}

pub(super) fn corrupt(file: &Path, reason: String) -> LogError {
    LogError::Corrupt { file: file.display().to_string(), reason }
}

fn unreadable(path: &Path, source: io::Error) -> LogError {
    match source.raw_os_error() {
        Some(libc::EIO) => corrupt(path, source.to_string()),
        _ => LogError::Io { dir: path.display().to_string(), source },
    }
}
