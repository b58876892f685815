//! Records changes of users in their [`History`], and merges concurrent ones so that every
//! revocation stays. A version without a history is merged by last-writer-wins.
//!
//! Clusters that merge the same changes in different orders can arrive at different rules with
//! equal histories. Merging those keeps only what both allow, so they converge.

mod parts;
#[cfg(test)]
mod tests;

use crate::ledger::version;
use crate::user_versions::{History, Vector};
use crate::{Change, Contents, Ledger, Update, Version, fingerprint, messages};
use flotilla_protocol::acl::DEFAULT_USER;
use flotilla_topology::api::{UserChange, UserRules, UserTable};
use flotilla_topology::ids::ClusterId;
use parts::{NOPASS, Parts};

fn value_of(rules: &UserRules) -> u64 {
    fingerprint(&messages::encode(rules))
}

/// The fingerprints of the users.
pub fn user_contents(table: &UserTable) -> Contents {
    table.users.iter().map(|(name, user)| (name.clone(), value_of(&user.rules))).collect()
}

/// As [`Ledger::record`], and adds the change that `cluster` made to the users' histories.
pub fn record(
    ledger: &mut Ledger,
    (before, after): (&UserTable, &UserTable),
    cluster: ClusterId,
    now_ms: u64,
) {
    let contents = user_contents(before);
    let mut known = ledger.of(&contents);
    ledger.record(&contents, &user_contents(after), now_ms);
    for (name, version) in &ledger.versions {
        let (old, new) = (before.rules(name), after.rules(name));
        if old == new {
            continue;
        }
        let base_ms = known.versions.get(name).map_or(known.forgotten_ms, |it| it.changed_ms);
        let mut history =
            known.histories.remove(name).unwrap_or(History { base_ms, ..History::default() });
        let change = Vector::of(cluster, version.changed_ms);
        extend(&mut history, Parts::of(name, old), Parts::of(name, new), &change);
        ledger.histories.insert(name.clone(), history);
    }
    ledger.trim();
}

fn extend(history: &mut History, old: Option<Parts>, new: Option<Parts>, change: &Vector) {
    let changed = match (old, new) {
        (Some(old), Some(new)) => {
            for password in old.passwords.iter().filter(|it| !new.passwords.contains(it)) {
                history.revoke(Some(password.as_str()), change);
            }
            [old.enabled != new.enabled, old.passwords != new.passwords, old.rights != new.rights]
        }
        (None, Some(_)) => {
            // Counts as a replacement, so that the later of two creations sets the passwords.
            history.revoke(Some(NOPASS), change);
            [true; 3]
        }
        (_, None) => {
            history.deleted.join(change);
            history.revoke(None, change);
            [true; 3]
        }
    };
    let vectors = [&mut history.enabled, &mut history.passwords, &mut history.rights];
    for (vector, _) in vectors.into_iter().zip(changed).filter(|(_, is_changed)| *is_changed) {
        vector.join(change);
    }
}

/// A version and its history.
pub(crate) type Tracked<'a> = (Version, &'a History);

/// The two versions, if their histories decide between them and not their times.
pub(crate) fn comparable<'a>(
    ours: (Version, Option<&'a History>),
    theirs: (Version, Option<&'a History>),
) -> Option<(Tracked<'a>, Tracked<'a>)> {
    let (own, peer) = (ours.1?, theirs.1?);
    let overlap = own.base_ms < theirs.0.changed_ms && peer.base_ms < ours.0.changed_ms;
    overlap.then_some(((ours.0, own), (theirs.0, peer)))
}

/// Whether the first of two different versions replaces all of the second.
pub(crate) fn replaces(name: &str, (ours, own): Tracked<'_>, (theirs, peer): Tracked<'_>) -> bool {
    let exists = |it: Version| it.value.is_some() || name == DEFAULT_USER;
    match (exists(ours), exists(theirs)) {
        (true, true) => own.covers(peer) && !peer.covers(own),
        (true, false) => own.deleted.covers(&peer.deleted),
        (false, _) => own.deleted.covers(&peer.deleted) && own.deleted != peer.deleted,
    }
}

/// Turns the peer's version in `change` into the merged one, and returns its rules.
fn merge(
    change: &mut Change,
    own: Option<&History>,
    (ours, theirs): (Option<&UserRules>, Option<&UserRules>),
) -> Option<UserRules> {
    let Some(((from, own), (to, peer))) =
        comparable((change.from, own), (change.to, change.history.as_ref()))
    else {
        return theirs.cloned();
    };
    let (name, joined) = (&change.name, own.joined(peer));
    let has_all_deletions = own.deleted == joined.deleted || peer.deleted == joined.deleted;
    let (rules, mut history) = match (Parts::of(name, ours), Parts::of(name, theirs)) {
        _ if ours == theirs => (ours.cloned(), joined),
        _ if replaces(name, (to, peer), (from, own)) => (theirs.cloned(), peer.clone()),
        _ if replaces(name, (from, own), (to, peer)) => (ours.cloned(), own.clone()),
        (Some(ours), Some(theirs)) if has_all_deletions => {
            (Some(parts::merge((&ours, own), (&theirs, peer))), joined)
        }
        _ => (None, joined),
    };
    if ours != theirs && !own.covers(peer) && !peer.covers(own) {
        history.merged_ms = history.latest_ms();
    }
    // For a cluster that goes by times, the result must be later than what it replaces.
    let value = rules.as_ref().map(value_of);
    let after = |it: Version| it.changed_ms.saturating_add(u64::from(it.value != value));
    change.to = Version { changed_ms: after(from).max(after(to)), value, ..to };
    change.history = Some(history);
    rules
}

/// Why a peer's users were not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowError {
    /// A user has changed here since the update was made.
    Outdated,
    /// The peer has sent other rules than it had listed.
    WrongRules,
}

/// Merges a peer's versions into the ledger, given the rules of each change that needs a body.
/// Returns the changes to make to `table`.
pub fn follow(
    ledger: &mut Ledger,
    table: &UserTable,
    mut update: Update,
    rules: Vec<UserRules>,
) -> Result<Vec<UserChange>, FollowError> {
    let contents = user_contents(table);
    let (known, mut rules, mut changes) = (ledger.of(&contents), rules.into_iter(), Vec::new());
    for change in &mut update.changes {
        let name = change.name.clone();
        if version(&known, &name) != change.from {
            return Err(FollowError::Outdated);
        }
        let from = table.rules(&name).cloned();
        let theirs = match change.changes_value() {
            true => change.to.value.and_then(|_| rules.next()),
            false => from.clone(),
        };
        if theirs.as_ref().map(value_of) != change.to.value {
            return Err(FollowError::WrongRules);
        }
        let to = merge(change, known.histories.get(&name), (from.as_ref(), theirs.as_ref()));
        if from != to {
            changes.push(UserChange { name, from, to });
        }
    }
    if ledger.apply(&contents, &update) { Ok(changes) } else { Err(FollowError::Outdated) }
}
