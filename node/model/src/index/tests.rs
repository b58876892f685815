use super::rows::{self, State};
use super::term::{self, Span};
use super::*;
use bytes::Bytes;
use proptest::prelude::*;
use std::ops::Bound::{Excluded, Included};

const TAG: Kind = Kind::Tag { separator: b',', case_sensitive: false };

fn index(kinds: &[Kind]) -> Index {
    let attribute = |(name, kind): (u8, &Kind)| {
        let name = Bytes::from(vec![name]);
        Attribute { field: name.clone(), name, kind: *kind, sortable: false, searchable: true }
    };
    let attributes = (b'a'..).zip(kinds).map(attribute).collect();
    Index {
        id: 7,
        definition: Definition { name: "i".into(), prefixes: vec!["p".into()], attributes },
    }
}

fn terms(kind: Kind, value: &[u8]) -> Vec<Bytes> {
    term::of_value(kind, value).collect()
}

#[test]
fn golden_rows() {
    let index = index(&[Kind::Numeric, TAG]);
    let catalog = Catalog { revision: 3, indexes: vec![index.clone()] };
    let bytes = b"\x01\x03\x01\x07\x01i\x01\x01p\x02\x01a\x01a\x08\x01b\x01b\x09,";
    assert_eq!(&catalog.encode()[..], bytes);
    assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), catalog);

    let values = vec![terms(Kind::Numeric, b"1"), terms(TAG, b" X\0 ,")];
    let document = Document::new(&index, b"k", values, true);
    let bytes = b"\x01\0\x01\x02\x01\x09\x02\xBF\xF0\0\0\0\0\0\0\x01\x06\x01x\0\xFF\0\x01";
    assert_eq!(&document.encode()[..], bytes);
    assert_eq!(Document::decode(&document.encode()).unwrap(), document);
    let entries: [&[u8]; 3] = [
        b"\x36\x07\0\xFF\x02\xBF\xF0\0\0\0\0\0\0k",
        b"\x36\x07\x01\0\x01x\0\xFF\0\x01\x02\xBF\xF0\0\0\0\0\0\0k",
        b"\x36\x07\x01\xFF\x01x\0\xFF\0\x01k",
    ];
    assert_eq!(Vec::from_iter(document.entries(&index, b"k")), entries);

    let state = State { building: Some("h".into()), documents: 1, volatile: 2, entries: 3 };
    assert_eq!(&state.encode()[..], b"\x01\x01\x01h\x01\x02\x03");
    assert_eq!(State::decode(&state.encode()).unwrap(), state);
    let others: [&[u8]; 3] = [b"\x37\0\x07", b"\x37\x01k", b"\x37\x02\x07k"];
    assert_eq!([State::row(7), rows::deferred(b"k"), rows::document(7, b"k")], others);
}

#[test]
fn the_first_five_attributes_are_paired() {
    let index = index(&[Kind::Numeric, TAG, Kind::Numeric, TAG, TAG, TAG]);
    let of_tags = [(1, 0), (1, 2), (1, 3), (1, 4), (3, 0), (3, 2), (3, 4), (4, 0), (4, 2)];
    let (tags, numbers): (Vec<_>, Vec<_>) =
        index.definition.pairs().into_iter().partition(|(first, _)| ![0, 2].contains(first));
    assert_eq!((tags, numbers), (of_tags.to_vec(), vec![(0, 2), (2, 0)]));
}

#[test]
fn the_entries_of_a_hash_are_bounded_however_many_tags_it_has() {
    let index = index(&[TAG, TAG]);
    for (tags, layout) in [(11, Layout::Paired), (12, Layout::Unpaired), (9000, Layout::Oversized)]
    {
        let value: Vec<String> = (0..tags).map(|tag: u32| tag.to_string()).collect();
        let terms = terms(TAG, value.join(",").as_bytes());
        let document = Document::new(&index, b"k", vec![terms.clone(), terms], false);
        let bytes: usize = document.entries(&index, b"k").iter().map(Bytes::len).sum();
        assert!(document.layout == layout && bytes <= DOCUMENT_BYTES_MAX, "{tags}: {bytes}");
    }
}

fn texts() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(prop_oneof![0u8..3, Just(0xFF)], 1..4)
}

fn numbers() -> impl Strategy<Value = f64> {
    let edges = vec![0.0, -0.0, 1.0, -1.0, 5e-324, f64::INFINITY, f64::NEG_INFINITY, f64::MAX];
    prop_oneof![proptest::sample::select(edges), -1e6..1e6]
}

proptest! {
    #[test]
    fn spans_hold_exactly_their_tags(
        text in texts(),
        wanted in proptest::collection::vec((texts(), any::<bool>()), 0..4),
    ) {
        let kind = Kind::Tag { separator: b',', case_sensitive: true };
        let term = terms(kind, &text).remove(0);
        prop_assert_eq!(term::length(&[&term[..], &text].concat()), Some(term.len()));
        let spans = wanted.iter().map(|(tag, is_prefix)| Span::of_tag(tag, true, *is_prefix));
        let matches = |(tag, is_prefix): &(Vec<u8>, bool)| {
            text == *tag || (*is_prefix && text.starts_with(tag))
        };
        let spans = term::disjoint(spans.collect());
        prop_assert_eq!(term::locate(&spans, &term).is_ok(), wanted.iter().any(matches));
    }

    #[test]
    fn spans_hold_exactly_their_numbers(number in numbers(), min in numbers(), max in numbers()) {
        let term = terms(Kind::Numeric, number.to_string().as_bytes()).remove(0);
        let holds = |span: Option<Span>| term::locate(span.as_slice(), &term).is_ok();
        let closed = Span::of_numbers(Included(min), Included(max));
        prop_assert_eq!(holds(closed), min <= number && number <= max);
        let open = Span::of_numbers(Excluded(min), Excluded(max));
        prop_assert_eq!(holds(open), min < number && number < max);
    }
}
