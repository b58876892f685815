//! Cache of empty sub-ranges in ranges that are repeatedly read from either end, such as the order
//! index of a queue.
//!
//! Each popped row leaves a RocksDB tombstone until compaction, and a scan from that end has to
//! skip all of them. So for each range, two sub-ranges that a scan found empty are cached: the one
//! nearest its start and the one nearest its end. A range is tracked from its first slow scan.
//!
//! Invariant: a cached sub-range holds no row. Every write passes through the overlay, which
//! shrinks the sub-ranges; deletes do not affect them.

use super::{Overlay, RowIter, View};
use crate::keys::behind;
use crate::view::gaps::{Gaps, Ranges, SLOW, is_cacheable};
use bytes::Bytes;
use std::cell::RefCell;
use std::ops::Range;
use std::time::{Duration, Instant};

/// See [`Ranges`].
const RANGES_MAX: usize = 1024;

/// The known empty ranges of one overlay.
#[derive(Debug)]
pub(super) struct EndGaps {
    ranges: RefCell<Ranges<Gaps, RANGES_MAX>>,
    /// A range is tracked from the first scan that takes this long.
    pub(super) slow: Duration,
}

impl Default for EndGaps {
    fn default() -> EndGaps {
        EndGaps { ranges: RefCell::default(), slow: SLOW }
    }
}

impl EndGaps {
    /// Shrinks the empty sub-ranges to exclude a row that is being written.
    pub(super) fn shrink(&mut self, row: &Bytes) {
        self.ranges.get_mut().around(row).for_each(|(_, gaps)| gaps.shrink(row));
    }

    fn narrow(&self, all: &Range<Bytes>, part: Range<Bytes>) -> Range<Bytes> {
        match self.ranges.borrow_mut().get(all) {
            Some(gaps) => gaps.narrow(part),
            None => part,
        }
    }

    /// Records that a scan, which lasted `took`, found the sub-range `empty` of `all` empty.
    fn learn(&self, all: &Range<Bytes>, empty: &Range<Bytes>, took: Duration) {
        if !is_cacheable(empty) {
            return;
        }
        let ranges = &mut *self.ranges.borrow_mut();
        match ranges.get(all) {
            Some(gaps) => gaps.learn(empty),
            None if took >= self.slow => ranges.insert(all.clone(), Gaps::new(empty)),
            None => {}
        }
    }
}

impl View<'_> {
    /// As [`View::scan`] of `part`, but caches the empty sub-ranges at both ends of `all`.
    pub(super) fn scan_between_gaps(
        &self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
    ) -> RowIter<'_> {
        let Overlay { ends, .. } = &*self.overlay;
        let left = ends.narrow(&all, part.clone());
        let began = Instant::now();
        let whole = all.clone();
        let mut rows = self
            .rows_in(left, reverse, move |left| self.rows.scan_part(whole.clone(), left, reverse));
        let mut unknown = Some((all, part));
        Box::new(std::iter::from_fn(move || {
            let row = rows.next();
            let Some((all, mut empty)) = unknown.take() else { return row };
            match &row {
                Some(Err(_)) => return row,
                Some(Ok((first, _))) if reverse => empty.start = behind(first),
                Some(Ok((first, _))) => empty.end = first.clone(),
                None => {}
            }
            ends.learn(&all, &empty, began.elapsed());
            row
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Parts;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn row(key: u8) -> Bytes {
        Bytes::copy_from_slice(&[7, key])
    }

    proptest! {
        /// The cache never hides a row, whatever is put or deleted.
        #[test]
        fn cached_gaps_hide_no_row(
            steps in proptest::collection::vec((0..5_u8, 0..30_u8, 0..30_u8), 1..80)
        ) {
            let (mut rows, mut overlay) = (BTreeMap::new(), Overlay::new());
            let all = Bytes::from_static(&[7])..Bytes::from_static(&[8]);
            for (number, (what, one, other)) in steps.into_iter().enumerate() {
                overlay.begin(number as u64 + 1);
                let mut view = View::new(&rows, &mut overlay);
                match what {
                    0 => view.put(row(one), Bytes::new(), Parts::NONE),
                    1 => view.delete(row(one)),
                    _ => {
                        let from = if what == 2 { all.start.clone() } else { row(one) };
                        let to = if what == 3 { all.end.clone() } else { row(other) };
                        for reverse in [false, true] {
                            let names = |rows: RowIter<'_>| -> Vec<Bytes> {
                                rows.map(|row| row.unwrap().0).collect()
                            };
                            let part = from.clone()..to.clone();
                            let found = names(view.scan_part(all.clone(), part.clone(), reverse));
                            prop_assert_eq!(found, names(view.scan(part.clone(), reverse)));
                            let mut draft = Overlay::new();
                            draft.begin(1);
                            let mut above = View::new(&view, &mut draft);
                            above.delete(row(other));
                            let found = names(above.scan_part(all.clone(), part.clone(), reverse));
                            prop_assert_eq!(found, names(above.scan(part, reverse)));
                        }
                    }
                }
                overlay.finish().apply_to(&mut rows);
                overlay.retire(number as u64 + 1);
            }
        }
    }

    #[test]
    fn popping_from_an_end_skips_deleted_rows() {
        let (rows, mut overlay) = (BTreeMap::new(), Overlay::new());
        overlay.begin(1);
        let all = Bytes::from_static(&[7])..Bytes::from_static(&[8]);
        (0..20).for_each(|key| {
            View::new(&rows, &mut overlay).put(row(key), Bytes::new(), Parts::NONE)
        });
        for key in 0..19 {
            let mut view = View::new(&rows, &mut overlay);
            let first = view.scan_part(all.clone(), all.clone(), false).next().unwrap().unwrap().0;
            assert_eq!(first, row(key));
            assert_eq!(view.overlay.ends.narrow(&all, all.clone()).start, first);
            let mut draft = Overlay::new();
            let above = View::new(&view, &mut draft);
            above.scan_part(all.clone(), all.clone(), true).next();
            assert_eq!(view.overlay.ends.narrow(&all, all.clone()).end, behind(&row(19)));
            view.delete(first);
        }
    }
}
