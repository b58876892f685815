//! A string is one value without a name, in the metadata row or in chunks.

use super::{ClientValue, Rules};

pub(super) const RULES: Rules = Rules {
    name: "string",
    element_label: None,
    has_positions: false,
    has_ranks: false,
    has_counters: true,
    has_element_expiry: false,
    sort_key: None,
    is_valid: |_, _| true,
    client_name: |name| Some(name.clone()),
    client_value: |value| Some(ClientValue::Bytes(value.clone())),
};
