//! Rows whose scans merge the write-behind buffer with RocksDB, and so leave the buffer alone.
//!
//! Each step of a large write scans next to what the step before has written. If that settled the
//! tablet, the leader would insert all rows into the memtable itself, in small batches.

use super::TabletRows;
use crate::write_behind::Window;
use bytes::Bytes;
use flotilla_model::view::hidden::HiddenRows;
use flotilla_model::view::{RowIter, Rows};
use std::cell::Cell;
use std::io;
use std::ops::Range;

/// The rows of each sorted run that the first window may hold. Most scans end within it.
const FIRST_WINDOW_ROWS: usize = if cfg!(test) { 1 } else { 16 };
/// Each further window doubles that, up to this.
const WINDOW_ROWS_MAX: usize = 1024;
/// Later scans settle the tablet. A window costs several iterators, so that is cheaper for them.
const WINDOWS_MAX: usize = 32;

/// A tablet's rows for one step of a leader's large writes. A scan may show some of the writes that
/// are applied while it runs, all of which a leader has in its overlay.
pub struct UnsettledRows<'a> {
    live: &'a TabletRows,
    windows: Cell<usize>,
}

impl Rows for UnsettledRows<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.live.get(key)
    }

    fn scan<'a>(&'a self, mut left: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        let mut most = FIRST_WINDOW_ROWS;
        let windows = std::iter::from_fn(move || {
            if left.is_empty() {
                return None;
            }
            let Some(window) = self.next_window((&left, reverse), most) else {
                return Some(self.live.scan(std::mem::take(&mut left), reverse));
            };
            match reverse {
                true => left.end = window.range.start.clone(),
                false => left.start = window.range.end.clone(),
            }
            most = (2 * most).min(WINDOW_ROWS_MAX);
            Some(self.scan_window(window, reverse))
        });
        Box::new(windows.flatten())
    }

    fn scan_part<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
    ) -> RowIter<'a> {
        self.scan_collection(all, part, reverse, None)
    }

    fn scan_collection<'a>(
        &'a self,
        all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
        hidden: Option<HiddenRows>,
    ) -> RowIter<'a> {
        let note = self.live.engine.row_cache().emptied.note();
        self.live.source(self, note).scan(all, part, reverse, hidden)
    }
}

impl<'a> UnsettledRows<'a> {
    pub fn new(live: &'a TabletRows) -> UnsettledRows<'a> {
        UnsettledRows { live, windows: Cell::new(0) }
    }

    fn next_window(&self, scan: (&Range<Bytes>, bool), most: usize) -> Option<Window> {
        if self.windows.replace(self.windows.get() + 1) >= WINDOWS_MAX {
            return None;
        }
        self.live.engine.window(self.live.tablet, scan, most)
    }

    /// The iterator is opened after the window was read, so it has the rows that left the buffer.
    fn scan_window(&self, Window { range, rows }: Window, reverse: bool) -> RowIter<'_> {
        let stored = self.live.scan_store(&range, reverse);
        if rows.is_empty() {
            return stored;
        }
        let (mut stored, mut buffered) = (stored.peekable(), rows.into_iter().peekable());
        Box::new(std::iter::from_fn(move || {
            while let Some((key, _)) = buffered.peek() {
                let order = match stored.peek() {
                    Some(Ok((stored, _))) if reverse => key.cmp(stored),
                    Some(Ok((stored, _))) => stored.cmp(key),
                    Some(Err(_)) => break,
                    None => std::cmp::Ordering::Greater,
                };
                if order.is_lt() {
                    break;
                }
                if order.is_eq() {
                    stored.next();
                }
                if let Some((key, Some(value))) = buffered.next() {
                    return Some(Ok((key, value)));
                }
            }
            stored.next()
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{open, row};
    use super::*;
    use crate::meta::GroupMeta;
    use crate::tablet::Change;
    use crate::write_behind::Kinds;
    use flotilla_model::keys::{self, ELEMENT};
    use flotilla_topology::ids::{GroupId, ReplicaId};
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn a_scan_finds_the_last_write_of_each_row_wherever_it_is(
            steps in vec((btree_map(0..40_u8, any::<Option<u8>>(), 0..20), any::<[u8; 3]>()), 1..40)
        ) {
            let (_dir, engine, tablet) = open();
            let (meta, mut wanted) = (GroupMeta::new(tablet, ReplicaId(1)), BTreeMap::new());
            let live = TabletRows::for_writes(&engine, tablet);
            for (entry, [from, to, settled_at]) in steps {
                let mut changes: Vec<Change> = Vec::new();
                for (key, value) in entry {
                    let value = value.map(|value| Bytes::from(vec![value]));
                    changes.push((tablet.key(&row(key)), value.clone()));
                    match value {
                        Some(value) => wanted.insert(row(key), value),
                        None => wanted.remove(&row(key)),
                    };
                }
                engine.write_rows(GroupId(1), &meta, &changes);
                let (all, part) = (keys::of_kind(ELEMENT), row(from % 30)..row(to % 50));
                for (range, reverse) in [(&part, false), (&part, true), (&all, from % 2 == 0)] {
                    let (rows, mut found) = (UnsettledRows::new(&live), Vec::new());
                    for row in rows.scan_part(all.clone(), range.clone(), reverse) {
                        found.push(row.unwrap());
                        if found.len() == usize::from(settled_at) {
                            engine.settle(tablet, Kinds::ALL).unwrap();
                        }
                    }
                    let wanted: Vec<_> = wanted.scan(range.clone(), reverse).flatten().collect();
                    prop_assert_eq!(found, wanted);
                }
            }
        }
    }

    #[test]
    fn the_buffer_is_settled_only_for_many_entries_or_many_scans() {
        let (_dir, engine, tablet) = open();
        let (meta, all) = (GroupMeta::new(tablet, ReplicaId(1)), keys::of_kind(ELEMENT));
        let live = TabletRows::for_writes(&engine, tablet);
        let mut stored = 0;
        for (key, entries, scans, settles) in
            [(1, 100, WINDOWS_MAX, false), (2, 1, WINDOWS_MAX + 1, true), (3, 1000, 1, true)]
        {
            let changes = [(tablet.key(&row(key)), Some(Bytes::new()))];
            (0..entries).for_each(|_| engine.write_rows(GroupId(1), &meta, &changes));
            let rows = UnsettledRows::new(&live);
            for _ in 0..scans {
                assert_eq!(rows.scan(all.clone(), true).next().unwrap().unwrap().0, row(key));
            }
            stored = if settles { key } else { stored };
            assert_eq!(live.scan_store(&all, false).count(), usize::from(stored));
        }
    }
}
