//! The sizes and loads of groups, by which PD places replicas and leaders.

use crate::ids::{GroupId, NamespaceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The size and load of one replica in a heartbeat, or of a whole group in a status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupLoad {
    /// The group.
    pub group: GroupId,
    /// Compressed bytes in a replica's data files. For a group, the median of its replicas.
    pub bytes: u64,
    /// The largest recent fall of `bytes`, which shows how much compactions make it vary.
    pub swing_bytes: u64,
    /// A moving average. For a group, the sum over its replicas.
    pub commands_per_second: u64,
}

impl GroupLoad {
    /// The figures of a group whose size is steady.
    pub fn new(group: GroupId, bytes: u64, commands_per_second: u64) -> GroupLoad {
        GroupLoad { group, bytes, swing_bytes: 0, commands_per_second }
    }
}

/// What a node has measured, sent with each heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeLoad {
    /// Its running replicas.
    pub groups: Vec<GroupLoad>,
    /// Free bytes beyond its reserve and the space for compactions; `None` if that is unknown.
    pub spare_bytes: Option<u64>,
    /// The node has just started, so its moving averages are still too low.
    pub warming_up: bool,
    /// Its replicas that have lost rows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub incomplete: Vec<super::IncompleteGroup>,
    /// Its disk; `None` from releases before 0.5.0, or if the file system cannot be queried.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<NodeDisk>,
    /// The long scripts of the groups that it leads.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scripts: Vec<LongScript>,
    /// The snapshots that it is sending.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<super::SentSnapshot>,
    /// The part of its replicas in splits.
    #[serde(skip_serializing_if = "super::SplitReport::is_empty")]
    pub splits: super::SplitReport,
    /// Its recent requests that mix slots; `None` from releases before 0.5.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mixed_slots: Option<super::MixedSlots>,
    /// Its forwarded writes; `None` unless it has forwarded any lately.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forwarding: Option<Box<super::ForwardingReport>>,
    /// The gates that refuse or hold writes at this node, unless PD knows them from the map.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub closed_gates: ClosedGates,
    /// For each of `scripts`, the digest of the script or the name of the function.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub script_names: Vec<String>,
    /// The groups of the databases from 1 on that it leads, and that have no row of any key.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub empty: Vec<GroupId>,
    /// `None` from releases before 0.6.0.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vitals: Option<Box<super::Vitals>>,
}

/// By the name of a gate, the namespaces in which it is closed.
#[doc(hidden)]
pub type ClosedGates = BTreeMap<String, Vec<NamespaceId>>;

/// A script that has run for a second or more. Its group takes no other write meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LongScript {
    /// The group.
    pub group: GroupId,
    /// It was called with `FCALL`.
    pub function: bool,
    /// How long it has run.
    pub seconds: u64,
}

impl LongScript {
    /// A script or function of this group.
    pub fn new(group: GroupId, function: bool, seconds: u64) -> LongScript {
        LongScript { group, function, seconds }
    }
}

/// The disk under a node's data directory.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeDisk {
    /// The data directory, as an absolute path on the node's host.
    pub dir: String,
    /// The size of the file system.
    pub total_bytes: u64,
    /// The space that the node may still use, including its ballast.
    pub free_bytes: u64,
    /// The node's rows and Raft log.
    pub stored_bytes: u64,
    /// `limits.disk_reserve`.
    pub reserve_bytes: u64,
    /// The groups whose replica has lately refused entries or a snapshot for lack of space.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stopped: Vec<GroupId>,
    /// A quota that the file system does not show limits `free_bytes`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_at_quota: bool,
}

impl NodeDisk {
    /// With less free space a node may be unable to flush, and so to free what is deleted. A
    /// restart releases this much more of its ballast.
    pub const RESTART_BELOW_BYTES: u64 = 8 << 20;

    /// The free space that a node should keep above its reserve, even without data.
    #[doc(hidden)]
    pub fn margin_for(reserve_bytes: u64) -> u64 {
        const MARGIN_BYTES_MAX: u64 = 256 << 20;
        (reserve_bytes / 2).min(MARGIN_BYTES_MAX)
    }

    /// Whether the node has no room for more data.
    pub fn is_below_reserve(&self) -> bool {
        self.free_bytes < self.reserve_bytes
    }

    /// The space that is neither free nor the node's data.
    pub fn other_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.free_bytes).saturating_sub(self.stored_bytes)
    }
}

impl NodeLoad {
    /// The figures of a node that has warmed up.
    pub fn new(groups: Vec<GroupLoad>, spare_bytes: Option<u64>) -> NodeLoad {
        NodeLoad { groups, spare_bytes, ..NodeLoad::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Call, PdCall, PdRequest};

    #[test]
    fn a_load_has_a_fixed_json_form_that_earlier_releases_ignore() {
        let beat = PdRequest::NodeHeartbeat { name: "n1".into(), replicas: vec![], report: None };
        let mut call = Call::new(beat);
        call.load = Some(NodeLoad::new(vec![GroupLoad::new(GroupId(3), 70, 5)], Some(9)));
        let text = serde_json::to_string(&call).unwrap();
        let golden = concat!(
            r#""load":{"groups":[{"group":3,"bytes":70,"swing_bytes":0,"commands_per_second":5}],"#,
            r#""spare_bytes":9,"warming_up":false}"#
        );
        assert!(text.contains(golden), "{text}");
        assert_eq!(serde_json::from_str::<Call>(&text).unwrap(), call);
        assert_eq!(serde_json::from_str::<PdCall>(&text).unwrap(), call.base);
    }

    #[test]
    fn scripts_and_snapshots_have_a_fixed_json_form() {
        let golden = concat!(
            r#"{"groups":[],"spare_bytes":null,"warming_up":false,"#,
            r#""scripts":[{"group":3,"function":true,"seconds":9}],"#,
            r#""snapshots":[{"group":3,"to":"n1","done_bytes":1,"total_bytes":4,"eta_seconds":6}]}"#
        );
        let load: NodeLoad = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&load).unwrap(), golden);
    }
}
