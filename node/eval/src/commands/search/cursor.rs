//! Reads the candidates of a source, one entry at a time.
//!
//! In a list of pairs it is a skip scan: after a few entries whose second term is not wanted, it
//! seeks to the next one that can be.

use super::plan::{Repeats, Scan, Source};
use bytes::Bytes;
use flotilla_model::index::rows::List;
use flotilla_model::index::term::{self, successor};
use flotilla_model::keys;
use flotilla_model::view::{RowIter, View};
use std::io;
use std::ops::Range;

/// Unwanted entries under one first term before a seek, which costs about as much.
const MISSES_MAX: usize = 12;

/// A hash that may match.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) key: Bytes,
    /// Only the hash itself shows whether it matches.
    pub(super) volatile: bool,
    /// It matches unless it is volatile. Otherwise its document decides.
    pub(super) is_exact: bool,
}

/// What one step of a cursor found.
pub(super) enum Step {
    Found(Candidate),
    Skipped,
    /// Nothing yet, at the cost of a seek.
    Sought,
    End,
}

pub(super) struct Cursor<'a> {
    view: &'a View<'a>,
    index: u8,
    scans: std::vec::IntoIter<Scan<'a>>,
    open: Option<OpenScan<'a>>,
    pub(super) repeats: Repeats,
}

struct OpenScan<'a> {
    scan: Scan<'a>,
    rows: RowIter<'a>,
    end: Bytes,
    /// The first term of the latest unwanted entries, and how many there were in a row.
    misses: (Bytes, usize),
}

impl<'a> Cursor<'a> {
    pub(super) fn new(view: &'a View<'a>, index: u8, source: Source<'a>) -> Cursor<'a> {
        Cursor { view, index, scans: source.scans.into_iter(), open: None, repeats: source.repeats }
    }

    pub(super) fn step(&mut self) -> io::Result<Step> {
        let Some(open) = &mut self.open else {
            let Some(scan) = self.scans.next() else { return Ok(Step::End) };
            self.seek(scan, self.range_of(scan));
            return Ok(Step::Sought);
        };
        let Some((row, value)) = open.rows.next().transpose()? else {
            self.open = None;
            return Ok(Step::Skipped);
        };
        let (scan, first_end) = (open.scan, term_end(&row, List::PREFIX_BYTES)?);
        let found = |key_start: usize| {
            let (key, volatile) = (row.slice(key_start..), !value.is_empty());
            Ok(Step::Found(Candidate { key, volatile, is_exact: scan.is_exact }))
        };
        let Some(spans) = scan.second else { return found(first_end) };
        let second_end = term_end(&row, first_end)?;
        let Err(next) = term::locate(spans, &row[first_end..second_end]) else {
            open.misses.1 = 0;
            return found(second_end);
        };
        let under = row.slice(..first_end);
        let misses = if open.misses.0 == under { open.misses.1 + 1 } else { 1 };
        if misses < MISSES_MAX {
            open.misses = (under, misses);
            return Ok(Step::Skipped);
        }
        let start: Bytes = match next {
            Some(span) => [&under[..], &span.start[..]].concat().into(),
            None => successor(&under),
        };
        let end = open.end.clone();
        self.seek(scan, start.min(end.clone())..end);
        Ok(Step::Sought)
    }

    fn range_of(&self, scan: Scan<'_>) -> Range<Bytes> {
        let row = |first: &[u8], second: &[u8]| scan.list.row(self.index, &[first, second]);
        let (start, end) = (&scan.first.start, &scan.first.end);
        match scan.second.and_then(|spans| spans.first().zip(spans.last())) {
            Some((low, high)) if scan.first.is_single => {
                row(start, &low.start)..row(start, &high.end)
            }
            _ => row(start, b"")..row(end, b""),
        }
    }

    fn seek(&mut self, scan: Scan<'a>, range: Range<Bytes>) {
        let end = range.end.clone();
        // A list in which hashes come and go, like a queue's, is mostly RocksDB tombstones.
        let rows = self.view.scan_part(keys::of_kind(keys::INDEX_ENTRY), range, false);
        self.open = Some(OpenScan { scan, rows, end, misses: Default::default() });
    }
}

/// Where the term that starts at `start` ends.
pub(super) fn term_end(row: &[u8], start: usize) -> io::Result<usize> {
    let length = row.get(start..).and_then(term::length);
    let invalid =
        || io::Error::new(io::ErrorKind::InvalidData, "expected a term in an index entry");
    length.map(|length| start + length).ok_or_else(invalid)
}
