//! The import directory: its lock, the stored progress, and the request to cut over.

use crate::cluster::Slots;
use crate::progress::history::Histories;
use crate::rdb::samples::Samples;
use crate::rdb::{Position, is_default};
use flotilla_base::files;
use flotilla_base::time::format_time;
use flotilla_client::blocking::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

const VERSION: u32 = 1;
const STATE_FILE: &str = "import.json";
const LOCK_FILE: &str = "import.lock";
const SNAPSHOT_FILE: &str = "import-snapshot.rdb";
const JOURNAL_DIR: &str = "import-journal";
const CUTOVER_FILE: &str = "import.cutover";
/// `cut_over` takes the lock for an instant to see whether an importer runs.
const LOCK_ATTEMPTS: usize = 5;
const LOCK_PAUSE: Duration = Duration::from_millis(20);
/// The differences that a comparison names. It counts all of them.
pub(crate) const DIFFERENCES_NAMED_MAX: usize = 100;

/// A key or library that is not the same on both sides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// The source database.
    pub database: u32,
    /// The start of its name, with unprintable bytes escaped.
    pub key: String,
    /// `missing`, `extra`, `value`, `expiry` or `function`.
    pub kind: String,
}

/// The result of comparing the source with the target.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The source's keys that were compared.
    pub keys: u64,
    /// The number of differences.
    pub different: u64,
    /// The first differences.
    pub differences: Vec<Difference>,
}

/// The result of an import.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Whether this run changed the target, or a dry run would.
    pub changed: bool,
    /// The keys of the snapshot or file in each source database.
    pub databases: BTreeMap<u32, u64>,
    /// The function libraries of the snapshot or file.
    pub libraries: usize,
    /// The keys that this run copied from the snapshot or file.
    pub keys_copied: u64,
    /// How long that took.
    pub copy_seconds: f64,
    /// The source's writes that this run followed.
    pub writes_followed: u64,
    /// The masters of a Redis Cluster that were read.
    #[serde(default, skip_serializing_if = "is_default")]
    pub masters: Vec<String>,
    /// Its other masters.
    #[serde(default, skip_serializing_if = "is_default")]
    pub masters_left_out: Vec<String>,
    /// The patterns of the keys that were left out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub excluded: BTreeSet<String>,
    /// When the snapshot was taken, if that was in an earlier run and the source has changed since.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stale_snapshot_at: Option<String>,
    /// The source databases with a home whose keys no other cluster had confirmed at the end.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unconfirmed: Vec<u32>,
    /// In the dry run of a cut-over: the replication offset of each master that has been applied.
    #[serde(default, skip_serializing_if = "is_default")]
    pub source_offsets: Vec<u64>,
    /// Absent if there was no comparison.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comparison: Option<Comparison>,
}

/// A place in the source's replication stream, between two commands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StreamPosition {
    /// The source's replication ID.
    pub(crate) id: String,
    pub(crate) offset: u64,
    /// The database that the stream has selected.
    pub(crate) db: u32,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    /// There is no snapshot yet.
    #[default]
    Starting,
    /// All keys before this position are in the target.
    Copying(Position),
    /// All keys of the snapshot are in the target.
    Copied,
    /// The importer never writes to the target again.
    Finished,
}

/// What a later run needs to resume. It is saved only after the target has acknowledged what it
/// describes, so a resumed import may repeat work but skips none.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct State {
    version: u32,
    /// The source's address, or the checksum of the file.
    pub(crate) source: String,
    pub(crate) targets: BTreeSet<String>,
    /// The selected databases and their namespaces; empty for all.
    pub(crate) selection: BTreeMap<u32, String>,
    pub(crate) merge: bool,
    /// The name of the last run's connections.
    pub(crate) client_name: String,
    /// Source databases whose namespaces were checked or flushed, and may be written to.
    pub(crate) adopted: BTreeSet<u32>,
    pub(crate) phase: Phase,
    /// The target has every write of the source up to here, once the snapshot is copied.
    stream: Option<StreamPosition>,
    /// The same for the shards after the first.
    #[serde(default, skip_serializing_if = "is_default")]
    more_streams: Vec<StreamPosition>,
    /// The IDs of a Redis Cluster's nodes, any of which may be named as the source.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) nodes: BTreeSet<String>,
    /// The slots of each of its masters.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) slots: Vec<Slots>,
    /// The adopted namespaces are emptied once a new snapshot is stored and checked.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) must_flush: bool,
    /// The shards' URLs, without passwords.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) urls: Vec<String>,
    /// The same for the target's nodes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) target_urls: Vec<String>,
    /// Keys that the target must have once they are copied.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) samples: Samples,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) snapshot_ms: Option<u64>,
    /// The shards' write marks for the data that was copied.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) write_marks: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) finished_ms: Option<u64>,
    /// The target's histories in which this progress holds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) histories: Histories,
    /// Absent unless a namespace has a home.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) report: Report,
}

fn shown_time(ms: Option<u64>) -> String {
    ms.map_or_else(|| "an unknown time".to_owned(), format_time)
}

/// The progress from which an import continues in another home.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) phase: Phase,
    pub(crate) streams: Vec<StreamPosition>,
    /// `FLOTILLA TOKEN` of each source database whose namespace is synced.
    pub(crate) tokens: BTreeMap<u32, String>,
}

impl State {
    pub(crate) fn new(
        source: String,
        targets: BTreeSet<String>,
        selection: BTreeMap<u32, String>,
        merge: bool,
    ) -> State {
        State { version: VERSION, source, targets, selection, merge, ..State::default() }
    }

    /// The position in each shard's stream; none unless the import follows.
    pub(crate) fn streams(&self) -> Vec<StreamPosition> {
        self.stream.iter().chain(&self.more_streams).cloned().collect()
    }

    pub(crate) fn set_streams(&mut self, streams: Vec<StreamPosition>) {
        let mut streams = streams.into_iter();
        (self.stream, self.more_streams) = (streams.next(), streams.collect());
    }

    pub(crate) fn finished_at(&self) -> String {
        shown_time(self.finished_ms)
    }

    pub(crate) fn snapshot_at(&self) -> String {
        shown_time(self.snapshot_ms)
    }

    /// The flags that copy everything again.
    pub(crate) fn restart_flags(&self) -> &'static str {
        if self.merge { "--restart" } else { "--restart --flush" }
    }

    /// The error for a finished import whose result may no longer hold.
    pub(crate) fn outdated(&self, why: &str) -> Error {
        let again = self.restart_flags();
        Error::Failed(format!(
            "this import finished at {}, and {why}. Nothing was copied or compared now. If that \
             was a rehearsal, run the import with {again}, which replaces the target's keys",
            self.finished_at()
        ))
    }

    /// Whether both copy the same data to the same place. Nodes of the target may come and go.
    pub(crate) fn is_same_import(&self, other: &State) -> bool {
        self.has_same_data(other) && !self.targets.is_disjoint(&other.targets)
    }

    pub(crate) fn has_same_data(&self, other: &State) -> bool {
        (self.source == other.source || !self.nodes.is_disjoint(&other.nodes))
            && self.selection == other.selection
    }
}

/// The import directory.
pub(crate) struct Dir(pub(crate) PathBuf);

fn remove(path: &Path, how: fn(&Path) -> io::Result<()>) -> Result<()> {
    match how(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::file(path)(error)),
        _ => Ok(()),
    }
}

impl Dir {
    /// Creates the directory for its owner only, because it will hold data.
    pub(crate) fn create(&self) -> Result<()> {
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.0);
        made.map_err(Error::file(&self.0))
    }

    /// The lock, unless an importer holds it. Closing the file releases it.
    pub(crate) fn try_lock(&self) -> Result<Option<File>> {
        let path = self.0.join(LOCK_FILE);
        let file = File::create(&path).map_err(Error::file(&path))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(Error::file(&path)(error)),
        }
    }

    pub(crate) fn lock(&self) -> Result<File> {
        self.create()?;
        for _ in 0..LOCK_ATTEMPTS {
            match self.try_lock()? {
                Some(lock) => return Ok(lock),
                None => std::thread::sleep(LOCK_PAUSE),
            }
        }
        Err(Error::Failed(format!("another import is running in {}", self.0.display())))
    }

    pub(crate) fn read(&self) -> Result<Option<State>> {
        let path = self.0.join(STATE_FILE);
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text.map_err(Error::file(&path))?,
        };
        let why = match serde_json::from_slice::<State>(&text) {
            Ok(mut state) if state.version == VERSION => {
                if state.phase == Phase::Finished && state.finished_ms.is_none() {
                    // Earlier releases did not store the time.
                    let seconds = path.metadata().ok().map(|file| file.mtime().unsigned_abs());
                    state.finished_ms = seconds.map(|seconds| seconds.saturating_mul(1000));
                }
                return Ok(Some(state));
            }
            Ok(state) => format!("it has the unknown version {}", state.version),
            Err(error) => error.to_string(),
        };
        Err(Error::Failed(format!("cannot resume from {}: {why}; use --restart", path.display())))
    }

    pub(crate) fn save(&self, state: &State) -> Result<()> {
        let path = self.0.join(STATE_FILE);
        let text = serde_json::to_vec_pretty(state).map_err(io::Error::other);
        text.and_then(|text| files::replace(&path, &text)).map_err(Error::file(&path))
    }

    pub(crate) fn contains(&self, file: &Path) -> bool {
        let both = file.canonicalize().ok().zip(self.0.canonicalize().ok());
        both.is_some_and(|(file, dir)| file.starts_with(dir))
    }

    fn of_shard(&self, name: &str, shard: usize) -> PathBuf {
        if shard == 0 { self.0.join(name) } else { self.0.join(format!("{name}.{shard}")) }
    }

    pub(crate) fn snapshot(&self, shard: usize) -> PathBuf {
        self.of_shard(SNAPSHOT_FILE, shard)
    }

    pub(crate) fn journal(&self, shard: usize) -> PathBuf {
        self.of_shard(JOURNAL_DIR, shard)
    }

    /// Removes the last shard's first, so that an interruption leaves no gap in the numbers.
    fn remove_of_shards(&self, name: &str, how: fn(&Path) -> io::Result<()>) -> Result<()> {
        let count = (0..).take_while(|shard| self.of_shard(name, *shard).exists()).count();
        (0..count).rev().try_for_each(|shard| remove(&self.of_shard(name, shard), how))
    }

    pub(crate) fn remove_snapshots(&self) -> Result<()> {
        self.remove_of_shards(SNAPSHOT_FILE, |path| std::fs::remove_file(path))
    }

    /// Removes everything that holds data of the source.
    pub(crate) fn remove_data(&self) -> Result<()> {
        self.remove_snapshots()?;
        self.remove_of_shards(JOURNAL_DIR, |path| std::fs::remove_dir_all(path))
    }

    pub(crate) fn request_cutover(&self) -> Result<()> {
        let path = self.0.join(CUTOVER_FILE);
        std::fs::write(&path, "").map_err(Error::file(&path))
    }

    pub(crate) fn is_cutover_requested(&self) -> bool {
        self.0.join(CUTOVER_FILE).exists()
    }

    pub(crate) fn withdraw_cutover(&self) -> Result<()> {
        remove(&self.0.join(CUTOVER_FILE), |path| std::fs::remove_file(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = r#"{"version":1,"source":"a:1","targets":["b:2"],"selection":{"3":"jobs"},
        "merge":false,"client_name":"n","adopted":[3],
        "phase":{"copying":{"byte":90,"db":3,"keys":2}},"stream":{"id":"ab","offset":7,"db":0},
        "report":{"changed":true,"databases":{"3":5},"libraries":0,"keys_copied":2,
        "copy_seconds":0.5,"writes_followed":0}}"#;

    #[test]
    fn the_stored_format_is_stable_and_other_versions_are_refused() {
        let temp = tempfile::tempdir().unwrap();
        let dir = Dir(temp.path().to_owned());
        assert_eq!(dir.read(), Ok(None));
        std::fs::write(temp.path().join(STATE_FILE), GOLDEN).unwrap();
        let mut state = dir.read().unwrap().unwrap();
        assert_eq!(state.phase, Phase::Copying(Position { file: 0, byte: 90, db: 3, keys: 2 }));
        let compact: String = GOLDEN.split_whitespace().collect();
        assert_eq!(serde_json::to_string(&state).unwrap(), compact);
        state.version += 1;
        dir.save(&state).unwrap();
        assert!(dir.read().unwrap_err().to_string().contains("unknown version 2"));
    }

    #[test]
    fn a_directory_has_one_importer() {
        let temp = tempfile::tempdir().unwrap();
        let dir = Dir(temp.path().join("new"));
        let _lock = dir.lock().unwrap();
        assert!(dir.lock().unwrap_err().to_string().contains("another import"));
    }
}
