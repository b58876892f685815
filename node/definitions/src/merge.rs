//! The merge rule: last-writer-wins for each definition, but only among changes that were made
//! while the two clusters replicated it. Users with histories are merged by those instead
//! ([`crate::users`]).
//!
//! `since_ms` is when that replication started: the later of the times at which each cluster had
//! the option, the peer and the synced namespace. A wipe starts it again.
//!
//! The newer version must have been made since then, and the older one made or found equal since
//! then. Anything else is a conflict.

#[doc(hidden)]
pub use crate::ledger::version;
use crate::ledger::{Change, Ledger, Version};
use crate::user_versions::History;
use crate::users;
use std::collections::BTreeSet;

/// What a cluster does about one definition of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Nothing: the peer has the same, or an older one.
    Keep,
    /// It stores this version, with the peer's definition if that is another. A user is merged
    /// with it.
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
    let (our_history, their_history) = (own.histories.get(name), peer.histories.get(name));
    let tracked =
        users::comparable((version(own, name), our_history), (version(peer, name), their_history));
    match (own.versions.get(name).copied(), peer.versions.get(name).copied()) {
        (Some(ours), None) if ours.value.is_some() && may_have_forgotten(peer, ours) => {
            Action::Conflict
        }
        (_, None) => Action::Keep,
        (None, Some(theirs)) if !may_have_forgotten(own, theirs) => Action::Take(shared(theirs)),
        (None, Some(theirs)) if theirs.value.is_some() => Action::Conflict,
        (None, Some(_)) => Action::Keep,
        (Some(ours), Some(theirs)) if ours.value == theirs.value => {
            let has_history = match tracked {
                Some(((_, own), (_, peer))) => own.joined(peer) == *own,
                None => our_history.is_some() || history(name, own, peer).is_none(),
            };
            if ours.changed_ms >= theirs.changed_ms && is_replicated(ours, since_ms) && has_history
            {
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
            } else if tracked.map_or(is_behind, |(own, peer)| !users::replaces(name, own, peer)) {
                Action::Take(shared(theirs))
            } else {
                Action::Keep
            }
        }
    }
}

/// The history that goes with the version which `own` takes from `peer`.
fn history<'a>(name: &str, own: &'a Ledger, peer: &'a Ledger) -> Option<&'a History> {
    let side = |it: &'a Ledger| (version(it, name), it.histories.get(name));
    let (ours, theirs) = (side(own), side(peer));
    let is_newer =
        (ours.0.changed_ms, ours.1.is_some()) >= (theirs.0.changed_ms, theirs.1.is_some());
    let stays = ours.0.value == theirs.0.value && users::comparable(ours, theirs).is_none();
    if stays && is_newer { ours.1 } else { theirs.1 }
}

/// The names that either ledger has.
pub fn names<'a>(own: &'a Ledger, peer: &'a Ledger) -> BTreeSet<&'a String> {
    own.versions.keys().chain(peer.versions.keys()).collect()
}

/// Everything that `own` takes from `peer`.
pub fn changes(own: &Ledger, peer: &Ledger, since_ms: u64) -> Vec<Change> {
    let change = |name: &String| match decide(name, own, peer, since_ms) {
        Action::Take(to) => Some(Change {
            name: name.clone(),
            from: version(own, name),
            to,
            history: history(name, own, peer).cloned(),
        }),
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
        history: None,
    }
}
