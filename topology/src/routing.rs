//! Routing: which part of a key decides its slot.
//!
//! A namespace's routing is fixed at creation, because rows are stored under their slots. The slot
//! of a key is always [`Routing::slot`]; [`Slot::of`] is right only under [`Routing::Key`].

use crate::slot::Slot;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The most parts that a routing prefix can have.
pub const PARTS_MAX: u8 = 16;

/// How a namespace maps keys to slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Routing {
    /// As in Redis Cluster: the key is hashed, or its hash tag if it has one.
    #[default]
    Key,
    /// Only the key's routing prefix is hashed, so keys that share it share a slot.
    Prefix(PrefixRule),
}

/// Where the routing prefix of a key ends: before the `parts`-th delimiter. A key with fewer
/// delimiters is its own routing prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "RuleFields", into = "RuleFields")]
pub struct PrefixRule {
    delimiter: u8,
    parts: u8,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RuleFields {
    delimiter: String,
    parts: u8,
}

impl TryFrom<RuleFields> for PrefixRule {
    type Error = String;

    fn try_from(fields: RuleFields) -> Result<PrefixRule, String> {
        PrefixRule::parse(&fields.delimiter, fields.parts)
    }
}

impl From<PrefixRule> for RuleFields {
    fn from(rule: PrefixRule) -> RuleFields {
        RuleFields { delimiter: char::from(rule.delimiter).to_string(), parts: rule.parts }
    }
}

impl PrefixRule {
    /// The rule, if the delimiter is a visible ASCII character and `parts` is 1 to [`PARTS_MAX`].
    #[inline]
    pub fn new(delimiter: u8, parts: u8) -> Option<PrefixRule> {
        let is_valid = delimiter.is_ascii_graphic() && (1..=PARTS_MAX).contains(&parts);
        is_valid.then_some(PrefixRule { delimiter, parts })
    }

    /// As [`PrefixRule::new`], for a delimiter that an operator has typed.
    pub fn parse(delimiter: &str, parts: u8) -> Result<PrefixRule, String> {
        match delimiter.as_bytes() {
            [byte] if byte.is_ascii_graphic() => PrefixRule::new(*byte, parts)
                .ok_or_else(|| format!("a routing prefix has 1 to {PARTS_MAX} parts, not {parts}")),
            _ => Err(format!(
                "the delimiter of a routing prefix is one visible ASCII character such as `:`, \
                 not `{:.20}`",
                delimiter.escape_debug().to_string()
            )),
        }
    }

    /// The character between the parts of a key.
    pub fn delimiter(self) -> u8 {
        self.delimiter
    }

    /// The number of parts in the routing prefix.
    pub fn parts(self) -> u8 {
        self.parts
    }

    /// The position of the delimiter that ends the routing prefix.
    fn end(self, key: &[u8]) -> Option<usize> {
        let mut delimiters = key.iter().enumerate().filter(|(_, byte)| **byte == self.delimiter);
        delimiters.nth(usize::from(self.parts) - 1).map(|(at, _)| at)
    }

    #[inline(never)]
    fn slot(self, key: &[u8]) -> Slot {
        Slot::of(self.end(key).map_or(key, |end| &key[..end]))
    }
}

impl Routing {
    /// The slot of a key. A hash tag counts only inside the routing prefix.
    #[inline]
    pub fn slot(self, key: &[u8]) -> Slot {
        match self {
            Routing::Key => Slot::of(key),
            Routing::Prefix(rule) => rule.slot(key),
        }
    }

    /// The slot of all keys that start with `prefix`, if they have one: the prefix holds a whole
    /// routing prefix with its closing delimiter, or a whole hash tag.
    pub fn slot_of_prefix(self, prefix: &[u8]) -> Option<Slot> {
        let has_routing_prefix = self.rule().is_some_and(|rule| rule.end(prefix).is_some());
        (has_routing_prefix || has_hash_tag(prefix)).then(|| self.slot(prefix))
    }

    /// The rule of prefix routing.
    #[inline]
    pub fn rule(self) -> Option<PrefixRule> {
        match self {
            Routing::Key => None,
            Routing::Prefix(rule) => Some(rule),
        }
    }

    /// Whether this is the routing of Redis Cluster, which an absent JSON field stands for.
    #[inline]
    pub fn is_key(&self) -> bool {
        *self == Routing::Key
    }

    /// The arguments of `flotilla namespace create` that choose it, for messages.
    pub fn flags(self) -> String {
        let Some(PrefixRule { delimiter, parts }) = self.rule() else {
            return "no --route-prefix".to_owned();
        };
        let quote = if delimiter == b'\'' { '"' } else { '\'' };
        let parts = if parts == 1 { String::new() } else { format!(" --route-parts {parts}") };
        format!("--route-prefix {quote}{}{quote}{parts}", char::from(delimiter))
    }
}

/// Reads after "routed by".
impl fmt::Display for Routing {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(rule) = self.rule() else { return out.write_str("key") };
        write!(out, "prefix `{}`", char::from(rule.delimiter))?;
        if rule.parts > 1 { write!(out, " ({} parts)", rule.parts) } else { Ok(()) }
    }
}

fn has_hash_tag(prefix: &[u8]) -> bool {
    let Some(open) = prefix.iter().position(|byte| *byte == b'{') else { return false };
    prefix[open + 1..].iter().position(|byte| *byte == b'}').is_some_and(|length| length > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn colon(parts: u8) -> Routing {
        Routing::Prefix(PrefixRule::new(b':', parts).unwrap())
    }

    #[test]
    fn only_the_routing_prefix_is_hashed() {
        for (parts, key, hashed) in [
            (1, "cpu:1", "cpu"),
            (1, "cpu", "cpu"),
            (1, "cpu:{tag}", "cpu"),
            (1, "a{tag}b:1", "tag"),
            (1, ":1", ""),
            (2, "cpu:web1:17:3", "cpu:web1"),
            (2, "cpu:web1", "cpu:web1"),
            (2, "cpu::x", "cpu:"),
        ] {
            assert_eq!(colon(parts).slot(key.as_bytes()), Slot::of(hashed.as_bytes()), "{key}");
        }
    }

    #[test]
    fn a_prefix_fixes_the_slot_with_its_closing_delimiter_or_a_hash_tag() {
        let fixes = |routing: Routing, prefix: &str| routing.slot_of_prefix(prefix.as_bytes());
        for (routing, prefix) in [(colon(1), "a:"), (colon(2), "a:b:c"), (Routing::Key, "x{a}")] {
            assert_eq!(fixes(routing, prefix), Some(routing.slot(prefix.as_bytes())), "{prefix}");
        }
        assert_eq!(fixes(colon(2), "{a}:"), Some(Slot::of(b"a")));
        for (routing, prefix) in [
            (colon(1), "a"),
            (colon(1), ""),
            (colon(2), "a:b"),
            (Routing::Key, "a:"),
            (Routing::Key, "{a"),
            (Routing::Key, "{}{a}"),
        ] {
            assert_eq!(fixes(routing, prefix), None, "{prefix}");
        }
    }

    #[test]
    fn a_rule_is_checked_when_it_is_parsed_or_decoded() {
        let json = r#"{"prefix":{"delimiter":":","parts":2}}"#;
        assert_eq!(serde_json::to_string(&colon(2)).unwrap(), json);
        assert_eq!(serde_json::from_str::<Routing>(json).unwrap(), colon(2));
        assert!(serde_json::from_str::<Routing>(&json.replace('2', "0")).is_err());
        for delimiter in ["", "::", " ", "\n", "é"] {
            let error = PrefixRule::parse(delimiter, 1).unwrap_err();
            assert!(error.contains("one visible ASCII") && !error.contains('\n'), "{error}");
        }
        assert!(PrefixRule::parse(":", PARTS_MAX + 1).unwrap_err().contains("1 to 16 parts"));
    }

    proptest! {
        #[test]
        fn every_key_under_a_fixing_prefix_has_its_slot(
            prefix in "[ab:{}]{0,7}",
            rest in "[ab:{}]{0,7}",
            delimiter in prop::sample::select(vec![b':', b'{', b'}']),
            parts in 0..4u8,
        ) {
            let routing = PrefixRule::new(delimiter, parts).map_or(Routing::Key, Routing::Prefix);
            if let Some(slot) = routing.slot_of_prefix(prefix.as_bytes()) {
                let key = prefix + &rest;
                prop_assert_eq!(routing.slot(key.as_bytes()), slot);
            }
        }
    }
}
