//! Keeps a node's rows from before each rewind, as RocksDB checkpoints.
//!
//! Every replica keeps its rows just before it applies the entry that starts a rewind, so no way of
//! ordering one bypasses this. A group that is cut off accepts no writes, so the first group's
//! checkpoint usually serves all others on the node. A replica that lagged takes another.
//!
//! ```text
//! before-rewind/INCARNATION/index     which checkpoint has which group; written after it
//! before-rewind/INCARNATION/NUMBER/   a checkpoint
//! ```
//!
//! A group in an index is never replaced, and half-rewound rows are never kept. A checkpoint that
//! cannot be taken does not stop the rewind; PD is told the cause until the node restarts. All
//! methods block.
//!
//! A checkpoint copies nothing, but keeps the files that compactions replace. The node deletes it
//! after `keep_before_rewind`, or as soon as its largest compaction would not fit above the disk
//! reserve. Beyond 16 rewinds it first deletes those that repeated an unfinished one, then the
//! oldest.

pub(crate) mod index;
mod start;
#[cfg(test)]
mod tests;

pub(super) use start::{expects_rewind, rewind_started_by};

use crate::messages::backup::Position;
use crate::sync::home::LocalRow;
use flotilla_base::files;
use flotilla_engine::rocks::Engine;
use flotilla_engine::rocks::checkpoint::{Checkpoint, CheckpointRows};
use flotilla_engine::rows::TabletRows;
use flotilla_model::view::{Overlay, View};
use flotilla_topology::api::{ClusterMap, KeptGroup, NodeCheckpoint, RewindStart};
use flotilla_topology::ids::{GroupId, Incarnation, NamespaceId};
use index::Index;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

const FOLDER: &str = "before-rewind";
const INDEX: &str = "index";
/// Checkpoints of one rewind. Further groups that need their own are not kept on this node.
const CHECKPOINTS_MAX: u32 = 256;

/// What the checkpoints need to know of their node.
pub trait Host: Send + Sync {
    /// The cluster map, if the node has one.
    fn map(&self) -> Option<Arc<ClusterMap>>;
    /// Whether the next compaction could take the disk below its reserve.
    fn is_short_of_space(&self) -> bool;
}

/// The checkpoints in a node's data directory.
pub struct RewindCheckpoints {
    folder: PathBuf,
    /// How long they stay. With 0, none is taken.
    keep_ms: u64,
    host: Box<dyn Host>,
    rewinds: Mutex<BTreeMap<Incarnation, Rewind>>,
    /// The reports of the rewinds in which some group could not be kept. Locked after `rewinds`.
    failures: Mutex<BTreeMap<Incarnation, NodeCheckpoint>>,
}

#[derive(Default)]
struct Rewind {
    index: Index,
    /// The checkpoint that has a group as it has been since it was cut off at this time.
    frozen: BTreeMap<(GroupId, u64), u32>,
}

/// The rows of a group from before a rewind.
pub struct KeptRows {
    /// The rows.
    pub rows: CheckpointRows,
    /// Where they stand in the group's log.
    pub position: Position,
    /// The checkpoint. Once it is gone, the rows must be dropped to free its space.
    pub dir: PathBuf,
}

impl RewindCheckpoints {
    /// Finds the checkpoints in a data directory, and deletes what a crash has left unfinished.
    pub fn open(dir: &Path, keep: Duration, host: Box<dyn Host>) -> io::Result<RewindCheckpoints> {
        let (folder, mut rewinds) = (dir.join(FOLDER), BTreeMap::new());
        let entries = folder.is_dir().then(|| fs::read_dir(&folder)).transpose()?;
        for entry in entries.into_iter().flatten() {
            let entry = entry?;
            if let Some(number) = entry.file_name().to_str().and_then(|name| name.parse().ok())
                && let Some(index) = load(&entry.path())
            {
                rewinds.insert(Incarnation(number), Rewind { index, ..Rewind::default() });
            }
        }
        let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
        Ok(RewindCheckpoints {
            folder,
            keep_ms,
            host,
            rewinds: Mutex::new(rewinds),
            failures: Mutex::default(),
        })
    }

    fn dir_of(&self, rewind: Incarnation) -> PathBuf {
        self.folder.join(rewind.to_string())
    }

    /// Keeps the `rows` of a group, whose next entry starts a rewind.
    pub(super) fn keep(
        &self,
        engine: &Engine,
        (group, rows): (GroupId, &TabletRows),
        start: RewindStart,
    ) -> io::Result<()> {
        self.try_keep(engine, (group, rows), start).inspect_err(|error| {
            let mut failures = self.failures.lock();
            let part = failures.entry(start.incarnation).or_default();
            (part.incarnation, part.begun_ms) = (start.incarnation, start.at_ms);
            part.expires_ms = start.at_ms.saturating_add(self.keep_ms);
            part.namespaces.extend(self.host.map().iter().flat_map(|it| rewound(it, group, start)));
            part.failure = Some(format!("group {group}: {:.200}", error.to_string()));
            if failures.len() > NodeCheckpoint::REWINDS_MAX {
                failures.pop_first();
            }
        })
    }

    fn try_keep(
        &self,
        engine: &Engine,
        (group, rows): (GroupId, &TabletRows),
        start: RewindStart,
    ) -> io::Result<()> {
        if self.keep_ms == 0 {
            return Ok(());
        }
        let local = LocalRow::read(&View::new(rows, &mut Overlay::new()))?;
        let mut rewinds = self.rewinds.lock();
        let is_new = !rewinds.contains_key(&start.incarnation);
        self.evict(&mut rewinds, NodeCheckpoint::REWINDS_MAX - usize::from(is_new));
        if self.host.is_short_of_space() {
            return Err(io::Error::other("the disk is short of space"));
        }
        let rewind = rewinds.entry(start.incarnation).or_default();
        // After a crash the entry is applied again.
        if rewind.index.groups.iter().any(|(known, _)| known.group == group) {
            return Ok(());
        }
        let dir = self.dir_of(start.incarnation);
        if rewind.index.begun_ms == 0 {
            rewind.index.begun_ms = start.at_ms;
            fs::create_dir_all(&dir)?;
            self.folder.ancestors().take(2).try_for_each(|it| fs::File::open(it)?.sync_all())?;
        }
        for namespace in self.host.map().iter().flat_map(|map| rewound(map, group, start)) {
            if !rewind.index.namespaces.contains(&namespace) {
                rewind.index.namespaces.push(namespace);
            }
        }
        rewind.index.repeats |= local.rewinding;
        let kept = KeptGroup::new(group, local.cut_off_ms);
        let added = if local.rewinding { Ok(()) } else { rewind.add(engine, &dir, kept) };
        // Also after a failure, so that the status shows what is missing.
        files::replace(&dir.join(INDEX), &rewind.index.encode()).and(added)
    }

    /// Deletes the checkpoints that have expired, or whose space is needed.
    pub fn trim(&self, now_ms: u64) {
        let mut rewinds = self.rewinds.lock();
        rewinds.retain(|incarnation, rewind| {
            let dir = self.dir_of(*incarnation);
            let why = if self.keep_ms == 0 || now_ms >= self.expires_ms(&rewind.index) {
                "it is older than keep_before_rewind"
            } else if matches!(dir.join(INDEX).try_exists(), Ok(false)) {
                "its index is gone"
            } else {
                return true;
            };
            delete(&dir, why);
            false
        });
        self.evict(&mut rewinds, NodeCheckpoint::REWINDS_MAX);
        self.failures.lock().retain(|_, part| now_ms < part.expires_ms);
    }

    fn expires_ms(&self, index: &Index) -> u64 {
        index.begun_ms.saturating_add(self.keep_ms)
    }

    /// Deletes those of repeated rewinds and then the oldest, until the rest are few enough and fit.
    fn evict(&self, rewinds: &mut BTreeMap<Incarnation, Rewind>, rewinds_max: usize) {
        while let Some((_, first)) = rewinds.iter().map(|(id, it)| (!it.index.repeats, *id)).min() {
            let why = if rewinds.len() > rewinds_max {
                "there are too many"
            } else if self.host.is_short_of_space() {
                "the disk is short of space"
            } else {
                return;
            };
            rewinds.remove(&first);
            delete(&self.dir_of(first), why);
        }
    }

    /// What the node tells PD.
    pub fn report(&self) -> Vec<NodeCheckpoint> {
        let mut all = self.failures.lock().clone();
        for (incarnation, Rewind { index, .. }) in self.rewinds.lock().iter() {
            if index.repeats && index.groups.is_empty() {
                continue;
            }
            let part = all.entry(*incarnation).or_default();
            (part.incarnation, part.begun_ms) = (*incarnation, index.begun_ms);
            part.expires_ms = self.expires_ms(index);
            part.namespaces.extend(&index.namespaces);
            part.groups = index.groups.iter().map(|(kept, _)| *kept).collect();
        }
        all.into_values().collect()
    }

    /// The rows of a group from before a rewind, if this node has them.
    pub fn rows(&self, group: GroupId, before: RewindStart) -> io::Result<Option<KeptRows>> {
        let found = self.rewinds.lock().iter().find_map(|(kept_in, Rewind { index, .. })| {
            let (kept, number) = index.groups.iter().find(|(kept, _)| kept.group == group)?;
            let dir = self.dir_of(*kept_in).join(number.to_string());
            kept.precedes(*kept_in, before).then_some((dir, index.begun_ms))
        });
        let Some((dir, begun_ms)) = found else { return Ok(None) };
        let Some(rows) = Checkpoint::open(&dir)?.group(group)? else { return Ok(None) };
        let time_ms = begun_ms.max(rows.meta.clock.ms());
        let position = Position { log_id: rows.meta.applied, guard: rows.meta.fence, time_ms };
        Ok(Some(KeptRows { rows, position, dir }))
    }
}

impl Rewind {
    /// Lists a group, and takes a checkpoint unless an earlier one has the same keys.
    fn add(&mut self, engine: &Engine, dir: &Path, kept: KeptGroup) -> io::Result<()> {
        let number = match self.frozen.get(&(kept.group, kept.cut_off_ms)) {
            Some(number) => *number,
            None => self.take_checkpoint(engine, dir)?,
        };
        self.index.groups.push((kept, number));
        Ok(())
    }

    fn take_checkpoint(&mut self, engine: &Engine, dir: &Path) -> io::Result<u32> {
        let mut paths = (0..CHECKPOINTS_MAX).map(|number| (number, dir.join(number.to_string())));
        let Some((number, path)) = paths.find(|(_, path)| !path.exists()) else {
            return Err(io::Error::other(format!("this rewind has {CHECKPOINTS_MAX} checkpoints")));
        };
        engine.checkpoint(&path)?;
        let checkpoint = Checkpoint::open(&path)?;
        for (group, _) in engine.groups()? {
            let Some(rows) = checkpoint.group(group)? else { continue };
            let local = LocalRow::read(&View::new(&rows, &mut Overlay::new()))?;
            if local.is_cut_off() {
                self.frozen.entry((group, local.cut_off_ms)).or_insert(number);
            }
        }
        tracing::info!(dir = %path.display(), "took a checkpoint before a rewind");
        Ok(number)
    }
}

/// The namespace of a group, and the others that are rewound with it. With those, a backup can tell
/// a namespace whose checkpoints are all lost from one that was not rewound.
fn rewound(map: &ClusterMap, group: GroupId, start: RewindStart) -> Vec<NamespaceId> {
    let own = map.group(group).map(|info| info.namespace);
    let homes = map.homes.iter();
    let all = homes.filter(|it| it.discard.is_some_and(|it| it.incarnation == start.incarnation));
    own.into_iter().chain(all.map(|home| home.namespace)).collect()
}

/// The index of a rewind. An unreadable one lists nothing, and its files expire as usual.
fn load(dir: &Path) -> Option<Index> {
    let file = dir.join(INDEX);
    match fs::read(&file).and_then(|bytes| Index::decode(&bytes).map_err(io::Error::other)) {
        Ok(index) => Some(index),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            delete(dir, "it is unfinished");
            None
        }
        Err(error) => {
            tracing::error!(file = %file.display(), %error, "cannot use a checkpoint");
            let written = fs::metadata(dir).and_then(|it| it.modified()).ok()?;
            let begun_ms = written.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
            Some(Index { begun_ms: begun_ms as u64, ..Index::default() })
        }
    }
}

/// Deletes the index first, so that the next start finishes an interrupted or failed deletion.
fn delete(dir: &Path, why: &str) {
    tracing::info!(dir = %dir.display(), why, "deleting the checkpoint of a rewind");
    let results = [fs::remove_file(dir.join(INDEX)), fs::remove_dir_all(dir)];
    let mut errors = results.into_iter().filter_map(Result::err);
    if let Some(error) = errors.find(|error| error.kind() != io::ErrorKind::NotFound) {
        tracing::error!(dir = %dir.display(), %error, "cannot delete a checkpoint");
    }
}
