//! Import requests of a full sync from a group of another cluster: what a syncer sends to the
//! target group's leader (RPC kinds 35 to 37), and the row that marks a full sync as open.
//!
//! A full sync is opened by an entry in the target group, which pauses garbage collection there.
//! Its chunks are accepted only while it is open. Only closing it advances the target's cursor,
//! watermark and version vector to those of the sync snapshot, and they never move back. The
//! source's GC horizon also applies here from then on. A full sync can therefore be abandoned and
//! restarted at any time.
//!
//! A group that rejoins after a fence, in a new incarnation, must full-sync from every live cluster
//! before it exports anything (see `sync::incarnation`). Such a full sync goes through all rows of
//! the snapshot, range by range, and in each range also drops the rows that the source has deleted
//! and garbage-collected (see `merge::rejoin` in the eval crate).

use crate::messages::sync::{EFFECT_BYTES_MAX, Vector, put_vector, take_vector};
use crate::sync::cursor::{Cursors, SourceGroup};
use crate::sync::full::export_request::{put_rows, take_rows};
use crate::sync::home::HomeRow;
use crate::sync::incarnation::{put_ranges, take_ranges};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, WireValue, unseal, wire};
use flotilla_model::entry::SequenceGuard;
use flotilla_model::full_state::{RangeRows, Resume};
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, Origin};
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::{Hlc, Stamp};

const STATE_VERSION: u8 = 1;
/// Maximum number of source watermarks in a snapshot. Each is of a group that overlaps the
/// snapshot's group.
pub(crate) const WATERMARKS_MAX: usize = 1 << 16;
/// Maximum number of fenced clusters in a snapshot. Cluster ids are 1 to 255.
const FENCED_MAX: usize = 254;
/// Sent in place of that count to say that the home row follows, and then the real count. A
/// snapshot without a home thus keeps the bytes of format level 1.
const HOME_FOLLOWS: usize = FENCED_MAX + 1;
/// The same for the history ids of source groups, which need format level 3.
const HISTORIES_FOLLOW: usize = FENCED_MAX + 2;
/// The same for the holes of an incomplete group, which need format level 5.
const HOLES_FOLLOW: usize = FENCED_MAX + 3;
/// Maximum number of effects in one chunk.
const CHUNK_EFFECTS_MAX: usize = 1 << 16;

type Decoded<T> = Result<T, DecodeError>;

/// The metadata of a sync snapshot. It describes exactly the state of the snapshot's rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncSnapshotMeta {
    /// The group's cluster and incarnation.
    pub origin: Origin,
    /// The group.
    pub group: GroupId,
    /// Its slots.
    pub slots: SlotRange,
    /// The last entry that the snapshot includes.
    pub position: LogId,
    /// The sequence guard after `position`.
    pub fence: SequenceGuard,
    /// The watermark: the highest timestamp of the group's own entries up to `position`.
    pub closed: Stamp,
    /// The group's version vector.
    pub vector: Vector,
    /// The group's GC horizon, in milliseconds since 1970.
    pub forgotten_ms: u64,
    /// The group's watermark for each of its source groups.
    pub heard: Vec<SourceWatermark>,
    /// The clusters that the group has fenced, each with its last fenced incarnation.
    pub fenced: Vec<(ClusterId, Incarnation)>,
    /// The home row, if the namespace has a home.
    pub home: Option<Box<HomeRow>>,
    /// For each source group, the id of the history that its watermark belongs to.
    /// Incarnation 0 lists the writes that the watermarks skip (see `sync::lost_histories`), and
    /// the snapshot's own origin has further lists of intervals.
    pub histories: Vec<(SourceGroup, Hlc)>,
    /// Set if the group is incomplete: the slots in which its watermarks may cover lost rows.
    pub holes: Option<Vec<SlotRange>>,
}

/// A list of intervals in a snapshot's `histories`, where earlier releases never look it up.
#[derive(Debug, Clone, Copy)]
pub(crate) enum IntervalList {
    /// The gaps that some live peer has not passed. The group may lack writes that it made in them.
    Gaps = 1,
    /// The slots that may have deleted values (see `sync::incomplete`).
    DoubtfulSlots = 2,
    /// Not empty if the group lacks rows that no hole or entry lists (see `sync::lost_histories`).
    UnlistedLoss = 3,
    /// The holes for which the entries list all that the group lacks.
    ListedHoles = 4,
    /// Not empty if a peer's watermarks may have passed the entries below format level 6.
    PinnedEntries = 5,
}

/// The timestamp up to which all writes of one source group have been received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceWatermark {
    /// The group's cluster and incarnation.
    pub origin: Origin,
    /// The group.
    pub group: GroupId,
    /// Its slots.
    pub slots: SlotRange,
    /// The watermark.
    pub closed: Stamp,
}

wire! { struct SourceWatermark { origin, group, slots, closed } }

impl SourceWatermark {
    /// Builds the list from a group's cursors.
    pub fn of(cursors: &Cursors) -> Vec<SourceWatermark> {
        let each = cursors.iter().map(|((origin, group), cursor)| SourceWatermark {
            origin: *origin,
            group: *group,
            slots: cursor.slots,
            closed: cursor.closed,
        });
        each.collect()
    }
}

impl SyncSnapshotMeta {
    pub fn put(&self, out: &mut Encoder) {
        out.put_origin(self.origin);
        out.put_group(self.group);
        out.put_slots(self.slots);
        out.put_log_id(self.position);
        self.fence.encode(out);
        out.put_stamp(self.closed);
        put_vector(out, &self.vector);
        out.put_varint(self.forgotten_ms);
        out.put_varint(self.heard.len() as u64);
        self.heard.iter().for_each(|heard| heard.put(out));
        if let Some(holes) = &self.holes {
            out.put_varint(HOLES_FOLLOW as u64);
            put_ranges(out, holes);
        }
        if !self.histories.is_empty() {
            out.put_varint(HISTORIES_FOLLOW as u64);
            out.put_varint(self.histories.len() as u64);
            for ((origin, group), history) in &self.histories {
                out.put_origin(*origin);
                out.put_group(*group);
                out.put_hlc(*history);
            }
        }
        if let Some(home) = &self.home {
            out.put_varint(HOME_FOLLOWS as u64);
            home.put(out);
        }
        out.put_varint(self.fenced.len() as u64);
        for (cluster, incarnation) in &self.fenced {
            out.put_cluster(*cluster);
            out.put_varint(u64::from(incarnation.0));
        }
    }

    pub fn take(from: &mut Decoder<'_>) -> Decoded<SyncSnapshotMeta> {
        let (mut home, mut histories, mut holes) = (None, Vec::new(), None);
        Ok(SyncSnapshotMeta {
            origin: from.origin()?,
            group: from.group()?,
            slots: from.slots()?,
            position: from.log_id()?,
            fence: SequenceGuard::decode(from)?,
            closed: from.stamp()?,
            vector: take_vector(from)?,
            forgotten_ms: from.varint()?,
            heard: {
                let count = from.count(WATERMARKS_MAX, 1)?;
                (0..count).map(|_| SourceWatermark::take(from)).collect::<Decoded<_>>()?
            },
            fenced: {
                let mut count = from.count(HOLES_FOLLOW, 0)?;
                if count == HOLES_FOLLOW {
                    holes = Some(take_ranges(from)?);
                    count = from.count(HISTORIES_FOLLOW, 0)?;
                }
                if count == HISTORIES_FOLLOW {
                    for _ in 0..from.count(WATERMARKS_MAX, 8)? {
                        histories.push(((from.origin()?, from.group()?), from.hlc()?));
                    }
                    count = from.count(HOME_FOLLOWS, 0)?;
                }
                if count == HOME_FOLLOWS {
                    home = Some(Box::new(HomeRow::take(from)?));
                    count = from.count(FENCED_MAX, 2)?;
                }
                let one = |from: &mut Decoder<'_>| -> Decoded<_> {
                    Ok((from.cluster()?, Incarnation(from.varint32()?)))
                };
                (0..count).map(|_| one(from)).collect::<Decoded<_>>()?
            },
            home,
            histories,
            holes,
        })
    }

    pub(crate) fn add_interval(&mut self, list: IntervalList, ends: [u64; 2]) {
        self.histories.extend(ends.map(|end| ((self.origin, GroupId(list as u32)), Hlc(end))));
    }

    pub(crate) fn intervals(&self, list: IntervalList) -> Vec<[u64; 2]> {
        let all =
            self.histories.iter().filter(|(of, _)| *of == (self.origin, GroupId(list as u32)));
        Vec::from_iter(all.map(|(_, end)| end.0)).as_chunks().0.to_vec()
    }

    pub(crate) fn add_slots(&mut self, list: IntervalList, slots: SlotRange) {
        self.add_interval(list, [slots.first.0.into(), slots.last.0.into()]);
    }

    pub(crate) fn slots_of(&self, list: IntervalList) -> Vec<SlotRange> {
        let slots = |ends: [u64; 2]| {
            let [first, last] = ends.map(|end| Slot(end.min(SlotRange::ALL.last.0.into()) as u16));
            (first <= last).then_some(SlotRange { first, last })
        };
        self.intervals(list).into_iter().filter_map(slots).collect()
    }

    /// The watermarks of one cluster's groups, in all its incarnations.
    pub fn watermarks_of(&self, cluster: ClusterId) -> impl Iterator<Item = &SourceWatermark> {
        self.heard.iter().filter(move |heard| heard.origin.cluster == cluster)
    }

    /// Whether the snapshot's group had received the write with this slot and timestamp. A remote
    /// write is checked against the watermarks of the groups that owned the slot, in any
    /// incarnation. In a hole no write counts, because a missing row may be lost and not deleted.
    pub fn had(&self, slot: Slot, stamp: Stamp) -> bool {
        if self.holes.iter().flatten().any(|hole| hole.contains(slot)) {
            return false;
        }
        if stamp.cluster == self.origin.cluster {
            return stamp <= self.closed;
        }
        let of = |heard: &&SourceWatermark| {
            heard.origin.cluster == stamp.cluster && heard.slots.contains(slot)
        };
        self.heard.iter().filter(of).any(|heard| stamp <= heard.closed)
    }
}

/// One step of a full sync, addressed to a target group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateRequest {
    /// The receiving group.
    pub target: GroupId,
    /// Identifies the full sync. The sender picks a new id for each attempt.
    pub id: u64,
    /// The step to evaluate.
    pub step: StateStep,
}

/// One step of a [`StateRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateStep {
    /// Opens a full sync from this snapshot, and aborts any open one from the same source group.
    Open(SyncSnapshotMeta),
    /// Merges rows of the snapshot.
    Chunk {
        /// The source cluster.
        origin: Origin,
        /// The source group.
        group: GroupId,
        /// Whole rows as encoded effects. Each key's metadata row comes first.
        effects: Vec<Bytes>,
    },
    /// Merges whole row ranges into a rejoining target, which also drops its rows in those ranges
    /// that the source once had and has deleted.
    Cover {
        /// The source cluster.
        origin: Origin,
        /// The source group.
        group: GroupId,
        /// The ranges, each with all its rows.
        rows: Vec<RangeRows>,
    },
    /// Completes the full sync, after all rows have been merged.
    Close {
        /// The source cluster.
        origin: Origin,
        /// The source group.
        group: GroupId,
    },
}

wire! { enum StateStep, "a full-sync step (1 open, 2 chunk, 3 close, 4 rejoin)" {
    1 => Open(cut: SyncSnapshotMeta),
    2 => Chunk { origin, group, effects: list(CHUNK_EFFECTS_MAX, 1, bytes(EFFECT_BYTES_MAX)) },
    3 => Close { origin, group },
    4 => Cover { origin, group, rows: with(put_rows, take_rows) },
}}

wire! { struct StateRequest { target, id: u64, step } }
wire! { payload StateRequest, STATE_VERSION, shared }

/// The result of a full-sync step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImportResult {
    /// Committed.
    Done,
    /// The full sync is open. The target is rejoining or has lost tombstones, so it needs every row
    /// range of the snapshot.
    Covers,
    /// Only a part of a [`StateStep::Cover`] was processed. Send it again without the first `done`
    /// ranges, and with the next range starting at `from`.
    More {
        /// The number of finished ranges.
        done: usize,
        /// Where to resume in the next range.
        from: Resume,
    },
    /// Rejected: the target's cursor is already past this snapshot. Take a newer one.
    Older {
        /// The target's current cursor.
        cursor: LogId,
    },
    /// Rejected: no full sync with this id is open.
    NotOpen,
    /// Rejected: the timestamps are too far ahead of this cluster's clock. Retry later.
    Parked {
        /// How far they are ahead, in milliseconds.
        ahead_ms: u64,
    },
}

wire! { enum ImportResult, "the result of a full-sync step" {
    0 => Done,
    1 => Older { cursor },
    2 => NotOpen,
    3 => Parked { ahead_ms: varint },
    4 => Covers,
    5 => More { done: with(put_done, take_done), from: Resume },
}}

fn put_done(out: &mut Encoder, done: &usize) {
    out.put_varint(*done as u64);
}

fn take_done(from: &mut Decoder<'_>) -> Decoded<usize> {
    let error = from.error("a number of row ranges");
    usize::try_from(from.varint()?).map_err(|_| error)
}

/// The row that marks a full sync as open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenFullSync {
    /// The merge id.
    pub id: u64,
    /// The metadata of the snapshot that is being merged.
    pub cut: SyncSnapshotMeta,
}

impl OpenFullSync {
    /// Encodes the row value.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(STATE_VERSION);
        out.put_u64(self.id);
        self.cut.put(&mut out);
        out.seal(0);
        out.into_bytes()
    }

    /// Reads a row value.
    pub fn decode(value: &[u8]) -> Decoded<OpenFullSync> {
        let mut input = Decoder::new(unseal(value)?);
        input.version(STATE_VERSION)?;
        let merge = OpenFullSync { id: input.u64()?, cut: SyncSnapshotMeta::take(&mut input)? };
        input.finish()?;
        Ok(merge)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::full_state::RowRange;
    use flotilla_topology::stamp::Hlc;

    #[test]
    fn requests_and_rows_round_trip() {
        let origin = Origin { cluster: ClusterId(2), incarnation: Incarnation(3) };
        let stamp = Stamp { hlc: Hlc(5), cluster: ClusterId(2) };
        let cut = SyncSnapshotMeta {
            origin,
            group: GroupId(4),
            slots: SlotRange::partition(1, 3),
            position: LogId { term: 2, index: 9 },
            fence: SequenceGuard { term: 2, next_seq: 3 },
            closed: stamp,
            vector: vec![(ClusterId(1), stamp)],
            forgotten_ms: 77,
            heard: vec![SourceWatermark {
                origin: Origin { cluster: ClusterId(3), ..origin },
                group: GroupId(9),
                slots: SlotRange::ALL,
                closed: stamp,
            }],
            fenced: vec![(ClusterId(4), Incarnation(2))],
            home: None,
            histories: Vec::new(),
            holes: None,
        };
        let effects = vec![Bytes::from_static(b"one"), Bytes::new()];
        let steps = [
            StateStep::Open(cut.clone()),
            StateStep::Cover {
                origin,
                group: GroupId(4),
                rows: vec![RangeRows {
                    stretch: RowRange::of_slot(Slot(3)),
                    effects: effects.clone(),
                }],
            },
            StateStep::Chunk { origin, group: GroupId(4), effects },
            StateStep::Close { origin, group: GroupId(4) },
        ];
        for step in steps {
            let request = StateRequest { target: GroupId(7), id: 99, step };
            let bytes = request.encode();
            assert_eq!(StateRequest::decode(&bytes).unwrap(), request);
            for end in 0..bytes.len() {
                assert!(StateRequest::decode(&bytes.slice(..end)).is_err());
            }
        }
        let merge = OpenFullSync { id: 1, cut };
        assert_eq!(OpenFullSync::decode(&merge.encode()).unwrap(), merge);
    }
}
