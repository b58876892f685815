//! Validates a cut-off file, and then reads it key by key, in whatever order its lines are.

use super::Acknowledged;
use super::plan::SavedKey;
use super::record::Record;
use anyhow::{Context, anyhow, bail, ensure};
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

/// Enough for a field and a value of 16 MiB each, with every byte escaped.
const RECORD_BYTES_MAX: u64 = 200 << 20;
/// Runs in one file. Each takes 32 bytes of memory.
const RUNS_MAX: usize = 1 << 26;
/// A cluster has no more.
const NAMESPACES_MAX: usize = 256;
const BYTE_ORDER_MARK: &[u8] = b"\xEF\xBB\xBF";

/// Consecutive records of one key.
#[derive(Clone)]
struct Run {
    /// Equal for all runs of the key.
    key: u128,
    start: u64,
    end: u64,
}

/// Where the records of one namespace are, with the first key last.
#[derive(Default)]
pub(super) struct Index {
    pub(super) first_line: u64,
    pub(super) keys: u64,
    pub(super) records: u64,
    /// The records that are known not to have been acknowledged.
    pub(super) unacknowledged: u64,
    /// Whether a record is a removal whose tombstone was collected.
    pub(super) has_collected: bool,
    /// The earliest time at which a record was saved, if any says so.
    pub(super) saved: Option<Hlc>,
    runs: Vec<Run>,
}

impl Index {
    /// Only the keys with these ascending numbers. The first key of the file has the number 0.
    pub(super) fn select(&self, numbers: &[usize]) -> Index {
        let keys = self.runs.chunk_by(|a, b| a.key == b.key).zip((0..self.keys as usize).rev());
        let keys = keys.filter(|(_, number)| numbers.binary_search(number).is_ok());
        let runs = keys.flat_map(|(runs, _)| runs).cloned().collect();
        Index { keys: numbers.len() as u64, runs, ..*self }
    }

    /// Keeps the keys in the order of the file, so that it is read sequentially.
    fn sort(&mut self) {
        self.runs.sort_unstable_by_key(|run| (run.key, run.start));
        for runs in self.runs.chunk_by_mut(|a, b| a.key == b.key) {
            let first = runs[0].start.into();
            runs.iter_mut().for_each(|run| run.key = first);
            self.keys += 1;
        }
        self.runs.sort_unstable_by_key(|run| std::cmp::Reverse((run.key, run.start)));
    }
}

/// Names the form of a text that is not JSON Lines in UTF-8, with the remedy.
fn other_form(text: &[u8]) -> Option<&'static str> {
    let has_bare_cr = || text.windows(2).any(|it| it[0] == b'\r' && it[1] != b'\n');
    match text.trim_ascii_start() {
        [0x1f, 0x8b, ..] => Some("it is compressed with gzip: unpack it with `gunzip`"),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{', 0, ..] | [0, b'{', ..] => {
            Some("it is UTF-16: convert it to UTF-8 with `iconv`")
        }
        [b'[', ..] => Some("it is a JSON array: convert it to lines with `jq -c '.[]'`"),
        [b'{', ..] if has_bare_cr() => {
            Some(r"it has CR line ends: convert them with `tr '\r' '\n'`")
        }
        _ => None,
    }
}

impl Acknowledged {
    /// Reads a file up to its first record that may have been acknowledged, or is invalid.
    pub fn of_file(path: &Path) -> Acknowledged {
        if RecordFile::is_unacknowledged(path).unwrap_or(false) {
            Self::None
        } else {
            Self::Unknown
        }
    }
}

pub(super) struct RecordFile {
    input: BufReader<File>,
    offset: u64,
    lines: u64,
}

impl RecordFile {
    fn at_start(path: &Path) -> std::io::Result<RecordFile> {
        Ok(RecordFile { input: BufReader::new(File::open(path)?), offset: 0, lines: 0 })
    }

    /// Whether a file has records, and each says that it was not acknowledged.
    fn is_unacknowledged(path: &Path) -> anyhow::Result<bool> {
        let (mut file, mut found) = (RecordFile::at_start(path)?, false);
        while let Some((_, record)) = file.next_record()? {
            if !record.unacknowledged {
                return Ok(false);
            }
            found = true;
        }
        Ok(found)
    }

    /// Parses every record, and returns the index of each namespace.
    pub(super) fn open(path: &Path) -> anyhow::Result<(RecordFile, BTreeMap<String, Index>)> {
        ensure!(path.metadata()?.is_file(), "it must be a regular file, because it is read twice");
        let mut file = RecordFile::at_start(path)?;
        let (mut indexes, mut start, mut runs) = (BTreeMap::<String, Index>::new(), 0, 0);
        while let Some((line, record)) = file.next_record()? {
            let (key, end) = (record.key_id(), file.offset);
            let new = Index { first_line: line, ..Index::default() };
            let index = indexes.entry(record.namespace).or_insert(new);
            index.records += 1;
            index.unacknowledged += u64::from(record.unacknowledged);
            index.has_collected |= record.collected;
            index.saved = index.saved.into_iter().chain(record.saved).min();
            if let Some(run) =
                index.runs.last_mut().filter(|run| (run.key, run.end) == (key, start))
            {
                run.end = end;
            } else {
                index.runs.push(Run { key, start, end });
                runs += 1;
            }
            ensure!(runs <= RUNS_MAX, "line {line}: more than {RUNS_MAX} keys: split the file");
            ensure!(indexes.len() <= NAMESPACES_MAX, "line {line}: too many namespaces");
            start = end;
        }
        indexes.values_mut().for_each(Index::sort);
        Ok((file, indexes))
    }

    /// Appends a line, and returns whether there was one.
    fn read_line(&mut self, text: &mut Vec<u8>) -> anyhow::Result<bool> {
        let room = RECORD_BYTES_MAX - text.len() as u64;
        let read = self.input.by_ref().take(room).read_until(b'\n', text)? as u64;
        self.offset += read;
        self.lines += 1;
        if read >= room {
            let long = format!("a record has {RECORD_BYTES_MAX} bytes or more");
            bail!("line {}: {}", self.lines, other_form(text).unwrap_or(&long));
        }
        Ok(read > 0)
    }

    /// The next record and its line.
    fn next_record(&mut self) -> anyhow::Result<Option<(u64, Record)>> {
        let mut text = Vec::new();
        while text.trim_ascii().is_empty() {
            text.clear();
            if !self.read_line(&mut text)? {
                return Ok(None);
            }
            if text.starts_with(BYTE_ORDER_MARK) {
                text.drain(..BYTE_ORDER_MARK.len());
            }
        }
        let line = self.lines;
        // Without -c, jq writes an object on several lines.
        let mut is_open = text.trim_ascii() == b"{";
        while is_open {
            let start = text.len();
            is_open = self.read_line(&mut text)? && text[start] != b'}';
        }
        let record = Record::parse(&text)
            .map_err(|why| anyhow!("line {line}: {}", other_form(&text).unwrap_or(&why)))?;
        Ok(Some((line, record)))
    }

    /// Takes the next key out of an index, and returns it with its bytes in the file.
    pub(super) fn next_key(
        &mut self,
        index: &mut Index,
    ) -> anyhow::Result<Option<(SavedKey, u64)>> {
        const CHANGED: &str = "the file has changed since it was validated";
        let Some(key) = index.runs.last().map(|run| run.key) else { return Ok(None) };
        let (mut records, mut bytes) = (Vec::new(), 0);
        while let Some(run) = index.runs.pop_if(|run| run.key == key) {
            self.input.seek_relative(run.start as i64 - self.offset as i64)?;
            self.offset = run.start;
            while self.offset < run.end {
                records.push(self.next_record().ok().flatten().context(CHANGED)?.1);
            }
            ensure!(self.offset == run.end, CHANGED);
            bytes += run.end - run.start;
        }
        ensure!(records.iter().all(|record| record.key == records[0].key), CHANGED);
        Ok(Some((SavedKey::new(records), bytes)))
    }
}
