//! Health data: what nodes report about themselves, and what PD derives from all heartbeats.
//!
//! Replication lag has one definition everywhere: the age of the oldest acknowledged client write
//! that the peer lacks. Ticks and garbage collection do not count. A lag that cannot be determined
//! is unknown, never 0.

use super::{ClusterStatus, GroupSafeTime, SafeTime};
use crate::ids::{ClusterId, GroupId, ReplicaId, Role};
use serde::{Deserialize, Serialize};

/// How the problem of an unfinished restore begins in a cluster's status.
pub const RESTORE_PROBLEM_PREFIX: &str = "a restore into namespace ";

/// What a node observes about itself, sent with each heartbeat.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// The node is shutting down.
    pub stopping: bool,
    /// The node starts no membership change from a map with a lower epoch any more.
    pub map_epoch: crate::ids::Epoch,
    /// Groups whose local replica is not in contact with a leader that has a quorum.
    pub leaderless: Vec<GroupId>,
    /// Groups that the node leads, and whose pending entries are not being committed and applied.
    pub stalled: Vec<GroupId>,
    /// Nodes that do not answer this node's probes.
    pub unreachable: Vec<String>,
    /// The node refuses writes because its disk is nearly full.
    pub disk_full: bool,
    /// The node's store is throttling writes.
    pub throttled: bool,
    /// Its load and disk space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<Box<super::NodeUsage>>,
    /// The home of each local group that has one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub homes: Vec<super::GroupHome>,
    /// Recent client requests that ended with `-TRYAGAIN` or `-UNKNOWN`.
    pub failed_requests: u64,
    /// The archives of the groups that the node leads.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub archives: Vec<super::ArchiveStatus>,
    /// Groups that the node leads, and in which a restore of any kind has not finished.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restoring: Vec<GroupId>,
    /// The lag of each peer in each synced group that the node leads. Unknown lags are left out.
    pub lags: Vec<LogLag>,
    /// The safe times of each synced group that has a replica on the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub safe_times: Vec<GroupSafeTime>,
}

/// A peer's lag according to a group's log and the acknowledged position recorded in the group.
/// Syncers record that position once a second, so this can exceed the true lag by about as much.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct LogLag {
    /// The sending group.
    pub group: GroupId,
    /// The receiving cluster.
    pub peer: ClusterId,
    /// Age of the oldest client write after the acknowledged position; 0 if there is none.
    pub seconds: f64,
    /// Log index of that write; 0 if there is none.
    pub index: u64,
    /// Log entries from that write on, ticks included.
    pub entries: u64,
}

/// The parts of a cluster's status that PD derives from heartbeats.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterHealth {
    /// Increases whenever a PD becomes the leader. Heartbeat counts restart with it.
    pub pd_term: u64,
    /// PD's store was lost or is an old copy, so the rest of the status is out of date.
    pub store_lost: bool,
    /// All nodes, syncers and PDs.
    pub members: Vec<MemberHealth>,
    /// The versions of the members that report one; release 0.1.0 does not.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<super::MemberVersion>,
    /// The load of each live node that reports it, by name.
    #[serde(skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub usage: std::collections::BTreeMap<String, super::NodeUsage>,
    /// The state of each home namespace.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub homes: Vec<super::HomeStatus>,
    /// Groups without a leader. One whose leadership is being transferred is not among them.
    pub leaderless: Vec<GroupId>,
    /// Replicas that a quorum cannot rely on now: down, not started, stuck or behind.
    pub unready_replicas: Vec<ReplicaId>,
    /// PD's operations, such as drains, with their progress.
    #[serde(skip_serializing_if = "super::ScheduleStatus::is_default")]
    pub schedule: super::ScheduleStatus,
    /// The continuous archives that follow this cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub archives: Vec<super::ArchiveStatus>,
    /// The lag of every peer in every synced group.
    pub lags: Vec<GroupLag>,
    /// The safe times of every peer in every synced namespace.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub safe_times: Vec<SafeTime>,
    /// Conditions that deserve attention but are not problems, one line each.
    pub notices: Vec<String>,
}

/// One process of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberHealth {
    /// Node, syncer or PD.
    pub role: Role,
    /// Unique among the members of that role.
    pub name: String,
    /// Whether PD has heard from it lately.
    pub alive: bool,
    /// Whether it is the leading PD.
    #[serde(default)]
    pub leads: bool,
    /// Heartbeats received in this [`ClusterHealth::pd_term`].
    #[serde(default)]
    pub heartbeats: u64,
    /// Time until its certificate expires; `None` if it does not report that.
    #[serde(default)]
    pub certificate_seconds_left: Option<i64>,
    /// Live nodes that this node cannot reach.
    #[serde(default)]
    pub unreachable: Vec<String>,
}

/// The lag of one peer in one group.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct GroupLag {
    /// The sending group.
    pub group: GroupId,
    /// The receiving cluster.
    pub peer: ClusterId,
    /// The lag; `None` if it is unknown.
    pub seconds: Option<f64>,
}

/// The lag of a whole link.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct LinkLag {
    /// The largest lag among the groups for which it is known; 0 if there are none.
    pub at_least: f64,
    /// The group with that lag, unless it is 0.
    pub group: Option<GroupId>,
    /// Whether the lag of every group is known.
    pub complete: bool,
}

impl LinkLag {
    /// The lag of the link from the lags of its groups.
    pub fn of(groups: impl IntoIterator<Item = GroupLag>) -> LinkLag {
        let mut lag = LinkLag { complete: true, ..LinkLag::default() };
        for GroupLag { group, seconds, .. } in groups {
            match seconds {
                Some(seconds) if seconds > lag.at_least => {
                    (lag.at_least, lag.group) = (seconds, Some(group));
                }
                Some(_) => {}
                None => lag.complete = false,
            }
        }
        lag
    }

    /// The lag in seconds; `None` if it is unknown for any group.
    pub fn seconds(self) -> Option<f64> {
        self.complete.then_some(self.at_least)
    }
}

impl ClusterStatus {
    /// The lag of the link to `peer`.
    pub fn lag_to(&self, peer: ClusterId) -> LinkLag {
        if let Some(health) = &self.health {
            return LinkLag::of(health.lags.iter().copied().filter(|lag| lag.peer == peer));
        }
        // A PD of release 0.1.0 has only the syncers' figures, which miss what they have not read.
        let waiting = self.links.iter().filter(|it| it.peer == peer && it.backlog_entries > 0);
        let lags =
            waiting.map(|it| GroupLag { group: it.group, peer, seconds: Some(it.lag_seconds) });
        LinkLag { complete: false, ..LinkLag::of(lags) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::ClusterMap;

    #[test]
    fn one_unknown_group_makes_the_lag_of_a_link_a_lower_bound() {
        let lag = |group, seconds| GroupLag { group: GroupId(group), peer: ClusterId(2), seconds };
        let known = LinkLag::of([lag(1, Some(0.0)), lag(2, Some(4.0)), lag(3, Some(1.0))]);
        assert_eq!((known.seconds(), known.group), (Some(4.0), Some(GroupId(2))));
        let partly = LinkLag::of([lag(1, None), lag(2, Some(4.0))]);
        assert_eq!((partly.seconds(), partly.at_least), (None, 4.0));
        assert_eq!(LinkLag::of([]).seconds(), Some(0.0), "no namespace is synced");
    }

    #[test]
    fn the_status_of_a_released_pd_is_read_and_its_lag_is_unknown() {
        let map = ClusterMap::new(ClusterId(1), "east");
        let old = serde_json::json!({ "map": map, "replicas": [], "links": [], "problems": [] });
        let status: ClusterStatus = serde_json::from_value(old).unwrap();
        assert_eq!(status.health, None);
        assert_eq!(status.lag_to(ClusterId(2)).seconds(), None);
    }
}
