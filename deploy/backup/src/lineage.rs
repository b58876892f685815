//! Moves an archive or an export from the parent of a split to its children.
//!
//! A parent has ended if a map showed it retired before a poll that reached the end of its log.
//! The follower then asks for the [`children`], records the move durably, and only then calls
//! [`release_parents`]. PD keeps the parents until no follower holds their logs.

use crate::cluster::{Cluster, GROUPS_AT_ONCE, groups_of, is_retired, unexpected};
use crate::error::{Error, Result};
use crate::log::GROUP_TIMEOUT;
use flotilla_group::messages::backup::{Answer, Position, Step};
use flotilla_group::messages::split::{SplitGate, SplitState, SplitStep};
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::SlotRange;
use futures::{StreamExt, stream};
use std::time::{Duration, Instant};

/// The pause before a child that has not opened is asked again.
const OPENING_PAUSE: Duration = Duration::from_millis(10);

/// A group that continues some slots of a parent.
#[derive(Debug, Clone, Copy)]
pub struct Child {
    /// The group.
    pub group: GroupId,
    /// Its slots.
    pub slots: SlotRange,
    /// The position in its log at which it had the parent's last rows.
    pub start: Position,
}

/// The groups that have replaced a group, in the order of their slots; none unless it is retired.
pub fn successors(map: &ClusterMap, parent: GroupId) -> Vec<&GroupInfo> {
    let Some(parent) = map.group(parent).filter(|it| is_retired(map, it.id)) else {
        return Vec::new();
    };
    let mut groups = map.owner_of(parent).map(|it| groups_of(map, it)).unwrap_or_default();
    groups.retain(|group| group.slots.intersects(&parent.slots));
    groups
}

/// The state of a group, once it is not staged or cannot open without a refill.
pub async fn await_open(
    cluster: &Cluster,
    group: GroupId,
    timeout: Duration,
) -> Result<SplitState> {
    let began = Instant::now();
    loop {
        match cluster.step(group, Step::Split(SplitStep::Inspect), timeout).await? {
            Answer::Split(state) if state.gate != SplitGate::Staged || state.needs_refill => {
                return Ok(state);
            }
            Answer::Split(_) if began.elapsed() < timeout => {
                tokio::time::sleep(OPENING_PAUSE).await;
            }
            Answer::Split(_) => {
                return Err(Error::Unreachable(format!("the new group {group} has not opened")));
            }
            _ => return Err(unexpected()),
        }
    }
}

/// The children of a parent that has ended. `None` is a gap: a forced recovery has cost the parent
/// the end of its log, or a child its start.
pub async fn children(
    cluster: &Cluster,
    (map, parent): (&ClusterMap, GroupId),
    timeout: Duration,
) -> Result<Option<Vec<Child>>> {
    let split = map.group(parent).and_then(|it| map.namespace(it.namespace)?.options.split);
    let attempt = split.ok_or_else(unexpected)?.attempt;
    if await_open(cluster, parent, timeout).await?.gate != SplitGate::Frozen(attempt) {
        return Ok(None);
    }
    let mut children = Vec::new();
    for info in successors(map, parent) {
        let SplitState { lineage, needs_refill, .. } =
            await_open(cluster, info.id, timeout).await?;
        // This is no gap: the child gets its start and its inherited holds when it opens.
        if needs_refill {
            return Err(Error::Unreachable(format!(
                "the new group {} lacks rows: repeat `flotilla namespace split`",
                info.id
            )));
        }
        let Some(lineage) = lineage.filter(|it| it.parent == parent) else { return Ok(None) };
        children.push(Child { group: info.id, slots: info.slots, start: lineage.start });
    }
    Ok((!children.is_empty()).then_some(children))
}

/// Removes a follower's holds from the retired groups, except those that it still reads.
pub async fn release_parents(cluster: &Cluster, follower: u64, reads: &[GroupId]) {
    let (map, step) = (cluster.map(), Step::Release { archive: follower, dry_run: false });
    let staging = map.namespaces.iter().filter(|it| it.is_staging());
    let mut left = Vec::from_iter(staging.flat_map(|it| map.groups_of(it.id)).map(|it| it.id));
    left.retain(|group| is_retired(&map, *group) && !reads.contains(group));
    let steps = left.into_iter().map(|group| cluster.step(group, step.clone(), GROUP_TIMEOUT));
    // A parent that keeps its hold stays in the map, so the next call tries again.
    stream::iter(steps).buffer_unordered(GROUPS_AT_ONCE).count().await;
}
