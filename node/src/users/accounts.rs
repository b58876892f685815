//! One version of the users, parsed and ready for checks.

use bytes::Bytes;
use flotilla_protocol::acl::{DEFAULT_USER, PasswordHash, User};
use flotilla_topology::api::UserTable;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A user as it is on this node.
#[derive(Debug)]
pub struct Account {
    /// The user's name.
    pub name: Arc<str>,
    /// Distinguishes this user from a deleted one of the same name.
    pub created: u64,
    /// Its passwords and rights.
    pub user: User,
    /// Its rights as they are sent with each script call.
    pub(crate) wire_rights: Bytes,
}

/// All users of a node, always including `default`.
#[derive(Debug)]
pub struct Accounts {
    table: Arc<UserTable>,
    by_name: BTreeMap<Arc<str>, Arc<Account>>,
    known: bool,
}

impl Accounts {
    /// Parses a table for a node whose `requirepass` has the hash `configured`.
    pub fn new(table: Arc<UserTable>, configured: Option<PasswordHash>, known: bool) -> Accounts {
        let stored = table.users.iter().map(|(name, stored)| {
            let user = User::from_rules(&stored.rules.0).unwrap_or_else(|_| {
                // The error is not logged: it may quote a hash.
                tracing::error!(
                    user = ?name,
                    "this release cannot read the rules of an ACL user, which is disabled here: \
                     upgrade this node, or set the user again, starting with `reset`"
                );
                User::default()
            });
            // `default` cannot be deleted, so its connections outlive every change.
            (name.as_str(), if name == DEFAULT_USER { 0 } else { stored.created }, user)
        });
        let initial = (DEFAULT_USER, 0, User::initial(DEFAULT_USER));
        let mut by_name = BTreeMap::new();
        for (name, created, user) in [initial].into_iter().chain(stored) {
            let user = user.on_node(configured);
            let wire_rights = user.rights().to_wire();
            let account = Account { name: name.into(), created, user, wire_rights };
            by_name.insert(account.name.clone(), Arc::new(account));
        }
        Accounts { table, by_name, known }
    }

    /// False on a cluster member that has neither a current cache of the users nor PD's answer.
    pub fn is_known(&self) -> bool {
        self.known
    }

    /// The stored form.
    pub fn table(&self) -> &Arc<UserTable> {
        &self.table
    }

    /// The user of this name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<Account>> {
        self.by_name.get(std::str::from_utf8(name).ok()?)
    }

    /// The user `default`.
    pub fn default_account(&self) -> &Arc<Account> {
        &self.by_name[DEFAULT_USER]
    }

    /// Whether the users are known, and a client needs no login.
    pub(crate) fn admits_anonymous(&self) -> bool {
        let default = &self.default_account().user;
        self.known && default.is_enabled() && default.is_nopass()
    }

    /// The present state of a user of an earlier version; `None` if it was deleted since.
    pub fn successor(&self, earlier: &Account) -> Option<&Arc<Account>> {
        self.by_name.get(&earlier.name).filter(|now| now.created == earlier.created)
    }

    /// All users, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Account>> {
        self.by_name.values()
    }
}
