//! Range deletes that do not slow down the scans of neighbouring keys.
//!
//! A RocksDB iterator steps over the rows that a range tombstone in the same memtable or file
//! covers one by one. Backwards it does so even beyond its lower bound, which it compares only with
//! entries that are not covered. A point tombstone at the end of the range, written after the range
//! tombstone, is such an entry: a reverse scan of the next key stops there.

use super::Engine;
use rocksdb::WriteBatch;
use std::ops::Range;

/// A key in the range that hardly any row of it follows.
fn key_at_end(range: &Range<Vec<u8>>) -> Option<Vec<u8>> {
    let mut key = range.end.clone();
    if let Some(below) = key.pop()?.checked_sub(1) {
        key.push(below);
        key.extend([u8::MAX; 8]);
    }
    range.contains(&key).then_some(key)
}

impl Engine {
    /// Adds the deletion of a range of full keys to a batch.
    pub(super) fn delete_range(&self, batch: &mut WriteBatch, range: &Range<Vec<u8>>) {
        batch.delete_range_cf(self.data(), &range.start, &range.end);
        if let Some(key) = key_at_end(range) {
            batch.delete_cf(self.data(), key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::GroupMeta;
    use crate::rows::TabletRows;
    use crate::tuning::EngineConfig;
    use bytes::Bytes;
    use flotilla_model::entry::RowOp;
    use flotilla_model::view::Rows;
    use flotilla_model::{Type, keys};
    use flotilla_topology::ids::{GroupId, ReplicaId};
    use flotilla_topology::slot::Slot;
    use rocksdb::perf::{PerfContext, PerfMetric};

    #[test]
    fn scans_of_the_neighbours_of_a_deleted_list_do_not_step_over_its_rows() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineConfig::for_memory(1 << 30)).unwrap();
        let meta = GroupMeta::new(engine.new_tablet().unwrap(), ReplicaId(1));
        for (name, len) in [(b"a", 3), (b"b", 20_000), (b"c", 3)] {
            let row = |at: u32| keys::element(Slot(1), name, Type::List, &at.to_be_bytes());
            let change = |at| (meta.tablet.key(&row(at)), Some(Bytes::new()));
            engine.write_rows(GroupId(1), &meta, &(0..len).map(change).collect::<Vec<_>>());
        }
        let list = |name: &[u8]| keys::elements_under(Slot(1), name, Type::List, b"");
        let (rows, perf) = (TabletRows::new(&engine, meta.tablet), PerfContext::default());
        let steps = || {
            perf.metric(PerfMetric::NextOnMemtableCount)
                + perf.metric(PerfMetric::PrevOnMemtableCount)
        };
        let steps_in = |name: &[u8], reverse| {
            let before = steps();
            assert_eq!(rows.scan(list(name), reverse).flatten().count(), 3);
            steps() - before
        };
        let range = meta.tablet.range(&list(b"b"));
        let plain =
            |batch: &mut WriteBatch| batch.delete_range_cf(engine.data(), &range.start, &range.end);
        engine.write_ranges(meta.tablet, plain).unwrap();
        assert!(steps_in(b"c", true) > 20_000, "RocksDB no longer needs the point tombstone");
        let Range { start: from, end: to } = list(b"b");
        engine.write_ops(GroupId(1), &meta, vec![RowOp::DeleteRange { from, to }]).unwrap();
        for (name, reverse) in [(b"a", false), (b"a", true), (b"c", false), (b"c", true)] {
            let taken = steps_in(name, reverse);
            assert!(taken < 10, "{taken} steps in {name:?}, reverse: {reverse}");
        }
        assert_eq!(rows.scan(list(b"b"), true).count(), 0);
    }

    #[test]
    fn the_point_tombstone_is_never_outside_the_range() {
        let at_end = |start: &[u8], end: &[u8]| key_at_end(&(start.to_vec()..end.to_vec()));
        assert_eq!(at_end(&[1], &[2]), Some(vec![1, 255, 255, 255, 255, 255, 255, 255, 255]));
        assert_eq!(at_end(&[1], &[2, 0]), Some(vec![2]));
        assert_eq!(
            [at_end(&[2], &[2]), at_end(&[2, 0], &[2, 0]), at_end(&[], &[])],
            [None, None, None]
        );
    }
}
