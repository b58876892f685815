//! The stored record of a peer, and how the topology file updates it.

use crate::state::durable::{Durable, LoadError};
use crate::state::spared::SparedRecord;
use flotilla_topology::api::{PeerCluster, Standing};
use flotilla_topology::ids::{ClusterId, Incarnation};
use flotilla_topology::policy::FormatLevel;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A peer, as it is stored.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct PeerRecord {
    /// As in the map.
    #[serde(flatten)]
    pub peer: PeerCluster,
    /// Added while PD ran, and not in the topology file.
    #[serde(default)]
    pub added: bool,
    /// Why it is no peer at present.
    #[serde(default)]
    pub gone: Option<Gone>,
    /// The fenced clusters that it is reconciled for: after it had fenced them too, it got a full
    /// sync with this cluster's copy of their writes.
    #[serde(default)]
    pub levelled: BTreeSet<ClusterId>,
    /// Its mesh version at that time; 0 if it reports none.
    #[serde(default)]
    pub levelled_mesh: u64,
    /// Its last known incarnation; 0 if none is known.
    #[serde(default)]
    pub life: Incarnation,
    /// Its format level; `None` until a syncer has heard from it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<FormatLevel>,
    /// Its last fence was that of an automatic failover, so it may rejoin without an operator.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_return: bool,
    /// The `merge_epoch` of the last `link merge`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operator_merge: Option<u64>,
    /// What the fence of an automatic failover leaves out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spared: Option<SparedRecord>,
    /// The takeovers from it since that fence that lost no acknowledged write.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lossless: Vec<flotilla_topology::api::LosslessTakeover>,
}

/// Why a cluster is no peer any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Gone {
    /// An operator removed it: only an operator brings it back.
    Removed,
    /// The topology file gives its name to another cluster. Earlier releases also wrote it when the
    /// file did not list the cluster.
    Unlisted,
}

impl PeerRecord {
    /// Makes it a peer again, fenced and not paused.
    pub(super) fn comes_back(&mut self) {
        self.gone = None;
        self.may_return = false;
        self.peer.standing = Standing::Fenced;
        self.peer.paused = false;
    }
}

/// The stored records, updated from the topology file. `first` means that the store is new: a peer
/// that is added later begins with a full sync.
pub fn merged(
    stored: &BTreeMap<ClusterId, PeerRecord>,
    file: &[PeerCluster],
    first: bool,
) -> Result<BTreeMap<ClusterId, PeerRecord>, LoadError> {
    let mut all = stored.clone();
    for record in all.values_mut() {
        let Some(listed) = file.iter().find(|listed| listed.id == record.peer.id) else {
            let replaced = file.iter().any(|listed| listed.name == record.peer.name);
            if replaced && record.gone.is_none() && !record.added {
                record.gone = Some(Gone::Unlisted);
            }
            continue;
        };
        record.peer.name.clone_from(&listed.name);
        record.peer.syncers.clone_from(&listed.syncers);
        record.peer.rtt_ms = listed.rtt_ms;
        record.added = false;
        if record.gone == Some(Gone::Unlisted) {
            record.comes_back();
        }
    }
    for listed in file.iter().filter(|listed| !stored.contains_key(&listed.id)) {
        let peer = PeerCluster { merge_epoch: u64::from(!first), ..listed.clone() };
        let record = PeerRecord { peer, ..PeerRecord::default() };
        all.insert(listed.id, record);
    }
    let mut names = BTreeMap::new();
    for record in all.values().filter(|record| record.gone.is_none()) {
        if let Some(twin) = names.insert(&record.peer.name, record.peer.id) {
            return Err(LoadError::Peers(format!(
                "a cluster in the topology file and a peer added at runtime are both called `{}` \
                 (clusters {twin} and {}): rename the one in the file",
                record.peer.name, record.peer.id
            )));
        }
    }
    Ok(all)
}

/// The mesh version of `new`, which follows `old`.
pub fn mesh_version(old: &Durable, new: &Durable) -> u64 {
    let mesh = |durable: &Durable| {
        Vec::from_iter(durable.present_peers().map(|it| {
            let PeerRecord { spared, may_return, .. } = &durable.peers[&it.id];
            (it.id, it.standing, spared.clone(), *may_return && !it.counts())
        }))
    };
    let (before, now) = (mesh(old), mesh(new));
    // A store from before there were versions has peers and no version.
    let unnumbered = old.counters.mesh == 0 && !now.is_empty();
    old.counters.mesh + u64::from(before != now || unnumbered)
}
