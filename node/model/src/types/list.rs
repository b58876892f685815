//! A list's elements are named by their positions, which sort as the list does.

pub mod position;

use super::{ClientValue, Rules};
use bytes::Bytes;

pub(super) const RULES: Rules = Rules {
    name: "list",
    element_label: Some("position"),
    has_positions: true,
    has_ranks: true,
    has_counters: false,
    has_element_expiry: false,
    sort_key: Some(|position, _| Some((Bytes::copy_from_slice(position), 0.0))),
    is_valid: |_, _| true,
    client_name: |position| Some(hexadecimal(position)),
    client_value: |value| Some(ClientValue::Bytes(value.clone())),
};

/// A position as text, which sorts as the list does too.
fn hexadecimal(position: &[u8]) -> Bytes {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digits = |byte: &u8| [byte >> 4, byte & 15].map(|digit| DIGITS[usize::from(digit)]);
    position.iter().flat_map(digits).collect()
}
