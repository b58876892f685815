//! Which history a data tool reads or writes, and whether its writes would survive a takeover.
//!
//! A tool notes the history of its copy before it writes: the home's assignment and the cluster's
//! incarnation. `await_survival` in `node/client` then waits until every unfenced standby has
//! confirmed the writes, by the safe times. It fails if the cluster was fenced or has rejoined, or
//! after 20 s without progress.

use super::{Defect, Regions};
use crate::api::{ClusterMap, Home, Status};
use crate::ids::Incarnation;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Identifies the history of a copy. It changes when the home moves, and when the cluster rejoins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct History {
    /// The assignment of the namespace, if it has a home.
    pub home: Option<Home>,
    /// The incarnation of the copy's cluster.
    pub incarnation: Incarnation,
}

/// Why writes that a home has acknowledged might not survive a takeover.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum AtRisk {
    /// The cluster has been fenced or has rejoined since, so the writes may be lost already.
    CutOff,
    /// These standbys have not confirmed them.
    Unconfirmed(Vec<String>),
    /// Every peer is fenced. No takeover can happen before one has rejoined and has the writes.
    NoStandby,
    /// The cluster's PD does not answer.
    Unknown,
}

impl fmt::Display for AtRisk {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AtRisk::CutOff => out.write_str("a failover may have cut the writes off"),
            AtRisk::Unconfirmed(peers) => write!(
                out,
                "the writes have not reached `{}`, and would not survive a takeover",
                peers.join("` and `")
            ),
            AtRisk::NoStandby => {
                out.write_str("no other region has the writes until a fenced one has rejoined")
            }
            AtRisk::Unknown => {
                out.write_str("no PD answers, so the writes might not survive a takeover")
            }
        }
    }
}

impl History {
    /// The history of a namespace in the cluster of this map.
    pub fn of(map: &ClusterMap, namespace: &str) -> History {
        History { home: map.home_named(namespace).map(|it| it.home), incarnation: map.incarnation }
    }

    /// What threatens the writes that a cluster acknowledged in this history before `written_ms`,
    /// by its status now. A switchover loses none, and a namespace without a home has no takeover.
    pub fn risk(&self, status: &Status, namespace: &str, written_ms: u64) -> Option<AtRisk> {
        self.home?;
        let Some(info) = status.synced(namespace).filter(|_| !status.facts.store_lost) else {
            return Some(AtRisk::Unknown);
        };
        let condition = Regions::of([status]).condition(status.map.cluster, namespace);
        let lost = [Defect::Fenced, Defect::Rewinding, Defect::LostState];
        if status.map.incarnation != self.incarnation || lost.iter().any(|it| condition.has(*it)) {
            return Some(AtRisk::CutOff);
        }
        let standbys = || status.map.peers.iter().filter(|peer| peer.counts());
        if standbys().next().is_none() {
            return (!status.map.peers.is_empty()).then_some(AtRisk::NoStandby);
        }
        let lacks = |peer| status.delivered_to(peer, Some(info.id)) < Some(written_ms);
        let behind = Vec::from_iter(standbys().filter(|it| lacks(it.id)).map(|it| it.name.clone()));
        (!behind.is_empty()).then_some(AtRisk::Unconfirmed(behind))
    }
}
