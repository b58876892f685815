//! Counts of the requests that work only because several slots share a group.

use crate::ids::NamespaceId;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The requests that have recently mixed slots on one node. More partitions may refuse them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MixedSlots {
    /// The time that the counts cover: [`MixedSlots::WINDOW`], unless the node started later.
    pub observed_seconds: u64,
    /// The counts that are not zero.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub counts: Vec<MixedCount>,
}

impl MixedSlots {
    /// How long a request counts as recent.
    pub const WINDOW: Duration = Duration::from_secs(3_600);
    /// Stands for a command in the count of requests that were refused only because a synced
    /// namespace with one partition is not colocated.
    #[doc(hidden)]
    pub const REFUSED: &str = "crossslot";

    /// The counts of the last `observed_seconds`.
    pub fn new(observed_seconds: u64, counts: Vec<MixedCount>) -> MixedSlots {
        MixedSlots { observed_seconds, counts }
    }
}

/// How often one command has mixed slots in one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MixedCount {
    /// The namespace of the keys.
    pub namespace: NamespaceId,
    /// The command's name in lower case, or `other` for the sum of the rarest ones.
    pub command: String,
    /// The number of requests.
    pub requests: u64,
}

impl MixedCount {
    /// The count of one command.
    pub fn new(namespace: NamespaceId, command: &str, requests: u64) -> MixedCount {
        MixedCount { namespace, command: command.to_owned(), requests }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_have_a_fixed_json_form() {
        let golden =
            r#"{"observed_seconds":9,"counts":[{"namespace":2,"command":"exec","requests":5}]}"#;
        let mixed = MixedSlots::new(9, vec![MixedCount::new(NamespaceId(2), "exec", 5)]);
        assert_eq!(serde_json::to_string(&mixed).unwrap(), golden);
        assert_eq!(serde_json::from_str::<MixedSlots>(golden).unwrap(), mixed);
    }
}
