//! Requests from a syncer to a group leader in its own cluster: merge a batch from another cluster
//! ([`RemoteBatch`]), report the group's cursors ([`CursorsRequest`]), store the position that
//! other clusters have acknowledged ([`AckedPosition`]), and report where a learner may start
//! ([`SeedRequest`]).
//!
//! This module holds only the payloads of RPC kinds 30 to 33; the syncer sends them and the leader
//! evaluates them. Invariants:
//! * Each payload starts with a version byte. Unknown versions are rejected, never skipped.
//! * Decoding garbage returns an error, and never allocates more than the input could fill.
//! * Effects pass through as opaque bytes. The syncer knows only their slot, so an effect in a
//!   newer format reaches the leader, which rejects it with a reason.

use bytes::Bytes;
use flotilla_base::codec::{
    DecodeError, Decoder, Encoder, ListItem, WireValue, decode_payload, encode_payload, wire,
};
use flotilla_model::entry::SequenceGuard;
use flotilla_topology::ids::{ClusterId, GroupId, LogId, Origin};
use flotilla_topology::slot::{SLOT_COUNT, Slot, SlotRange};
use flotilla_topology::stamp::Stamp;

/// Version of every payload of this module.
pub const REMOTE_VERSION: u8 = 1;
/// Maximum number of effects in one batch. An entry is never split across batches, but holds far
/// fewer.
pub const EFFECTS_MAX: usize = 1 << 20;
/// Maximum size of an encoded effect: the largest value and its framing.
pub const EFFECT_BYTES_MAX: usize = 64 << 20;
/// Maximum number of clusters in a version vector. Cluster ids are 1 to 255.
pub const VECTOR_MAX: usize = 255;
/// Maximum number of source groups in one request, which is also the limit of a namespace.
pub const CURSORS_MAX: usize = <LogId as ListItem>::COUNT_MAX;
/// Maximum length of a reason or a node's name.
pub const TEXT_BYTES_MAX: usize = 1024;

/// Slot number on the wire for effects that touch every slot of the source group.
const EVERY_SLOT: u16 = u16::MAX;

type Decoded<T> = Result<T, DecodeError>;

/// A version vector: a group's watermark for each cluster.
pub type Vector = Vec<(ClusterId, Stamp)>;

wire! {
    /// The encoding of a version vector.
    pub fn put_vector(&[(ClusterId, Stamp)]), take_vector -> Vector =
        list(VECTOR_MAX, 10, tuple(cluster, stamp))
}

/// An encoded effect, with the fields that a syncer needs to route it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteEffect {
    /// Index of the entry of the source group that it belongs to.
    pub index: u64,
    /// Its slot, or `None` when it touches every slot of the source group.
    pub slot: Option<Slot>,
    /// The effect, as its own module encodes it.
    pub body: Bytes,
}

impl RemoteEffect {
    pub fn put(&self, out: &mut Encoder) {
        out.put_varint(self.index);
        out.put_u16(self.slot.map_or(EVERY_SLOT, |slot| slot.0));
        out.put_bytes(&self.body);
    }

    pub fn take(from: &mut Decoder<'_>) -> Decoded<RemoteEffect> {
        let index = from.varint()?;
        let error = from.error("a slot below 16384, or 65535 for all");
        let slot = match from.u16()? {
            EVERY_SLOT => None,
            slot if slot < SLOT_COUNT => Some(Slot(slot)),
            _ => return Err(error),
        };
        Ok(RemoteEffect { index, slot, body: from.bytes(EFFECT_BYTES_MAX)? })
    }

    /// The minimum encoded size, for [`Decoder::count`].
    pub const BYTES_MIN: usize = 4;
}

/// The effects of a source group's entries `from` (exclusive) to `to` (inclusive) on the slots of
/// one target group. An empty batch still advances the cursor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteBatch {
    /// The receiving group.
    pub target: GroupId,
    /// The cluster where the effects originated.
    pub origin: Origin,
    /// The group whose log this is.
    pub source_group: GroupId,
    /// Its slots.
    pub source_slots: SlotRange,
    /// Everything up to here is in earlier batches.
    pub from: LogId,
    /// Everything up to here is in this batch or in earlier ones.
    pub to: LogId,
    /// The watermark: the highest timestamp of the source group's own entries up to `to`.
    pub closed: Stamp,
    /// The source group's sequence guard after `to`.
    pub fence: SequenceGuard,
    /// The source group's version vector at `to`.
    pub vector: Vector,
    /// The effects, in order.
    pub effects: Vec<RemoteEffect>,
}

wire! { struct RemoteBatch {
    target,
    origin,
    source_group,
    source_slots,
    from,
    to,
    closed,
    fence: methods(SequenceGuard::encode, SequenceGuard::decode),
    vector: with(put_vector, take_vector),
    effects: list(EFFECTS_MAX, RemoteEffect::BYTES_MIN, RemoteEffect),
}}

impl RemoteBatch {
    /// The bytes of an RPC of kind 30.
    pub fn encode(&self) -> Bytes {
        let body: usize = self.effects.iter().map(|e| e.body.len() + 16).sum();
        encode_payload(REMOTE_VERSION, body + 128, |out| self.put(out))
    }

    /// Reads what [`RemoteBatch::encode`] wrote; the effects share `bytes`.
    pub fn decode(bytes: &Bytes) -> Decoded<RemoteBatch> {
        decode_payload(REMOTE_VERSION, Decoder::shared(bytes), RemoteBatch::take)
    }
}

/// The current leader, as far as the answering node knows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LeaderIs {
    /// The leader's node, or `None` during an election.
    pub node: Option<String>,
    /// The term in which it leads.
    pub term: u64,
}

wire! { struct LeaderIs { node: option(text(TEXT_BYTES_MAX)), term: varint } }

/// A leader's answer to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer<T> {
    /// The request was processed, with this result.
    Done(T),
    /// The request must be sent to the leader.
    NotLeader(LeaderIs),
    /// The request is refused, and repeating it will not help.
    Refused {
        /// One line that says why.
        reason: String,
    },
}

/// The answer to a [`RemoteBatch`].
pub type RemoteAnswer = Answer<BatchResult>;
/// The answer to a [`CursorsRequest`]: one cursor for each requested group, in order, or
/// `LogId::default()` if nothing has arrived from that group.
pub type CursorsAnswer = Answer<Vec<LogId>>;
/// The answer to a [`AckedPosition`] request: that position or a later one is committed.
pub type AckAnswer = Answer<()>;
/// The answer to a [`SeedRequest`].
pub type SeedAnswer = Answer<Seed>;

/// Where a learner may start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seed {
    /// The last acknowledged position of each peer. A missing peer has acknowledged nothing yet.
    pub floors: Vec<AckedPosition>,
    /// The retained log starts after this position. A peer that has not reached it needs a full
    /// sync.
    pub start: LogId,
}

wire! { struct Seed { floors: list(VECTOR_MAX, AckedPosition::BYTES_MIN, AckedPosition), start } }

/// The result of merging a [`RemoteBatch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchResult {
    /// Committed; everything up to `cursor` is here.
    Accepted {
        /// At least the batch's `to`.
        cursor: LogId,
    },
    /// Rejected: the batch starts after the cursor. Resend from `cursor`.
    Gap {
        /// The target's current cursor.
        cursor: LogId,
    },
    /// Rejected: the timestamps are too far ahead of this cluster's clock. Retry later.
    Parked {
        /// How far they are ahead, in milliseconds.
        ahead_ms: u64,
    },
}

wire! { enum BatchResult, "the result of a remote batch" {
    0 => Accepted { cursor },
    1 => Gap { cursor },
    2 => Parked { ahead_ms: varint },
}}

wire! { enum Answer<T>, "a response from a group's leader" {
    0 => Done(outcome),
    1 => NotLeader(leader),
    2 => Refused { reason: clipped(TEXT_BYTES_MAX) },
}}

impl<T: WireValue> Answer<T> {
    /// The bytes of the RPC's answer.
    pub fn encode(&self) -> Bytes {
        encode_payload(REMOTE_VERSION, 0, |out| self.put(out))
    }

    /// Reads what [`Answer::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Decoded<Answer<T>> {
        decode_payload(REMOTE_VERSION, Decoder::new(bytes), Answer::take)
    }
}

/// Requests the cursors of `group` for some groups of another cluster. Only the leader answers, and
/// the read is linearizable. RPC kind 31.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CursorsRequest {
    /// The group that is asked.
    pub group: GroupId,
    /// The other cluster and its incarnation.
    pub origin: Origin,
    /// Its groups.
    pub source_groups: Vec<GroupId>,
}

wire! { struct CursorsRequest { group, origin, source_groups: list(CURSORS_MAX, 1) } }
wire! { payload CursorsRequest, REMOTE_VERSION, copied }

/// The position in a group's log that a peer cluster has acknowledged. It is replicated through
/// that log. The log may be purged below the lowest such position, and the next learner starts
/// there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AckedPosition {
    /// The group whose log it is.
    pub group: GroupId,
    /// The cluster that has acknowledged it.
    pub peer: ClusterId,
    /// The peer has committed everything up to this position.
    pub position: LogId,
    /// The sequence guard after `position`.
    pub fence: SequenceGuard,
    /// The watermark: the highest timestamp of the group's own entries up to `position`.
    pub closed: Stamp,
    /// The group's version vector at `position`.
    pub vector: Vector,
    /// The epoch of the last requested full sync that has finished (`PeerCluster::merge_epoch`). A
    /// sender that does not know it passes `None`, which keeps the stored value.
    pub merged: Option<u64>,
}

impl AckedPosition {
    /// The minimum encoded size, for [`Decoder::count`].
    pub const BYTES_MIN: usize = 18;

    /// Whether this is the position `known` again, from a full sync that is still progressing. Such
    /// a sync counts up the logical part of its own cluster's entry in `vector`, which is not a
    /// watermark. Every replica then sees the row change, and keeps the log after the position.
    pub fn renews(&self, known: &AckedPosition) -> bool {
        let coarse = |(cluster, stamp): &(ClusterId, Stamp)| (*cluster, stamp.hlc.ms());
        self.position == known.position
            && self.vector != known.vector
            && self.vector.iter().map(coarse).eq(known.vector.iter().map(coarse))
    }

    /// Appends the encoding, which is also the row value.
    pub fn put(&self, out: &mut Encoder) {
        out.put_u8(REMOTE_VERSION);
        out.put_group(self.group);
        out.put_cluster(self.peer);
        out.put_log_id(self.position);
        self.fence.encode(out);
        out.put_stamp(self.closed);
        put_vector(out, &self.vector);
        out.put_option(self.merged, Encoder::put_varint);
    }

    pub fn take(from: &mut Decoder<'_>) -> Decoded<AckedPosition> {
        from.version(REMOTE_VERSION)?;
        Ok(AckedPosition {
            group: from.group()?,
            peer: from.cluster()?,
            position: from.log_id()?,
            fence: SequenceGuard::decode(from)?,
            closed: from.stamp()?,
            vector: take_vector(from)?,
            merged: from.option(Decoder::varint)?,
        })
    }

    /// The bytes of an RPC of kind 32, and of the row that keeps it.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        self.put(&mut out);
        out.into_bytes()
    }

    /// Reads what [`AckedPosition::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Decoded<AckedPosition> {
        let mut from = Decoder::new(bytes);
        let floor = AckedPosition::take(&mut from)?;
        from.finish()?;
        Ok(floor)
    }
}

/// Requests the positions at which a learner of this group may start (RPC kind 33).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeedRequest {
    /// The group.
    pub group: GroupId,
}

wire! { struct SeedRequest { group } }
wire! { payload SeedRequest, REMOTE_VERSION, copied }

/// Truncates text to [`TEXT_BYTES_MAX`] at a character boundary, so that the decoder accepts it.
pub fn clip(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

#[cfg(test)]
mod tests;
