//! The replication stream on disk, between the thread that receives it and the one that applies it.
//! Without it the source would have to buffer all writes while a snapshot is copied, and would drop
//! the importer for that.
//!
//! A segment holds raw bytes of the stream, and is named by the offset before its first byte.
//! Segments are not synced: after a power cut the source sends the missing bytes again.

use flotilla_client::blocking::{Error, Result};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const SEGMENT_BYTES: u64 = 64 << 20;
/// The import stops if it is further behind than this.
const JOURNAL_BYTES_MAX: u64 = 64 << 30;

struct Segments {
    starts: VecDeque<u64>,
    /// The last segment, if it has been written to since the start of this process.
    last: Option<File>,
    end: u64,
    /// Why nothing more will arrive.
    failure: Option<Error>,
}

pub(crate) struct Journal {
    dir: PathBuf,
    segment_bytes: u64,
    segments: Mutex<Segments>,
}

impl Journal {
    /// Keeps the stored bytes that follow `applied` without a gap, and deletes later ones. Earlier
    /// ones stay until they are trimmed, but are checked only by opening the journal there.
    pub(crate) fn open(dir: &Path, applied: u64) -> Result<Journal> {
        let mut journal = Journal {
            dir: dir.to_owned(),
            segment_bytes: SEGMENT_BYTES,
            segments: Mutex::new(Segments {
                starts: VecDeque::new(),
                last: None,
                end: applied,
                failure: None,
            }),
        };
        journal.recover().map_err(Error::file(dir))?;
        Ok(journal)
    }

    fn recover(&mut self) -> io::Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        let mut found = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            let entry = entry?;
            if let Ok(start) = entry.file_name().to_string_lossy().parse::<u64>() {
                found.push((start, start.saturating_add(entry.metadata()?.len()), entry.path()));
            }
        }
        found.sort();
        let segments = self.segments.get_mut();
        for (start, end, path) in found {
            if start < end && start <= segments.end {
                segments.starts.push_back(start);
                segments.end = segments.end.max(end);
            } else {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn path(&self, start: u64) -> PathBuf {
        self.dir.join(start.to_string())
    }

    /// The offset of the last stored byte.
    pub(crate) fn end(&self) -> u64 {
        self.segments.lock().end
    }

    pub(crate) fn append(&self, bytes: &[u8]) -> Result<()> {
        let mut segments = self.segments.lock();
        let Segments { starts, last, end, .. } = &mut *segments;
        if *end - starts.front().unwrap_or(end) > JOURNAL_BYTES_MAX {
            return Err(Error::Failed(format!(
                "the import is more than {} GiB of writes behind the source",
                JOURNAL_BYTES_MAX >> 30
            )));
        }
        let start = starts.back().copied().unwrap_or(*end);
        let (file, start) = match last.take().filter(|_| *end - start < self.segment_bytes) {
            Some(file) => (file, start),
            None => {
                let file = File::create(self.path(*end)).map_err(Error::file(&self.dir))?;
                starts.push_back(*end);
                (file, *end)
            }
        };
        last.insert(file).write_all_at(bytes, *end - start).map_err(Error::file(&self.dir))?;
        *end += bytes.len() as u64;
        Ok(())
    }

    /// Records why nothing more will be appended.
    pub(crate) fn fail(&self, error: Error) {
        self.segments.lock().failure = Some(error);
    }

    pub(crate) fn check(&self) -> Result<()> {
        self.segments.lock().failure.clone().map_or(Ok(()), Err)
    }

    /// Up to `most` of the stored bytes after `offset`.
    pub(crate) fn read(&self, offset: u64, most: usize) -> Result<Vec<u8>> {
        let segments = self.segments.lock();
        let after = segments.starts.partition_point(|start| *start <= offset);
        let end = segments.starts.get(after).copied().unwrap_or(segments.end);
        let Some(index) = after.checked_sub(1).filter(|_| offset < end) else {
            return Ok(Vec::new());
        };
        let start = segments.starts[index];
        drop(segments);
        let (mut bytes, path) =
            (vec![0; (end - offset).min(most as u64) as usize], self.path(start));
        let read =
            File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, offset - start));
        read.map(|()| bytes).map_err(Error::file(&path))
    }

    /// Deletes the segments that end at or before `applied`, except the last one.
    pub(crate) fn trim(&self, applied: u64) -> Result<()> {
        let starts = &mut self.segments.lock().starts;
        while starts.get(1).is_some_and(|next| *next <= applied) {
            std::fs::remove_file(self.path(starts[0])).map_err(Error::file(&self.dir))?;
            starts.pop_front();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_after(journal: &Journal, offset: u64) -> String {
        let mut all = Vec::new();
        loop {
            match journal.read(offset + all.len() as u64, 3).unwrap() {
                bytes if bytes.is_empty() => return String::from_utf8(all).unwrap(),
                bytes => all.extend(bytes),
            }
        }
    }

    #[test]
    fn a_reopened_journal_keeps_what_follows_without_a_gap() {
        let temp = tempfile::tempdir().unwrap();
        let open =
            |applied| Journal { segment_bytes: 4, ..Journal::open(temp.path(), applied).unwrap() };
        let journal = open(100);
        ["ab", "cd", "efgh", "ijkl", "mn"]
            .iter()
            .for_each(|part| journal.append(part.as_bytes()).unwrap());
        assert_eq!(all_after(&journal, 101), "bcdefghijklmn");
        journal.trim(105).unwrap();
        assert!(!temp.path().join("100").exists());
        let journal = open(105);
        journal.append(b"op").unwrap();
        assert_eq!(all_after(&journal, 105), "fghijklmnop");
        assert_eq!(all_after(&open(113), 113), "nop");
        assert_eq!(all_after(&open(105), 105), "fghijklmnop");
        // A power cut has shortened a segment in the middle.
        std::fs::write(temp.path().join("108"), "ij").unwrap();
        assert_eq!(all_after(&open(105), 105), "fghij");
        let journal = open(200);
        assert_eq!((journal.end(), all_after(&journal, 200)), (200, String::new()));
    }
}
