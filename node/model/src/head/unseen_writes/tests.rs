use super::*;
use crate::tests::{stamp, stamps};
use crate::{
    Element, Type, TypeRegister, decode_element, decode_head, encode_element, encode_head,
};
use flotilla_topology::ids::{Incarnation, Origin};
use proptest::prelude::*;

/// The effect of one command. Its timestamp decides the type, as no command writes two.
fn effects() -> impl Strategy<Value = Head> {
    (0..6, stamps(), stamps(), 1u64..10).prop_map(|(command, at, other, ms)| {
        let mut head = Head::default();
        let ty = if at.cluster.0 == 3 { Type::Hash } else { Type::String };
        match command {
            0 => head.delete_firmly(at),
            1 => head.delete_yielding(at),
            2 => {
                head.delete_yielding(other);
                head.note_write_without_expiry(at);
            }
            3 => head.expiry = Some(Expiry { stamp: at, ty, at: ms, low: 0 }),
            4 => {
                head.claim = Some(TypeRegister { stamp: at, ty });
                head.keep_expiry(at, ms);
            }
            _ => {
                head.claim = Some(TypeRegister { stamp: at, ty });
                let slot = Origin { cluster: at.cluster, incarnation: Incarnation(1) };
                head.string.add(slot, at, 1, Floor::NONE);
            }
        }
        head
    })
}

fn joined(effects: impl IntoIterator<Item = Head>) -> Head {
    effects.into_iter().fold(Head::default(), |head, effect| {
        let mut head = head.join(effect);
        head.trim();
        head
    })
}

proptest! {
    #[test]
    fn order_grouping_and_repeats_do_not_matter(
        (all, shuffled) in proptest::collection::vec(effects(), 1..8)
            .prop_flat_map(|all| (Just(all.clone()), Just(all).prop_shuffle())),
        at in 0_usize..8,
    ) {
        let whole = joined(all);
        let (first, rest) = shuffled.split_at(at.min(shuffled.len()));
        let parts = [first, rest, first].map(|part| joined(part.to_vec()));
        prop_assert_eq!(&joined(parts), &whole);
        prop_assert_eq!(decode_head(&encode_head(&whole)), Ok(whole));
    }
}

#[test]
fn a_key_with_both_registers_has_these_bytes() {
    let mut head = Head::default();
    head.delete_firmly(stamp(1, 1));
    head.delete_yielding(stamp(2, 1));
    head.join_claim(TypeRegister { stamp: stamp(3, 2), ty: Type::Hash });
    head.keep_expiry(stamp(3, 2), 60);
    assert_eq!(head.deadline(3), Some(60));
    let row = encode_head(&head);
    let bytes = [
        "020233 000000000003000002 000000000002000001 3c00 5002",
        "0002 000000000002000001 88808040 000000000002000001",
        "0003 000000000003000002 78 000000000003000002",
    ];
    assert_eq!(format!("{row:x}"), bytes.concat().replace(' ', ""));
    assert!(decode_head(&[&[1], &row[1..]].concat().into()).is_err());
    assert!(decode_element(&encode_element(&head.string)).is_err());
}

#[test]
fn a_field_with_a_kept_expiry_has_these_bytes() {
    let mut element = Element::of(stamp(1, 1), "5".into());
    element.set_expiry(stamp(2, 1), 60, Floor::NONE, 0);
    assert!(element.keep_expiry(stamp(3, 2), Floor::NONE));
    let row = encode_element(&element);
    let bytes = [
        "0251 000000000001000001 02",
        "0001 000000000002000001 f001 000000000002000001",
        "008202 000000000003000002 f001 000000000002000001 35",
    ];
    assert_eq!(format!("{row:x}"), bytes.concat().replace(' ', ""));
    assert_eq!(decode_element(&row), Ok(element));
}
