//! Cuts the visible keys of a namespace into batches for the groups of its target.
//!
//! The batches depend only on the restored state, the selection and the target's slots. A resumed
//! restore therefore computes them again, and skips those that a group has.
//!
//! Groups load side by side. Each group of the target has a *lane*, which reads the keys of its slots
//! on a thread of its own. With another routing, one lane reads for all groups.

use crate::cluster::{Cluster, GroupLimit, LEADER_TIMEOUT, unexpected};
use crate::contents::{self, WEIGHT_MAX};
use crate::error::{Result, blocking};
use crate::manifest::Namespace;
use crate::replay::{Replay, Waves};
use bytes::Bytes;
use flotilla_eval::load::Piece;
use flotilla_eval::visible::{Key, Visible};
use flotilla_group::messages::backup::{Answer, InPlaceStep, Step};
use flotilla_topology::ids::GroupId;
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::SlotRange;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Batches of a lane that are read ahead of the one being sent.
const BATCHES_AHEAD: usize = 2;
/// Batches that are filled at once, each for another group.
const OPEN_BATCHES_MAX: usize = 128;

/// The keys to send, and how the target divides them.
#[derive(Clone)]
pub(super) struct Batches {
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

    /// The number of keys, including those that have no visible element. `None` if counting them
    /// would take a further replay.
    pub(super) async fn estimate_keys(&self, waves: &Waves) -> Result<Option<u64>> {
        let [groups] = &waves.of(&self.source)[..] else { return Ok(None) };
        let replay = waves.with(groups[0].0).await?;
        let (this, rows) = (self.clone(), replay.clone());
        let count = move || -> io::Result<u64> {
            let mut count = 0;
            for (group, _) in this.source.partitions() {
                for key in Visible::at(&rows.rows(group), this.at_ms)?.keys() {
                    count += key.map(|key| u64::from(!key.is_hidden() && this.selects(&key)))?;
                }
            }
            Ok(count)
        };
        blocking(count).await.map(Some).map_err(|error| replay.failed(&error))
    }

    /// Passes every batch to `send`, in order within each group. Returns the number of batches of
    /// each group.
    pub(super) async fn each(
        &self,
        waves: &Waves,
        send: impl AsyncFn(Batch) -> Result<()>,
    ) -> Result<Vec<u64>> {
        let mut lanes = match self.routing == self.source.routing {
            true => Vec::from_iter(self.groups.iter().map(|(_, slots)| Lane::new(*slots))),
            false => vec![Lane::new(SlotRange::ALL)],
        };
        let (this, limit) = (Arc::new(self.clone()), &waves.limit);
        for groups in waves.of(&self.source) {
            let replay = waves.with(groups[0].0).await?;
            let sent = stream::iter(lanes).map(|lane| {
                let own = groups.iter().filter(|(_, slots)| slots.intersects(&lane.slots));
                let own = own.copied().collect();
                this.send_lane(lane, (&replay, own), limit, &send)
            });
            lanes = sent.buffer_unordered(limit.at_once()).try_collect().await?;
        }
        let mut counts = vec![0; self.groups.len()];
        let last = lanes.into_iter().flat_map(|lane| lane.last);
        last.for_each(|(index, (number, _))| counts[index] = number);
        Ok(counts)
    }

    /// Sends what some groups of the source have for a lane. A target has one batch in flight.
    async fn send_lane(
        self: &Arc<Self>,
        mut lane: Lane,
        (replay, groups): (&Replay, Vec<(GroupId, SlotRange)>),
        limit: &GroupLimit,
        send: &impl AsyncFn(Batch) -> Result<()>,
    ) -> Result<Lane> {
        if groups.is_empty() {
            return Ok(lane);
        }
        let (batches, mut received) = mpsc::channel::<Batch>(BATCHES_AHEAD);
        let (this, rows) = (Arc::clone(self), replay.clone());
        let read = blocking(move || {
            lane.read(&this, (&rows, &groups), &batches)?;
            io::Result::Ok(lane)
        });
        let send = async move {
            let (mut in_flight, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
            let (mut next, mut has_more) = (None::<Batch>, true);
            loop {
                if let Some(batch) = next.take_if(|it| busy.insert(it.group)) {
                    let group = batch.group;
                    in_flight.push(limit.run(group, send(batch)).map_ok(move |()| group));
                }
                tokio::select! {
                    Some(sent) = in_flight.next() => drop(busy.remove(&sent?)),
                    batch = received.recv(), if has_more && next.is_none()
                        && busy.len() < limit.at_once() => (has_more, next) = (batch.is_some(), batch),
                    else => return Result::Ok(()),
                }
            }
        };
        // A failed sender drops the receiver, which stops the reader.
        let (read, sent) = tokio::join!(read, send);
        sent?;
        read.map_err(|error| replay.failed(&error))
    }
}

/// Cuts the keys of some slots of the source into batches. It continues from wave to wave.
struct Lane {
    slots: SlotRange,
    /// The pieces and the weight of each batch that is being filled, by the position of its group.
    open: BTreeMap<usize, (Vec<Piece>, usize)>,
    /// The last number and checksum of each group that has got a batch.
    last: BTreeMap<usize, (u64, u32)>,
}

impl Lane {
    fn new(slots: SlotRange) -> Lane {
        Lane { slots, open: BTreeMap::new(), last: BTreeMap::new() }
    }

    fn read(
        &mut self,
        all: &Batches,
        (replay, groups): (&Replay, &[(GroupId, SlotRange)]),
        batches: &mpsc::Sender<Batch>,
    ) -> io::Result<()> {
        let send = |batch| batches.blocking_send(batch).map_err(|_| io::Error::other("stopped"));
        let selects = |key: &Key| {
            if key.is_partial() && all.selects(key) {
                contents::warn_of_partial(&key.name);
            }
            all.selects(key)
        };
        for (group, slots) in groups {
            let selection = (self.slots, &selects as _);
            let mut add = |piece| self.add(all, piece).map_or(Ok(()), send);
            contents::keys_where(&replay.rows(*group), all.at_ms, selection, &mut add)?;
            while slots.last >= self.slots.last
                && let Some(&index) = self.open.keys().next()
            {
                self.close(all, index).map_or(Ok(()), send)?;
            }
        }
        Ok(())
    }

    /// Returns the batch that has to be sent to make room for the piece.
    fn add(&mut self, all: &Batches, piece: Piece) -> Option<Batch> {
        let (slot, groups) = (all.routing.slot(&piece.key), &all.groups);
        let index = groups.partition_point(|(_, slots)| slots.last < slot).min(groups.len() - 1);
        let weight: usize = piece.items.iter().map(|item| contents::weight(&piece.key, item)).sum();
        let closes = match self.open.get(&index) {
            Some((_, held)) => (held + weight > WEIGHT_MAX).then_some(index),
            None if self.open.len() < OPEN_BATCHES_MAX => None,
            None => self.open.iter().max_by_key(|(_, (_, held))| *held).map(|(index, _)| *index),
        };
        let closed = closes.and_then(|index| self.close(all, index));
        let (pieces, held) = self.open.entry(index).or_default();
        pieces.push(piece);
        *held += weight;
        closed
    }

    fn close(&mut self, all: &Batches, index: usize) -> Option<Batch> {
        let ((pieces, _), last) = (self.open.remove(&index)?, self.last.entry(index).or_default());
        *last = (last.0 + 1, crc32c::crc32c_append(last.1, &Step::encode_pieces(&pieces)));
        let (group, (number, checksum)) = (all.groups[index].0, *last);
        Some(Batch { index, group, number, checksum, pieces })
    }
}

#[cfg(test)]
mod tests;
