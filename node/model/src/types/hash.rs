//! A hash has an element for each field.

use super::{ClientValue, Rules};

pub(super) const RULES: Rules = Rules {
    name: "hash",
    element_label: Some("field"),
    has_positions: false,
    has_ranks: false,
    has_counters: true,
    has_element_expiry: true,
    sort_key: None,
    is_valid: |_, _| true,
    client_name: |name| Some(name.clone()),
    client_value: |value| Some(ClientValue::Bytes(value.clone())),
};
