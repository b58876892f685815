use super::*;
use crate::chunks::{self, Role, Version};
use crate::hyperloglog::LAYERS_MAX;
use crate::tests::{stamp, stamps};
use crate::{Head, decode_element, decode_head, encode_element, encode_head};
use bytes::Bytes;
use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
use flotilla_topology::policy::FormatLevel;
use proptest::collection::vec;
use proptest::prelude::*;

fn sketch_of(member: Stamp) -> Sketch {
    let mut sketch = Sketch::empty();
    sketch.add(member.to_string().as_bytes());
    sketch
}

fn created(at: Stamp) -> Element {
    let mut element = Element::default();
    element.add_to_layers(at, sketch_of(at), Floor::NONE);
    element
}

/// A string after some writes in one cluster. A timestamp stands for one plain value.
fn written(mut writes: Vec<(Stamp, u8)>) -> Element {
    writes.sort();
    writes.dedup_by_key(|write| write.0);
    let mut element = Element::default();
    for (at, kind) in writes {
        let origin = Origin { cluster: at.cluster, incarnation: Incarnation(1) };
        match kind {
            0 if at.cluster.0 == 1 => element.write(at, Some(Bytes::from_static(b"5"))),
            0 => element.write(at, Some(sketch_of(at).into_bytes())),
            1 => element.add(origin, at, 1, Floor::NONE),
            2 => element.add_to_layers(at, sketch_of(at), Floor::below(at)),
            _ => element.add_to_layers(at, sketch_of(at), Floor::NONE),
        }
    }
    element
}

fn strings() -> impl Strategy<Value = Element> {
    let one = vec((stamps(), 0u8..5), 0..4).prop_map(written);
    vec(one, 1..3).prop_map(|all| all.into_iter().fold(Element::default(), Element::join))
}

fn join(a: &Element, b: &Element) -> Element {
    a.clone().join(b.clone())
}

fn row(string: Element) -> Bytes {
    encode_head(&Head { string, ..Head::default() })
}

proptest! {
    #[test]
    fn the_join_is_a_semilattice(a in strings(), b in strings(), c in strings()) {
        prop_assert_eq!(join(&a, &b), join(&b, &a));
        prop_assert_eq!(join(&join(&a, &b), &c), join(&a, &join(&b, &c)));
        prop_assert_eq!(join(&a, &a), a);
    }

    #[test]
    fn trimming_early_or_late_is_the_same(a in strings(), b in strings(), at in stamps()) {
        let trimmed = |mut element: Element| {
            element.trim(Floor::below(at));
            element
        };
        let late = trimmed(join(&a, &b));
        prop_assert_eq!(late.value(Floor::NONE), join(&a, &b).value(Floor::below(at)));
        prop_assert_eq!(trimmed(trimmed(a).join(b)).register, late.register);
    }

    #[test]
    fn collection_keeps_the_value_and_leaves_no_garbage(a in strings()) {
        let mut collected = a.clone();
        collected.collect(|_| true);
        prop_assert_eq!(collected.value(Floor::NONE), a.value(Floor::NONE));
        prop_assert_eq!(collected.garbage(), None);
    }

    #[test]
    fn a_damaged_row_is_refused_or_usable(a in strings(), at in 0usize..200, byte in any::<u8>()) {
        let row = row(a.clone());
        prop_assert_eq!(decode_head(&row).unwrap().string, a.clone());
        let mut damaged = row.to_vec();
        damaged[at % row.len()] = byte;
        if let Ok(head) = decode_head(&Bytes::from(damaged)) {
            prop_assert!(head.string.join(a).has_valid_layers());
        }
    }
}

#[test]
fn golden_bytes() {
    let sparse = Bytes::from_static(b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x04\x89\x7F\xF8");
    let members = Sketch::read(&sparse).unwrap();
    let mut string = Element::of(stamp(1, 1), sparse);
    string.add_to_layers(stamp(2, 3), members, Floor::NONE);
    assert_eq!(string.level(), FormatLevel::FOUR);
    let (start, last) = ("000000000001000001", "000000000002000003");
    let mark = format!("01 0010 {last} 00 {last}");
    let layers = format!("01 {start} 00 01 {start} {last} 07 00 000503 000603");
    let hex: Vec<String> = row(string).iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex.concat(), format!("010000 51 {last} {mark} {layers}").replace(' ', ""));
}

#[test]
fn only_the_mark_makes_layers_and_only_in_a_string() {
    let layered = created(stamp(1, 1));
    assert!(decode_element(&encode_element(&layered)).is_err());
    let bytes = layered.register.clone().unwrap().value;
    let mut copy = layered.clone();
    copy.write(stamp(2, 1), bytes.clone());
    let joined = join(&copy, &layered);
    assert_eq!((joined.value(Floor::NONE), joined.level()), (bytes, FormatLevel::ONE));
    let text = Element::of(stamp(1, 1), Bytes::from_static(b"text"));
    assert!(decode_head(&row(Element { resets: layered.resets, ..text })).is_err());
}

#[test]
fn the_newest_layers_are_kept_in_any_order() {
    let all = || (1..=LAYERS_MAX as u8 + 2).map(|cluster| created(stamp(1, cluster)));
    let joined = all().fold(Element::default(), Element::join);
    assert_eq!(joined, all().rev().fold(Element::default(), Element::join));
    assert_eq!((joined.spans().len(), joined.spans()[0].0), (LAYERS_MAX, stamp(1, 3)));
}

#[test]
fn the_summary_of_a_large_string_is_no_sketch() {
    assert_eq!(INLINE_BYTES, chunks::INLINE_BYTES);
    let (origin, at, role) = (ClusterId(1), stamp(1, 1), Role::Written);
    let version = Version { origin, stamp: at, len: 1 << 16, checksum: 0, role };
    // A run of 16,357 zeros. The remaining 26 bytes read as 27 more.
    let summary = version.summary(b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x7F\xE4");
    assert!(Sketch::read(&summary).is_some());
    assert_eq!(sketch_in(&Register::new(at, Some(summary))), None);
}
