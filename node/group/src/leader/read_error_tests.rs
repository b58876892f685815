//! A read that fails partway through some work leaves no partial entry to propose.

use super::Work;
use crate::testing::{Solo, remote_batch};
use bytes::Bytes;
use flotilla_model::view::{RowIter, Rows};
use std::cell::Cell;
use std::io;
use std::ops::Range;

/// Rows whose point reads fail after the first `reads`.
struct FailingRows<'a> {
    rows: &'a dyn Rows,
    reads: Cell<usize>,
}

impl Rows for FailingRows<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.reads.set(self.reads.get().checked_sub(1).ok_or(io::ErrorKind::InvalidData)?);
        self.rows.get(key)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        self.rows.scan(range, reverse)
    }
}

/// Such an entry would have the local origin and no cursor, so its writes would be shipped back.
#[test]
fn a_remote_batch_is_proposed_whole_or_not_at_all() {
    let mut source = Solo::new(true);
    source.transact(vec![], &["SET a 1", "INCR b", "HSET c f v"]);
    let effects = source.shipped(source.log.last().unwrap());
    let merges_with = |reads: &usize| {
        let mut target = Solo::new(true);
        let (batch, answer) = (remote_batch(0, &effects), tokio::sync::oneshot::channel().0);
        let (rows, clock) =
            (FailingRows { rows: &target.rows, reads: Cell::new(*reads) }, target.clock());
        let merged = target.leader.evaluate(&rows, clock, Work::Remote { batch, answer }).is_ok();
        assert_eq!(target.leader.take_proposals().len(), usize::from(merged), "{reads} reads");
        merged
    };
    assert!((0..100).find(merges_with).is_some_and(|reads| reads >= 3));
}
