use super::*;
use crate::Parts;
use crate::keys::order::{OrderOf, Span};
use crate::view::hidden::HiddenRows;
use crate::view::{Overlay, Row, RowIter, Rows, View};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use proptest::prelude::*;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;

/// Stored rows that count their scans, and leave out hidden rows if they may.
#[derive(Default)]
struct Storage {
    rows: BTreeMap<Bytes, Bytes>,
    scans: Cell<usize>,
}

impl Rows for Storage {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        Rows::get(&self.rows, key)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        self.scans.set(self.scans.get() + 1);
        self.rows.scan(range, reverse)
    }

    fn scan_collection<'a>(
        &'a self,
        _all: Range<Bytes>,
        part: Range<Bytes>,
        reverse: bool,
        hidden: Option<HiddenRows>,
    ) -> RowIter<'a> {
        let rows = self.scan(part, reverse);
        Box::new(rows.filter(move |row| hidden.is_none() || !row.as_ref().unwrap().1.is_empty()))
    }
}

/// Empty values stand for hidden rows.
fn hidden() -> HiddenRows {
    let head = Bytes::from_static(&[keys::HEAD]);
    HiddenRows { head, unstamped: Stamp::ZERO, is_hidden: |value, _, _| value.is_empty() }
}

/// The entries of one list, and the blocks of another.
fn index(which: u8) -> (OrderOf<'static>, u8) {
    let key: &[u8] = if which.is_multiple_of(2) { b"a\0" } else { b"b" };
    (OrderOf { slot: Slot(7), key, ty: Type::List }, which % 2)
}

fn all(which: u8) -> Range<Bytes> {
    let (order, level) = index(which);
    order.rows(level, &Span::ALL)
}

/// Some keys are too long to be cached, and some follow another immediately.
fn row(which: u8, place: u8) -> Bytes {
    let (order, level) = index(which);
    match place % 16 {
        5 => order.at(level, &[place; 600]),
        9 => order.at(level, &[place - 1, 0]),
        _ => order.at(level, &[place]),
    }
}

fn leader(budget: &Arc<RangeCacheBudget>) -> Overlay {
    let mut overlay = Overlay::new();
    overlay.cache_ranges_unchecked(budget.clone());
    overlay.begin(1);
    overlay
}

proptest! {
    #[test]
    fn cached_answers_equal_the_rows(
        stored in proptest::collection::vec((0..2_u8, 0..90_u8, 0..4_u8), 0..150),
        steps in proptest::collection::vec((0..24_u8, 0..2_u8, 0..90_u8, 0..90_u8), 1..300),
        bytes in prop_oneof![Just(3000), Just(20_000), Just(1 << 20)],
    ) {
        let value = |it: u8| Bytes::from(vec![it; if it == 77 { 2000 } else { usize::from(it % 4) }]);
        let mut storage = Storage::default();
        storage.rows.extend(stored.into_iter().map(|(which, at, it)| (row(which, at), value(it))));
        let (mut overlay, mut seq) = (leader(&RangeCacheBudget::new(bytes)), 1);
        let (mut wanted, mut before) = (storage.rows.clone(), storage.rows.clone());
        View::new(&storage, &mut overlay).begin_command();
        for (what, which, one, other) in steps {
            let mut view = View::new(&storage, &mut overlay);
            let (key, between) = (row(which, one), row(which, one)..row(which, other));
            match what {
                0..=3 => {
                    view.put(key.clone(), value(other), Parts::NONE);
                    wanted.insert(key, value(other));
                }
                4..=6 => {
                    view.delete(key.clone());
                    wanted.remove(&key);
                }
                7 if other < 30 => {
                    let range = match other % 3 {
                        0 => keys::of_kind(key[0]),
                        1 => all(which),
                        _ => key..row(which, one + 5),
                    };
                    view.delete_range(range.clone());
                    wanted.retain(|key, _| !range.contains(key));
                    if other % 3 == 1 {
                        view.assume_empty(range);
                    }
                }
                8 if other < 30 => {
                    view.undo_command();
                    view.begin_command();
                    wanted = before.clone();
                }
                7..=10 => {
                    view.end_command();
                    overlay.finish().apply_to(&mut storage.rows);
                    overlay.retire(seq);
                    seq += 1;
                    overlay.begin(seq);
                    View::new(&storage, &mut overlay).begin_command();
                    before = wanted.clone();
                }
                11..=13 => prop_assert_eq!(view.get(&key).unwrap(), wanted.get(&key).cloned()),
                _ => {
                    let part = match what % 5 {
                        0 => all(which),
                        1 => all(which).start..key,
                        2 => key..all(which).end,
                        _ => between,
                    };
                    let (reverse, hides) = (what >= 19, (one + other) % 3 == 0);
                    let rows = |rows: RowIter<'_>| -> Vec<Row> {
                        let shown = rows.flatten().filter(|row| !hides || !row.1.is_empty());
                        shown.take([1, 2, 40, 100][usize::from(other % 4)]).collect()
                    };
                    let found = view.scan_collection(all(which), part.clone(), reverse, hides.then(hidden));
                    prop_assert_eq!(rows(found), rows(wanted.scan(part, reverse)));
                }
            }
            prop_assert!(overlay.range_cache_bytes() <= bytes);
        }
    }
}

#[test]
fn a_queue_opens_one_iterator_for_many_pops_and_none_for_pushes() {
    let (order, _) = index(0);
    let at = |number: u32| order.at(0, &number.to_be_bytes());
    let mut storage = Storage::default();
    storage.rows.extend((0..5000).map(|number| (at(number), Bytes::new())));
    let mut overlay = leader(&RangeCacheBudget::new(1 << 20));
    let mut view = View::new(&storage, &mut overlay);
    let edge =
        |view: &View<'_>, last| view.scan_part(all(0), all(0), last).next().unwrap().unwrap().0;
    for number in 5000..8200 {
        assert_eq!(edge(&view, true), at(number - 1));
        view.put(at(number), Bytes::new(), Parts::NONE);
    }
    assert_eq!(storage.scans.take(), 1);
    for number in 0..3200 {
        assert_eq!(edge(&view, false), at(number));
        view.delete(at(number));
    }
    assert_eq!(storage.scans.take(), 100);
    assert!(overlay.range_cache_bytes() < 2 * COLLECTION_BYTES_MAX);
}

#[test]
fn an_emptied_queue_gives_its_memory_back() {
    let (storage, mut overlay) = (Storage::default(), leader(&RangeCacheBudget::new(1 << 20)));
    let mut view = View::new(&storage, &mut overlay);
    view.assume_empty(all(0));
    let rows: Vec<Bytes> = (0..100).map(|place| index(0).0.at(0, &[place])).collect();
    rows.iter().for_each(|row| view.put(row.clone(), Bytes::new(), Parts::NONE));
    assert!(view.overlay.range_cache_bytes() > 100 * 200);
    rows.into_iter().for_each(|row| view.delete(row));
    assert!(overlay.range_cache_bytes() < 1500, "{}", overlay.range_cache_bytes());
}

#[test]
fn a_leader_keeps_what_its_drafts_have_learned() {
    let (mut storage, mut overlay) = (Storage::default(), leader(&RangeCacheBudget::new(1 << 20)));
    let field = |key: &[u8], name: &[u8]| keys::element(Slot(1), key, Type::Hash, name);
    let fields = keys::elements_of_type(Slot(1), b"new", Type::Hash);
    let (mut below, mut draft) = (View::new(&storage, &mut overlay), Overlay::new());
    draft.begin(1);
    let mut view = View::new(&below, &mut draft);
    view.assume_empty(fields.clone());
    view.put(field(b"new", b"f"), Bytes::new(), Parts::NONE);
    assert_eq!(view.get(&field(b"old", b"f")).unwrap(), None);
    draft.finish().write_to(&mut below);
    below.adopt_ranges(&mut draft);
    overlay.finish().apply_to(&mut storage.rows);
    overlay.retire(1);
    overlay.begin(2);

    let mut view = View::new(&storage, &mut overlay);
    let found = Vec::from_iter(view.scan_to_delete(fields.clone(), fields).flatten());
    assert_eq!((found, storage.scans.get()), (vec![(field(b"new", b"f"), Bytes::new())], 0));
    assert_eq!(view.cached(&field(b"old", b"f")), Some(None));
    view.put(field(b"old", b"f"), Bytes::new(), Parts::NONE);
    assert_eq!(view.cached(&field(b"old", b"f")), Some(Some(Bytes::new())));
    assert_eq!(view.cached(&field(b"old", b"g")), None);
}

#[test]
fn new_hashes_are_cached_only_while_some_are_scanned() {
    let (storage, mut overlay) = (Storage::default(), leader(&RangeCacheBudget::new(1 << 30)));
    let mut view = View::new(&storage, &mut overlay);
    let fields = |key: usize| keys::elements_of_type(Slot(1), &key.to_be_bytes(), Type::Hash);
    let create = |view: &mut View<'_>, key| {
        view.assume_empty(fields(key));
        view.cached(&fields(key).start).is_some()
    };
    assert!((0..UNSCANNED_MAX).all(|key| create(&mut view, key)));
    assert!(!create(&mut view, UNSCANNED_MAX));
    assert_eq!(view.scan_to_delete(fields(0), fields(0)).count(), 0);
    assert!(create(&mut view, UNSCANNED_MAX + 1));
}

#[test]
fn leaders_share_the_budget() {
    const BYTES: usize = 100_000;
    let (storage, budget) = (Storage::default(), RangeCacheBudget::new(BYTES));
    let fill = |overlay: &mut Overlay| {
        for number in 0..1000_u32 {
            let order = OrderOf { slot: Slot(1), key: &number.to_be_bytes(), ty: Type::List };
            View::new(&storage, overlay).assume_empty(order.rows(0, &Span::ALL));
        }
        overlay.range_cache_bytes()
    };
    let (mut first, mut second) = (leader(&budget), leader(&budget));
    assert!((BYTES * 9 / 10..=BYTES).contains(&fill(&mut first)));
    let taken = fill(&mut second);
    first.fit_range_cache();
    assert!(taken > BYTES * 4 / 10 && taken + first.range_cache_bytes() <= BYTES);
    drop(second);
    assert!(fill(&mut first) > BYTES * 9 / 10);
}

#[test]
fn rows_that_a_lowered_tombstone_uncovers_are_found() {
    let mut storage = Storage::default();
    storage.rows.insert(row(0, 1), Bytes::new());
    let mut overlay = leader(&RangeCacheBudget::new(1 << 20));
    let count = |rows: &dyn Rows, overlay: &mut Overlay| {
        View::new(rows, overlay).scan_collection(all(0), all(0), false, Some(hidden())).count()
    };
    assert_eq!(count(&storage, &mut overlay), 0);
    View::new(&storage, &mut overlay).lower_tombstone();
    assert_eq!(count(&storage, &mut overlay), 0, "storage does not have the entry yet");
    overlay.finish();
    overlay.retire(1);
    assert_eq!(count(&storage.rows, &mut overlay), 1);
}

#[cfg(debug_assertions)]
#[test]
#[should_panic(expected = "the range cache equals the rows")]
fn the_sample_finds_a_write_that_bypassed_the_overlay() {
    let (mut storage, mut overlay) = (Storage::default(), Overlay::new());
    overlay.cache_ranges(RangeCacheBudget::new(1 << 20));
    for _ in 0..=CHECKED_ONE_IN {
        View::new(&storage, &mut overlay).scan_part(all(0), all(0), false).count();
        storage.rows.insert(row(0, 1), Bytes::new());
    }
}
