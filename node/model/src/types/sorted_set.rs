//! A sorted set has an element for each member, whose value is the score.

use super::{ClientValue, Rules};
use bytes::Bytes;

pub(super) const RULES: Rules = Rules {
    name: "zset",
    element_label: Some("member"),
    has_positions: false,
    has_ranks: true,
    has_counters: true,
    has_element_expiry: false,
    sort_key: Some(|member, value| score_of(value).map(|score| (place_of(score, member), score))),
    is_valid: |_, value| score_of(value).is_some(),
    client_name: |name| Some(name.clone()),
    client_value: |value| float_in(value).map(ClientValue::Score),
};

/// Encodes a score as an element's value. -0.0 becomes 0.0, as in Redis' small sorted sets.
#[inline]
pub fn value_of(score: f64) -> Bytes {
    let score = if score == 0.0 { 0.0 } else { score };
    Bytes::copy_from_slice(&score.to_bits().to_be_bytes())
}

/// Decodes a score from an element's value; `None` for an invalid one, which no release writes.
#[inline]
pub fn score_of(value: &[u8]) -> Option<f64> {
    float_in(value).filter(|score| !score.is_nan())
}

#[inline]
fn float_in(value: &[u8]) -> Option<f64> {
    value.try_into().ok().map(f64::from_be_bytes)
}

/// The sort key of a sorted set member.
#[inline]
pub fn place_of(score: f64, member: &[u8]) -> Bytes {
    [&ordered_score(score)[..], member].concat().into()
}

/// Encodes a score so that byte order equals numeric order. 0.0 and -0.0 encode alike.
#[inline]
pub fn ordered_score(score: f64) -> [u8; 8] {
    let bits = if score == 0.0 { 0 } else { score.to_bits() };
    let ordered = if bits >> 63 == 1 { !bits } else { bits | 1 << 63 };
    ordered.to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn encoded_scores_sort_numerically(a in any::<f64>(), b in any::<f64>()) {
            prop_assume!(!a.is_nan() && !b.is_nan());
            prop_assert_eq!(a.partial_cmp(&b).unwrap(), ordered_score(a).cmp(&ordered_score(b)));
        }
    }
}
