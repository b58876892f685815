use super::*;
use crate::element::Element;
use crate::version::LEN_MAX;
use crate::{
    Effect, Parts, Type, TypeRegister, decode_head, decode_head_since, effect_of, encode_head,
};
use flotilla_base::codec::Encoder;
use flotilla_topology::ids::{Incarnation, Origin};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::stamp::{Hlc, Stamp};
use proptest::prelude::*;

const ORIGIN: Origin = Origin { cluster: ClusterId(1), incarnation: Incarnation(1) };

fn stamp(hlc: u64, cluster: u8) -> Stamp {
    Stamp { hlc: Hlc(hlc), cluster: ClusterId(cluster) }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn head_at(at: Stamp) -> Head {
    let role = Role::Written;
    let version = Version { origin: ClusterId(1), stamp: at, len: 0x9000, checksum: 7, role };
    Head {
        claim: Some(TypeRegister { stamp: at, ty: Type::String }),
        string: Element::of(at, version.summary(b"ab")),
        versions: vec![version],
        ..Head::default()
    }
}

fn head_with_a_lost_version() -> Head {
    let (mut head, role) = (head_at(stamp(5, 1)), Role::Lost(stamp(5, 1)));
    let origin = ClusterId(2);
    head.versions.push(Version { origin, stamp: stamp(4, 2), len: 0x8001, checksum: 9, role });
    head
}

#[test]
fn a_large_string_has_these_bytes() {
    let head = head_with_a_lost_version();
    let expected = [
        "012101",
        "000000000000000501",
        "02",
        "0100009000000000000000000701",
        "0200008001000000000000000903000000000000000402000000000000000501",
        "05",
        "6162000000000000000000000000000000000000000000000000000000000000",
        "000090000000000000000007",
    ];
    assert_eq!(hex(&encode_head(&head)), expected.concat());
    assert_eq!(decode_head(&encode_head(&head)).unwrap(), head);

    let row = row(Slot(0x0102), b"k\0", ClusterId(1), 3);
    assert_eq!(hex(&row), "3801026b00ff00010100000003");
    let effect = effect_of(ORIGIN, &row, &"xy".into(), Parts::REGISTER).unwrap().unwrap();
    let mut wire = Encoder::new();
    effect.to_wire(&mut wire);
    let wire = wire.into_bytes();
    assert_eq!(hex(&wire), "050102026b000100000003027879");
    assert_eq!(Effect::from_wire(&mut Decoder::shared(&wire)).unwrap(), effect);
    assert_eq!(effect.level(), FormatLevel::TWO);
}

#[test]
fn an_effect_has_only_the_version_that_was_written() {
    let (row, value) = (keys::head(Slot(1), b"k"), encode_head(&head_with_a_lost_version()));
    let shipped = |parts| {
        let effect = effect_of(ORIGIN, &row, &value, Parts::CLAIM | parts).unwrap().unwrap();
        let Effect::Head { head, .. } = &effect else { panic!("{effect:?}") };
        (head.versions.iter().map(|version| version.role).collect::<Vec<_>>(), effect.level())
    };
    assert_eq!(shipped(Parts::NONE), (vec![], FormatLevel::ONE));
    assert_eq!(shipped(Parts::REGISTER), (vec![Role::Written], FormatLevel::TWO));
    assert_eq!(shipped(Parts::REGISTER | Parts::WHOLE), (vec![Role::Whole], FormatLevel::TWO));
}

#[test]
fn a_version_from_before_sync_was_enabled_gets_that_timestamp() {
    let head = decode_head_since(&encode_head(&head_at(Stamp::ZERO)), stamp(9, 1)).unwrap();
    assert_eq!(head.chunked().map(|version| version.stamp), Some(stamp(9, 1)));
}

#[test]
fn chunks_grow_with_the_name() {
    assert_eq!(
        [1, 256, 257, 65_536].map(|len| chunk_bytes(&vec![b'k'; len]) >> 12),
        [1, 1, 2, 256]
    );
    assert!(!is_large(b"k", INLINE_BYTES) && is_large(b"k", INLINE_BYTES + 1));
}

proptest! {
    #[test]
    fn a_damaged_row_is_refused_or_has_its_version(at: prop::sample::Index, byte: u8, cut: bool) {
        let mut bytes = encode_head(&head_with_a_lost_version()).to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        bytes.truncate(if cut { at } else { usize::MAX });
        if let Ok(head) = decode_head(&bytes.into()) {
            for version in &head.versions {
                prop_assert!(version.lost_to().is_some() || version.is_in(&head.string));
                prop_assert!(version.len <= LEN_MAX);
            }
        }
    }

    #[test]
    fn row_keys_round_trip(key: Vec<u8>, origin: u8, index: u32) {
        let (slot, origin) = (Slot(7), ClusterId(origin));
        let decoded = decode_row(&row(slot, &key, origin, index)).unwrap();
        prop_assert_eq!((decoded.0, &decoded.1[..]), (slot, &key[..]));
        prop_assert_eq!(parse_name(&decoded.2), Some((origin, index)));
        let _ = decode_row(&[&[CHUNK], &key[..]].concat());
    }
}
