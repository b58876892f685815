//! Notices that a split has replaced the groups that a tool is working with.

use super::Cluster;
use crate::error::{Error, Result};
use flotilla_group::messages::backup::{Call, SPLIT_SESSION_MIN, Step};
use flotilla_topology::api::{ClusterMap, NamespaceInfo, SplitRole};
use flotilla_topology::ids::{GroupId, NamespaceId};

/// How often a copy starts again because of a split.
pub const RESTARTS_MAX: usize = 4;

/// Whether the map shows a group as a parent that its children have replaced.
pub fn is_retired(map: &ClusterMap, group: GroupId) -> bool {
    map.group(group).is_some_and(|it| map.split_order(it.namespace).role == SplitRole::Retired)
}

pub(crate) fn replaced() -> Error {
    Error::Unreachable("the namespace was split meanwhile: repeat the command".to_owned())
}

/// Whether a retired parent never answers this request.
pub(super) fn needs_serving_group(call: &Call) -> bool {
    match call {
        // It moves a hold, but creates none.
        Call::Step { step: Step::Hold(hold), .. } => hold.index == 0,
        Call::Step { step, .. } => !matches!(step, Step::Release { .. } | Step::Split(_)),
        other => matches!(other, Call::Open { session, .. } if *session < SPLIT_SESSION_MIN),
    }
}

impl Cluster {
    /// Whether the last map shows a namespace of an earlier map with more partitions.
    pub fn was_split(&self, earlier: &NamespaceInfo) -> bool {
        self.map().has_split_since(earlier)
    }

    /// Runs `copy`, and again on the new map if it fails after one of the namespaces was split.
    pub async fn across_splits<T>(
        &self,
        (map, namespaces): (&ClusterMap, &[&NamespaceInfo]),
        copy: impl AsyncFn(&ClusterMap, &[&NamespaceInfo]) -> Result<T>,
    ) -> Result<T> {
        let ids: Vec<NamespaceId> = namespaces.iter().map(|it| it.id).collect();
        let mut copied = Box::pin(copy(map, namespaces)).await;
        let mut was_split = namespaces.iter().any(|it| self.was_split(it));
        for _ in 0..RESTARTS_MAX {
            let map = self.map();
            let current = Vec::from_iter(ids.iter().filter_map(|id| map.namespace(*id)));
            if copied.is_ok() || !was_split || current.len() < ids.len() {
                break;
            }
            tracing::info!("a namespace was split; starting again with its new groups");
            copied = Box::pin(copy(map.as_ref(), current.as_slice())).await;
            was_split = current.iter().any(|it| self.was_split(it));
        }
        copied
    }
}
