//! Detects a stale store: an old copy, or an empty store for a cluster that has data. Decisions
//! based on it would undo the changes it lacks and reuse ids. Every request carries the newest map
//! epoch that its sender has seen, which exposes this.
//!
//! Once a node reports a newer epoch than PD's, PD makes no more decisions until it is restarted
//! with the right store. The cluster keeps serving with the maps it has.
//!
//! A node drops a group only if PD has issued that group's id, and rejects a map that knows fewer
//! groups than it does.

use super::live::Ahead;
use super::{Done, State};
use flotilla_topology::api::PdRequest;
use flotilla_topology::ids::{Epoch, Identity, Role};
use flotilla_topology::refusal::obsolete_map;

/// PD hears from every live node within this time after it starts. Until then, its store may be
/// stale without PD knowing.
const FIRST_WORDS_MS: u64 = 1_500;
/// Refused syncers that the status names at most. The others are refused all the same.
pub(super) const REFUSED_SYNCERS_MAX: usize = 16;

impl State {
    /// Handles a caller that has seen a newer map than PD's. Only a node can halt PD: a syncer's
    /// directory may be left over from before the cluster was restored or recreated.
    pub(super) fn hear_ahead(&mut self, who: &Identity, epoch: Epoch) -> Done {
        if who.role == Role::Syncer && self.live.ahead.is_none() {
            // The store is current if every node has accepted it.
            let is_current = self.durable.counters.bootstrapped && self.live.unheard.is_empty();
            let reason = if is_current { obsolete_map(&who.name) } else { syncer_ahead(&who.name) };
            self.note_refused_syncer(&who.name, &reason);
            return Done::Behind(reason);
        }
        let ahead = Ahead { who: who.to_string(), epoch };
        let reason = self.what_to_do(&ahead);
        if who.role == Role::Node && self.live.ahead.is_none() {
            self.live.ahead = Some(ahead);
        }
        Done::Behind(reason)
    }

    /// Lets the status say why a syncer is refused, which would otherwise seem silent.
    pub(super) fn note_refused_syncer(&mut self, name: &str, reason: &str) {
        let named = &mut self.live.refused_syncers;
        if named.len() < REFUSED_SYNCERS_MAX || named.contains_key(name) {
            named.insert(name.to_owned(), (self.live.now_ms, reason.into()));
        }
    }

    /// The explanation for operators, if PD has halted because its store is stale.
    pub fn behind(&self) -> Option<String> {
        self.live.ahead.as_ref().map(|ahead| self.what_to_do(ahead))
    }

    fn what_to_do(&self, ahead: &Ahead) -> String {
        format!(
            "{} has seen map epoch {}, but this PD is at {}: PD's store was lost or is an old \
             copy, so PD makes no changes and the cluster keeps serving without it. Stop PD and \
             restore the current store, or rebuild it from a node's map.json with \
             `flotilla pd --recover-from`",
            ahead.who, ahead.epoch, self.durable.counters.epoch
        )
    }

    /// Whether a request must wait until PD has heard from the nodes. It may allocate group ids
    /// that they already use.
    pub(super) fn must_listen_first(&self, request: &PdRequest) -> bool {
        // An old copy of the store must not acknowledge a change of users either.
        let changes_users =
            matches!(request, PdRequest::ChangeUsers { .. } | PdRequest::ResetUsers);
        let creates = matches!(
            request,
            PdRequest::CreateNamespace { .. }
                | PdRequest::CreateNamespaceWithOptions { .. }
                | PdRequest::CreateHomeNamespace { .. }
        );
        (changes_users || creates) && self.listens()
    }

    /// Whether PD has just started and has yet to hear from a node that may be alive.
    pub(super) fn listens(&self) -> bool {
        let unheard = |name: &String| self.live.shown.nodes.contains(name);
        self.live.now_ms.saturating_sub(self.live.began_ms) < FIRST_WORDS_MS
            && self.live.unheard.iter().any(unheard)
    }
}

/// The problem of a syncer whose map is newer than PD's, while some nodes may have such a map too.
fn syncer_ahead(name: &str) -> String {
    format!(
        "syncer `{name}` is refused because it has a newer map than PD: if the cluster was \
         restored or recreated, stop the syncer, delete map.json in its `dir`, and start it again"
    )
}

/// Whether a request changes nothing that is stored.
pub(super) fn only_tells(request: &PdRequest) -> bool {
    matches!(
        request,
        PdRequest::Status
            | PdRequest::NodeHeartbeat { .. }
            | PdRequest::NodeLeaves { .. }
            | PdRequest::SyncerHeartbeat { .. }
    )
}
