//! Cuts the visible keys of a namespace into batches for the groups of its target.
//!
//! The batches depend only on the restored state, the selection and the target's slots. A resumed
//! restore therefore computes them again, and skips those that a group has.
//!
//! Groups load side by side, in *lanes*. A lane ends at each slot at which both a group of the source
//! and one of the target end. A target with another routing has a single lane.

use crate::cluster::{Cluster, LEADER_TIMEOUT, unexpected};
use crate::contents::{self, WEIGHT_MAX};
use crate::error::{Result, blocking};
use crate::manifest::Namespace;
use crate::replay::Replay;
use bytes::Bytes;
use flotilla_eval::load::Piece;
use flotilla_eval::visible::{Key, Visible};
use flotilla_group::messages::backup::{Answer, InPlaceStep, Step};
use flotilla_topology::ids::GroupId;
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::SlotRange;
use futures::{StreamExt, TryStreamExt, stream};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Lanes that run at once: for each live node of the target, and in all. Each has a thread.
const LANES_PER_NODE: usize = 4;
const LANES_MAX: usize = 128;
/// Batches of a lane that are read ahead of the one being sent.
const BATCHES_AHEAD: usize = 2;
/// Batches that are filled at once, each for another group.
const OPEN_BATCHES_MAX: usize = 128;

/// The keys to send, and how the target divides them.
#[derive(Clone)]
pub(super) struct Batches {
    pub(super) replay: Replay,
    pub(super) source: Namespace,
    pub(super) at_ms: u64,
    pub(super) prefix: Bytes,
    /// Keys that expire up to this time are left out.
    pub(super) expired_ms: u64,
    /// The target's groups, in the order of their slots.
    pub(super) groups: Vec<(GroupId, SlotRange)>,
    pub(super) routing: Routing,
}

/// Pieces for one group.
pub(super) struct Batch {
    /// The position of the group in [`Batches::groups`].
    pub(super) index: usize,
    pub(super) group: GroupId,
    /// Counts the group's batches from 1.
    pub(super) number: u64,
    /// Covers the group's batches up to this one.
    pub(super) checksum: u32,
    pub(super) pieces: Vec<Piece>,
}

impl Batch {
    /// The keys whose last piece it holds.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.pieces.iter().filter(|piece| piece.end.is_some()).map(|piece| &piece.key)
    }
}

/// How many of a backup's keys the target has.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Census {
    pub(super) existing: u64,
    pub(super) missing: u64,
}

impl Census {
    /// Adds a batch to a census that several lanes share.
    pub(super) async fn add(sum: &Cell<Census>, cluster: &Cluster, batch: &Batch) -> Result<()> {
        let count = Step::InPlace(InPlaceStep::Count(batch.keys().cloned().collect()));
        let Answer::Count(found) = cluster.step(batch.group, count, LEADER_TIMEOUT).await? else {
            return Err(unexpected());
        };
        let Census { existing, missing } = sum.get();
        let missing = missing + (batch.keys().count() as u64).saturating_sub(found);
        sum.set(Census { existing: existing + found, missing });
        Ok(())
    }

    /// Whether restored keys were deleted in bulk again, rather than by ordinary use.
    pub(super) fn is_mostly_missing(self) -> bool {
        self.missing > self.existing
    }
}

impl Batches {
    fn selects(&self, key: &Key) -> bool {
        let expiry = key.head.deadline(self.at_ms);
        key.name.starts_with(&self.prefix) && expiry.is_none_or(|ms| ms > self.expired_ms)
    }

    /// The number of keys, including those that have no visible element.
    pub(super) async fn estimate_keys(&self) -> Result<u64> {
        let this = self.clone();
        let count = move || -> io::Result<u64> {
            let mut count = 0;
            for (group, _) in this.source.partitions() {
                for key in Visible::at(&this.replay.rows(group), this.at_ms)?.keys() {
                    count += key.map(|key| u64::from(!key.is_hidden() && this.selects(&key)))?;
                }
            }
            Ok(count)
        };
        blocking(count).await.map_err(|error| self.replay.failed(&error))
    }

    /// Passes every batch to `send`, in order within each group. Returns the number of batches of
    /// each group.
    pub(super) async fn each(
        &self,
        cluster: &Cluster,
        send: impl AsyncFn(Batch) -> Result<()>,
    ) -> Result<Vec<u64>> {
        let nodes = cluster.map().nodes.iter().filter(|node| node.alive).count();
        let targets = self.groups.iter().map(|(_, slots)| *slots);
        let lanes = lanes(
            self.source.partitions(),
            targets.filter(|_| self.routing == self.source.routing),
        );
        let (this, mut counts) = (Arc::new(self.clone()), vec![0; self.groups.len()]);
        let sent = stream::iter(lanes).map(|lane| this.send_lane(lane, &send));
        let mut sent = sent.buffer_unordered((nodes.max(1) * LANES_PER_NODE).min(LANES_MAX));
        while let Some(lane) = sent.try_next().await? {
            lane.into_iter().for_each(|(index, (batches, _))| counts[index] = batches);
        }
        Ok(counts)
    }

    /// Returns the last number and checksum of each group that has got a batch, by its position.
    async fn send_lane(
        self: &Arc<Self>,
        lane: Vec<GroupId>,
        send: &impl AsyncFn(Batch) -> Result<()>,
    ) -> Result<BTreeMap<usize, (u64, u32)>> {
        let ((batches, mut received), this) = (mpsc::channel(BATCHES_AHEAD), Arc::clone(self));
        let read = blocking(move || this.read(&lane, &batches));
        let send = async move {
            let mut sent = BTreeMap::new();
            while let Some((index, pieces)) = received.recv().await {
                let last: &mut (u64, u32) = sent.entry(index).or_default();
                *last = (last.0 + 1, crc32c::crc32c_append(last.1, &Step::encode_pieces(&pieces)));
                let (group, (number, checksum)) = (self.groups[index].0, *last);
                send(Batch { index, group, number, checksum, pieces }).await?;
            }
            Result::Ok(sent)
        };
        // A failed sender drops the receiver, which stops the reader.
        let (read, sent) = tokio::join!(read, send);
        let sent = sent?;
        read.map_err(|error| self.replay.failed(&error))?;
        Ok(sent)
    }

    fn read(
        &self,
        lane: &[GroupId],
        batches: &mpsc::Sender<(usize, Vec<Piece>)>,
    ) -> io::Result<()> {
        let Batches { replay, source, groups, routing, at_ms, .. } = self;
        let send = |batch| batches.blocking_send(batch).map_err(|_| io::Error::other("stopped"));
        // Under the source's routing, keys arrive group by group. Under another they alternate.
        let open_max = if *routing == source.routing { 1 } else { OPEN_BATCHES_MAX };
        let mut open: BTreeMap<usize, (Vec<Piece>, usize)> = BTreeMap::new();
        let mut add = |piece: Piece| -> io::Result<()> {
            let slot = routing.slot(&piece.key);
            let index =
                groups.partition_point(|(_, slots)| slots.last < slot).min(groups.len() - 1);
            let weight: usize =
                piece.items.iter().map(|item| contents::weight(&piece.key, item)).sum();
            let closes = match open.get(&index) {
                Some((_, held)) => (held + weight > WEIGHT_MAX).then_some(index),
                None if open.len() < open_max => None,
                None => open.iter().max_by_key(|(_, (_, held))| *held).map(|(index, _)| *index),
            };
            if let Some((index, (pieces, _))) = closes.and_then(|index| open.remove_entry(&index)) {
                send((index, pieces))?;
            }
            let (pieces, held) = open.entry(index).or_default();
            pieces.push(piece);
            *held += weight;
            Ok(())
        };
        let selects = |key: &Key| {
            if key.is_partial() && self.selects(key) {
                contents::warn_of_partial(&key.name);
            }
            self.selects(key)
        };
        for group in lane {
            contents::keys_where(&replay.rows(*group), *at_ms, &selects, &mut add)?;
        }
        open.into_iter().try_for_each(|(index, (pieces, _))| send((index, pieces)))
    }
}

/// The source's groups of each lane. No two lanes have keys for the same target.
fn lanes(
    sources: Vec<(GroupId, SlotRange)>,
    targets: impl Iterator<Item = SlotRange>,
) -> Vec<Vec<GroupId>> {
    let ends = BTreeSet::from_iter(targets.map(|slots| slots.last));
    let lanes = sources.split_inclusive(|(_, slots)| ends.contains(&slots.last));
    lanes.map(|lane| lane.iter().map(|(group, _)| *group).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lane_ends_where_groups_of_both_sides_end() {
        let sizes = |from: u32, into: u32| {
            let sources =
                (0..from).map(|it| (GroupId(it), SlotRange::partition(it, from))).collect();
            let targets = (0..into).map(|it| SlotRange::partition(it, into));
            Vec::from_iter(lanes(sources, targets).iter().map(Vec::len))
        };
        assert_eq!([sizes(4, 4), sizes(4, 16)], [[1; 4]; 2]);
        assert_eq!([sizes(4, 2), sizes(4, 6)], [[2; 2]; 2]);
        assert_eq!([sizes(4, 3), sizes(4, 0)], [[4]; 2]);
    }
}
