//! The rules of each type, on stored bytes.

use super::{ClientValue, Type, sorted_set};
use bytes::Bytes;

const ENTRY_NAME: &[u8] = b"\x06\0\0\0\0\0\0\x01\x2C\0\0\0\0\0\0\0\x02";

#[test]
fn each_type_shows_its_elements_as_clients_see_them() {
    assert_eq!(Type::all().last(), Some(Type::Stream));
    for ty in Type::all() {
        let text = ClientValue::Bytes("v".into());
        let fields = ClientValue::Fields(vec!["f".into(), "v".into()]);
        let (name, value, shown_name, shown_value): (&[u8], &[u8], _, _) = match ty {
            Type::String => (b"", b"v", "", text),
            Type::Hash => (b"f", b"v", "f", text),
            Type::List => (b"\x81\x0A", b"v", "810a", text),
            Type::Set => (b"m", b"", "m", ClientValue::Empty),
            Type::SortedSet => (b"m", b"\x3F\xF8\0\0\0\0\0\0", "m", ClientValue::Score(1.5)),
            Type::Stream => (ENTRY_NAME, b"\x06\x01f\x01v", "300-2", fields),
        };
        let (name, value) = (Bytes::from_static(name), Bytes::from_static(value));
        assert!(ty.is_valid(&name, &value), "{ty:?}");
        assert_eq!(ty.client_name(&name).unwrap(), shown_name);
        assert_eq!(ty.client_value(&value), Some(shown_value));
        assert_eq!(ty.sort_key(&name, &value).is_some(), ty.has_order(), "{ty:?}");
    }
}

#[test]
fn elements_that_no_client_can_write_are_invalid() {
    assert!(!Type::Set.is_valid(b"m", &"v".into()));
    assert!(!Type::SortedSet.is_valid(b"m", &"short".into()));
    assert!(!Type::SortedSet.is_valid(b"m", &sorted_set::value_of(f64::NAN)));
    assert!(!Type::Stream.is_valid(ENTRY_NAME, &"\x06\x01f".into()), "a field without a value");
    assert!(!Type::Stream.is_valid(ENTRY_NAME, &"\x05\x01f\x01v".into()), "another kind");
    assert!(!Type::Stream.is_valid(&ENTRY_NAME[..16], &"\x06\x01f\x01v".into()), "a short ID");
}

#[test]
fn a_consumer_group_is_neither_shown_nor_ordered() {
    let name = Bytes::from("\x02a group with a long name");
    assert_eq!(Type::Stream.client_name(&name), None);
    assert_eq!(Type::Stream.sort_key(&name, b"\x02"), None);
}
