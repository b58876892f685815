//! The tombstones that an incomplete group has lost with its rows.
//!
//! The group had reported them, so its peers may collect them before the refill. A peer that lags
//! may still send it the values that they hid. That peer then takes them back in a later full sync,
//! which drops the rows that its source once had and has deleted, as in a rejoin:
//!
//! 1. A snapshot that lacks writes which the group had makes its slots *doubtful*. The group asks its
//!    source for another full sync once that has caught up. Any peer stands in for a fenced one.
//! 2. The log may bring writes that are older than a lost tombstone. Every full sync takes back
//!    those of its own source.
//!
//! No other row is dropped, because a watermark may also pass writes that a restored cluster never
//! delivered. Neither rule delays the end of the mark. The row needs format level 6 in all clusters.

use super::{Mark, union};
use crate::context::GroupContext;
use crate::messages::sync::{RemoteBatch, VECTOR_MAX, Vector, put_vector, take_vector};
use crate::sync::cursor;
use crate::sync::full::import_request::SyncSnapshotMeta;
use crate::sync::home::Moment;
use crate::sync::incarnation::{put_ranges, take_ranges};
use crate::sync::live_set::{self, LiveSet};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_base::flaws::{self, LaterFlaw};
use flotilla_model::view::View;
use flotilla_model::{Parts, VersionVector, keys};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::BTreeMap;
use std::io;

const VERSION: u8 = 1;

/// The value of the row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LostTombstones {
    pub holes: Vec<SlotRange>,
    /// The writes that the group had received or made before the loss.
    pub had: VersionVector,
    /// The doubtful slots, by the peer that has sent them.
    pub doubtful: BTreeMap<ClusterId, Vec<SlotRange>>,
}

/// The rows that one full sync may drop.
pub(crate) struct Retraction {
    /// The holes that the snapshot has.
    pub slots: Vec<SlotRange>,
    doubtful: Vec<SlotRange>,
    source: ClusterId,
    /// The source may have lost its own writes up to this time.
    unsure_until: Hlc,
    /// The source's writes that came after the loss, and that a lost tombstone may hide.
    late: std::ops::Range<Stamp>,
}

impl Retraction {
    /// Whether this write may be dropped, if the source once had it and lacks it.
    pub fn reaches(&self, slot: Slot, stamp: Stamp) -> bool {
        let is_own = stamp.cluster == self.source;
        let is_doubtful = self.doubtful.iter().any(|slots| slots.contains(slot));
        let is_late = is_own && self.late.start < stamp && stamp < self.late.end;
        (is_doubtful || is_late) && !(is_own && stamp.hlc <= self.unsure_until)
    }
}

fn entry_of(vector: &Vector, cluster: ClusterId) -> Hlc {
    vector.iter().find(|(of, _)| *of == cluster).map_or(Hlc::ZERO, |(_, stamp)| stamp.hlc)
}

fn within(ranges: &[SlotRange], slots: SlotRange) -> Vec<SlotRange> {
    ranges.iter().filter_map(|range| range.common(&slots)).collect()
}

impl LostTombstones {
    const ROW: Bytes = Bytes::from_static(&[keys::INCOMPLETE, 2]);

    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(VERSION);
        put_ranges(&mut out, &self.holes);
        put_vector(&mut out, &Vec::from_iter(self.had.clone()));
        out.put_varint(self.doubtful.len() as u64);
        for (cluster, slots) in &self.doubtful {
            out.put_cluster(*cluster);
            put_ranges(&mut out, slots);
        }
        out.seal(0);
        out.into_bytes()
    }

    pub fn decode(value: &[u8]) -> Result<LostTombstones, DecodeError> {
        let mut from = Decoder::new(unseal(value)?);
        from.version(VERSION)?;
        let (holes, mut doubtful) = (take_ranges(&mut from)?, BTreeMap::new());
        let had = take_vector(&mut from)?.into_iter().collect();
        for _ in 0..from.count(VECTOR_MAX, 2)? {
            doubtful.insert(from.cluster()?, take_ranges(&mut from)?);
        }
        from.finish()?;
        Ok(LostTombstones { holes, had, doubtful })
    }

    pub fn read(view: &View<'_>) -> io::Result<Option<LostTombstones>> {
        let row = view.get(&Self::ROW)?.map(|value| LostTombstones::decode(&value));
        row.transpose().map_err(io::Error::other)
    }

    fn write(&self, view: &mut View<'_>) {
        view.put(Self::ROW, self.encode(), Parts::NONE);
    }

    /// Whether a peer with this version vector lacks writes that the group had. Those of a fenced
    /// cluster do not count, since it may never get them.
    fn is_ahead_of(&self, (peer, vector): (ClusterId, &Vector), set: &LiveSet) -> bool {
        let mut had = self.had.iter().filter(|(of, _)| **of != peer && !set.gave_up(**of));
        had.any(|(of, stamp)| entry_of(vector, *of) < stamp.hlc)
    }

    /// The doubtful slots that a full sync from this peer would settle.
    fn doubtful_of(&self, peer: ClusterId, set: &LiveSet) -> Vec<SlotRange> {
        let of_peer = self.doubtful.iter().filter(|(by, _)| **by == peer || set.gave_up(**by));
        of_peer.flat_map(|(_, slots)| slots).copied().collect()
    }
}

/// The row, with the set of live clusters by which it is judged.
fn read_with_set(view: &View<'_>) -> io::Result<Option<(LostTombstones, LiveSet)>> {
    let Some(row) = LostTombstones::read(view)? else { return Ok(None) };
    Ok(Some((row, LiveSet::read(view)?.unwrap_or_default())))
}

/// Records the loss of the writes to `holes`, up to the group's watermarks and `last`.
pub(super) fn note_loss(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    holes: &[SlotRange],
    last: Stamp,
) -> io::Result<()> {
    let is_on =
        moment.shipped_level >= FormatLevel::SIX && !flaws::has_later(LaterFlaw::RefillOnlyJoins);
    if is_on && !holes.is_empty() {
        let known = LostTombstones::read(view)?.unwrap_or_default();
        let mut row = LostTombstones { holes: union(&known.holes, holes), ..known };
        let heard = cursor::version_vector(&cursor::read_view(view)?, context.slots);
        for (cluster, stamp) in heard.into_iter().chain([(last.cluster, last)]) {
            if stamp.hlc > row.had.get(&cluster).map_or(Hlc::ZERO, |known| known.hlc) {
                row.had.insert(cluster, stamp);
            }
        }
        row.write(view);
    }
    Ok(())
}

/// Applies rule 1 to a full sync that is opening.
pub(crate) fn open_full_sync(view: &mut View<'_>, cut: &SyncSnapshotMeta) -> io::Result<()> {
    let Some((mut row, set)) = read_with_set(view)? else { return Ok(()) };
    let (peer, holes) = (cut.origin.cluster, within(&row.holes, cut.slots));
    if !holes.is_empty() && row.is_ahead_of((peer, &cut.vector), &set) {
        let doubtful = row.doubtful.entry(peer).or_default();
        *doubtful = union(doubtful, &holes);
        row.write(view);
    }
    Ok(())
}

/// What a full sync takes back, if anything.
pub(crate) fn retraction(
    view: &View<'_>,
    cut: &SyncSnapshotMeta,
) -> io::Result<Option<Retraction>> {
    let Some((row, set)) = read_with_set(view)? else { return Ok(None) };
    let (source, slots) = (cut.origin.cluster, within(&row.holes, cut.slots));
    if slots.is_empty() || row.is_ahead_of((source, &cut.vector), &set) {
        return Ok(None);
    }
    let (history, heard) = (entry_of(&cut.vector, source), row.had.get(&source).copied());
    let unsure_until = match &cut.holes {
        Some(_) => cut.closed.hlc,
        // The group had not heard of this cold start, so it may have been a wipe.
        None if history > heard.unwrap_or_default().hlc => history,
        None => Hlc::ZERO,
    };
    let late = heard.unwrap_or_default()..row.had.values().max().copied().unwrap_or_default();
    Ok(Some(Retraction {
        slots,
        doubtful: row.doubtful_of(source, &set),
        source,
        unsure_until,
        late,
    }))
}

/// Ends the doubt that a finished full sync has settled.
pub(super) fn close_full_sync(view: &mut View<'_>, cut: &SyncSnapshotMeta) -> io::Result<()> {
    let Some((mut row, set)) = read_with_set(view)? else { return Ok(()) };
    let peer = cut.origin.cluster;
    if !row.doubtful.is_empty() && !row.is_ahead_of((peer, &cut.vector), &set) {
        for (_, slots) in
            row.doubtful.iter_mut().filter(|(by, _)| **by == peer || set.gave_up(**by))
        {
            cursor::take_slots(slots, cut.slots);
        }
        row.doubtful.retain(|_, slots| !slots.is_empty());
        row.write(view);
    }
    Ok(())
}

/// Whether the sender of this batch has caught up, and must send doubtful slots again.
pub(super) fn needs_full_sync(view: &View<'_>, batch: &RemoteBatch) -> io::Result<bool> {
    let Some((row, set)) = read_with_set(view)? else { return Ok(false) };
    let peer = batch.origin.cluster;
    Ok(!within(&row.doubtful_of(peer, &set), batch.source_slots).is_empty()
        && !row.is_ahead_of((peer, &batch.vector), &set))
}

/// Whether the group may have rows that its peers have deleted, whatever its watermarks say.
#[doc(hidden)]
pub fn has_doubtful_rows(view: &View<'_>) -> io::Result<bool> {
    Ok(LostTombstones::read(view)?.is_some_and(|row| !row.doubtful.is_empty()))
}

/// Deletes the row once no peer can send such a value, or has one to take back.
pub(crate) fn settle(view: &mut View<'_>, context: &GroupContext) -> io::Result<()> {
    let Some((row, set)) = read_with_set(view)? else { return Ok(()) };
    let (own, cursors) = (context.origin.cluster, cursor::read_view(view)?);
    let reports = live_set::stability(own, context.slots, &cursors, &set.live);
    let mut had = row.had.iter().filter(|(of, _)| !set.gave_up(**of));
    if Mark::read(view)?.is_none()
        && (row.doubtful.is_empty() || set.live.is_empty())
        && had.all(|(of, stamp)| reports.peers_have(*of, stamp.hlc))
    {
        view.delete(LostTombstones::ROW);
    }
    Ok(())
}
