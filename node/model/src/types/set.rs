//! A set has an element for each member, with an empty value.

use super::{ClientValue, Rules};

pub(super) const RULES: Rules = Rules {
    name: "set",
    element_label: Some("member"),
    has_positions: false,
    has_ranks: false,
    has_counters: false,
    has_element_expiry: false,
    sort_key: None,
    is_valid: |_, value| value.is_empty(),
    client_name: |name| Some(name.clone()),
    client_value: |_| Some(ClientValue::Empty),
};
