//! A user's rules in the three parts that merge independently.

use crate::user_versions::{History, Vector};
use flotilla_protocol::acl::{DEFAULT_USER, User};
use flotilla_topology::api::UserRules;
use std::collections::BTreeSet;

pub(super) const NOPASS: &str = "nopass";

#[derive(Default)]
pub(super) struct Parts {
    pub(super) enabled: bool,
    /// The hashes, `nopass` and `requirepass`.
    pub(super) passwords: Vec<String>,
    /// All other rules.
    pub(super) rights: Vec<String>,
}

impl Parts {
    /// `None` for a user that does not exist. `default` has its initial rules instead.
    pub(super) fn of(name: &str, rules: Option<&UserRules>) -> Option<Parts> {
        let initial = || (name == DEFAULT_USER).then(|| User::initial(name).rules());
        rules.map(|it| it.0.clone()).or_else(initial).map(Parts::split)
    }

    fn split(rules: Vec<String>) -> Parts {
        let mut parts = Parts::default();
        for rule in rules {
            match rule.as_str() {
                "on" | "off" => parts.enabled = rule == "on",
                NOPASS | "requirepass" => parts.passwords.push(rule),
                _ if rule.starts_with('#') => parts.passwords.push(rule),
                _ => parts.rights.push(rule),
            }
        }
        parts
    }
}

/// Rules that exceed a limit, or that this release cannot read, allow nothing.
fn read(rules: &[String]) -> User {
    User::from_rules(rules).unwrap_or_default()
}

/// The value that replaces the other, if one does.
fn newer<T: Clone + PartialEq>(ours: (&T, &Vector), theirs: (&T, &Vector)) -> Option<T> {
    match (ours.1.covers(theirs.1), theirs.1.covers(ours.1)) {
        (true, false) => Some(ours.0.clone()),
        (false, true) => Some(theirs.0.clone()),
        _ => (ours.0 == theirs.0).then(|| ours.0.clone()),
    }
}

type Side<'a> = (&'a Parts, &'a History);

/// Merges two versions of a user. Their order does not matter.
pub(super) fn merge((ours, own): Side<'_>, (theirs, peer): Side<'_>) -> UserRules {
    let enabled = newer((&ours.enabled, &own.enabled), (&theirs.enabled, &peer.enabled));
    let passwords = newer((&ours.passwords, &own.passwords), (&theirs.passwords, &peer.passwords));
    let rights = newer((&ours.rights, &own.rights), (&theirs.rights, &peer.rights));
    let mut rules = Vec::from_iter((enabled == Some(true)).then(|| "on".to_owned()));
    rules.extend(passwords.unwrap_or_else(|| merge_passwords((ours, own), (theirs, peer))));
    rules.extend(rights.unwrap_or_else(|| {
        Parts::split(read(&ours.rights).common_rights(&read(&theirs.rights)).rules()).rights
    }));
    UserRules(read(&rules).rules())
}

fn merge_passwords(ours: Side<'_>, theirs: Side<'_>) -> Vec<String> {
    let lists = [&ours.0.passwords, &theirs.0.passwords];
    if lists.iter().all(|list| list.iter().any(|it| it == NOPASS)) {
        // The greater list also has `requirepass`, which overrides `nopass`.
        return std::cmp::max(lists[0], lists[1]).clone();
    }
    // `nopass` accepts every password, so the other list is what both allow.
    if let Some(at) = lists.iter().position(|list| **list == [NOPASS]) {
        return lists[1 - at].clone();
    }
    let mut sides = [(ours, theirs), (theirs, ours)]
        .map(|(side, other)| (side.1.replaced_ms(other.1), surviving_passwords(side, other)));
    sides.sort();
    let [(replaced_ms, earlier), (_, mut later)] = sides;
    // If both have replaced a password, the later replacement wins.
    if replaced_ms.is_none() || later.is_subset(&earlier) {
        later.extend(earlier);
    }
    later.into_iter().collect()
}

/// `nopass` would let every revoked password in, so it never survives a concurrent change.
fn surviving_passwords((ours, own): Side<'_>, (theirs, peer): Side<'_>) -> BTreeSet<String> {
    let has_changed = !peer.passwords.covers(&own.passwords);
    let survives = |it: &&String| {
        theirs.passwords.contains(it) || (has_changed && *it != NOPASS && !peer.revokes(it, own))
    };
    ours.passwords.iter().filter(survives).cloned().collect()
}
