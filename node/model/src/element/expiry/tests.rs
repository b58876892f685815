use super::*;
use crate::row::{decode_element, encode_element};
use crate::tests::{elements, stamp, stamps};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::FormatLevel;
use proptest::prelude::*;

fn expiring() -> impl Strategy<Value = Element> {
    (elements(), stamps(), 0u64..10, 0u64..8, 0u64..10).prop_map(
        |(mut element, set, at, forgotten_ms, ms)| {
            element.set_expiry(set, at, Floor::NONE, forgotten_ms);
            element.pass_expiry(ms);
            element
        },
    )
}

proptest! {
    #[test]
    fn the_join_keeps_its_laws(a in expiring(), b in expiring(), c in expiring()) {
        let both = a.clone().join(b.clone());
        prop_assert_eq!(&both, &b.clone().join(a.clone()));
        prop_assert_eq!(&both, &both.clone().join(a.clone()));
        prop_assert_eq!(both.join(c.clone()), a.join(b.join(c)));
    }

    #[test]
    fn expiring_is_invisible_and_survives_a_join(a in expiring(), at in stamps(), ms in 0u64..12) {
        let (mut expired, floor) = (a.clone(), Floor::below(at));
        expired.expire(ms);
        prop_assert!(!expired.is_due(ms));
        prop_assert_eq!(a.exists_at(floor, ms), expired.exists(floor));
        prop_assert_eq!(&decode_element(&encode_element(&expired)).unwrap(), &expired);
        prop_assert_eq!(a.join(expired.clone()), expired);
    }

    #[test]
    fn collection_changes_no_value(element in expiring(), at in stamps()) {
        let heard = (1..4).map(|cluster| (ClusterId(cluster), stamp(99, cluster))).collect();
        let stability = Stability { own: ClusterId(1), heard, told: [].into() };
        let (mut left, floor) = (element.clone(), Floor::below(at));
        left.collect_expiry(floor, &stability);
        prop_assert_eq!(left.value(floor), element.value(floor));
    }

    #[test]
    fn no_later_tombstone_uncovers_a_skipped_row(it in expiring(), a in stamps(), b in stamps()) {
        prop_assert!(!it.stays_hidden(Floor::below(a)) || !it.exists(Floor::below(a.max(b))));
    }
}

#[test]
fn golden_bytes() {
    let mut element = Element::default();
    element.set_expiry(stamp(2, 3), 5, Floor::NONE, 1);
    element.pass_expiry(5);
    let set: &[u8] = &[0, 0, 0, 0, 0, 2, 0, 0, 3];
    let amount: &[u8] = &[0x96, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x08];
    assert_eq!(encode_element(&element), [&[1, 0x50, 1, 0, 1][..], set, amount, set].concat());
    let expiry =
        ElementExpiry { stamp: stamp(2, 3), written: stamp(2, 3), at: 5, low: 1, passed: true };
    assert_eq!((element.expiry(), element.level()), (Some(expiry), FormatLevel::FOUR));
}

#[test]
fn a_rejoining_cluster_drops_an_expiry_that_the_survivor_has_removed() {
    let persisted = Element::of(stamp(1, 1), "v".into());
    let mut returning = persisted.clone();
    returning.set_expiry(stamp(2, 1), 5, Floor::NONE, 0);
    assert_eq!(returning.next_to(&persisted, |_| true), persisted);
    assert_eq!(returning.next_to(&persisted, |it| it < stamp(2, 1)), returning);
}

#[test]
fn a_value_whose_expiry_has_moved_outranks_its_tombstone_and_needs_level_4() {
    let mut expired = Element::default();
    expired.write_until(stamp(1, 1), "v".into(), 5);
    let mut moved = expired.clone();
    moved.move_value_expiry();
    expired.expire(5);
    assert_eq!(expired.join(moved.clone()), moved);
    assert_eq!((moved.expires_ms(), moved.level()), (0, FormatLevel::FOUR));
    assert_eq!(decode_element(&encode_element(&moved)).unwrap(), moved);
}
