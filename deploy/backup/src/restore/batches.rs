//! Cuts the visible keys of a namespace into batches for the groups of its target.
//!
//! The batches depend only on the restored state, the selection and the target's slots. A resumed
//! restore therefore computes them again, and skips those that a group has.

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
use std::collections::BTreeMap;
use std::io;
use tokio::sync::mpsc;

/// Batches that are read ahead of the one being sent.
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
    pub(super) async fn add(&mut self, cluster: &Cluster, batch: &Batch) -> Result<()> {
        let count = Step::InPlace(InPlaceStep::Count(batch.keys().cloned().collect()));
        let Answer::Count(found) = cluster.step(batch.group, count, LEADER_TIMEOUT).await? else {
            return Err(unexpected());
        };
        self.existing += found;
        self.missing += (batch.keys().count() as u64).saturating_sub(found);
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

    /// Passes every batch to `send`, in order. Returns the number of batches of each group.
    pub(super) async fn each(
        &self,
        mut send: impl AsyncFnMut(Batch) -> Result<()>,
    ) -> Result<Vec<u64>> {
        let ((batches, mut received), this) = (mpsc::channel(BATCHES_AHEAD), self.clone());
        let read = blocking(move || this.read(&batches));
        let send = async move {
            let mut sent = vec![(0, 0); self.groups.len()];
            while let Some((index, pieces)) = received.recv().await {
                let (group, number) = (self.groups[index].0, sent[index].0 + 1);
                let checksum = crc32c::crc32c_append(sent[index].1, &Step::encode_pieces(&pieces));
                sent[index] = (number, checksum);
                send(Batch { index, group, number, checksum, pieces }).await?;
            }
            Result::Ok(sent.into_iter().map(|(batches, _)| batches).collect())
        };
        // A failed sender drops the receiver, which stops the reader.
        let (read, sent) = tokio::join!(read, send);
        let sent = sent?;
        read.map_err(|error| self.replay.failed(&error))?;
        Ok(sent)
    }

    fn read(&self, batches: &mpsc::Sender<(usize, Vec<Piece>)>) -> io::Result<()> {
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
        for (group, _) in source.partitions() {
            contents::keys_where(&replay.rows(group), *at_ms, &selects, &mut add)?;
        }
        open.into_iter().try_for_each(|(index, (pieces, _))| send((index, pieces)))
    }
}
