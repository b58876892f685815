//! A node's ACL users: the current set, where it is stored, and changes to it.
//!
//! PD stores the users of a cluster, and each node caches them in `users.json`. On a standalone
//! node that file is the only copy. Invariants:
//! * A node never goes back to an older table, so a PD with an old or empty store erases nothing.
//! * A node that cannot know the users serves no data ([`Accounts::is_known`]).
//! * A change is in effect on this node when [`Users::edit`] returns.
//!
//! Rules and their checks are in `flotilla_protocol::acl`, and logins are in `server`.
//!
//! A change also reaches requests that wait. A pop that has already begun is delivered, but
//! commands and HTTP requests are checked again after `CLIENT PAUSE`. A client that has not read
//! its replies is disconnected if the rest of its pipeline is no longer allowed.
//!
//! Password hashes are shown by `ACL LIST` and `ACL GETUSER` only. They are not in the cluster map,
//! on any HTTP port, in logs or in the output of `flotilla`.

mod accounts;
mod edit;
mod file;
mod pd;
#[cfg(test)]
mod tests;

pub use accounts::{Account, Accounts};
pub use edit::{Edit, EditError};
pub use file::{edit_directory, read_directory, reset_directory};
pub use pd::{edit_at_pd, fetch};

use flotilla_net::pd_client::PdClient;
use flotilla_protocol::acl::{DEFAULT_USER, PasswordHash, User};
use flotilla_topology::api::UserTable;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::{Mutex, watch};

/// The rules of `default` while the table has none for it.
pub fn initial_default_rules() -> Vec<String> {
    User::initial(DEFAULT_USER).rules()
}

/// The users of one node.
pub struct Users {
    /// The hash of `requirepass`.
    configured: Option<PasswordHash>,
    /// The data directory; `None` keeps the users in memory only.
    dir: Option<PathBuf>,
    /// Set once a cluster member has its PD client; `None` on a standalone node.
    pd: Option<OnceLock<PdClient>>,
    accounts: watch::Sender<Arc<Accounts>>,
    generation: AtomicU64,
    /// The table version in the file. Held while a table is installed.
    saved: Mutex<u64>,
    /// The file could not be read at start, so there are users, whatever the cached map says.
    is_cache_damaged: bool,
    /// See [`Options::protected_mode`](crate::config::Options::protected_mode).
    pub(crate) protected_mode: bool,
}

impl Users {
    /// Users that are not stored.
    pub fn in_memory(requirepass: Option<&str>) -> Users {
        Users::new(requirepass, UserTable::default(), true)
    }

    /// The users of a standalone node. A damaged or lost file is an error: ignoring it would open
    /// the node.
    pub fn standalone(dir: &Path, requirepass: Option<&str>) -> io::Result<Users> {
        let users = Users::new(requirepass, read_directory(dir)?, true);
        file::require(dir)?;
        Ok(Users { dir: Some(dir.to_owned()), ..users })
    }

    /// The cached users of a cluster member. `wanted` is the table version in its cached map.
    pub fn member(dir: &Path, requirepass: Option<&str>, wanted: Option<u64>) -> Users {
        let table = read_directory(dir)
            .inspect_err(|error| tracing::warn!(%error, "the ACL users must be fetched from PD"))
            .ok();
        let known = table.as_ref().zip(wanted).is_some_and(|(has, wanted)| has.version >= wanted);
        let is_cache_damaged = table.is_none();
        let users = Users::new(requirepass, table.unwrap_or_default(), known);
        Users { dir: Some(dir.to_owned()), pd: Some(OnceLock::new()), is_cache_damaged, ..users }
    }

    fn new(requirepass: Option<&str>, table: UserTable, known: bool) -> Users {
        let configured = requirepass.map(|password| PasswordHash::of(password.as_bytes()));
        Users {
            configured,
            dir: None,
            pd: None,
            saved: Mutex::new(table.version),
            accounts: watch::Sender::new(Arc::new(Accounts::new(table.into(), configured, known))),
            generation: AtomicU64::new(1),
            is_cache_damaged: false,
            protected_mode: false,
        }
    }

    /// A number, never 0, that rises after [`Users::accounts`] has changed.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// The current users.
    pub fn accounts(&self) -> Arc<Accounts> {
        self.accounts.borrow().clone()
    }

    /// Notifies of every change of the users.
    pub fn watch(&self) -> watch::Receiver<Arc<Accounts>> {
        self.accounts.subscribe()
    }

    /// Stores a change and puts it into effect here. Returns the number of users that it changed.
    pub async fn edit(&self, edit: &Edit) -> Result<usize, EditError> {
        let Some(pd) = &self.pd else { return self.edit_alone(edit).await };
        let pd = pd.get().ok_or_else(|| EditError::NotApplied("the node is starting".into()))?;
        let (table, changed) = edit_at_pd(pd, edit, self.configured).await?;
        self.adopt(table, true).await;
        Ok(changed)
    }

    async fn edit_alone(&self, edit: &Edit) -> Result<usize, EditError> {
        let mut saved = self.saved.lock().await;
        let (table, changed) = edit.apply(self.accounts().table(), self.configured)?;
        let table = Arc::new(table);
        if changed > 0 {
            self.save(&table).await.map_err(|error| EditError::Unknown(error.to_string()))?;
            *saved = table.version;
            self.publish(table, true);
        }
        Ok(changed)
    }

    /// Takes over a table from PD, unless this node has a newer one. `is_current` says that the
    /// cluster has no newer one. Returns whether the file is up to date.
    async fn adopt(&self, table: Arc<UserTable>, is_current: bool) -> bool {
        let mut saved = self.saved.lock().await;
        let now = self.accounts();
        let known = now.is_known() || is_current;
        let table = if table.version > now.table().version { table } else { now.table().clone() };
        // A revocation must take effect even if the disk is slow or full.
        if table.version > now.table().version || known != now.is_known() {
            self.publish(table.clone(), known);
        }
        if *saved < table.version {
            match self.save(&table).await {
                Ok(()) => *saved = table.version,
                Err(error) => tracing::warn!(%error, "cannot cache the ACL users"),
            }
        }
        *saved >= table.version
    }

    async fn save(&self, table: &Arc<UserTable>) -> io::Result<()> {
        let (Some(dir), table) = (self.dir.clone(), table.clone()) else { return Ok(()) };
        let write = if self.pd.is_some() { file::write } else { file::write_only_copy };
        tokio::task::spawn_blocking(move || write(&dir, &table)).await?
    }

    fn publish(&self, table: Arc<UserTable>, known: bool) {
        if table.version > 0 {
            tracing::info!(version = table.version, users = table.users.len(), "ACL users changed");
        }
        let accounts = Arc::new(Accounts::new(table, self.configured, known));
        // Under the channel's lock, so that a watcher which sees the users also sees the number.
        self.accounts.send_modify(|current| {
            *current = accounts;
            self.generation.fetch_add(1, Ordering::Release);
        });
    }
}
