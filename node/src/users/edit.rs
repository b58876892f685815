//! Turns a request to set or delete users into changes of the stored table. No I/O.

use bytes::Bytes;
use flotilla_protocol::acl::{PasswordHash, User, user_name};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{UserChange, UserRules, UserTable};
use std::collections::BTreeSet;

/// A change of users. It has no `Debug` form, because rules contain passwords.
pub enum Edit {
    /// Applies rules to a user, which is created if it does not exist.
    Set {
        /// The user's name.
        name: Bytes,
        /// The rules, as `ACL SETUSER` takes them.
        rules: Vec<Bytes>,
    },
    /// Deletes the users that exist. Deleting `default` restores its initial rules.
    Delete {
        /// The users' names.
        names: Vec<Bytes>,
    },
}

/// Why a change failed, by what the caller can do next.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EditError {
    /// A name or a rule is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The change is not possible now; the text says why.
    #[error("{0}")]
    Refused(String),
    /// Nothing was changed: try again.
    #[error("the users were not changed: {0}")]
    NotApplied(String),
    /// The change may have been stored.
    #[error("the users may or may not have been changed: {0}")]
    Unknown(String),
}

impl EditError {
    /// The reply to a client.
    pub fn reply(&self) -> Reply {
        let prefix = match self {
            EditError::Invalid(_) | EditError::Refused(_) => "ERR",
            EditError::NotApplied(_) => "TRYAGAIN",
            EditError::Unknown(_) => "UNKNOWN",
        };
        Reply::error(format!("{prefix} {self}"))
    }
}

impl Edit {
    /// The users that it names.
    pub(crate) fn names(&self) -> Vec<String> {
        let names = match self {
            Edit::Set { name, .. } => std::slice::from_ref(name),
            Edit::Delete { names } => names.as_slice(),
        };
        names.iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect()
    }

    /// The changes to make to `table`. `configured` is the hash of the node's `requirepass`.
    pub(super) fn changes(
        &self,
        table: &UserTable,
        configured: Option<PasswordHash>,
    ) -> Result<Vec<UserChange>, EditError> {
        match self {
            Edit::Set { name, rules } => {
                let change = set(table, name, rules, configured).map_err(EditError::Invalid)?;
                Ok(if change.from == change.to { Vec::new() } else { vec![change] })
            }
            Edit::Delete { names } => {
                let names = names.iter().filter_map(|name| std::str::from_utf8(name).ok());
                let existing: BTreeSet<&str> =
                    names.filter(|name| table.users.contains_key(*name)).collect();
                let delete = |name: &str| UserChange {
                    name: name.to_owned(),
                    from: table.rules(name).cloned(),
                    to: None,
                };
                Ok(existing.into_iter().map(delete).collect())
            }
        }
    }

    /// The next version of a table that has a single writer, and the number of changed users.
    pub(super) fn apply(
        &self,
        table: &UserTable,
        configured: Option<PasswordHash>,
    ) -> Result<(UserTable, usize), EditError> {
        let changes = self.changes(table, configured)?;
        let next = table
            .changed(&changes, table.version + 1)
            .expect("the changes are based on this table");
        let json_bytes = serde_json::to_vec(&next).map_or(usize::MAX, |json| json.len());
        UserTable::check_size(json_bytes).map_err(EditError::Refused)?;
        Ok((next, changes.len()))
    }
}

fn set(
    table: &UserTable,
    name: &[u8],
    rules: &[Bytes],
    configured: Option<PasswordHash>,
) -> Result<UserChange, String> {
    let name = user_name(name).map_err(|error| error.to_string())?;
    let from = table.rules(name).cloned();
    let starts_over = rules.first().is_some_and(|rule| rule.eq_ignore_ascii_case(b"reset"));
    let user = match from.as_ref().filter(|_| !starts_over) {
        None => User::initial(name),
        Some(stored) => User::from_rules(&stored.0).map_err(
            |_| "this release cannot read the user's stored rules: start the rules with `reset`",
        )?,
    };
    let user = user.with_rules(rules, configured).map_err(|error| error.to_string())?;
    Ok(UserChange { name: name.to_owned(), from, to: Some(UserRules(user.rules())) })
}
