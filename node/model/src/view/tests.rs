use super::*;
use crate::keys;
use proptest::prelude::*;
use std::time::{Duration, Instant};

#[derive(Debug, Clone)]
enum Step {
    Put(u8, u8),
    Delete(u8),
    DeleteRange(u8, u8),
    /// A command that makes these writes and is rolled back.
    Undone(Vec<(u8, u8, u8)>),
    NextEntry,
    Apply(u8),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let key = 0u8..12;
    let step = prop_oneof![
        4 => (key.clone(), any::<u8>()).prop_map(|(k, v)| Step::Put(k, v)),
        2 => key.clone().prop_map(Step::Delete),
        1 => (key.clone(), key).prop_map(|(a, b)| Step::DeleteRange(a, b)),
        1 => proptest::collection::vec((0u8..3, 0u8..12, 0u8..12), 0..8).prop_map(Step::Undone),
        2 => Just(Step::NextEntry),
        1 => (0u8..3).prop_map(Step::Apply),
    ];
    proptest::collection::vec(step, 0..60)
}

fn row(key: u8) -> Bytes {
    Bytes::copy_from_slice(&[key])
}

/// All that a command changes, as text.
fn state(overlay: &Overlay) -> String {
    let Overlay { rows, range_deletes, entry, bytes, .. } = overlay;
    let OpenEntry { range_deletes: ranges, rows: written, messages, bytes: entry_bytes } = entry;
    let entry = (ranges, written.iter().collect::<Vec<_>>(), written.len(), messages, entry_bytes);
    format!("{rows:?} {range_deletes:?} {entry:?} {bytes}")
}

fn check(rows: &BTreeMap<Bytes, Bytes>, overlay: &mut Overlay, all: &BTreeMap<Bytes, Bytes>) {
    let view = View::new(rows, overlay);
    for key in 0..12 {
        assert_eq!(view.get(&row(key)).unwrap().as_ref(), all.get(&row(key)));
    }
    for (from, to) in [(0, 12), (3, 7), (5, 5)] {
        let want: Vec<Row> =
            all.range(row(from)..row(to)).map(|(k, v)| (k.clone(), v.clone())).collect();
        let scan = |reverse| view.scan(row(from)..row(to), reverse).map(Result::unwrap);
        assert_eq!(scan(false).collect::<Vec<_>>(), want);
        assert_eq!(scan(true).collect::<Vec<_>>(), want.into_iter().rev().collect::<Vec<_>>());
    }
}

proptest! {
    /// The view shows the result of all writes, whenever entries are applied and retired.
    #[test]
    fn a_view_shows_every_write(steps in steps()) {
        let mut all = BTreeMap::new();
        let mut rows = BTreeMap::new();
        let mut overlay = Overlay::new();
        let mut in_flight = VecDeque::new();
        let mut seq = 1;
        overlay.begin(seq);
        for step in steps {
            let mut view = View::new(&rows, &mut overlay);
            match step {
                Step::Put(key, value) => {
                    view.put(row(key), row(value), Parts::REGISTER);
                    all.insert(row(key), row(value));
                }
                Step::Delete(key) => {
                    view.delete(row(key));
                    all.remove(&row(key));
                }
                Step::DeleteRange(a, b) => {
                    view.delete_range(row(a)..row(b));
                    all.retain(|key, _| !(row(a)..row(b)).contains(key));
                }
                Step::Undone(writes) => {
                    let before = state(view.overlay);
                    view.begin_command();
                    for (what, a, b) in writes {
                        match what {
                            0 => view.put(row(a), row(b), Parts::CLAIM),
                            1 => view.delete(row(a)),
                            _ => view.delete_range(row(a)..row(b)),
                        }
                    }
                    view.undo_command();
                    prop_assert_eq!(state(&overlay), before);
                }
                Step::NextEntry => {
                    in_flight.push_back((seq, overlay.finish()));
                    seq += 1;
                    overlay.begin(seq);
                }
                Step::Apply(count) => {
                    for (seq, batch) in in_flight.drain(..in_flight.len().min(count.into())) {
                        let batch: Batch = batch;
                        batch.apply_to(&mut rows);
                        overlay.retire(seq);
                    }
                }
            }
            check(&rows, &mut overlay, &all);
        }
        overlay.finish();
        overlay.retire(seq);
        prop_assert_eq!(overlay.bytes(), 0);
        prop_assert!(overlay.rows.is_empty() && overlay.range_deletes.all().next().is_none());
    }
}

#[test]
fn writes_to_one_row_within_an_entry_become_one() {
    let rows = BTreeMap::new();
    let mut overlay = Overlay::new();
    overlay.begin(1);
    let mut view = View::new(&rows, &mut overlay);
    view.put(row(1), row(10), Parts::REGISTER);
    view.put(row(1), row(11), Parts::CLAIM);
    let batch = overlay.finish();
    let parts = Parts::REGISTER | Parts::CLAIM;
    assert_eq!(batch.rows, [RowWrite { key: row(1), value: Some(row(11)), parts }]);
}

/// Each iteration reads one row and deletes three ranges, like DEL of a sorted set. If every read
/// searched all pending ranges linearly, this would take minutes.
#[test]
fn pending_range_deletes_do_not_slow_each_other() {
    let (rows, mut overlay) = (BTreeMap::new(), Overlay::new());
    overlay.begin(1);
    let start = Instant::now();
    for key in 0..20_000_u32 {
        let mut view = View::new(&rows, &mut overlay);
        let row = |kind: u8| Bytes::from([&[kind][..], &key.to_be_bytes()].concat());
        assert_eq!(view.get(&row(1)).unwrap(), None);
        for kind in 2..5 {
            view.delete_range(row(kind)..keys::behind(&row(kind)));
        }
    }
    assert!(start.elapsed() < Duration::from_secs(20), "{:?}", start.elapsed());
}
