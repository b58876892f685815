//! The checkpoints that nodes take before a rewind, from which `flotilla backup --before-rewind`
//! makes a backup. A rewind is identified by the incarnation of the cluster in which it began.

use super::{ClusterMap, GroupInfo};
use crate::ids::{GroupId, Incarnation, NamespaceId};
use crate::slot::SlotRange;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// When a rewind began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RewindStart {
    /// The incarnation of the cluster.
    pub incarnation: Incarnation,
    /// Milliseconds since 1970.
    pub at_ms: u64,
}

impl RewindStart {
    /// A start in this incarnation and at this time.
    pub fn new(incarnation: Incarnation, at_ms: u64) -> RewindStart {
        RewindStart { incarnation, at_ms }
    }
}

/// A group whose rows a node has kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeptGroup {
    /// The group.
    pub group: GroupId,
    /// Since when it had been cut off, and so unchanged, in milliseconds since 1970; 0 if it was not.
    pub cut_off_ms: u64,
}

impl KeptGroup {
    /// A group that had been cut off since this time.
    pub fn new(group: GroupId, cut_off_ms: u64) -> KeptGroup {
        KeptGroup { group, cut_off_ms }
    }

    /// Whether these rows, kept in incarnation `kept_in`, are the state before a rewind. A group
    /// that has missed an interrupted rewind is still in that state when the next one begins.
    pub fn precedes(&self, kept_in: Incarnation, rewind: RewindStart) -> bool {
        kept_in == rewind.incarnation
            || (kept_in > rewind.incarnation && (1..rewind.at_ms).contains(&self.cut_off_ms))
    }
}

/// The groups that a namespace had before a split. Earlier checkpoints have their rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerGroups {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The incarnation of the cluster at the swap.
    pub replaced_in: Incarnation,
    /// The first of their consecutive ids.
    pub first: GroupId,
    /// Their number.
    pub partitions: u32,
}

impl ClusterMap {
    /// This map with the group ids and slots from before a rewind, for reading its checkpoint. A
    /// rewind begins an incarnation, so a swap in that incarnation has followed it.
    pub fn before_rewind(&self, rewind: Incarnation, former: &[FormerGroups]) -> ClusterMap {
        let mut map = self.clone();
        for old in former.iter().rev().filter(|it| it.replaced_in >= rewind) {
            let Some(child) = self.groups_of(old.namespace).next() else { continue };
            let ids = old.first.0..old.first.0 + old.partitions;
            map.groups.retain(|it| it.namespace != old.namespace && !ids.contains(&it.id.0));
            map.groups.extend(ids.zip(0..).map(|(id, index)| GroupInfo {
                id: GroupId(id),
                slots: SlotRange::partition(index, old.partitions),
                ..child.clone()
            }));
        }
        map.groups.sort_by_key(|it| it.id);
        map
    }
}

/// What one node has kept before one rewind, sent with each heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeCheckpoint {
    /// The incarnation in which the rewind began.
    pub incarnation: Incarnation,
    /// When it began, in milliseconds since 1970.
    pub begun_ms: u64,
    /// When the node deletes the checkpoint at the latest.
    pub expires_ms: u64,
    /// The rewound namespaces, also those on other nodes.
    pub namespaces: BTreeSet<NamespaceId>,
    /// The groups that this node has kept.
    pub groups: Vec<KeptGroup>,
    /// A group that it could not keep, with the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

impl NodeCheckpoint {
    /// The rewinds of which a node keeps checkpoints.
    pub const REWINDS_MAX: usize = 16;
}

/// What a cluster has kept before one rewind.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RewindCheckpoint {
    /// The incarnation in which the rewind began: the value for `--before-rewind`.
    pub incarnation: Incarnation,
    /// When it began, in milliseconds since 1970.
    pub begun_ms: u64,
    /// When the first node deletes its part at the latest.
    pub expires_ms: u64,
    /// The nodes that have a part.
    pub nodes: Vec<String>,
    /// The rewound namespaces that still exist.
    pub namespaces: Vec<RewoundNamespace>,
    /// For each node that could not keep some group, a line with the cause.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<String>,
}

/// A namespace in a [`RewindCheckpoint`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RewoundNamespace {
    /// Its name.
    pub name: String,
    /// Its groups that no live node has kept.
    pub missing_groups: Vec<GroupId>,
}

impl RewindCheckpoint {
    /// Combines what the nodes with these names have reported. The oldest rewind comes first.
    pub fn combine(map: &ClusterMap, parts: &[(&str, &NodeCheckpoint)]) -> Vec<RewindCheckpoint> {
        RewindCheckpoint::combine_across_splits(map, &[], parts)
    }

    /// The same for a cluster whose splits have replaced the `former` groups.
    pub fn combine_across_splits(
        map: &ClusterMap,
        former: &[FormerGroups],
        parts: &[(&str, &NodeCheckpoint)],
    ) -> Vec<RewindCheckpoint> {
        let rewinds = BTreeSet::from_iter(parts.iter().map(|(_, part)| part.incarnation));
        let combine = |incarnation: Incarnation| {
            let map = &map.before_rewind(incarnation, former);
            let own = || parts.iter().filter(|(_, part)| part.incarnation == incarnation);
            let begun_ms = own().map(|(_, part)| part.begun_ms).min().unwrap_or(0);
            let start = RewindStart::new(incarnation, begun_ms);
            let ids = BTreeSet::from_iter(own().flat_map(|(_, part)| &part.namespaces));
            let rewound = map.namespaces.iter().filter(|info| ids.contains(&info.id));
            let namespaces = rewound.map(|info| RewoundNamespace {
                name: info.spec.name.clone(),
                missing_groups: missing_groups(map, info.id, parts, start),
            });
            let holders =
                own().filter(|(_, part)| part.failure.is_none() || !part.groups.is_empty());
            let failures = own()
                .filter_map(|(node, part)| Some(format!("`{node}`, {}", part.failure.as_ref()?)));
            RewindCheckpoint {
                incarnation,
                begun_ms,
                expires_ms: own().map(|(_, part)| part.expires_ms).min().unwrap_or(0),
                nodes: holders.map(|(node, _)| (*node).to_owned()).collect(),
                failures: failures.collect(),
                namespaces: namespaces.collect(),
            }
        };
        rewinds.into_iter().map(combine).collect()
    }
}

fn missing_groups(
    map: &ClusterMap,
    namespace: NamespaceId,
    parts: &[(&str, &NodeCheckpoint)],
    rewind: RewindStart,
) -> Vec<GroupId> {
    let groups = map.groups_of(namespace);
    let mut missing = BTreeSet::from_iter(groups.map(|info| info.id));
    for (node, part) in parts {
        if !missing.is_empty() && map.node(node).is_some_and(|it| it.alive) {
            for kept in part.groups.iter().filter(|it| it.precedes(part.incarnation, rewind)) {
                missing.remove(&kept.group);
            }
        }
    }
    missing.into_iter().collect()
}
