//! Adds a peer cluster at runtime, or re-adds one that was removed.

use super::{PeerRecord, groups, unchanged};
use crate::state::members::{check_address, check_name};
use crate::state::{Refusal, State, refuse};
use flotilla_topology::api::PeerCluster;

/// Addresses of syncers that a peer may have.
const ADDRESSES_MAX: usize = 64;

/// The longest accepted round-trip time. Even twice around the earth takes less.
const RTT_MS_MAX: f64 = 10_000.0;

impl State {
    /// Adds a peer, or brings back one that was removed.
    pub(super) fn add_peer(
        &mut self,
        asked: &str,
        new: PeerCluster,
    ) -> Result<Vec<String>, Refusal> {
        let new = self.completed(new);
        self.check_new(asked, &new)?;
        let (id, name) = (new.id, new.name.clone());
        let listed = self.is_listed(id);
        let PeerCluster { syncers, rtt_ms, .. } = new.clone();
        let known = self.durable.peers.get(&id).map(|record| (record.gone, record.peer.clone()));
        let mut lines = match known {
            Some((None, peer)) if (&peer.syncers, peer.rtt_ms) == (&syncers, rtt_ms) => {
                return Ok(unchanged(&name, "is already a peer"));
            }
            Some((_, peer)) if listed && (&peer.syncers, peer.rtt_ms) != (&syncers, rtt_ms) => {
                refuse!(
                    "cluster `{name}` is in the topology file: change its addresses there, and \
                     restart PD"
                )
            }
            Some((None, _)) => vec![format!("the addresses of `{name}` are updated")],
            Some((Some(_), _)) => vec![
                format!(
                    "`{name}` is a peer again, but fenced: rows may have been garbage-collected \
                     without it"
                ),
                self.how_to_return(&name),
            ],
            None => vec![
                format!("`{name}` is now a live peer"),
                format!("it first gets a full sync of {}", groups(self.synced_groups())),
            ],
        };
        // Earlier tombstones may be collected already, so the log alone could resurrect deleted
        // data at the new peer.
        let merge_epoch = 1;
        let fresh =
            PeerCluster { syncers, rtt_ms, id, name, merge_epoch, ..PeerCluster::default() };
        let new = || PeerRecord { peer: fresh.clone(), added: true, ..PeerRecord::default() };
        let record = self.durable_mut().peers.entry(id).or_insert_with(new);
        if record.gone.is_some() {
            record.comes_back();
        }
        // The topology file takes precedence for a peer that it lists, even a re-added one.
        if !listed {
            let PeerCluster { name, syncers, rtt_ms, .. } = fresh;
            record.added = true;
            record.peer = PeerCluster { name, syncers, rtt_ms, ..record.peer.clone() };
        }
        lines.extend(self.stays_here());
        lines.push(self.elsewhere(id, "add it"));
        Ok(lines)
    }

    /// Fills in omitted fields from the record of a known cluster with that name.
    fn completed(&self, new: PeerCluster) -> PeerCluster {
        let is_it =
            |known: &&PeerCluster| known.name == new.name && (new.id.0 == 0 || new.id == known.id);
        let mut all = self.durable.peers.values().map(|record| &record.peer).filter(is_it);
        // If several former clusters had this name, the operator must choose one.
        let (Some(known), None) = (all.next(), all.next()) else { return new };
        let given = !new.syncers.is_empty();
        let syncers = if given { new.syncers } else { known.syncers.clone() };
        PeerCluster { id: known.id, syncers, rtt_ms: new.rtt_ms.or(known.rtt_ms), ..new }
    }

    /// Validates a new peer against local state. Other clusters are not consulted.
    fn check_new(&self, asked: &str, new: &PeerCluster) -> Result<(), Refusal> {
        let (id, name) = (new.id, &new.name);
        check_name("cluster", name)?;
        if asked != name && asked != id.to_string() {
            refuse!(
                "the request adds `{asked:.80}` but describes cluster {id} `{name}`: name one \
                 cluster"
            );
        }
        if id.0 == 0 {
            refuse!("the cluster id is missing or 0: pass the id of `{name}` with --id, 1 to 255");
        }
        if id == self.settings.cluster || *name == self.settings.name {
            refuse!(
                "this is cluster {} `{}`: a cluster has no link to itself",
                self.settings.cluster,
                self.settings.name
            );
        }
        let listed = self.settings.peers.iter().find(|listed| listed.id == id);
        if let Some(listed) = listed.filter(|listed| listed.name != *name) {
            refuse!("the topology file calls cluster {id} `{}`: use that name", listed.name);
        }
        let mut present = self.durable.present_peers();
        if let Some(twin) = present.find(|peer| (peer.id == id) != (peer.name == *name)) {
            refuse!(
                "cluster {} is called `{}` here: cluster ids and names must be unique, use those \
                 from the new cluster's own configuration",
                twin.id,
                twin.name
            );
        }
        if new.syncers.is_empty() || new.syncers.len() > ADDRESSES_MAX {
            refuse!(
                "`{name}` has {} syncer addresses: pass 1 to {ADDRESSES_MAX} with --syncer, \
                 otherwise the mesh is partial and some writes would never reach it",
                new.syncers.len()
            );
        }
        for address in &new.syncers {
            check_address(name, "syncer", address)?;
        }
        if new.rtt_ms.is_some_and(|rtt| !(0.0..=RTT_MS_MAX).contains(&rtt)) {
            refuse!("a round trip time must be 0 to {RTT_MS_MAX} ms");
        }
        Ok(())
    }
}
