//! Tells a cluster from a later one with the same name and id.

use flotilla_topology::api::ClusterMap;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The random numbers of a cluster's data directories. Nodes are replaced one at a time, so a
/// cluster that shares none with an earlier one has none of its data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directories(BTreeSet<u64>);

impl Directories {
    /// Those in a map.
    pub fn of(map: &ClusterMap) -> Directories {
        Directories(map.directories.values().copied().filter(|number| *number != 0).collect())
    }

    /// Whether none is known, as in the files of release 0.2.0.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a map has one of them; `None` if either side lists none.
    pub fn continue_in(&self, map: &ClusterMap) -> Option<bool> {
        let now = Directories::of(map);
        (!self.is_empty() && !now.is_empty()).then(|| !self.0.is_disjoint(&now.0))
    }
}
