//! Rebuilds a point in *waves* of a few groups, so that the scratch directory holds only the groups
//! that are being loaded.
//!
//! Every file is checked before the first wave, and read again for each wave that needs it: a row
//! file once more, and a log segment once for each wave. A group of the base shares its wave with
//! the groups that a later split has made of it.

use super::Replay;
use crate::cluster::GroupLimit;
use crate::error::{Result, blocking};
use crate::manifest::{Namespace, Snapshot};
use crate::point::Point;
use crate::progress::{Phase, Report};
use crate::store::files_at_once;
use flotilla_model::entry::RowOp;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::SlotRange;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Mutex;

/// By default a wave takes further groups up to this size, which spares small restores all waves.
const WAVE_BYTES_MIN: u64 = 256 << 20;

/// The bytes of each group of a base, in the order of the point.
type Sizes = Vec<(GroupId, u64)>;

/// The rows of a point, of which one wave is on the disk at a time.
pub struct Waves {
    /// The point, reduced to the groups of each wave.
    all: Vec<Point>,
    scratch: PathBuf,
    current: Mutex<Option<(usize, Replay)>>,
    /// Limits the groups of the target that are loaded.
    pub(crate) limit: GroupLimit,
}

impl Waves {
    /// Checks every file of a point, and rebuilds its first wave. `map` is that of the target, and
    /// `parallel` the operator's number of groups.
    pub async fn open(
        point: &Point,
        scratch: &Path,
        (map, parallel): (Arc<ClusterMap>, Option<usize>),
        report: Report<'_>,
    ) -> Result<Waves> {
        let limit = GroupLimit::of_loads(map, parallel);
        let bytes_min = if parallel.is_some() { 0 } else { WAVE_BYTES_MIN };
        let divided = |sizes: &Sizes| divide(sizes, limit.at_once(), bytes_min);
        let mut sizes = Sizes::from_iter(snapshots(point).map(|(_, it)| (it.group, it.bytes())));
        // The replay of a single wave checks all files by itself.
        let is_single =
            sizes.len() <= limit.at_once() || (point.log.is_none() && divided(&sizes).len() == 1);
        if !is_single {
            // An unusable directory should fail before the long part.
            drop(Replay::new(scratch)?);
            let logged = check(point, report).await?;
            sizes.iter_mut().for_each(|(group, bytes)| *bytes += logged.get(group).unwrap_or(&0));
        }
        let all = Vec::from_iter(divided(&sizes).iter().map(|groups| reduced(point, groups)));
        let first = Replay::to(&all[0], scratch, report).await?;
        Ok(Waves { all, scratch: scratch.to_owned(), current: Some((0, first)).into(), limit })
    }

    /// The partitions of a namespace in each wave that has any, in the order of their slots.
    pub(crate) fn of(&self, namespace: &Namespace) -> Vec<Vec<(GroupId, SlotRange)>> {
        let parts = self.all.iter().flat_map(|wave| &wave.namespaces);
        parts.filter(|it| it.id == namespace.id).map(Namespace::partitions).collect()
    }

    /// The wave with the rows of a partition. The caller must have dropped any other one.
    pub(crate) async fn with(&self, group: GroupId) -> Result<Replay> {
        let has = |it: &Namespace| it.partitions().iter().any(|(own, _)| *own == group);
        let wave = self.all.iter().position(|wave| wave.namespaces.iter().any(has));
        let (wave, mut current) = (wave.expect("a group of the point"), self.current.lock().await);
        if let Some(earlier) = current.take_if(|(known, _)| *known != wave) {
            blocking(move || drop(earlier)).await;
        }
        let replay = match current.take() {
            Some((_, replay)) => replay,
            None => Replay::to(&self.all[wave], &self.scratch, &|_, _, _| {}).await?,
        };
        Ok(current.insert((wave, replay)).1.clone())
    }
}

fn snapshots(point: &Point) -> impl Iterator<Item = (&Namespace, &Snapshot)> {
    point.namespaces.iter().flat_map(|it| it.groups.iter().map(move |group| (it, group)))
}

/// Reads every file of a point. Returns the bytes that the log writes to each group of the base.
async fn check(point: &Point, report: Report<'_>) -> Result<BTreeMap<GroupId, u64>> {
    let files = Vec::from_iter(snapshots(point).flat_map(|(_, group)| &group.files));
    let (mut done, mut logged) = (0, BTreeMap::new());
    let mut reads = stream::iter(&files).map(|it| it.read(&point.base)).buffered(files_at_once());
    while reads.try_next().await?.is_some() {
        done += 1;
        report(Phase::Reading, done, Some(files.len() as u64));
    }
    let Some(log) = &point.log else { return Ok(logged) };
    let owners = BTreeMap::from_iter(log.chains.iter().filter_map(|(id, chain)| {
        let (_, owner) = snapshots(point)
            .find(|(it, group)| it.id == chain.namespace && group.slots.intersects(&chain.slots))?;
        Some((*id, owner.group))
    }));
    let mut segments = std::pin::pin!(log.read(point));
    while let Some(segment) = segments.try_next().await? {
        for part in segment.parts {
            let Some(owner) = owners.get(&part.chain) else { continue };
            for op in part.entries.iter().flat_map(|(_, entry)| &entry.ops) {
                if let RowOp::Put { key, value, .. } = op {
                    *logged.entry(*owner).or_default() += (key.len() + value.len()) as u64;
                }
            }
        }
        done += 1;
        report(Phase::Reading, done, None);
    }
    Ok(logged)
}

/// Cuts groups into at least one wave. None is larger than `at_once` times the largest group, or
/// else than `bytes_min`.
fn divide(sizes: &Sizes, at_once: usize, bytes_min: u64) -> Vec<BTreeSet<GroupId>> {
    let largest = sizes.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0);
    let bytes_max = largest.saturating_mul(at_once as u64).max(bytes_min);
    let (mut waves, mut wave, mut filled) = (Vec::new(), BTreeSet::new(), 0u64);
    for (group, bytes) in sizes {
        if filled.saturating_add(*bytes) > bytes_max {
            waves.push(std::mem::take(&mut wave));
            filled = 0;
        }
        wave.insert(*group);
        filled = filled.saturating_add(*bytes);
    }
    waves.push(wave);
    waves
}

/// A point with only these groups of its base, and their descendants.
fn reduced(point: &Point, groups: &BTreeSet<GroupId>) -> Point {
    let mut point = point.clone();
    for Namespace { groups: kept, split_into, .. } in &mut point.namespaces {
        kept.retain(|it| groups.contains(&it.group));
        split_into.retain(|(_, slots)| kept.iter().any(|it| it.slots.intersects(slots)));
    }
    point.namespaces.retain(|it| !it.groups.is_empty());
    point
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wave_holds_as_much_as_so_many_of_the_largest_group() {
        let lengths = |bytes: &[u64], at_once, bytes_min| {
            let sizes = (0..).map(GroupId).zip(bytes.iter().copied()).collect();
            Vec::from_iter(divide(&sizes, at_once, bytes_min).iter().map(BTreeSet::len))
        };
        assert_eq!(lengths(&[9; 10], 4, 0), [4, 4, 2]);
        assert_eq!(lengths(&[9; 10], 4, 90), [10]);
        assert_eq!(lengths(&[9, 0, 0, 1, 1, 1, 9], 1, 0), [3, 3, 1]);
        assert_eq!([lengths(&[0; 3], 1, 0), lengths(&[], 1, 0)], [[3], [0]]);
    }
}
