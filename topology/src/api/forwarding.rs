//! What a node reports about the writes that its forwarding port sends to other clusters.

use crate::ids::NamespaceId;
use serde::{Deserialize, Serialize};

/// A node's forwarded writes during the last second or so.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ForwardingReport {
    /// Writes that got the home's reply.
    pub done_per_second: u64,
    /// Writes that were not applied, or whose outcome is unknown.
    pub failed_per_second: u64,
    /// The median latency of the requests; `None` if there were none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p50_micros: Option<u64>,
    /// The 99th percentile of that latency.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p99_micros: Option<u64>,
    /// The namespaces whose writes have been failing or waiting for several seconds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<ForwardingFault>,
    /// The synced namespaces that the port has lately written locally, although others have a home.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub homeless: Vec<NamespaceId>,
    /// The namespaces that the port reads at their homes, until this cluster has caught up.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub detours: Vec<NamespaceId>,
}

/// Why the forwarded writes of a namespace keep failing or waiting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ForwardingFault {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The cause of the last failed attempt, for display only.
    pub reason: String,
}

impl ForwardingFault {
    /// A fault of this namespace.
    pub fn new(namespace: NamespaceId, reason: String) -> ForwardingFault {
        ForwardingFault { namespace, reason }
    }
}

#[cfg(test)]
mod tests {
    use crate::api::NodeLoad;

    #[test]
    fn a_forwarding_report_has_a_fixed_json_form() {
        let golden = concat!(
            r#"{"groups":[],"spare_bytes":null,"warming_up":false,"forwarding":{"#,
            r#""done_per_second":7,"failed_per_second":1,"p50_micros":60,"p99_micros":90,"#,
            r#""faults":[{"namespace":2,"reason":"no link"}]}}"#
        );
        let load: NodeLoad = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&load).unwrap(), golden);
    }
}
