//! [`Status`], the successor of [`ClusterStatus`], which cannot get more fields.

use super::{ClusterStatus, Home};
use crate::ids::{ClusterId, GroupId, NamespaceId};
use crate::stamp::Hlc;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

/// All that PD reports. Its JSON is that of the [`ClusterStatus`], with one more field.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "Received")]
#[non_exhaustive]
pub struct Status {
    /// What every release reports.
    #[serde(flatten)]
    pub cluster: ClusterStatus,
    /// What earlier releases report only in words, or not at all.
    pub facts: Facts,
}

/// The facts behind a status's problems and notices. Every field is optional in JSON.
///
/// PD reports them so that no decision has to parse the text of problems or notices.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Facts {
    /// PD's store was lost or is an old copy, so the rest of the status is out of date.
    pub store_lost: bool,
    /// The peers that an automatic failover has fenced, which may rejoin without an operator.
    pub expected_returns: Vec<ClusterId>,
    /// What the fences of those failovers leave out.
    pub spared: Vec<Spared>,
    /// By the peer's name, the `merge_epoch` of the last `link merge`, which compares all rows.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub operator_merges: BTreeMap<String, u64>,
    /// A forced rejoin has raised the incarnation, and has yet to request the comparison of all
    /// rows.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub must_compare_all: bool,
    /// By namespace, the recent requests that were refused only for lack of colocation.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub refused_mixed_slots: BTreeMap<String, u64>,
    /// This cluster is rejoining its peers by itself, and needs no operator so far.
    pub rejoining: bool,
    /// This PD would begin such a rejoin if a peer expected it: it knows of no obstacle.
    pub may_rejoin: bool,
    /// This cluster has only just started, regained contact with a peer, or advanced in a rejoin.
    /// Elections and reconnects are then no faults. Only a voter reports it.
    pub settling: bool,
    /// The peers to which a link has only just gone down, as it does after a full sync and in a new
    /// assignment. Only a voter reports them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub reconnecting: BTreeSet<ClusterId>,
    /// A PD keeps a file with writes that such a rejoin has undone.
    pub cut_off_files: bool,
    /// What the nodes have kept from before rewinds, oldest first.
    pub rewind_checkpoints: Vec<super::RewindCheckpoint>,
    /// The policy of each namespace with a home.
    pub failover: BTreeMap<String, FailoverPolicy>,
    /// This cluster's takeovers that lost no acknowledged write, until the old home is live again.
    pub lossless_takeovers: Vec<LosslessTakeover>,
    /// The same once the old home is live again, until the next fence or move of the home.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub past_lossless_takeovers: Vec<LosslessTakeover>,
    /// For their namespaces, the last cold start of any group here, if all groups have reported.
    pub cold_starts: BTreeMap<String, Hlc>,
    /// The namespaces that a standby would take over if their home were lost now.
    pub protected: Vec<String>,
    /// The voters that this PD does not hear.
    pub unheard_voters: BTreeSet<ClusterId>,
    /// By namespace, the version of the last policy that `--manual --force` has set here.
    pub forced_policies: BTreeMap<String, u64>,
    /// The automatic homes in this cluster that hold their lease.
    pub leased: Vec<String>,
    /// The homes in this cluster that lack their lease.
    pub lost_leases: Vec<LostLease>,
    /// The strict homes in this cluster that refuse writes, because no peer confirms them.
    pub unconfirmed: Vec<String>,
    /// The namespaces whose home has stopped waiting for another region.
    pub alone: Vec<String>,
    /// By the name of the peer, the bandwidth cap that a syncer is waiting for, in bytes a second.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub reached_caps: BTreeMap<String, u64>,
    /// The voters that do not vote, if the others are no majority for some automatic namespace.
    pub absent_voters: Vec<String>,
    /// Groups whose leader commits nothing.
    pub stalled: Vec<GroupId>,
    /// Groups with an unfinished restore.
    pub restoring: Vec<GroupId>,
    /// Groups that have lost rows.
    pub incomplete: Vec<super::IncompleteGroup>,
    /// The running nodes with damaged replicas whose groups have too few intact ones for a quorum.
    pub needs_repair: Vec<String>,
    /// What each of the status's problems is about, in their order. The five fields of indexes
    /// follow from it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<super::Problem>,
    /// The index of the first problem that is not about homes, restores or fenced peers. Such a
    /// problem blocks a switchover.
    pub first_local_problem: Option<usize>,
    /// The indexes of the problems that are about links, homes, votes and fenced peers.
    pub region_problems: Vec<usize>,
    /// The indexes of the problems that a cluster also has while its members start.
    pub member_problems: Vec<usize>,
    /// The size and load of each group that a node has reported, by id.
    pub groups: Vec<super::GroupLoad>,
    /// The disk of each node as of its last heartbeat, by name. A node that is down is listed too.
    pub disks: BTreeMap<String, super::NodeDisk>,
    /// The size and the size limit of each namespace.
    pub namespace_sizes: Vec<super::NamespaceSize>,
    /// By namespace, the cluster to which an unfinished split of all clusters returns the home.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub split_homes: BTreeMap<String, ClusterId>,
    /// The indexes of the problems that affect only the groups of a split that serve no client.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub staging_problems: Vec<usize>,
    /// The groups that splits have replaced in namespaces with a home, oldest first for each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_groups: Vec<super::FormerGroups>,
    /// The forwarded writes of each live node that has forwarded any lately, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub forwarding: BTreeMap<String, super::ForwardingReport>,
    /// The indexes of the problems about forwarded writes. They are among `region_problems` too,
    /// and delay no switchover or recovery.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub forwarding_problems: Vec<usize>,
    /// By namespace and by gate, the live nodes that report it as refusing or holding writes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub closed_gates: BTreeMap<String, BTreeMap<String, Vec<String>>>,
    /// The databases from 1 on that are known to have no key and no tombstone.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub empty_databases: Vec<String>,
    /// The CPU, memory and waits of each live node, by name.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub vitals: BTreeMap<String, super::Vitals>,
}

/// How a namespace fails over, as `flotilla namespace home` has set it. The default is manual.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct FailoverPolicy {
    /// Whether `--auto` is set.
    pub automatic: bool,
    /// The value of `--max-loss`.
    pub max_loss_ms: u64,
    /// Whether `--wait-regions` is 1.
    pub waits: bool,
    /// Whether `--strict` is set.
    pub strict: bool,
    /// The value of `--alone-after`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alone_after_ms: Option<u64>,
    /// The databases that fail over together, as the operator named them.
    pub set: Option<String>,
}

impl FailoverPolicy {
    /// The command that gives a namespace this policy, if it is automatic.
    pub fn command(&self, namespace: &str, home: &str) -> String {
        format!(
            "`flotilla namespace home {} {home} --auto --max-loss {}ms --wait-regions {}{}`",
            self.set.as_deref().unwrap_or(namespace),
            self.max_loss_ms,
            u8::from(self.waits),
            match self.alone_after_ms {
                Some(ms) => format!(" --alone-after {ms}ms"),
                None if self.strict => " --strict".to_owned(),
                None => String::new(),
            }
        )
    }
}

/// The namespaces whose groups still count a fenced peer, as if it were only unreachable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Spared {
    /// The cluster that an automatic failover has fenced.
    pub peer: ClusterId,
    /// The ids that they have in this cluster.
    pub namespaces: BTreeSet<NamespaceId>,
}

impl Spared {
    /// The fence of `peer` spares these namespaces.
    pub fn new(peer: ClusterId, namespaces: BTreeSet<NamespaceId>) -> Spared {
        Spared { peer, namespaces }
    }

    /// Whether a namespace with this home can be spared: only if the peer may write to it.
    pub fn may_include(peer: ClusterId, home: Option<Home>) -> bool {
        home.is_none_or(|home| home.cluster == peer)
    }

    /// Whether this is about the fence of `peer`, and spares a namespace.
    pub fn includes(&self, peer: ClusterId, namespace: NamespaceId) -> bool {
        self.peer == peer && self.namespaces.contains(&namespace)
    }
}

/// A takeover under `--wait-regions` from a home that was not alone, by intact survivors.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LosslessTakeover {
    /// The name of the namespace.
    pub namespace: String,
    /// The old home.
    pub from: ClusterId,
    /// The version of the policy that it obeyed.
    pub policy: u64,
    /// The last cold start of the new home's groups by then. A later one may have lost state.
    pub started: Hlc,
}

/// An automatic home that accepts no writes, because no majority renews its lease.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LostLease {
    /// The name of the namespace.
    pub namespace: String,
    /// When it was last known to hold the lease, in milliseconds since 1970.
    pub held_ms: Option<u64>,
    /// The voters that do not vote, if the others are no majority.
    pub absent_voters: Vec<String>,
}

#[derive(Deserialize)]
struct Received {
    #[serde(flatten)]
    cluster: ClusterStatus,
    facts: Option<Facts>,
}

impl ClusterStatus {
    /// Whether a group has no leader, apart from those in the staging namespace of a split.
    pub fn lacks_serving_leader(&self) -> bool {
        let namespace_of = |id: GroupId| self.map.namespace(self.map.group(id)?.namespace);
        let mut leaderless = self.health.iter().flat_map(|health| &health.leaderless);
        leaderless.any(|id| namespace_of(*id).is_none_or(|it| !it.is_staging()))
    }
}

impl Status {
    /// Without `facts`, they are derived from the words of an earlier release.
    pub fn new(cluster: ClusterStatus, facts: Option<Facts>) -> Status {
        Status { facts: facts.unwrap_or_else(|| Facts::from_words(&cluster)), cluster }
    }
}

impl From<Received> for Status {
    fn from(received: Received) -> Status {
        Status::new(received.cluster, received.facts)
    }
}

impl From<ClusterStatus> for Status {
    fn from(cluster: ClusterStatus) -> Status {
        Status::new(cluster, None)
    }
}

impl Deref for Status {
    type Target = ClusterStatus;

    fn deref(&self) -> &ClusterStatus {
        &self.cluster
    }
}

impl DerefMut for Status {
    fn deref_mut(&mut self) -> &mut ClusterStatus {
        &mut self.cluster
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{ClusterHealth, ClusterMap, PdResponse, PeerCluster, Response, Standing};
    use serde::de::DeserializeOwned;

    fn sent<T: DeserializeOwned>(value: &impl Serialize) -> T {
        serde_json::from_str(&serde_json::to_string(value).unwrap()).unwrap()
    }

    /// A status in the words of release 0.3.0.
    fn released() -> ClusterStatus {
        let (mut map, id) = (ClusterMap::new(ClusterId(1), "west"), ClusterId(2));
        let (name, standing) = ("east".into(), Standing::Fenced);
        map.peers.push(PeerCluster { id, name, standing, ..Default::default() });
        map.peer_levels.insert(id, map.level);
        let notices = [
            "`east` was fenced by an automatic failover, and may rejoin as a standby by itself",
            "rejoining as a standby: waiting",
        ];
        let problems = [
            "home namespace `a` lacks the vote of `witness`",
            "a restore into namespace `a` has not finished",
            "cluster `east` is fenced and receives no writes",
            "node `n1` refuses writes",
        ];
        let (notices, problems) =
            (notices.map(String::from).into(), problems.map(String::from).into());
        let health = Some(ClusterHealth { notices, ..Default::default() });
        ClusterStatus { map, replicas: vec![], links: vec![], problems, health }
    }

    #[test]
    fn the_words_of_an_earlier_release_become_facts() {
        let status: Status = sent(&released());
        let Facts { expected_returns, rejoining, first_local_problem, .. } = status.facts.clone();
        assert_eq!((expected_returns, rejoining), (vec![ClusterId(2)], true));
        assert_eq!(first_local_problem, Some(3));
        let answer = PdResponse::Status { status: released().into() };
        assert_eq!(sent::<Response>(&answer).into_status(), Some(status));
    }

    #[test]
    fn reported_facts_outrank_words_and_earlier_releases_ignore_them() {
        let status = Status::new(released(), Some(Facts::default()));
        assert_eq!((sent(&status), sent(&status)), (status.clone(), released()));
        let response = Response::from(status.clone());
        assert_eq!(sent::<PdResponse>(&response), response.answer);
        assert_eq!(sent::<Response>(&response).into_status(), Some(status));
        assert_eq!(sent::<Response>(&PdResponse::Done).answer, PdResponse::Done);
    }
}
