//! What an operator has asked for a namespace.

use flotilla_topology::api::Home;
use flotilla_topology::ids::ClusterId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A set of clusters or witnesses, which share one space of ids.
pub type Clusters = BTreeSet<ClusterId>;

/// The fewest voters of which one can be lost.
pub const VOTERS_MIN: usize = 3;
/// The default of `--max-loss`.
pub const MAX_LOSS_DEFAULT_MS: u64 = 60_000;
/// The least `--max-loss`. A standby's safe time trails by two seconds on a healthy link, and a
/// lost home may acknowledge writes for the rest of its lease.
pub const MAX_LOSS_MIN_MS: u64 = 10_000;

/// The part of a policy that a group obeys, and stores in its log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guard {
    /// Rises with every change of the policy; 0 for a namespace that never had one.
    pub version: u64,
    /// The home needs a lease, and may be replaced.
    pub automatic: bool,
    /// A write is acknowledged only once a peer has it, unless its group is recorded as alone.
    pub waits: bool,
    /// With `waits`: the group is never alone, and refuses writes instead. Needs format level 4.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
    /// With `waits`, in place of `strict`: the group is strict for this long before it goes on
    /// alone, and then [paces](crate::pacing) its writers. Needs format level 5.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alone_after_ms: Option<u64>,
    /// The clusters and witnesses that vote.
    pub voters: Clusters,
}

impl Guard {
    /// Whether the group refuses writes that no peer would confirm, at least for a time.
    pub fn may_refuse(&self) -> bool {
        self.strict || self.alone_after_ms.is_some()
    }

    /// How many voters are a majority.
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Whether a majority of the voters passes a test.
    pub fn has_majority(&self, agrees: impl Fn(ClusterId) -> bool) -> bool {
        self.voters.iter().filter(|voter| agrees(**voter)).count() >= self.majority()
    }
}

/// The policy of a namespace. The one with the greater version wins everywhere.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// What the groups obey.
    pub guard: Guard,
    /// No standby takes over that may lack more than this much time of acknowledged writes.
    pub max_loss_ms: u64,
    /// The version that last turned automatic failover on. Voters drop what they knew before it,
    /// which may be about an earlier namespace of the same name.
    pub since: u64,
    /// The assignment at that time.
    pub first_home: Home,
    /// Groups that have this assignment, or a later one, adopt the policy without a majority. The
    /// operator vouches that no other home is open.
    pub forced: Option<Home>,
    /// The name of a set of namespaces. Those that share it and their home fail over together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set: Option<String>,
}

/// The next version after `known` that `cluster` may issue. No other cluster issues the same.
pub fn next_version(known: u64, cluster: ClusterId) -> u64 {
    (known | 0xff).saturating_add(1) | u64::from(cluster.0)
}
