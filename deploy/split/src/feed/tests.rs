use super::{BATCH_BYTES, Child, Feed, FeedError, slowest};
use bytes::Bytes;
use flotilla_group::messages::backup::{Call, Position, Step};
use flotilla_group::messages::split::{CopyCheckpoint, SplitStep};
use flotilla_model::entry::RowOp;
use flotilla_model::keys;
use flotilla_topology::ids::{GroupId, LogId};
use flotilla_topology::slot::{Slot, SlotRange};
use proptest::collection::vec;
use proptest::proptest;
use std::collections::BTreeMap;

type Rows = BTreeMap<Bytes, Bytes>;

fn at(index: usize) -> Position {
    Position { log_id: LogId { term: 1, index: index as u64 }, ..Position::default() }
}

fn key(slot: u16) -> Bytes {
    keys::head(Slot(slot), b"k")
}

fn put(slot: u16, bytes: usize) -> RowOp {
    RowOp::Put { key: key(slot), value: vec![0; bytes].into(), parts: 0 }
}

/// A feed for the first two quarters of the slots.
fn feed(checkpoint: CopyCheckpoint) -> Feed {
    let child = |index| Child::new(GroupId(index), SlotRange::partition(index, 4));
    Feed::new(7, Default::default(), vec![child(0), child(1)], checkpoint)
}

fn take(child: &mut Child) -> Vec<(u64, Vec<RowOp>, CopyCheckpoint)> {
    let parts = |call: Call| {
        let Call::Step { step: Step::Split(step), .. } = call else { panic!("no step") };
        let SplitStep::Load { batch, ops, checkpoint, .. } = step else { panic!("no batch") };
        (batch, ops, checkpoint)
    };
    child.unsent.drain(..).map(parts).collect()
}

fn apply(rows: &mut Rows, op: RowOp) {
    match op {
        RowOp::Put { key, value, .. } => drop(rows.insert(key, value)),
        RowOp::Delete { key } => drop(rows.remove(&key)),
        RowOp::DeleteRange { from, to } => rows.retain(|key, _| *key < from || *key >= to),
        RowOp::Message(_) => {}
    }
}

#[test]
fn a_child_that_was_ahead_stores_the_start_of_the_new_run_before_any_row() {
    let children = Vec::from([0, 1].map(|it| Child::new(GroupId(it), SlotRange::partition(it, 4))));
    let ahead = CopyCheckpoint { log: at(9), next_row: None, bytes: 100 };
    let mut feed = Feed::resume(7, Default::default(), children, (at(4), &[Some(ahead), None]));
    let start = feed.checkpoint.clone();
    feed.add_rows(vec![(key(1), Bytes::new())], None).unwrap();
    assert_eq!(start.next_row, Some(Bytes::new()));
    assert_eq!(take(&mut feed.children[0])[0], (1, Vec::new(), start));
}

#[test]
fn only_the_last_batch_of_an_entry_moves_the_checkpoint() {
    let mut feed = feed(slowest(at(4), &[None, None]));
    feed.add_log([vec![put(1, BATCH_BYTES), put(2, 1), put(3, 1)]], at(5)).unwrap();
    assert!(feed.children[1].unsent.is_empty());
    feed.checkpoint_all();
    let mut outline = |index: usize| {
        let batches = take(&mut feed.children[index]).into_iter();
        Vec::from_iter(batches.map(|(batch, ops, it)| (batch, ops.len(), it.log)))
    };
    assert_eq!(outline(0), [(1, 1, at(4)), (2, 2, at(5))]);
    assert_eq!(outline(1), [(1, 0, at(5))]);
}

#[test]
fn a_row_outside_the_parent_is_an_error() {
    let added = feed(slowest(at(0), &[None, None])).add_log([vec![put(9000, 1)]], at(1));
    assert!(matches!(added, Err(FeedError::ForeignSlot(9000))));
}

#[test]
fn a_copy_resumes_at_the_least_position_and_the_least_row() {
    let has = |index, row: Option<&'static str>, bytes| {
        Some(CopyCheckpoint { log: at(index), next_row: row.map(Bytes::from), bytes })
    };
    for (children, expected) in [
        ([None, None], has(9, Some(""), 0)),
        ([has(5, None, 8), None], has(5, Some(""), 0)),
        ([has(5, None, 8), has(6, Some("b"), 2)], has(5, Some("b"), 2)),
        ([has(5, Some("c"), 3), has(6, Some("b"), 2)], has(5, Some("b"), 2)),
        ([None, has(6, Some("b"), 2)], has(6, Some(""), 0)),
        ([has(6, None, 8), has(5, None, 8)], has(5, None, 8)),
    ] {
        assert_eq!(Some(slowest(at(9), &children)), expected);
    }
}

#[test]
fn a_resumed_run_takes_every_checkpoint_back_before_it_sends_a_row() {
    let has = |index| Some(CopyCheckpoint { log: at(index), next_row: None, bytes: 1 });
    let mut feed = feed(slowest(at(9), &[has(8), has(5)]));
    feed.checkpoint_all();
    feed.add_log([vec![put(1, 1)]], at(6)).unwrap();
    for child in &mut feed.children {
        assert_eq!(take(child)[0], (1, Vec::new(), has(5).unwrap()));
    }
}

#[test]
fn a_refill_gives_a_child_the_same_rows_as_the_first_copy() {
    let (library, ledger) = (Bytes::from_static(&[0x71, 1, 0]), Bytes::from_static(&[0x71, 5, 0]));
    let rows = [key(1), key(5000), library, ledger].map(|row| (row, Bytes::new()));
    for (unfilled, sibling) in [(0, 1), (1, 0)] {
        let [mut first, mut refill] = [(); 2].map(|()| feed(slowest(at(0), &[None])));
        refill.skipped = vec![refill.children.remove(sibling).slots];
        first.add_rows(rows.to_vec(), None).unwrap();
        refill.add_rows(rows.to_vec(), None).unwrap();
        assert_eq!(take(&mut refill.children[0]), take(&mut first.children[unfilled]));
        assert!(refill.add_rows(vec![(key(9000), Bytes::new())], None).is_err());
    }
}

proptest! {
    /// Each run follows one write, and dies after any number of each child's batches.
    #[test]
    fn killed_runs_end_with_the_rows_of_the_parent(
        runs in vec((0..4u8, 0..8u16, 0..5usize, 0..5usize), 0..24),
    ) {
        let mut parent = Rows::from_iter((0..8).map(|n| (key(n * 1000), Bytes::new())));
        let (mut log, mut stored) = (Vec::new(), [None, None]);
        let mut copies = [Rows::new(), Rows::new()];
        let whole_runs = [(3, 0, usize::MAX, usize::MAX); 5];
        for (kind, number, first, second) in runs.into_iter().chain(whole_runs) {
            let (slot, mut feed) = (number * 1000, feed(slowest(at(log.len()), &stored)));
            let op = match kind {
                0 => RowOp::Delete { key: key(slot) },
                1 => RowOp::DeleteRange { from: key(slot), to: key(slot + 1001) },
                _ => put(slot, log.len() + 1),
            };
            apply(&mut parent, op.clone());
            log.push(op);
            let replayed = feed.checkpoint.log.log_id.index as usize;
            for (index, op) in log.iter().enumerate().skip(replayed) {
                feed.add_log([vec![op.clone()]], at(index + 1)).unwrap();
            }
            if let Some(from) = feed.checkpoint.next_row.clone() {
                let mut rest = parent.clone().split_off(&from).into_iter();
                let rows = rest.by_ref().take(2).collect();
                feed.add_rows(rows, rest.next().map(|row| row.0)).unwrap();
            }
            feed.checkpoint_all();
            for (index, count) in [first, second].into_iter().enumerate() {
                let batches = take(&mut feed.children[index]);
                for (_, ops, checkpoint) in batches.into_iter().take(count) {
                    ops.into_iter().for_each(|op| apply(&mut copies[index], op));
                    stored[index] = Some(checkpoint);
                }
            }
        }
        let upper = parent.split_off(&key(4096));
        assert_eq!(copies, [parent, upper]);
    }
}
