//! The keys of a node's file that are newer than [`Config`](super::Config). Programs build that
//! struct with literals, so it cannot get more fields.

use flotilla_topology::lenient;
use serde::Deserialize;

/// Further settings of a node. Field names are top-level keys of its file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Options {
    /// What the cluster port answers for. Default: `All` in a cluster that was upgraded directly
    /// from release 0.1.0, otherwise `Shard`.
    #[serde(deserialize_with = "some_word")]
    pub cluster_port_keys: Option<ClusterPortKeys>,
}

impl Options {
    pub(super) const KEYS: [&str; 1] = ["cluster_port_keys"];
}

fn some_word<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Option<ClusterPortKeys>, D::Error> {
    lenient::word(from).map(Some)
}

/// The keys that SCAN, KEYS and DBSIZE cover at a node's cluster port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ClusterPortKeys {
    /// Those of the node's shard, as in Redis Cluster. Each address is a master or a replica.
    Shard,
    /// The whole namespace, as in release 0.1.0. Every node calls itself a master, and CLUSTER
    /// SLOTS lists followers at their cluster ports.
    All,
}

impl ClusterPortKeys {
    /// The value as it is written in a file.
    pub fn word(self) -> &'static str {
        match self {
            ClusterPortKeys::Shard => "shard",
            ClusterPortKeys::All => "all",
        }
    }

    pub(crate) fn from_word(word: &[u8]) -> Option<ClusterPortKeys> {
        [Self::Shard, Self::All].into_iter().find(|keys| keys.word().as_bytes() == word)
    }
}
