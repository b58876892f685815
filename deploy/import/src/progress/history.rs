//! Which history of the target an import writes to.

use crate::server::Info;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The history of a namespace in one cluster, as INFO shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    pub(crate) cluster: String,
    incarnation: String,
    /// Absent without a home, and at nodes before 0.4.0.
    pub(crate) home_epoch: Option<u64>,
}

impl History {
    /// `None` if the user may not run INFO, or the node has no map yet.
    pub(crate) fn of(info: &Info) -> Option<History> {
        Some(History {
            cluster: info.field("cluster_id")?,
            incarnation: info.field("incarnation").filter(|it| it != "0")?,
            home_epoch: info.field("flotilla_home_epoch").and_then(|it| it.parse().ok()),
        })
    }

    pub(crate) fn is_same_copy(&self, other: &History) -> bool {
        (&self.cluster, &self.incarnation) == (&other.cluster, &other.incarnation)
    }

    /// Whether this copy is the home, by a node's INFO. A copy loses writes only when it rejoins.
    pub(crate) fn is_home(&self, info: &Info) -> bool {
        info.is("role", "master") && History::of(info).is_some_and(|now| now.is_same_copy(self))
    }

    /// Whether it has every write that was acknowledged in `old`.
    pub(crate) fn continues(&self, old: &History) -> bool {
        self.is_same_copy(old)
            && self.home_epoch.zip(old.home_epoch).is_none_or(|(new, old)| new == old)
    }
}

/// By source database.
pub(crate) type Histories = BTreeMap<u32, History>;

/// Rises whenever one of the homes moves.
pub(crate) fn epochs(all: &Histories) -> u64 {
    all.values().filter_map(|it| it.home_epoch).fold(0, u64::saturating_add)
}

pub(crate) fn cluster_of(all: &Histories) -> Option<String> {
    all.values().next().map(|it| it.cluster.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_cluster_incarnation_or_epoch_is_another_history() {
        let of = |cluster: &str, incarnation: &str, home_epoch| History {
            cluster: cluster.to_owned(),
            incarnation: incarnation.to_owned(),
            home_epoch,
        };
        let old = of("1", "1", Some(1));
        for new in [of("2", "1", Some(1)), of("1", "2", None), of("1", "1", Some(3))] {
            assert!(!new.continues(&old), "{new:?}");
        }
        let without_epoch = of("1", "1", None);
        assert!(old.continues(&without_epoch) && without_epoch.continues(&old));
    }
}
