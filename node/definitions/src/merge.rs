//! The merge rule: last-writer-wins for each definition, but only among changes that were made
//! while the two clusters replicated it.
//!
//! `since_ms` is when that replication started: the later of the times at which each cluster had
//! the option, the peer and the synced namespace. A wipe starts it again.

use crate::ledger::{Change, Ledger, Version};
use std::collections::BTreeSet;

/// What a cluster does about one definition of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Nothing: the peer has the same, or an older one.
    Keep,
    /// It stores this version, with the peer's definition if that is another.
    Take(Version),
    /// Neither may replace the other until an operator chooses.
    Conflict,
}

/// Whether the version was made or agreed on during the replication.
fn is_replicated(version: Version, since_ms: u64) -> bool {
    version.changed_ms.max(version.shared_ms) >= since_ms
}

/// Whether `ledger` may have dropped a tombstone that is newer than this version.
fn may_have_forgotten(ledger: &Ledger, version: Version) -> bool {
    ledger.forgotten_ms > 0 && version.changed_ms <= ledger.forgotten_ms
}

/// Decides for the cluster with the ledger `own`. Both ledgers come from [`Ledger::of`]. A conflict
/// is one from both sides.
pub fn decide(name: &str, own: &Ledger, peer: &Ledger, since_ms: u64) -> Action {
    let shared = |theirs: Version| Version { shared_ms: since_ms, ..theirs };
    match (own.versions.get(name).copied(), peer.versions.get(name).copied()) {
        (Some(ours), None) if ours.value.is_some() && may_have_forgotten(peer, ours) => {
            Action::Conflict
        }
        (_, None) => Action::Keep,
        (None, Some(theirs)) if !may_have_forgotten(own, theirs) => Action::Take(shared(theirs)),
        (None, Some(theirs)) if theirs.value.is_some() => Action::Conflict,
        (None, Some(_)) => Action::Keep,
        (Some(ours), Some(theirs)) if ours.value == theirs.value => {
            if ours.changed_ms >= theirs.changed_ms && is_replicated(ours, since_ms) {
                return Action::Keep;
            }
            let changed_ms = ours.changed_ms.max(theirs.changed_ms);
            Action::Take(Version { changed_ms, shared_ms: since_ms.max(ours.shared_ms), ..ours })
        }
        (Some(ours), Some(theirs)) => {
            // A deletion wins a tie.
            let rank = |it: Version| (it.changed_ms, it.value.is_none(), it.value);
            let is_behind = rank(ours) < rank(theirs);
            let (older, newer) = if is_behind { (ours, theirs) } else { (theirs, ours) };
            if newer.changed_ms < since_ms || !is_replicated(older, since_ms) {
                Action::Conflict
            } else if is_behind {
                Action::Take(shared(theirs))
            } else {
                Action::Keep
            }
        }
    }
}

/// The names that either ledger has.
pub fn names<'a>(own: &'a Ledger, peer: &'a Ledger) -> BTreeSet<&'a String> {
    own.versions.keys().chain(peer.versions.keys()).collect()
}

/// Everything that `own` takes from `peer`.
pub fn changes(own: &Ledger, peer: &Ledger, since_ms: u64) -> Vec<Change> {
    let change = |name: &String| match decide(name, own, peer, since_ms) {
        Action::Take(to) => Some(Change { name: name.clone(), from: version(own, name), to }),
        Action::Keep | Action::Conflict => None,
    };
    peer.versions.keys().filter_map(change).collect()
}

/// Resolves a conflict in favour of `peer`. That counts as a new change, so it also reaches the
/// clusters that had the same as `own`.
pub fn resolve(name: &str, own: &Ledger, peer: &Ledger, now_ms: u64, since_ms: u64) -> Change {
    let (from, theirs) = (version(own, name), version(peer, name));
    let latest =
        from.changed_ms.max(theirs.changed_ms).max(own.forgotten_ms).max(peer.forgotten_ms);
    let changed_ms = latest.saturating_add(1).max(now_ms).max(since_ms);
    Change {
        name: name.to_owned(),
        from,
        to: Version { changed_ms, shared_ms: since_ms, ..theirs },
    }
}

/// The version of a definition; the default if the ledger has none.
pub fn version(ledger: &Ledger, name: &str) -> Version {
    ledger.versions.get(name).copied().unwrap_or_default()
}
