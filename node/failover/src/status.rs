//! The state of automatic failover, as one PD sees it.

use flotilla_topology::ids::ClusterId;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Why a voter would not let a cluster take over now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Obstacle {
    /// The namespace is not automatic, or the voter or the candidate is not among its voters.
    NoVote,
    /// The voter has yet to learn the records of the others.
    Learning,
    /// The home has not been seen to obey the policy.
    Unguarded,
    /// Some groups of the candidate have no leader, or do not obey the policy yet.
    Unready,
    /// The candidate is fenced or rejoining.
    CutOff,
    /// The candidate has fenced a cluster that may have writes of the home.
    Fenced,
    /// The candidate has not received all data of the home, or has lost some.
    Incomplete,
    /// The candidate may lack this many milliseconds of writes, which is above the limit.
    Behind(u64),
    /// The home has acknowledged writes without a peer.
    Alone,
    /// Another takeover is in progress.
    Contested,
    /// Nothing but that the home is working.
    HomeWorks,
    /// The candidate reaches too few voters.
    NoMajority,
    /// Some group of the candidate would commit no write.
    Blocked,
    /// The candidate could not open, because another survivor's PD or its link with it is down.
    Unlinked,
    /// The candidate, or another survivor, has lost entries that it had reported.
    RolledBack,
    /// Another namespace of the set has an obstacle.
    Partner,
}

impl Obstacle {
    /// The nearest one that release 0.3.0 reads.
    pub(crate) fn at_level_3(self) -> Obstacle {
        use Obstacle::*;
        match self {
            NoMajority | Blocked | Unlinked | RolledBack | Partner => Unready,
            known => known,
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Obstacle::NoVote => "it is not a voter",
            Obstacle::Learning => "a new or wiped voter has not heard enough of the others yet",
            Obstacle::Unguarded => "the home has not adopted the policy yet",
            Obstacle::Unready => "not all of its groups have reported a leader and the policy",
            Obstacle::CutOff => "it is fenced, or has not finished its rejoin",
            Obstacle::Fenced => "it has fenced a cluster that the home still replicates to",
            Obstacle::Incomplete => "it has not received all data of the home, or has lost some",
            Obstacle::Behind(ms) => {
                let seconds = ms.div_ceil(1000);
                return write!(out, "it may lack {seconds} s of writes, which is above --max-loss");
            }
            Obstacle::Alone => "the home has acknowledged writes that no peer has confirmed",
            Obstacle::Contested => "another takeover is in progress",
            Obstacle::Blocked => "one of its leaders commits nothing, or has a full disk",
            Obstacle::Unlinked => {
                "it needs the other standbys, and a PD, a syncer or a link is down"
            }
            Obstacle::RolledBack => "it or another standby has started from an older copy",
            Obstacle::NoMajority => "it reaches no majority of the voters without the home",
            Obstacle::Partner => "it could not take over all databases that move together",
            Obstacle::HomeWorks => "the home is working",
        })
    }
}

/// The namespaces that have, or once had, a policy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailoverStatus {
    /// In the order of their names.
    pub namespaces: Vec<NamespaceStatus>,
}

impl FailoverStatus {
    /// The namespaces with automatic failover.
    pub fn automatic(&self) -> impl Iterator<Item = &NamespaceStatus> {
        self.namespaces.iter().filter(|status| status.automatic)
    }

    /// The status of one namespace.
    pub fn namespace(&self, name: &str) -> Option<&NamespaceStatus> {
        self.namespaces.iter().find(|status| status.namespace == name)
    }
}

/// The state of one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NamespaceStatus {
    /// Its name.
    pub namespace: String,
    /// `false` once automatic failover has been turned off.
    pub automatic: bool,
    /// The version of its policy.
    pub version: u64,
    /// The value of `--max-loss`.
    pub max_loss_ms: u64,
    /// The value of `--wait-regions`.
    pub wait_regions: u8,
    /// Whether `--strict` is set.
    #[serde(default)]
    pub strict: bool,
    /// The value of `--alone-after`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alone_after_ms: Option<u64>,
    /// The home is strict, and refuses writes because no peer confirms them.
    #[serde(default)]
    pub refusing: bool,
    /// The databases that fail over together, as the operator named them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set: Option<String>,
    /// The name of its home.
    pub home: String,
    /// All groups of the home obey this version of the policy.
    pub adopted: bool,
    /// A node of the home has recently said that it holds the lease.
    pub leased: bool,
    /// The home acknowledges writes without waiting for a peer, despite `wait_regions`.
    pub alone: bool,
    /// The home and the policy have been the same for long enough that all should be settled.
    pub settled: bool,
    /// Its voters.
    pub voters: Vec<VoterStatus>,
    /// The clusters that could take over.
    pub standbys: Vec<StandbyStatus>,
    /// Why no failover could happen if the home were lost now; `None` if one could.
    pub obstacle: Option<String>,
}

impl NamespaceStatus {
    /// The names of the voters that do not vote.
    pub fn absent(&self) -> Vec<String> {
        self.voters.iter().filter(|it| !it.voting).map(|it| it.name.clone()).collect()
    }

    /// Whether a cluster is among the voters. One that was added later is not, and gets no claims
    /// from the home, so its own status says nothing of the lease or the standbys.
    pub fn has_voter(&self, id: ClusterId) -> bool {
        self.voters.iter().any(|voter| voter.id == id)
    }

    /// Whether the other voters are a majority.
    pub fn has_majority(&self) -> bool {
        2 * self.absent().len() < self.voters.len()
    }
}

/// One voter of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VoterStatus {
    /// Its id.
    pub id: ClusterId,
    /// Its name.
    pub name: String,
    /// It is a witness, not a cluster.
    pub witness: bool,
    /// It has answered recently.
    pub reachable: bool,
    /// It is reachable, holds the policy and has finished learning.
    pub voting: bool,
    /// Why it refuses to vote, if it has said so.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
}

/// One cluster that is not the home.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StandbyStatus {
    /// Its name.
    pub name: String,
    /// Why it could not take over; `None` if it could.
    pub obstacle: Option<String>,
}
