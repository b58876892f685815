//! Invariant checkers, each named after its invariant. They use only what clients observed or what
//! replicas report about themselves, and share no code with the system under test.

pub mod acked_survives;
pub mod bounded;
pub(crate) mod connection_order;
pub mod converge;
#[doc(hidden)]
pub mod exactly_once;
pub mod linearizable;
pub mod no_resurrection;
pub mod origin_order;
pub mod replicas_equal;
pub mod status_is_true;

use std::collections::BTreeMap;
use std::fmt;

/// What was read in the end: key and, in a hash, field; with the value or its absence.
pub type Finals = BTreeMap<(String, Option<String>), Option<String>>;

/// An invariant violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The invariant, by its name.
    pub invariant: &'static str,
    /// A description of the offending observation.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} violated: {}", self.invariant, self.what)
    }
}

/// A value as it is shown in a message.
fn shown(value: &Option<String>) -> String {
    value.as_ref().map_or_else(|| "nothing".into(), |value| format!("`{value}`"))
}
