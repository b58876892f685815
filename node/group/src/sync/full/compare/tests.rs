use super::*;
use flotilla_model::{Element, Type, keys};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::{BTreeMap, BTreeSet};

type Memory = BTreeMap<Bytes, Bytes>;

fn element(text: &str) -> Element {
    let stamp = Stamp { hlc: Hlc(5), cluster: ClusterId(1) };
    Element::of(stamp, Bytes::copy_from_slice(text.as_bytes()))
}

fn head(rows: &mut Memory, slot: u16, key: &str, text: &str) {
    let head = Head { string: element(text), ..Head::default() };
    rows.insert(keys::head(Slot(slot), key.as_bytes()), encode_head(&head));
}

fn field(rows: &mut Memory, slot: u16, key: &str, name: &str, text: &str) {
    let row = keys::element(Slot(slot), key.as_bytes(), Type::Hash, name.as_bytes());
    rows.insert(row, encode_element(&element(text)));
}

/// Metadata rows of a, c and d, elements of b (an orphan) and c, and e in another slot.
fn some_rows() -> Memory {
    let mut rows = Memory::new();
    for key in ["a", "c", "d"] {
        head(&mut rows, 7, key, "v");
    }
    for (key, name) in [("b", "x"), ("c", "y"), ("c", "z")] {
        field(&mut rows, 7, key, name, "w");
    }
    head(&mut rows, 9, "e", "v");
    rows
}

const STEPS: [Step; 4] = [
    Step::USUAL,
    Step { stretch_rows: 1, ..Step::USUAL },
    Step { stretch_rows: 2, rows: 3, ..Step::USUAL },
    Step { slots: 3, stretch_rows: 4, rows: 1, bytes: 1 },
];

/// The source's digests from all steps.
fn digests(rows: &Memory, all: bool, step: &Step) -> Vec<RangeDigest> {
    let slots = SlotRange { first: Slot(5), last: Slot(12) };
    let (mut left, mut from, mut digests) = (slots, None, Vec::new());
    loop {
        let States { states: some, next } = states(rows, left, from, all, step).unwrap();
        digests.extend(some);
        let Some(next) = next else { return digests };
        (left.first, from) = (next.slot, next.from);
    }
}

#[test]
fn row_ranges_hold_each_row_once_and_respect_their_limit() {
    let rows = some_rows();
    for step in STEPS {
        for all in [false, true] {
            let digests = digests(&rows, all, &step);
            assert!(
                digests.iter().all(|state| state.stretch.is_sound() && (all || state.rows > 0))
            );
            assert!(digests.iter().all(|state| state.rows <= step.stretch_rows), "{step:?}");
            let units = digests.iter().flat_map(|state| Units::of(&rows, &state.stretch, 0));
            let effects: Vec<Effect> = units.map(|unit| unit.unwrap().effect).collect();
            let whole = SlotRange::ALL;
            let expected = Units::new(&rows, whole, &Resume::at(whole), 0);
            let expected: Vec<Effect> = expected.map(|unit| unit.unwrap().effect).collect();
            assert_eq!(effects, expected, "{step:?}");
            let slots: BTreeSet<u16> = digests.iter().map(|state| state.stretch.slot.0).collect();
            assert_eq!(slots, if all { (5..=12).collect() } else { BTreeSet::from([7, 9]) });
        }
    }
}

/// The rows of `theirs` that a full sync would request.
fn wanted(ours: &Memory, theirs: &Memory, all: bool, step: &Step) -> Vec<Wanted> {
    let digests = digests(theirs, all, step);
    let different = differing(ours, &digests).unwrap();
    let (empty, some): (Vec<_>, Vec<_>) = different.into_iter().partition(|one| one.empty);
    let stretch = |one: &Different| digests[one.at].stretch.clone();
    let keys: Vec<RangeKeys> = some
        .iter()
        .map(stretch)
        .map(|stretch| {
            let keys = key_states(theirs, &stretch, &mut u64::MAX.clone()).unwrap().unwrap();
            RangeKeys { stretch, keys }
        })
        .collect();
    let mut wanted = wanted_of(ours, &keys).unwrap();
    wanted.extend(empty.iter().map(|one| Wanted::all(stretch(one))));
    wanted
}

/// Keys of `theirs` of which rows are wanted.
fn wanted_keys(ours: &Memory, theirs: &Memory, step: &Step) -> BTreeSet<Bytes> {
    let mut named = BTreeSet::new();
    for want in wanted(ours, theirs, false, step) {
        let units = Units::of(theirs, &want.stretch, 0).map(|unit| unit.unwrap().key);
        named.extend(units.filter(|key| want.has(key)));
    }
    named
}

#[test]
fn only_differing_keys_are_wanted_at_any_step_size() {
    let (ours, mut theirs) = (some_rows(), some_rows());
    for step in STEPS {
        assert_eq!(wanted(&ours, &theirs, true, &step), []);
    }
    field(&mut theirs, 7, "c", "z", "!");
    head(&mut theirs, 8, "new", "v");
    for step in STEPS {
        let keys = wanted_keys(&ours, &theirs, &step);
        assert_eq!(keys, [&b"c"[..], b"new"].map(Bytes::from_static).into(), "{step:?}");
    }
}

#[test]
fn a_slot_that_only_the_target_has_differs_only_if_empty_ranges_are_compared() {
    let (mut ours, theirs) = (some_rows(), some_rows());
    head(&mut ours, 10, "mine", "v");
    for step in STEPS {
        assert_eq!(wanted(&ours, &theirs, false, &step), []);
        let digests = digests(&theirs, true, &step);
        let different = differing(&ours, &digests).unwrap();
        let slots: BTreeSet<u16> =
            different.iter().map(|one| digests[one.at].stretch.slot.0).collect();
        assert_eq!(slots, [10].into(), "{step:?}");
    }
}

#[test]
fn a_target_over_its_scan_budget_requests_whole_ranges() {
    let (mut ours, theirs) = (some_rows(), some_rows());
    for name in 0..SCAN_ROWS_MAX {
        field(&mut ours, 7, "c", &format!("{name:06}"), "w");
    }
    let digests = digests(&theirs, false, &Step::USUAL);
    let different = differing(&ours, &digests).unwrap();
    assert_eq!(different, [Different { at: 0, empty: false }]);
    let stretch = &digests[0].stretch;
    let mut left = 10;
    let keys = key_states(&theirs, stretch, &mut left).unwrap().unwrap();
    assert_eq!(left, 4, "six rows");
    assert_eq!(key_states(&theirs, stretch, &mut left).unwrap(), None);
    assert_eq!(left, 0);
    let asked = [RangeKeys { stretch: stretch.clone(), keys }];
    assert_eq!(wanted_of(&ours, &asked).unwrap(), [Wanted::all(stretch.clone())]);
    // The scan budget is used up, so a non-empty range that follows is requested whole too.
    let last = RangeKeys { stretch: RowRange::of_slot(Slot(9)), keys: Vec::new() };
    let both = [asked[0].clone(), last];
    let whole = both.iter().map(|one| Wanted::all(one.stretch.clone())).collect::<Vec<_>>();
    assert_eq!(wanted_of(&ours, &both).unwrap(), whole);
    let lie = RangeDigest { rows: u64::MAX, ..digests[0].clone() };
    assert_eq!(differing(&ours, &[lie]).unwrap(), [Different { at: 0, empty: false }]);
}
