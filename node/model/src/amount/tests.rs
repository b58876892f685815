use super::{Amount, decimal};
use crate::tests::stamp;
use crate::{Element, Floor, Type, decode_element, encode_element};
use bytes::Bytes;
use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
use flotilla_topology::policy::FormatLevel;
use proptest::prelude::*;

const WEST: Origin = Origin { cluster: ClusterId(2), incarnation: Incarnation(1) };

fn score(number: f64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

#[test]
fn golden_float_totals() {
    let half = b"\x80\x80\xA8\xEC\x85\xAF\xD1\xB1\x81\x80\x80\x80\x80\x80\x80\x80\x80\xC0\x02";
    let less = b"\xE2\xD0\xFE\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xBF\x03";
    let start = b"\x01\x48\x01\x02\x01\0\0\0\0\0\x01\0\0\x02\0\0\0\0\0\x01\0\0\x02";
    let cases = [(Type::Hash, Bytes::from("0.5"), half), (Type::SortedSet, score(-1.5), less)];
    for (ty, shown, amount) in cases {
        let total = Element::default().total_showing(WEST, stamp(1, 2), (ty, &shown), Floor::NONE);
        let element = Element { sums: vec![total.unwrap()], ..Element::default() };
        let mut row = [&start[..], &amount[..]].concat();
        assert_eq!(encode_element(&element), row);
        assert_eq!(decode_element(&row.clone().into()).unwrap().value(Floor::NONE), Some(shown));
        assert_eq!(element.level(), FormatLevel::FOUR);
        row[1] = 0x08;
        assert!(decode_element(&row.into()).is_err(), "the flag of level 4 is missing");
    }
}

#[test]
fn only_decimal_numbers_in_range_are_a_base() {
    let read = |text: &str| decimal::parse(text.as_bytes()).map(decimal::format);
    for (text, number) in [
        ("100", "100"),
        ("-0", "0"),
        ("+.5", "0.5"),
        ("5.", "5"),
        ("5.0E+3", "5000"),
        ("-25e-2", "-0.25"),
        ("1e-300", "0"),
        ("0.000000000000000019", "0.00000000000000001"),
    ] {
        assert_eq!(read(text).as_deref(), Some(number), "{text}");
    }
    for bad in ["", ".", "-", "--1", " 1", "1e", "e1", "1.2.3", "0x10", "inf", "nan", "2e21"] {
        assert_eq!(read(bad), None, "{bad}");
    }
    assert_eq!(read(&"0".repeat(129)), None);
}

proptest! {
    #[test]
    fn decimals_round_trip(units in any::<i128>(), shift in 0_u32..127) {
        let units = units.max(-i128::MAX) >> shift;
        prop_assert_eq!(decimal::parse(decimal::format(units).as_bytes()), Some(units));
    }

    #[test]
    fn a_sum_of_two_scores_is_that_of_the_cpu(
        bits in any::<u64>(),
        flips in any::<u64>(),
        shift in 0_u32..12,
    ) {
        let (a, b) = (f64::from_bits(bits), -f64::from_bits(bits ^ (flips >> shift)));
        prop_assume!(a.is_finite() && b.is_finite());
        for b in [b, -b] {
            let stored = Amount::of_value(Type::SortedSet, &score(b)).unwrap().pack().unwrap();
            prop_assert_eq!(Amount::unpack(stored).on_top_of(Some(&score(a))), score(a + b));
        }
    }

    #[test]
    fn any_stored_amounts_give_a_number(a in any::<i128>(), b in any::<i128>()) {
        let (a, b) = (Amount::unpack(a), Amount::unpack(b));
        prop_assert_eq!(a.plus(b), b.plus(a));
        prop_assert!(!a.minus(b).to_string().parse::<f64>().unwrap().is_nan());
    }
}
