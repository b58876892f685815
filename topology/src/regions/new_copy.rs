//! When a copy that was created with `--from-peers` is whole.
//!
//! It needs every write that was acknowledged before its creation: from the open home, or else from
//! each peer that is not fenced and has the namespace. That a safe time exists is not enough,
//! because a peer may ship its log from the start. A peer that is loading too has accepted no
//! write, so it is neither awaited nor a source.

use super::{Defect, Question, Regions};
use crate::ids::ClusterId;
use std::fmt;

/// Why a new copy keeps answering `-LOADING`. Clusters are given by name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum NotFilled {
    /// Every peer is fenced, lacks the namespace, or is loading too.
    NoSource,
    /// The PD of this cluster has not answered.
    Silent(String),
    /// The copy of this cluster, which may be the new one, cannot be trusted.
    Defective(String, Defect),
    /// Not all writes of this peer have arrived.
    Receiving(String),
}

impl fmt::Display for NotFilled {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NotFilled::NoSource => out.write_str(
                "no peer can fill it, because each is fenced, has no synced copy, or is loading too",
            ),
            NotFilled::Silent(name) => {
                write!(out, "the PD of `{name}` does not answer, or is not in the topology file")
            }
            NotFilled::Defective(name, defect) => write!(out, "`{name}` {defect}"),
            NotFilled::Receiving(name) => write!(out, "it waits for the data of `{name}`"),
        }
    }
}

impl Regions<'_> {
    /// The peers whose writes a new copy in the cluster `id` needs. There is at least one.
    pub fn fill_sources(
        &self,
        id: ClusterId,
        namespace: &str,
    ) -> Result<Vec<ClusterId>, NotFilled> {
        let own = self.statuses.get(&id).ok_or_else(|| NotFilled::Silent(self.name(id)))?;
        let mut peers =
            Vec::from_iter(own.map.peers.iter().filter(|it| it.counts()).map(|it| it.id));
        let home = self.home(namespace).map(|known| known.home.cluster).filter(|home| {
            peers.contains(home)
                && self.statuses.get(home).is_some_and(|at| self.is_open(at, namespace))
                && !self.condition(*home, namespace).has(Defect::Loading)
        });
        peers.retain(|peer| home.is_none_or(|home| home == *peer));
        let mut sources = Vec::new();
        for peer in peers {
            let condition = self.condition(peer, namespace);
            if condition.has(Defect::Unreported) {
                return Err(NotFilled::Silent(self.name(peer)));
            }
            if condition.has(Defect::Absent) || condition.has(Defect::Loading) {
                continue;
            }
            match condition.obstacle(Question::Survive) {
                Some(defect) => return Err(NotFilled::Defective(self.name(peer), defect)),
                None => sources.push(peer),
            }
        }
        if sources.is_empty() { Err(NotFilled::NoSource) } else { Ok(sources) }
    }

    /// One of the sources of a new copy, once it has all their writes from before `created_ms`.
    pub fn filled_from(
        &self,
        id: ClusterId,
        namespace: &str,
        created_ms: u64,
    ) -> Result<ClusterId, NotFilled> {
        let sources = self.fill_sources(id, namespace)?;
        if let Some(defect) = self.defect(id, namespace) {
            return Err(NotFilled::Defective(self.name(id), defect));
        }
        let lags = |peer: &&ClusterId| self.safe_time_ms(id, **peer, namespace) < Some(created_ms);
        match sources.iter().find(lags) {
            Some(peer) => Err(NotFilled::Receiving(self.name(*peer))),
            None => Ok(sources[0]),
        }
    }
}
