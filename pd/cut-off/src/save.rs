//! Scans the returning cluster for keys with writes above the survivor's watermarks, fetches those
//! keys from both, and writes their records to a new file.

use super::acknowledged::{Acknowledged, unacknowledged_until};
use super::compare::Comparison;
use super::continuity::Continuity;
use super::key::{element_stamps, head_stamps};
use super::nodes::{GroupSnapshot, Nodes};
use super::{record, unnamed};
use crate::Progress;
use anyhow::Context;
use bytes::Bytes;
use flotilla_base::clock::wall_ms;
use flotilla_group::sync::full::changes::Basis;
use flotilla_group::sync::full::import_request::SyncSnapshotMeta;
use flotilla_group::sync::rollback_detection::Gap;
use flotilla_model::Effect;
use flotilla_topology::api::{GroupInfo, Home, LosslessTakeover};
use flotilla_topology::ids::LogId;
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::{Hlc, Stamp};
use futures::future::join_all;
use serde::Serialize;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Numbered names that are tried when the file exists.
const NAMES_MAX: usize = 1000;
/// The approximate number of keys that are fetched together.
const BATCH_KEYS_MAX: usize = 2048;
/// The namespaces whose watermarks are fetched together, since each takes several round trips.
const NAMESPACES_AT_ONCE: usize = 8;

/// A finished file.
#[derive(Debug, Serialize)]
pub struct Saved {
    /// Its path.
    pub file: String,
    /// The number of its lines.
    pub records: u64,
    /// What clients were told about its writes.
    pub acknowledged: Acknowledged,
}

/// A namespace in which the returning cluster may have writes that the survivor lacks.
pub struct Diverged<'a> {
    /// Its name.
    pub namespace: &'a str,
    /// The assignment that has closed it in the returning cluster.
    pub home: Home,
    /// The cluster to compare with.
    pub survivor: Nodes<'a>,
    /// Whether a failover took the home from the returning cluster.
    pub failed_over: bool,
    /// That failover, if it lost no acknowledged write as far as the PDs know.
    pub lossless: Option<&'a LosslessTakeover>,
}

/// What a group of the survivor has.
struct Received<'a> {
    group: &'a GroupInfo,
    meta: SyncSnapshotMeta,
    cold_starts: Vec<Gap>,
    basis: Option<Basis>,
}

impl Diverged<'_> {
    async fn received(&self) -> anyhow::Result<Vec<Received<'_>>> {
        let mut all = Vec::new();
        for group in self.survivor.groups(self.namespace) {
            let rows = self.survivor.snapshot(group, LogId::default(), None).await?;
            let (basis, meta) = (rows.basis().await, rows.release().await);
            let cold_starts = self.survivor.gaps(group).await?;
            all.push(Received { group, meta, cold_starts, basis: basis? });
        }
        Ok(all)
    }
}

/// Writes the file and syncs it. It has its final name only once it is complete.
pub async fn save(
    returning: &Nodes<'_>,
    namespaces: Vec<Diverged<'_>>,
    (path, bytes_max): (&Path, u64),
    progress: &Progress,
) -> anyhow::Result<Saved> {
    let mut file = NewFile::create(path).with_context(|| cannot_write(path))?;
    file.bytes_max = bytes_max;
    let mut received = Vec::new();
    for some in namespaces.chunks(NAMESPACES_AT_ONCE) {
        // An error cancels none of the others, which must release their snapshots.
        for groups in join_all(some.iter().map(Diverged::received)).await {
            received.push(groups?);
        }
    }
    for (diverged, watermarks) in namespaces.iter().zip(received) {
        let Diverged { namespace, home, ref survivor, failed_over, lossless } = *diverged;
        for group in returning.groups(namespace) {
            let our_gaps = if lossless.is_some() { returning.gaps(group).await? } else { vec![] };
            let rows = returning.snapshot(group, LogId::default(), Some(home)).await?;
            let shared = watermarks.iter().filter(|it| it.group.slots.intersects(&group.slots));
            let bases: Option<Vec<_>> = shared.clone().map(|it| it.basis.clone()).collect();
            let bounds = shared.clone().map(|it| {
                unacknowledged_until(
                    (&rows.meta, &our_gaps[..]),
                    (&it.meta, &it.cold_starts[..]),
                    lossless?.started,
                )
            });
            let unacknowledged = bounds.min().flatten();
            let watermarks = shared
                .map(|it| (it.group, without_lost(&it.meta, &it.cold_starts, &rows.meta)))
                .collect();
            let source =
                Source { namespace, rows, failed_over, survivor, watermarks, unacknowledged };
            let saved = source.save(&bases.unwrap_or_default(), &mut file, progress).await;
            source.rows.release().await;
            saved?;
        }
    }
    file.finish().with_context(|| cannot_write(path))
}

/// A survivor that was restored or created again lacks writes of its own that the returning group has.
fn without_lost(
    survivor: &SyncSnapshotMeta,
    gaps: &[Gap],
    returning: &SyncSnapshotMeta,
) -> SyncSnapshotMeta {
    let heard = returning.watermarks_of(survivor.origin.cluster);
    let shared = heard.filter(|it| it.slots.intersects(&survivor.slots));
    let latest = shared.map(|it| it.closed.hlc).max().unwrap_or_default();
    let mut meta = survivor.clone();
    if let Some(gap) = gaps.iter().find(|gap| gap.contains(latest)) {
        meta.closed.hlc = meta.closed.hlc.min(gap.after);
    }
    meta
}

fn cannot_write(path: &Path) -> String {
    format!("cannot write {}, so nothing is discarded", path.display())
}

/// One group of the returning cluster.
struct Source<'a> {
    namespace: &'a str,
    rows: GroupSnapshot<'a>,
    /// Whether a failover took the home from the returning cluster.
    failed_over: bool,
    survivor: &'a Nodes<'a>,
    /// The survivor's groups, and what each has received.
    watermarks: Vec<(&'a GroupInfo, SyncSnapshotMeta)>,
    /// Its own cut-off writes up to this timestamp were not acknowledged.
    unacknowledged: Option<Hlc>,
}

impl Source<'_> {
    /// The index of the survivor's group that has a slot.
    fn owner(&self, slot: Slot) -> Option<usize> {
        self.watermarks.iter().position(|(group, _)| group.slots.contains(slot))
    }

    /// An expiry has the cluster id 0.
    fn is_unacknowledged(&self, stamp: Stamp) -> bool {
        [0, self.rows.meta.origin.cluster.0].contains(&stamp.cluster.0)
            && Some(stamp.hlc) <= self.unacknowledged
    }

    fn is_cut_off(&self, row: &Effect) -> bool {
        let meta = self.owner(row.slot()).map(|owner| &self.watermarks[owner].1);
        let is_missing = |stamp| !meta.is_some_and(|meta| meta.had(row.slot(), stamp));
        match row {
            Effect::Head { head, .. } => {
                head_stamps(head).chain(element_stamps(&head.string)).any(is_missing)
            }
            Effect::Element { element, .. } => element_stamps(element).any(is_missing),
        }
    }

    async fn save(
        &self,
        theirs: &[Basis],
        file: &mut NewFile,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let (mut scan, mut keys, mut last) =
            (self.rows.scan_beyond(theirs).await?, Vec::new(), None);
        while let Some(rows) = scan.next_rows().await? {
            for row in rows.iter().filter(|row| self.is_cut_off(row)) {
                // A copy, because the row's key would keep the whole response in memory.
                let key = Some((row.slot(), Bytes::copy_from_slice(row.key())));
                if key != last {
                    keys.extend(key.clone());
                    last = key;
                }
            }
            if keys.len() >= BATCH_KEYS_MAX {
                self.save_keys(&std::mem::take(&mut keys), file).await?;
            }
            progress(file.records, None, self.namespace);
        }
        self.save_keys(&keys, file).await
    }

    async fn save_keys(&self, keys: &[(Slot, Bytes)], file: &mut NewFile) -> anyhow::Result<()> {
        for keys in keys.chunk_by(|a, b| self.owner(a.0) == self.owner(b.0)) {
            let missing =
                || format!("`{}` has no namespace `{}`", self.survivor.map.name, self.namespace);
            let (group, meta) = &self.watermarks[self.owner(keys[0].0).with_context(missing)?];
            let continuity = Continuity::of(&self.rows.meta, meta, self.failed_over);
            let snapshot = self.survivor.snapshot(group, meta.position, None).await?;
            let names = keys.iter().map(|(slot, key)| (*slot, key));
            let (mut ours, mut theirs) = (self.rows.keys(names.clone()), snapshot.keys(names));
            for (slot, key) in keys {
                let returning = &ours.next_key().await?;
                let written = returning.latest();
                let comparison = Comparison {
                    returning,
                    survivor: &theirs.next_key().await?,
                    arrived: &|stamp| meta.had(*slot, stamp),
                    seen: &|stamp| {
                        self.rows.meta.had(*slot, stamp) && continuity.spans(stamp.hlc, written)
                    },
                    now_ms: wall_ms(),
                };
                for mut record in comparison.records(self.namespace, key) {
                    let stamp = record::stamp(&record["timestamp"]);
                    if stamp.is_some_and(|it| self.is_unacknowledged(it)) {
                        record["acknowledged"] = false.into();
                        file.unacknowledged += 1;
                    }
                    file.write(&record).with_context(|| cannot_write(&file.path))?;
                }
            }
            snapshot.release().await;
        }
        Ok(())
    }
}

/// A file that is removed unless it is finished.
pub(super) struct NewFile {
    out: BufWriter<File>,
    /// Its temporary name, on a file system that has no unnamed files.
    partial: Option<PathBuf>,
    path: PathBuf,
    records: u64,
    unacknowledged: u64,
    bytes: u64,
    pub(super) bytes_max: u64,
}

impl NewFile {
    pub(super) fn create(path: &Path) -> io::Result<NewFile> {
        if path.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let partial = with_suffix(path, &format!(".{:016x}.partial", rand::random::<u64>()));
        let (out, partial) = match unnamed::create(directory_of(&partial)) {
            Some(file) => (BufWriter::new(file), None),
            None => (BufWriter::new(create_new(&partial)?), Some(partial)),
        };
        Ok(NewFile {
            out,
            partial,
            path: path.to_owned(),
            records: 0,
            unacknowledged: 0,
            bytes: 0,
            bytes_max: u64::MAX,
        })
    }

    pub(super) fn write(&mut self, record: &serde_json::Value) -> io::Result<()> {
        self.records += 1;
        let line = format!("{record}\n");
        self.bytes += line.len() as u64;
        if self.bytes > self.bytes_max {
            let limit = self.bytes_max;
            return Err(io::Error::other(format!("there is room for only {limit} bytes")));
        }
        self.out.write_all(line.as_bytes())
    }

    /// Takes the first free name. An existing file may be the only copy of what an earlier failback
    /// discarded.
    pub(super) fn finish(mut self) -> io::Result<Saved> {
        self.out.flush()?;
        self.out.get_ref().sync_all()?;
        let numbered = (1..NAMES_MAX).map(|number| with_suffix(&self.path, &format!(".{number}")));
        for name in std::iter::once(self.path.clone()).chain(numbered) {
            match self.link(&name) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                result => result?,
            }
            sync_directory_of(&name)?;
            let (file, records) = (name.display().to_string(), self.records);
            let acknowledged = Acknowledged::of(self.unacknowledged, records);
            return Ok(Saved { file, records, acknowledged });
        }
        Err(io::ErrorKind::AlreadyExists.into())
    }

    fn link(&self, name: &Path) -> io::Result<()> {
        let Some(partial) = &self.partial else { return unnamed::link(self.out.get_ref(), name) };
        // On a file system without hard links, an empty file reserves the name.
        let rename = |_| create_new(name).and_then(|_| std::fs::rename(partial, name));
        std::fs::hard_link(partial, name).or_else(rename)
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if let Some(partial) = &self.partial {
            let _ = std::fs::remove_file(partial);
        }
    }
}

fn create_new(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

pub(super) fn sync_directory_of(path: &Path) -> io::Result<()> {
    File::open(directory_of(path))?.sync_all()
}
