//! The ACL users of a cluster, as PD stores them and nodes cache them.
//!
//! The rules are opaque here. They contain password hashes, so the table is never part of the map
//! or of a status, and its `Debug` form hides them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Bytes of the table as JSON. It is one record of PD's store, and etcd takes 1.5 MiB at once.
pub const USER_TABLE_BYTES_MAX: usize = 1 << 20;

/// A user's rules, in the syntax of `ACL SETUSER`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UserRules(pub Vec<String>);

impl fmt::Debug for UserRules {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "UserRules({} rules)", self.0.len())
    }
}

/// One user of the table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredUser {
    /// The table version that created it. It distinguishes a user from a deleted one of the same
    /// name, whose connections must be closed.
    pub created: u64,
    /// The user's passwords and rights.
    pub rules: UserRules,
}

/// All users that were set with a command.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UserTable {
    /// Rises with every change; 0 if there has never been one.
    pub version: u64,
    /// The users by name.
    pub users: BTreeMap<String, StoredUser>,
}

/// A compare-and-swap of one user. `None` stands for a user that does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserChange {
    /// The user's name.
    pub name: String,
    /// The rules that the change is based on.
    pub from: Option<UserRules>,
    /// The new rules.
    pub to: Option<UserRules>,
}

impl UserTable {
    /// The rules of a user, if it exists.
    pub fn rules(&self, name: &str) -> Option<&UserRules> {
        self.users.get(name).map(|user| &user.rules)
    }

    /// The table after all `changes`; `None` if one of them is based on outdated rules. It has
    /// `version` unless the changes were already made, so a repeated request does no harm.
    pub fn changed(&self, changes: &[UserChange], version: u64) -> Option<UserTable> {
        let mut next = self.clone();
        for UserChange { name, from, to } in changes {
            match self.rules(name) {
                now if now == to.as_ref() => continue,
                now if now == from.as_ref() => next.version = version,
                _ => return None,
            }
            let created = next.users.remove(name).map_or(version, |user| user.created);
            next.users
                .extend(to.clone().map(|rules| (name.clone(), StoredUser { created, rules })));
        }
        Some(next)
    }

    /// Checks the size of the table's JSON form against [`USER_TABLE_BYTES_MAX`].
    pub fn check_size(json_bytes: usize) -> Result<(), String> {
        if json_bytes <= USER_TABLE_BYTES_MAX {
            return Ok(());
        }
        Err(format!(
            "all users together would take {json_bytes} bytes, and the limit is \
             {USER_TABLE_BYTES_MAX}: delete users or shorten their rules"
        ))
    }
}

/// Whether a table version is left out of the map, which then is as format level 1 has it.
pub(super) fn is_unset(version: &u64) -> bool {
    *version == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(from: Option<&str>, to: Option<&str>) -> [UserChange; 1] {
        let rules = |rule: &str| UserRules(vec![rule.to_owned()]);
        [UserChange { name: "app".into(), from: from.map(rules), to: to.map(rules) }]
    }

    #[test]
    fn a_change_applies_once_and_only_to_the_rules_it_is_based_on() {
        let created = UserTable::default().changed(&change(None, Some("on")), 5).unwrap();
        assert_eq!(created.changed(&change(None, Some("on")), 6), Some(created.clone()));
        assert_eq!(created.changed(&change(None, Some("off")), 6), None);
        let updated = created.changed(&change(Some("on"), Some("#secret")), 7).unwrap();
        assert_eq!(
            serde_json::to_string(&updated).unwrap(),
            r##"{"version":7,"users":{"app":{"created":5,"rules":["#secret"]}}}"##
        );
        assert!(!format!("{updated:?}").contains("secret"));
        let deleted = updated.changed(&change(Some("#secret"), None), 8).unwrap();
        assert_eq!((deleted.version, deleted.users.len()), (8, 0));
    }
}
