//! The cluster's ACL users. PD stores their rules without interpreting them.
//!
//! Invariants:
//! * The map has only the table's version. Every change therefore raises the epoch, which exposes
//!   an old copy of the store (`behind`), and no hash reaches the HTTP port.
//! * A version is at least the epoch of its change, so it exceeds all earlier versions even after
//!   the store was rebuilt from a map.
//! * A rebuilt store knows from the map that users exist. It accepts no change until a node has
//!   sent its copy of the table back, or an operator has reset the users.

use super::durable::Durable;
use super::{Done, Refusal, State, refuse};
use flotilla_topology::api::{UserChange, UserTable};
use flotilla_topology::features::Feature;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const LOST: &str = "PD's store was rebuilt, and no node has sent its copy of the ACL users back \
                    yet: start a node that has a current users.json, or delete all users with \
                    `flotilla user reset`";

/// The record `users`. It is absent until a user is set, because format level 1 cannot read it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UsersRecord {
    /// The users.
    pub table: Arc<UserTable>,
    /// The table version in the map that this store was rebuilt from.
    #[serde(default)]
    pub lost_version: u64,
}

impl UsersRecord {
    /// The version that the map announces.
    pub fn version(&self) -> u64 {
        self.table.version.max(self.lost_version)
    }

    /// Whether users existed that this store does not have.
    pub fn is_lost(&self) -> bool {
        self.table.version < self.lost_version
    }
}

fn next_version(durable: &Durable) -> u64 {
    durable.counters.epoch.0.max(durable.users.version()) + 1
}

impl State {
    pub(super) fn change_users(&mut self, changes: &[UserChange]) -> Result<Done, Refusal> {
        let before = self.durable.users.table.clone();
        let done = self.store_changes(changes)?;
        self.record_users(&before, false);
        Ok(done)
    }

    /// Changes users without giving them new versions.
    pub(super) fn store_changes(&mut self, changes: &[UserChange]) -> Result<Done, Refusal> {
        let users = &self.durable.users;
        if users.is_lost() {
            refuse!("{LOST}");
        }
        match users.table.changed(changes, next_version(&self.durable)) {
            Some(table) => self.store_users(table),
            None => Ok(Done::Users { applied: false }),
        }
    }

    /// Adopts a node's copy of the table if it is newer than PD's own.
    pub(super) fn restore_users(&mut self, table: UserTable) -> Result<Done, Refusal> {
        let users = &self.durable.users;
        if table.version <= users.table.version || table.version < users.lost_version {
            return Ok(Done::Users { applied: false });
        }
        self.store_users(table)
    }

    pub(super) fn reset_users(&mut self) -> Result<Done, Refusal> {
        self.record_users(&self.durable.users.table.clone(), true);
        self.store_users(UserTable { version: next_version(&self.durable), ..UserTable::default() })
    }

    fn store_users(&mut self, table: UserTable) -> Result<Done, Refusal> {
        if !self.map.allows(Feature::Users) {
            refuse!(
                "ACL users need format level 2, and this cluster is at level {}: finish upgrading \
                 its members (see `flotilla status`)",
                self.map.level
            );
        }
        let json_bytes = serde_json::to_vec(&table).map_or(usize::MAX, |json| json.len());
        UserTable::check_size(json_bytes).map_err(Refusal)?;
        if table != *self.durable.users.table {
            self.durable_mut().users = UsersRecord { table: Arc::new(table), lost_version: 0 };
        }
        Ok(Done::Users { applied: true })
    }

    /// The line for `flotilla status` while the users are missing from a rebuilt store.
    pub(super) fn users_problem(&self) -> Option<String> {
        self.durable.users.is_lost().then(|| LOST.to_owned())
    }
}
