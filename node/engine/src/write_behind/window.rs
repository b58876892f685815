//! Reads the buffered rows of a range, so that a scan need not settle the tablet.
//!
//! The rows of each entry are sorted, so a layer of few, large entries can be searched as it is.

use super::{Kinds, Layer, Span, WriteBehind};
use crate::tablet::TabletId;
use bytes::Bytes;
use std::ops::Range;

/// A layer with more runs is not searched. Settling it is then cheaper than a few searches.
const RUNS_MAX: usize = 256;

/// Where each run of ascending keys starts among a layer's rows, until there are too many.
#[derive(Default)]
pub(super) struct Runs(Vec<usize>);

/// The first part of a scan's range, and what the buffer has there.
pub(crate) struct Window {
    /// Row keys, as are those of `rows`.
    pub(crate) range: Range<Bytes>,
    /// The last write of each row, in the order of the scan.
    pub(crate) rows: Vec<(Bytes, Option<Bytes>)>,
}

impl Layer {
    /// Call it before a row with this full key is added.
    pub(super) fn note_run(&mut self, key: &[u8]) {
        if self.runs.0.len() <= RUNS_MAX
            && self.spans.last().is_none_or(|last| self.bytes[last.key.clone()] >= *key)
        {
            self.runs.0.push(self.spans.len());
        }
    }

    /// `None` if there are too many.
    fn runs_newest_first(&self) -> Option<impl Iterator<Item = &[Span]>> {
        let (starts, mut older) = (&self.runs.0, &self.spans[..]);
        let runs = starts.iter().rev().map(move |start| {
            let run;
            (older, run) = older.split_at(*start);
            run
        });
        (starts.len() <= RUNS_MAX).then_some(runs)
    }

    fn row_key(&self, span: &Span) -> &[u8] {
        &self.bytes[span.key.start + TabletId::BYTES..span.key.end]
    }

    fn within<'r>(&self, run: &'r [Span], range: &Range<&[u8]>) -> &'r [Span] {
        let run = &run[run.partition_point(|span| self.row_key(span) < range.start)..];
        &run[..run.partition_point(|span| self.row_key(span) < range.end)]
    }
}

impl WriteBehind {
    /// A window on a range of row keys, with at most `most` rows of each run; `most` is positive.
    /// RocksDB has the latest state of its other rows. `None` if the tablet has to be settled instead.
    pub(crate) fn window(
        &self,
        id: TabletId,
        (range, reverse): (&Range<Bytes>, bool),
        most: usize,
    ) -> Option<Window> {
        let (tablet, kinds) = (self.tablet(id)?, Kinds::within(range));
        let layers = tablet.layers.read();
        let (mut covered, mut runs) = (&range.start[..]..&range.end[..], Vec::new());
        for layer in layers.newest_first().filter(|layer| layer.kinds.overlaps(kinds)) {
            for run in layer.runs_newest_first()? {
                let run = layer.within(run, &covered);
                match reverse {
                    _ if run.len() <= most => {}
                    true => covered.start = layer.row_key(&run[run.len() - most]),
                    false => covered.end = layer.row_key(&run[most]),
                }
                runs.push((layer, run));
            }
        }
        let mut rows = Vec::new();
        for (layer, run) in runs {
            let spans = layer.within(run, &covered).iter();
            rows.extend(spans.map(|span| (layer.row_key(span), layer.row(span).1)));
        }
        rows.sort_by_key(|row| row.0); // stable: later writes stay before earlier ones
        rows.dedup_by_key(|row| row.0);
        if reverse {
            rows.reverse();
        }
        let copy = Bytes::copy_from_slice;
        let rows = rows.into_iter().map(|(key, value)| (copy(key), value.map(copy))).collect();
        Some(Window { range: copy(covered.start)..copy(covered.end), rows })
    }
}
