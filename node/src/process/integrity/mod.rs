//! Keeps replicas with damaged or rolled-back storage from running, and has them rebuilt.
//!
//! The log and RocksDB are shared by all groups, so damage anywhere costs the node all its
//! replicas. The node records the damage (`state`), moves both stores aside (`stores`), and reports
//! the lost replica ids to PD (`directory_check`), which gives it new ones. Invariants:
//! * A replica id that may have lost an acknowledged entry or a vote never runs again, unless an
//!   operator has repaired it (`repair`).
//! * The damage is on record before any file is moved, and each step can be repeated after a crash.
//! * Damaged stores are deleted only after PD has replaced every lost replica, which takes a leader
//!   and a quorum without it.
//!
//! A standalone node has nothing to rebuild from, and refuses to start.
//!
//! A node that finds the damage while running executes itself again under the same process id,
//! which closes client connections once. A first I/O error in a read may be transient, so the node
//! exits with code 1 and keeps its stores. The file counts as damaged only if it fails again after
//! a restart.

mod directory_check;
pub mod repair;
mod scrub;
pub(super) mod state;
mod stores;

#[cfg(test)]
mod tests;

use crate::config::Config;
use crate::process::StartError;
use crate::process::disk::Disk;
use crate::router::RoutingTable;
use flotilla_base::threads::may_block;
use flotilla_engine::rocks::Engine;
use flotilla_raft::log::LogStore;
use flotilla_topology::api::GroupInfo;
use flotilla_topology::ids::{GroupId, ReplicaId};
use parking_lot::Mutex;
use state::{Damage, State};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

#[cfg(test)]
pub use stores::open as open_stores;

/// How long a node that has stopped its replicas stays up for their groups to elect other leaders,
/// so that the commands in flight get their replies.
const ELECTIONS_WAIT: Duration = Duration::from_secs(4);
const ELECTIONS_POLL: Duration = Duration::from_millis(50);

/// The stores of a node, and what is known about their integrity.
pub struct Integrity {
    /// The data store.
    pub engine: Arc<Engine>,
    /// The Raft log store.
    pub logs: Arc<LogStore>,
    dir: PathBuf,
    disk: Disk,
    standalone: bool,
    state: Mutex<State>,
    /// The directory is a copy, and no replica starts until PD has judged it.
    held: AtomicBool,
    /// The first damage found since the stores were opened.
    found: OnceLock<String>,
    /// Cancelled once that damage is on record and the replicas have stopped.
    halted: CancellationToken,
    _lock: File,
}

impl Integrity {
    /// Opens the stores. If they are damaged, a cluster member gets empty ones. Blocks.
    pub fn open(config: &Config, standalone: bool) -> Result<Arc<Integrity>, StartError> {
        let dir = &config.dir;
        let lock = stores::lock(dir)?;
        let mut state = State::load(dir).map_err(failed(dir))?;
        let (engine, logs) = match standalone {
            true => open_standalone(config, &mut state)?,
            false => open_member(config, &mut state)?,
        };
        publish(&state);
        Ok(Arc::new(Integrity {
            engine,
            logs,
            dir: dir.clone(),
            disk: Disk::of(config),
            standalone,
            held: AtomicBool::new(state.unchecked.is_some_and(|unchecked| unchecked.copied)),
            state: Mutex::new(state),
            found: OnceLock::new(),
            halted: CancellationToken::new(),
            _lock: lock,
        }))
    }

    /// Whether a replica may run on these stores.
    pub fn admits(&self, replica: ReplicaId) -> bool {
        let state = self.state.lock();
        self.found.get().is_none()
            && !self.held.load(Ordering::Acquire)
            && !state.is_lost(replica)
            && !state.dropping.contains(&replica)
    }

    /// Lets replicas run that were added to a standalone node's map after a finished repair. The
    /// repair left every replica that it did not know marked as lost.
    pub fn admit_added(&self, replicas: impl Iterator<Item = ReplicaId>) -> io::Result<()> {
        let state = self.state.lock();
        let added: Vec<_> =
            replicas.filter(|replica| state.damage.is_none() && state.is_lost(*replica)).collect();
        drop(state);
        if added.is_empty() { Ok(()) } else { self.update(|state| state.repaired.extend(added)) }
    }

    /// Records that the deletion of a replica begins or has ended. In between it does not start,
    /// even from an older map: its rows without its log would look like damage.
    pub fn set_dropping(&self, replica: ReplicaId, dropping: bool) -> io::Result<()> {
        self.update(|state| {
            if dropping {
                state.dropping.insert(replica);
            } else {
                state.dropping.remove(&replica);
            }
        })
    }

    /// Whether an empty replica may give its group the initial membership. Repaired replicas that
    /// kept nothing could otherwise found the group a second time, beside an intact one.
    pub fn may_initialize(&self, group: &GroupInfo, replica: ReplicaId) -> bool {
        let is_alone = group.birth.len() == 1 && group.replicas == group.birth;
        is_alone || !self.state.lock().repaired.contains(&replica)
    }

    /// Whether a group's log and rows belong together. If they do not, that is damage.
    pub fn verify(&self, group: GroupId) -> Result<bool, StartError> {
        let mismatch = stores::mismatch(&self.dir, (&self.engine, &self.logs), group)?;
        Ok(mismatch.map(|cause| self.found.set(cause)).is_none())
    }

    /// The damage found since the stores were opened, if any.
    pub fn damage(&self) -> Option<&str> {
        if self.found.get().is_none() {
            let rows = self.engine.damage().map(|error| stores::data_damage(&self.dir, error));
            let cause = rows.or_else(|| self.logs.damage().map(str::to_owned))?;
            let _ = self.found.set(cause);
        }
        self.found.get().map(String::as_str)
    }

    /// Puts the damage on record, after the replicas have stopped. The next start acts on it.
    /// After an error the process must exit. The first I/O error in a file is returned as one,
    /// because it may be transient: the stores are kept, and the next process reads them again.
    pub fn record(&self, cause: &str) -> io::Result<()> {
        let known = self.state.lock().unreadable.clone();
        if let Some(file) = stores::unreadable_file(cause)
            && known.as_deref() != Some(file)
        {
            self.update(|state| state.unreadable = Some(file.to_owned()))?;
            return Err(io::Error::other("the error may be transient, so the stores are kept"));
        }
        if !self.halted.is_cancelled() {
            tracing::error!("{cause}: all replicas of this node are stopped");
            self.update(|state| state.condemn(cause))?;
            self.halted.cancel();
        }
        Ok(())
    }

    /// Returns once damage has stopped the replicas, and other nodes have had time to take over.
    pub async fn halted(&self, routes: &RoutingTable) -> StartError {
        self.halted.cancelled().await;
        let deadline = Instant::now() + ELECTIONS_WAIT;
        let leads =
            |group: &GroupInfo| group.leader.as_ref().is_some_and(|it| it.node == routes.node);
        while routes.map().is_some_and(|map| map.groups.iter().any(leads))
            && Instant::now() < deadline
        {
            tokio::time::sleep(ELECTIONS_POLL).await;
        }
        damaged(&self.dir, self.standalone, self.damage().unwrap_or_default())
    }

    /// Records a clean shutdown: a copy of the directory made from now on is complete.
    pub fn close(&self) {
        if !self.standalone
            && let Err(error) = self.update(|state| state.clean = true)
        {
            tracing::warn!(%error, "cannot record the clean shutdown");
        }
    }

    /// Changes the state, in memory only after it has changed on the disk.
    fn update(&self, change: impl FnOnce(&mut State)) -> io::Result<()> {
        may_block(|| {
            let mut state = self.state.lock();
            let mut next = state.clone();
            change(&mut next);
            next.save(&self.dir)?;
            publish(&next);
            *state = next;
            Ok(())
        })
    }
}

fn publish(state: &State) {
    metrics::gauge!("flotilla_storage_damaged").set(u8::from(state.damage.is_some()));
}

fn open_standalone(config: &Config, state: &mut State) -> Result<stores::Stores, StartError> {
    let dir = &config.dir;
    if let Some(damage) = state.damage.as_ref().filter(|damage| !damage.seen_at_open) {
        return Err(damaged(dir, true, &damage.cause));
    }
    let opened = stores::reopen(config, state).and_then(|(engine, logs)| {
        match stores::tidy(dir, (&engine, &logs))? {
            Some(cause) => Err(damaged(dir, true, &cause)),
            None => Ok((engine, logs)),
        }
    });
    let damage = match &opened {
        Ok(_) => None,
        Err(error) => match stores::cause(dir, error) {
            Some(cause) => Some(Damage { cause, seen_at_open: true, ..Damage::default() }),
            None => return opened,
        },
    };
    let instance = match damage {
        None => Some(stores::instance(dir).map_err(failed(dir))?),
        Some(_) => state.instance,
    };
    if state.damage != damage || state.instance != instance {
        state.instance = instance;
        state.damage.clone_from(&damage);
        state.save(dir).map_err(failed(dir))?;
    }
    damage.map_or(opened, |damage| Err(damaged(dir, true, &damage.cause)))
}

fn open_member(config: &Config, state: &mut State) -> Result<stores::Stores, StartError> {
    let dir = &config.dir;
    stores::set_aside(dir, state).map_err(failed(dir))?;
    let (engine, logs) = match stores::reopen(config, state) {
        Ok(stores) => stores,
        Err(error) => {
            state.condemn(&stores::cause(dir, &error).ok_or(error)?);
            stores::set_aside(dir, state).map_err(failed(dir))?;
            stores::open(config)?
        }
    };
    // A mismatch may be a replica that was being deleted. Only the map tells: see `verify`.
    stores::tidy(dir, (&engine, &logs))?;
    state.begin_run(logs.opened_end(), stores::instance(dir).map_err(failed(dir))?);
    state.save(dir).map_err(failed(dir))?;
    if let Some(damage) = &state.damage {
        tracing::error!(
            "{}: the replicas of this node stay stopped until they are rebuilt from other nodes; \
             `flotilla status` shows whether that takes `flotilla node repair`",
            damage.cause
        );
    }
    Ok((engine, logs))
}

fn damaged(dir: &Path, standalone: bool, cause: &str) -> StartError {
    let dir = dir.display().to_string();
    let is_plain = dir.chars().all(|c| c.is_alphanumeric() || "/._-+".contains(c));
    let dir = if is_plain { dir } else { format!("'{}'", dir.replace('\'', r"'\''")) };
    let arguments = if standalone { format!("--dir {dir}") } else { "--config FILE".to_owned() };
    StartError::Damaged { cause: cause.to_owned(), arguments }
}

fn failed(dir: &Path) -> impl Fn(io::Error) -> StartError {
    |source| StartError::Directory { dir: dir.display().to_string(), source }
}
