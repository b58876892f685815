//! The stores in a data directory: opening them, recognising damage in their errors, and moving
//! damaged ones aside.

use super::failed;
use super::state::State;
use crate::config::Config;
use crate::process::StartError;
use crate::process::disk::Disk;
use flotilla_engine::rocks::salvage::table_files;
use flotilla_engine::rocks::{Engine, EngineError};
use flotilla_raft::log::LogStore;
use flotilla_topology::ids::GroupId;
use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

pub const DATA: &str = "data";
pub const LOG: &str = "log";
pub const MARK: &str = "log.mark";
/// Holds damaged stores, in one numbered directory for each time that damage was found.
pub const SET_ASIDE: &str = "damaged";
/// A disk that damages new stores this often before any rebuild completes is not tried again.
const SET_ASIDE_MAX: usize = 8;
/// How long the previous process may take to release the directory, and how often that is checked.
const LOCK_WAIT: Duration = Duration::from_secs(1);
const LOCK_POLL: Duration = Duration::from_millis(5);
/// How long a disk gets to recover from an I/O error at start.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);
/// RocksDB reports the operating system's errors only as text.
const EIO: &str = "Input/output error";
const ENOENT: &str = "No such file or directory";

pub type Stores = (Arc<Engine>, Arc<LogStore>);

/// Locks the directory until the file is closed. The stores' own locks move with the stores.
pub fn lock(dir: &Path) -> Result<File, StartError> {
    let (file, deadline) = (File::open(dir).map_err(failed(dir))?, Instant::now() + LOCK_WAIT);
    // Any other error means that the file system cannot lock directories.
    while let Err(TryLockError::WouldBlock) = file.try_lock() {
        if Instant::now() >= deadline {
            return Err(EngineError::InUse(dir.display().to_string()).into());
        }
        std::thread::sleep(LOCK_POLL);
    }
    Ok(file)
}

/// Opens or creates both stores. Blocks.
pub fn open(config: &Config) -> Result<Stores, StartError> {
    open_once(config, false)
}

/// Opens the stores that `state` describes. An I/O error counts only if it repeats. Blocks.
pub fn reopen(config: &Config, state: &State) -> Result<Stores, StartError> {
    let must_exist = state.instance.is_some();
    match open_once(config, must_exist) {
        Err(error) if error.to_string().contains(EIO) => {
            tracing::warn!(%error, "cannot open the stores: trying once more");
            std::thread::sleep(REOPEN_PAUSE);
            open_once(config, must_exist)
        }
        opened => opened,
    }
}

fn open_once(config: &Config, must_exist: bool) -> Result<Stores, StartError> {
    let (dir, memory) = (&config.dir, config.memory_bytes());
    let mut log = config.storage.log(memory);
    if Disk::of(config).is_scarce() {
        log.prefill_bytes = 0;
    }
    let (data, current) = (dir.join(DATA), dir.join(DATA).join("CURRENT"));
    // RocksDB would create an empty store, and delete the table files.
    if !current.exists() && table_files(&data).is_ok_and(|tables| !tables.is_empty()) {
        return Err(super::damaged(dir, true, &format!("{} is missing", current.display())));
    }
    let engine = Engine::open(&data, &config.storage.engine(memory))?;
    engine.set_command_threads(config.command_threads());
    let log_dir = dir.join(LOG);
    // Before the log is opened: that creates a file, which would hide the loss from the next start.
    if must_exist && !has_log_file(&log_dir).map_err(failed(dir))? {
        let cause = format!("{} is missing or has lost its files", log_dir.display());
        return Err(super::damaged(dir, true, &cause));
    }
    Ok((engine, LogStore::open_marked(&log_dir, &dir.join(MARK), &log)?))
}

/// A log that was opened once has a file, even if nothing was written to it.
fn has_log_file(log_dir: &Path) -> io::Result<bool> {
    let entries = match std::fs::read_dir(log_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    for entry in entries {
        if entry?.path().extension().is_some_and(|extension| extension == "raftlog") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// If `cause` is an I/O error, which may be transient: the file that it names, or else all of it.
pub fn unreadable_file(cause: &str) -> Option<&str> {
    let is_file =
        |word: &&str| [".sst", ".raftlog", ".rewrite"].iter().any(|end| word.ends_with(*end));
    let is_io = cause.contains(EIO) || cause.contains(ENOENT);
    is_io.then(|| cause.split([' ', ':']).find(is_file).unwrap_or(cause))
}

/// The damage that an error shows, if any.
pub fn cause(dir: &Path, error: &StartError) -> Option<String> {
    match error {
        StartError::Damaged { cause, .. } => Some(cause.clone()),
        StartError::Log(error) if error.is_damage() => Some(error.to_string()),
        StartError::Engine(EngineError::Rocks(rocks))
            if flotilla_engine::rocks::is_damage(rocks.as_ref()) =>
        {
            Some(data_damage(dir, rocks.as_ref()))
        }
        _ => None,
    }
}

pub fn data_damage(dir: &Path, error: &str) -> String {
    format!("{} is damaged: {error}", dir.join(DATA).display())
}

/// Why a group's log and rows do not belong together, if they do not.
pub fn mismatch(
    dir: &Path,
    (engine, logs): (&Engine, &LogStore),
    group: GroupId,
) -> Result<Option<String>, StartError> {
    let check = || {
        let stored = engine.group(group)?.map(|meta| (meta.applied, meta.membership.configs));
        let (applied, voters) = stored.unwrap_or_default();
        let is_sole = matches!(&voters[..], [only] if only.len() == 1);
        Ok(logs.group(group)?.check_against(applied, is_sole).err())
    };
    let (log, data) = (dir.join(LOG), dir.join(DATA));
    match check() {
        Ok(None) => Ok(None),
        Ok(Some(why)) => {
            Ok(Some(format!("{} does not match {}: {why}", log.display(), data.display())))
        }
        Err(error) => {
            let found = logs.damage().map(str::to_owned);
            found.or_else(|| cause(dir, &error)).map(Some).ok_or(error)
        }
    }
}

/// Returns the first [`mismatch`] of any stored group. If there is none, no log file is missing,
/// and obsolete ones are deleted.
pub fn tidy(
    dir: &Path,
    (engine, logs): (&Engine, &LogStore),
) -> Result<Option<String>, StartError> {
    let rows = engine.groups()?.into_iter().map(|(group, _)| group);
    for group in rows.chain(logs.stored_groups()).collect::<BTreeSet<_>>() {
        if let Some(cause) = mismatch(dir, (engine, logs), group)? {
            return Ok(Some(cause));
        }
    }
    logs.delete_orphans().map_err(failed(dir))?;
    Ok(None)
}

/// Tells the stores from a copy of them: the creation time of a file that is never replaced, or
/// its inode number where the file system keeps no such time.
pub fn instance(dir: &Path) -> io::Result<u64> {
    let mark = std::fs::metadata(dir.join(MARK))?;
    let created = mark.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Ok(created.map_or(mark.ino(), |time| time.as_nanos() as u64))
}

/// The numbers of the directories with damaged stores, newest first.
pub fn set_aside_numbers(dir: &Path) -> io::Result<Vec<u32>> {
    let entries = match std::fs::read_dir(dir.join(SET_ASIDE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut numbers = Vec::new();
    for entry in entries {
        numbers.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()));
    }
    numbers.sort_unstable_by(|a, b| b.cmp(a));
    Ok(numbers)
}

pub fn set_aside_dir(dir: &Path, number: u32) -> PathBuf {
    dir.join(SET_ASIDE).join(number.to_string())
}

/// Moves the stores aside if `state` has condemned them, or finishes an interrupted move.
pub fn set_aside(dir: &Path, state: &mut State) -> io::Result<()> {
    let Some(damage) = state.damage.as_mut().filter(|damage| !damage.set_aside) else {
        return Ok(());
    };
    let numbers = set_aside_numbers(dir)?;
    if damage.number.is_none() && numbers.len() >= SET_ASIDE_MAX {
        return Err(io::Error::other(format!(
            "{}, after {SET_ASIDE_MAX} rebuilds that did not complete: replace the disk, or move \
             `{SET_ASIDE}` out of the directory",
            damage.cause
        )));
    }
    let number = *damage.number.get_or_insert(numbers.first().map_or(1, |last| last + 1));
    state.save(dir)?;
    let to = set_aside_dir(dir, number);
    std::fs::create_dir_all(&to)?;
    for name in [DATA, LOG, MARK] {
        if dir.join(name).exists() {
            std::fs::rename(dir.join(name), to.join(name))?;
        }
    }
    to.ancestors().take(3).try_for_each(|dir| File::open(dir)?.sync_all())?;
    state.damage.iter_mut().for_each(|damage| damage.set_aside = true);
    state.save(dir)
}

/// Deletes all stores that were set aside.
pub fn delete_set_aside(dir: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(dir.join(SET_ASIDE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        deleted => deleted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_move_is_finished_and_new_stores_are_not_moved() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let mut state = State::default();
        state.condemn("a flipped bit");
        state.damage.as_mut().unwrap().number = Some(1);
        state.save(dir).unwrap();
        std::fs::create_dir_all(set_aside_dir(dir, 1).join(DATA)).unwrap();
        for moved in [true, false] {
            std::fs::create_dir(dir.join(LOG)).unwrap();
            set_aside(dir, &mut State::load(dir).unwrap()).unwrap();
            assert_eq!(dir.join(LOG).exists(), !moved);
        }
        assert_eq!(set_aside_numbers(dir).unwrap(), [1]);
        assert!([DATA, LOG].iter().all(|name| set_aside_dir(dir, 1).join(name).exists()));
    }

    #[test]
    fn stores_are_set_aside_a_limited_number_of_times() {
        let dir = tempfile::tempdir().unwrap();
        let mut state = State::default();
        for time in 0..=SET_ASIDE_MAX {
            state.condemn("a flipped bit");
            assert_eq!(set_aside(dir.path(), &mut state).is_ok(), time < SET_ASIDE_MAX);
        }
    }
}
