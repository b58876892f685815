//! Bounds the stored data that one command holds in memory, whatever the command does with it.
//!
//! Handlers that collect a reply stop at the reply limit by themselves (`Budget`). This is the net
//! under them, and under what is not a reply, such as the inputs of a union that names one key a
//! thousand times. `MeteredRows` counts each large row from the read until its last slice is
//! dropped, so a command may stream any amount of data but cannot keep it. A read beyond
//! [`HELD_BYTES_MAX`] fails, and [`command`](crate::command) turns that into an error reply.

use bytes::Bytes;
use flotilla_model::MessageKind;
use flotilla_model::view::hidden::HiddenRows;
use flotilla_model::view::{Row, RowIter, Rows};
use flotilla_protocol::resp::Reply;
use flotilla_topology::slot::Slot;
use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fmt, io};

/// Stored data that one command may hold. The largest reply and the largest write fit together.
pub const HELD_BYTES_MAX: usize = 128 << 20;
/// Counting a row costs an allocation, so it starts only after a command has read this much.
const UNCOUNTED_BYTES: usize = 256 << 10;
/// Shorter values are not counted: the limits on arguments and replies bound their number.
const VALUE_BYTES_MIN: usize = 256;
/// The same for row keys. Each repeats its key's name, and a member's name is a slice of one.
const KEY_BYTES_MIN: usize = 1024;
/// About what an open scan takes in the store.
const SCAN_BYTES: usize = 2 << 10;

/// The error of a read beyond [`HELD_BYTES_MAX`].
#[derive(Debug)]
pub(crate) struct HoldsTooMuch;

impl HoldsTooMuch {
    pub(crate) fn caused(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<HoldsTooMuch>())
    }
}

impl fmt::Display for HoldsTooMuch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let max = HELD_BYTES_MAX >> 20;
        write!(f, "this command would hold more than {max} MiB of stored data in memory")
    }
}

impl std::error::Error for HoldsTooMuch {}

/// Stored rows for the evaluation of one client command.
pub struct MeteredRows<'a> {
    rows: &'a dyn Rows,
    /// Bytes of large rows read so far, including those that were dropped.
    read: Cell<usize>,
    held: OnceCell<Arc<AtomicUsize>>,
    open_scans: Cell<usize>,
}

impl<'a> MeteredRows<'a> {
    /// Starts with nothing held.
    pub fn new(rows: &'a dyn Rows) -> MeteredRows<'a> {
        MeteredRows { rows, read: Cell::new(0), held: OnceCell::new(), open_scans: Cell::new(0) }
    }

    /// Bytes of rows and scans that are still in use.
    pub fn held(&self) -> usize {
        let rows = self.held.get().map_or(0, |held| held.load(Ordering::Relaxed));
        rows + self.open_scans.get() * SCAN_BYTES
    }

    /// Copies a reply whose slices keep far larger rows alive, so that [`Reply::size`] is true.
    pub fn detach(&self, reply: &mut Reply) {
        let held = self.held();
        if held > 0 && held > 2 * reply.size() {
            reply.unshare();
        }
    }

    fn count(&self, bytes: Bytes, min: usize) -> io::Result<Bytes> {
        if bytes.len() < min {
            return Ok(bytes);
        }
        self.read.set(self.read.get().saturating_add(bytes.len()));
        if self.read.get() <= UNCOUNTED_BYTES {
            return Ok(bytes);
        }
        self.make_room(bytes.len())?;
        let held = self.held.get_or_init(Arc::default).clone();
        held.fetch_add(bytes.len(), Ordering::Relaxed);
        Ok(Bytes::from_owner(Counted { bytes, held }))
    }

    fn make_room(&self, bytes: usize) -> io::Result<()> {
        match self.held() + bytes <= HELD_BYTES_MAX {
            true => Ok(()),
            false => Err(io::Error::other(HoldsTooMuch)),
        }
    }

    fn open<'s>(&'s self, scan: impl FnOnce() -> RowIter<'s>) -> RowIter<'s> {
        if let Err(error) = self.make_room(SCAN_BYTES) {
            return Box::new(std::iter::once(Err(error)));
        }
        self.open_scans.set(self.open_scans.get() + 1);
        Box::new(Scan { meter: self, rows: scan() })
    }
}

impl Rows for MeteredRows<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.rows.get(key)?.map(|value| self.count(value, VALUE_BYTES_MIN)).transpose()
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        self.open(|| self.rows.scan(range, reverse))
    }

    fn scan_part<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
    ) -> RowIter<'a> {
        self.open(|| self.rows.scan_part(all, part, reverse))
    }

    fn scan_collection<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
        hidden: Option<HiddenRows>,
    ) -> RowIter<'a> {
        self.open(|| self.rows.scan_collection(all, part, reverse, hidden))
    }

    fn slots_of_names(&self, names: Range<&[u8]>) -> io::Result<Option<BTreeSet<Slot>>> {
        self.rows.slots_of_names(names)
    }

    fn receivers(&self, kind: MessageKind, channel: &[u8]) -> usize {
        self.rows.receivers(kind, channel)
    }
}

struct Counted {
    bytes: Bytes,
    held: Arc<AtomicUsize>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.held.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

struct Scan<'a> {
    meter: &'a MeteredRows<'a>,
    rows: RowIter<'a>,
}

impl Iterator for Scan<'_> {
    type Item = io::Result<Row>;

    fn next(&mut self) -> Option<io::Result<Row>> {
        let meter = self.meter;
        Some(self.rows.next()?.and_then(|(key, value)| {
            Ok((meter.count(key, KEY_BYTES_MIN)?, meter.count(value, VALUE_BYTES_MIN)?))
        }))
    }
}

impl Drop for Scan<'_> {
    fn drop(&mut self) {
        self.meter.open_scans.set(self.meter.open_scans.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::stamp::Stamp;

    /// Has no rows, and records whether a scan was told which rows are hidden.
    struct Recorder(Cell<bool>);

    impl Rows for Recorder {
        fn get(&self, _key: &[u8]) -> io::Result<Option<Bytes>> {
            Ok(None)
        }

        fn scan<'a>(&'a self, _range: Range<Bytes>, _reverse: bool) -> RowIter<'a> {
            Box::new(std::iter::empty())
        }

        fn scan_collection<'a>(
            &'a self,
            _all: Range<Bytes>,
            part: Range<Bytes>,
            reverse: bool,
            hidden: Option<HiddenRows>,
        ) -> RowIter<'a> {
            self.0.set(hidden.is_some());
            self.scan(part, reverse)
        }
    }

    #[test]
    fn a_collection_scan_is_metered_and_passes_on_its_hidden_rows() {
        let store = Recorder(Cell::new(false));
        let meter = MeteredRows::new(&store);
        let all = Bytes::from_static(b"a")..Bytes::from_static(b"b");
        let hidden =
            HiddenRows { head: Bytes::new(), unstamped: Stamp::ZERO, is_hidden: |_, _, _| true };
        let _scan = meter.scan_collection(all.clone(), all, false, Some(hidden));
        assert!(store.0.get());
        assert_eq!(meter.held(), SCAN_BYTES);
    }
}
