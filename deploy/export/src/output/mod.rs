//! Writes the data files, and keeps the copy of the rows in step with them. Blocks on the disk.
//!
//! A file is published in three steps:
//! 1. It is written and synced in `.work`.
//! 2. One RocksDB commit stores the rows, the cursors and the file's last sequence number.
//! 3. It is renamed into `data`.
//!
//! After a crash, a file in `.work` is published if step 2 has happened, and deleted otherwise. So
//! no record is lost or written twice. After any error the output must be opened again.

mod line_limit;
mod state;

pub(crate) use state::{Cursor, State};

use crate::changes::{self, PieceIndex};
use crate::directory::{Directory, VERSION, failed};
use crate::files::{Listing, Name};
use crate::format::{Format, Writer};
use crate::record::{Record, Source};
use flotilla_backup::lineage::Child;
use flotilla_backup::log::Tail;
use flotilla_backup::replay::{Replay, delete_all};
use flotilla_backup::{Error, Result, from_json_of, to_json};
use flotilla_group::messages::backup::Position;
use flotilla_model::entry::RowOp;
use flotilla_model::view::{Overlay, View};
use flotilla_topology::ids::GroupId;
use line_limit::LineLimit;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// How long a replaced file stays. A reader that is listing the directory then cannot miss both it
/// and its replacement.
const DELETE_DELAY: Duration = Duration::from_secs(2);
/// Holds the last sequence number while there is no copy of the rows. The data files cannot,
/// because a consumer may delete them.
const LAST_SEQ: &str = "last_seq";

/// What another thread can see of a file that is being written, and how it stops that.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// The records that this process has written.
    pub(crate) records: AtomicU64,
    pub(crate) cancelled: AtomicBool,
}

pub(crate) struct Output {
    pub(crate) rows: Replay,
    pub(crate) state: State,
    /// After `rows`, so that the lock outlasts the store.
    dir: Arc<Directory>,
    format: Format,
    line_limit: LineLimit,
    activity: Arc<Activity>,
    pieces: PieceIndex,
    /// At least the number of files that can be merged.
    unmerged: usize,
    /// When to delete the files that were replaced.
    delete_at: Option<Instant>,
}

/// The file that is being written. It is created by its first record.
struct Draft<'a> {
    output: &'a Output,
    writer: Option<Box<dyn Writer>>,
    last_seq: u64,
}

/// A file that is durable in `.work`.
struct Finished {
    name: Name,
    longest_line: u64,
}

impl Draft<'_> {
    fn add(&mut self, record: Record, source: Source) -> io::Result<()> {
        let Output { format, activity, .. } = self.output;
        if activity.cancelled.load(Relaxed) {
            return Err(io::Error::other("stopped"));
        }
        activity.records.fetch_add(1, Relaxed);
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(format.create(&self.output.partial())?),
        };
        self.last_seq += 1;
        writer.record(record.cells(self.last_seq, source))
    }

    /// Makes the file durable under its name in `.work`; `None` if it has no record.
    fn finish(self, snapshot: bool) -> io::Result<Option<Finished>> {
        let Draft { output, writer: Some(writer), last_seq } = self else { return Ok(None) };
        let longest_line = writer.longest_line();
        writer.finish()?;
        let (first, format) = (output.state.last_seq + 1, output.format);
        let name = Name { first, last: last_seq, snapshot, format };
        rename(&output.partial(), &output.dir.work(), name)?;
        Ok(Some(Finished { name, longest_line }))
    }
}

/// Deletes the copy of the rows, and keeps its last sequence number unless the copy is damaged.
pub(crate) fn drop_rows(dir: &Directory) -> Result<()> {
    let read = || -> Option<State> {
        let note = Replay::open(&dir.rows()).ok()?.note().ok()??;
        from_json_of(VERSION, &note).ok()
    };
    if let Some(state) = dir.rows().exists().then(read).flatten() {
        let path = dir.work().join(LAST_SEQ);
        flotilla_base::files::replace(&path, state.last_seq.to_string().as_bytes())
            .map_err(failed(&path))?;
    }
    dir.drop_rows()
}

fn kept_last_seq(work: &Path) -> std::result::Result<u64, String> {
    let unreadable = |why: &dyn std::fmt::Display| format!("cannot read {LAST_SEQ}: {why}");
    match fs::read_to_string(work.join(LAST_SEQ)) {
        Ok(text) => text.parse().map_err(|error| unreadable(&error)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(unreadable(&error)),
    }
}

/// Moves a file into a directory, durably.
fn rename(from: &Path, dir: &Path, name: Name) -> io::Result<()> {
    fs::rename(from, dir.join(name.to_string()))?;
    File::open(dir)?.sync_all()
}

/// The data files in a directory, with their sizes.
fn files_in(dir: &Path, format: Format) -> Result<Vec<(Name, u64)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(failed(dir))? {
        let entry = entry.map_err(failed(dir))?;
        let name = entry.file_name().to_str().and_then(Name::parse);
        // A consumer may delete files that it has read.
        if let (Some(name), Ok(found)) = (name.filter(|it| it.format == format), entry.metadata()) {
            files.push((name, found.len()));
        }
    }
    Ok(files)
}

impl Output {
    /// Opens the copy of the rows, and completes or undoes what a crash has interrupted.
    pub(crate) fn open(
        dir: Arc<Directory>,
        format: Format,
        activity: Arc<Activity>,
    ) -> Result<Output> {
        let (work, data) = (dir.work(), dir.data());
        fs::create_dir_all(&data).map_err(failed(&data))?;
        let advise = |why: String| {
            let work = work.display();
            Error::Storage(format!("{why}; if it is damaged, delete {work} for a new snapshot"))
        };
        let rows = Replay::open(&dir.rows()).map_err(|error| advise(error.to_string()))?;
        let state = match rows.note()? {
            Some(note) => from_json_of(VERSION, &note)
                .map_err(|why| advise(format!("cannot read the export's state: {why}")))?,
            None => {
                let last_seq = kept_last_seq(&work).map_err(advise)?;
                State { format: VERSION, last_seq, ..State::default() }
            }
        };
        let files = [files_in(&work, format)?, files_in(&data, format)?].concat();
        let line_limit = LineLimit::open(&work, files.iter().map(|it| it.1).max().unwrap_or(0))?;
        let mut output = Output {
            rows,
            state,
            dir,
            format,
            line_limit,
            activity,
            pieces: PieceIndex::default(),
            unmerged: 0,
            delete_at: None,
        };
        // It exists only after a crash, and the next file would truncate it.
        let _ = fs::remove_file(output.partial());
        for (name, _) in files_in(&work, format)? {
            if name.last <= output.state.last_seq {
                output.publish(name)?;
            } else {
                fs::remove_file(work.join(name.to_string())).map_err(failed(&work))?;
            }
        }
        let listing = output.listing()?;
        let last_seq = listing.live.last().map_or(0, |(name, _)| name.last);
        if last_seq > output.state.last_seq {
            // The copy of the rows was deleted, or is older than the files.
            output.state.last_seq = last_seq;
            output.state.groups.clear();
        }
        if last_seq > 0 {
            output.write_view()?;
        }
        output.unmerged = listing.mergeable();
        output.delete_at = listing.replaced.first().map(|_| Instant::now() + DELETE_DELAY);
        Ok(output)
    }

    fn write_view(&self) -> Result<()> {
        self.dir.write_view(self.format, self.line_limit.bytes)
    }

    fn partial(&self) -> PathBuf {
        self.dir.work().join("partial")
    }

    fn listing(&self) -> Result<Listing> {
        Ok(Listing::of(files_in(&self.dir.data(), self.format)?, self.state.first_seq))
    }

    fn draft(&self) -> Draft<'_> {
        Draft { output: self, writer: None, last_seq: self.state.last_seq }
    }

    fn publish(&self, name: Name) -> Result<()> {
        let (from, data) = (self.dir.work().join(name.to_string()), self.dir.data());
        rename(&from, &data, name).map_err(failed(&data))
    }

    /// Changes the state, durably.
    pub(crate) fn update(&mut self, change: impl FnOnce(&mut State)) -> Result<()> {
        change(&mut self.state);
        self.commit(Vec::new(), None)
    }

    fn commit(&mut self, ops: Vec<(GroupId, RowOp)>, file: Option<Finished>) -> Result<()> {
        let longest_line = file.as_ref().map_or(0, |file| file.longest_line);
        // Before the first file there is no view: it could not be read yet.
        if self.line_limit.raise(longest_line)? && self.state.last_seq > 0 {
            self.write_view()?;
        }
        let file = file.map(|file| file.name);
        self.state.last_seq = file.map_or(self.state.last_seq, |name| name.last);
        self.rows.commit(ops, &to_json(&self.state))?;
        file.map_or(Ok(()), |name| self.publish(name))
    }

    /// Hands the keys of a parent whose whole log is exported to its children, in one file.
    pub(crate) fn split(&mut self, parent: GroupId, children: &[Child]) -> Result<()> {
        let Cursor { complete_ms, clock_ms, .. } = self.state.groups[&parent];
        let shares = Vec::from_iter(children.iter().map(|child| (child.group, child.slots)));
        self.rows.copy_to_children(parent, &shares)?;
        let cursors = children.iter().map(|child| {
            let start = Position { time_ms: complete_ms, ..child.start };
            (child.group, Cursor::new(child.slots, start, clock_ms))
        });
        self.snapshot(cursors.collect(), &[parent], false)
    }

    /// Writes one file with snapshots of the groups whose rows were loaded at these cursors. If
    /// they are all groups, it replaces earlier snapshots, and with `compact` earlier changes too.
    /// The file first clears the `former` groups, which a split has replaced by these.
    pub(crate) fn snapshot(
        &mut self,
        loaded: BTreeMap<GroupId, Cursor>,
        former: &[GroupId],
        compact: bool,
    ) -> Result<()> {
        let (work, mut draft) = (self.dir.work(), self.draft());
        self.rows.flush()?;
        let time_ms = loaded.values().map(|cursor| cursor.clock_ms).min().unwrap_or(0);
        for &group in former {
            let index = self.state.groups.get(&group).map_or(0, |cursor| cursor.last.index);
            draft.add(Record::CLEAR, Source { group, index, time_ms }).map_err(failed(&work))?;
        }
        for (&group, cursor) in &loaded {
            let source = Source { group, index: cursor.last.index, time_ms: cursor.clock_ms };
            let mut emit = |record| draft.add(record, source);
            changes::snapshot(&self.rows.rows(group), cursor.clock_ms, &mut emit)
                .map_err(failed(&work))?;
        }
        let file = draft.finish(true).map_err(failed(&work))?;
        let earlier = self.listing()?.live;
        if self.state.groups.is_empty() && (compact || earlier.iter().all(|it| it.0.snapshot)) {
            self.state.first_seq = self.state.last_seq + 1;
            self.state.compacted_ms = flotilla_base::clock::wall_ms();
            self.unmerged = 0;
        }
        self.state.groups.extend(loaded);
        self.state.groups.retain(|group, _| !former.contains(group));
        self.commit(former.iter().map(|group| (*group, delete_all())).collect(), file)?;
        self.delete_at = earlier.first().map(|_| Instant::now() + DELETE_DELAY);
        self.write_view()
    }

    /// Writes one file with the changes of these entries, if they have any, and moves the cursors.
    pub(crate) fn changes(&mut self, tails: Vec<(GroupId, Tail)>) -> Result<()> {
        let mut pieces = std::mem::take(&mut self.pieces);
        let (work, mut draft) = (self.dir.work(), self.draft());
        let (mut cursors, mut ops, mut moved) = (Vec::new(), Vec::new(), false);
        for (group, Tail { end, entries, .. }) in tails {
            let Cursor { slots, last, mut clock_ms, is_exact, .. } = self.state.groups[&group];
            let (stored, mut overlay) = (self.rows.rows(group), Overlay::new());
            let mut rows = View::new(&stored, &mut overlay);
            if !is_exact {
                let source = Source { group, index: last.index, time_ms: clock_ms };
                changes::locked_keys(&rows, clock_ms, &mut |record| draft.add(record, source))
                    .map_err(failed(&work))?;
            }
            for (index, entry) in entries {
                let source = Source { group, index, time_ms: entry.header.clock.ms() };
                clock_ms = clock_ms.max(source.time_ms);
                let mut emit = |record| draft.add(record, source);
                changes::entry((&rows, slots), (&entry.ops, clock_ms), &mut pieces, &mut emit)
                    .map_err(failed(&work))?;
                changes::apply(&mut rows, &entry.ops);
                ops.extend(entry.ops.into_iter().map(|op| (group, op)));
            }
            moved |= end.log_id != last || !is_exact;
            cursors.push((group, Cursor::new(slots, end, clock_ms)));
        }
        let file = draft.finish(false).map_err(failed(&work))?;
        self.pieces = pieces;
        self.state.groups.extend(cursors);
        self.unmerged += usize::from(file.is_some());
        if moved { self.commit(ops, file) } else { Ok(()) }
    }

    /// Does one merge if `merge_after` files have been added, and deletes replaced files when that
    /// is due. Returns when to call again, if work is left.
    pub(crate) fn tidy(&mut self, merge_after: usize) -> Result<Option<Instant>> {
        if self.unmerged >= merge_after {
            match self.merge(&self.listing()?.next_merge()) {
                Ok(true) => {
                    self.delete_at = Some(Instant::now() + DELETE_DELAY);
                    return Ok(Some(Instant::now()));
                }
                Ok(false) => {}
                // The small files are still there, so the export can go on.
                Err(error) => tracing::warn!(%error, "cannot merge small files"),
            }
            self.unmerged = 0;
        }
        if self.delete_at.take_if(|at| *at <= Instant::now()).is_some() {
            for name in self.listing()?.replaced {
                let path = self.dir.data().join(name.to_string());
                if let Err(error) = fs::remove_file(&path).map_err(failed(&path)) {
                    tracing::warn!(%error, "cannot delete a file that was replaced");
                }
            }
        }
        Ok(self.delete_at)
    }

    /// Returns false if there is nothing to merge.
    fn merge(&self, names: &[Name]) -> Result<bool> {
        let [first, .., last] = names else { return Ok(false) };
        let (partial, data) = (self.partial(), self.dir.data());
        let mut writer = self.format.create(&partial).map_err(failed(&partial))?;
        for path in names.iter().map(|name| data.join(name.to_string())) {
            writer.append(&path).map_err(failed(&path))?;
        }
        writer.finish().map_err(failed(&partial))?;
        rename(&partial, &data, Name { last: last.last, ..*first }).map_err(failed(&data))?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
