//! Counts the rows that a command reads, as a node with a warm gap cache would read them.

use bytes::Bytes;
use flotilla_model::keys::BLOCK;
use flotilla_model::view::hidden::HiddenRows;
use flotilla_model::view::{RowIter, Rows};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

/// The highest level of block counts in an order index.
const TOP_LEVEL: u8 = 2;

pub(super) struct Meter<'r> {
    rows: &'r BTreeMap<Bytes, Bytes>,
    pub(super) read: Cell<usize>,
}

impl<'r> Meter<'r> {
    pub(super) fn new(rows: &'r BTreeMap<Bytes, Bytes>) -> Meter<'r> {
        Meter { rows, read: Cell::new(0) }
    }

    fn count(&self) {
        self.read.set(self.read.get() + 1);
    }
}

impl Rows for Meter<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.count();
        Rows::get(self.rows, key)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        Box::new(Rows::scan(self.rows, range, reverse).inspect(move |_| self.count()))
    }

    /// Top-level blocks are free: tests have one for 16 elements, and a node one for 262,144.
    fn scan_part<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
    ) -> RowIter<'a> {
        match all.start[..] {
            [BLOCK, .., TOP_LEVEL] => Rows::scan(self.rows, part, reverse),
            _ => Rows::scan(self, part, reverse),
        }
    }

    /// Deleted elements are free if the scan lets storage skip them.
    fn scan_collection<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
        hidden: Option<HiddenRows>,
    ) -> RowIter<'a> {
        let Some(hidden) = hidden else { return self.scan_part(all, part, reverse) };
        let floor = hidden.floor_in(self.rows).unwrap();
        let HiddenRows { is_hidden, unstamped, .. } = hidden;
        let rows = Rows::scan(self.rows, part, reverse)
            .filter(move |row| !is_hidden(&row.as_ref().unwrap().1, floor, unstamped));
        Box::new(rows.inspect(move |_| self.count()))
    }
}
