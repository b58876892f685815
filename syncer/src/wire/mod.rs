//! The wire format of a link: framed messages, chiefly the [`Batch`] of replicated effects.
//!
//! A frame is a length (4 bytes, big-endian) followed by that many bytes: version, kind, fields,
//! crc32c. A batch's effects come last and are compressed when that saves enough. Invariants:
//! * A batch never splits an entry: `from` and `to` are positions between entries.
//! * Malformed input is an error and closes the stream; every allocation that it can cause has a
//!   named limit.
//! * An unknown version or kind is an error, never skipped: the reader stops with a reason.
//!
//! Version 2 is that of release 0.1.0. Version 3 adds history checks and progress reports. Version
//! 4 adds the format level, which each answer to a ping carries, a namespace's colocation and
//! routing, and the mesh version that all groups have applied. Version 5 adds the homes, with the
//! live nodes for discovery, dependencies, and single keys in a rejoin. Version 6 adds forwarded
//! requests, and version 7 the age of a clock and guest connections. The body of a batch is compressed with zstd if that
//! saves a tenth.
//!
//! The stream of a colocated namespace says so when it opens, for the log and for a full sync. The
//! receiver refuses it unless it has reached level 2 and has one group for that namespace. Turning
//! colocation off lets the link resume, and transactions that are still in the log may then arrive
//! in parts.

pub mod audit;
pub mod full_sync;
pub mod packed;

use crate::wire::audit::AuditMessage;
use crate::wire::full_sync::FullSyncMessage;
use bytes::Bytes;
use flotilla_base::codec::{
    DecodeError, Decoder, Encoder, WireValue, decode_payload, put_list, take_list, unseal_bytes,
    wire,
};
use flotilla_group::messages::relay::{RELAYED_BYTES_MAX, Relayed};
use flotilla_group::messages::sync::{
    CURSORS_MAX, EFFECTS_MAX, RemoteEffect, TEXT_BYTES_MAX, VECTOR_MAX, Vector, put_vector,
    take_vector,
};
use flotilla_group::messages::token::WriteMark;
use flotilla_group::sync::home::Statement;
use flotilla_group::sync::home::peer_nodes::ClientNode;
use flotilla_group::sync::rollback_detection::History;
use flotilla_model::entry::SequenceGuard;
use flotilla_net::transport::PAYLOAD_BYTES_MAX;
use flotilla_topology::api::View;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, Origin};
use flotilla_topology::policy::{FormatLevel, NamespaceOptions};
use flotilla_topology::routing::{PrefixRule, Routing};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Stamp;

/// Newest wire version that this code reads. Each frame has the lowest version that can express it.
pub const LINK_VERSION: u8 = 7;
/// The version that added history checks and progress reports. Older peers are sent neither.
pub const HISTORY_VERSION: u8 = 3;
/// The version that added [`Message::MeshApplied`].
pub const MESH_APPLIED_VERSION: u8 = 4;
/// The version that added the cluster's format level and the shape of a namespace.
pub const LEVEL_VERSION: u8 = 4;
/// The version that added [`Message::AskMarks`].
pub const MARKS_VERSION: u8 = 4;
/// The version that added [packed frames](packed).
pub const PACKED_VERSION: u8 = 4;
/// The version that added [`Message::Homes`], [`Message::After`] and single keys in a rejoin.
pub const HOMES_VERSION: u8 = 5;
/// The version that added the search for changed keys to a full sync.
pub const CHANGES_VERSION: u8 = 6;
/// The version that added the succession of a split's child, as an effect.
pub const SUCCESSION_VERSION: u8 = 6;
/// The version that added [`Message::Relay`] and [`Message::Drain`].
pub const RELAY_VERSION: u8 = 6;
/// The version that added [`Message::Clock`].
pub const CLOCK_VERSION: u8 = 7;
/// The version that added [`Message::Guest`].
const GUEST_VERSION: u8 = 7;
/// The most namespaces in [`Message::Homes`]: more than a cluster can have.
const HOMES_MAX: usize = 1 << 16;
/// The uncompressed effect bytes of one batch, unless a single entry is larger: enough to fill a
/// path, and less than a stream's window of 2 MiB.
pub const BATCH_BYTES_MAX: usize = 1 << 20;
/// The hard limit on a batch's effects: a batch never splits an entry, and an entry may fill an
/// RPC.
pub const BODY_BYTES_MAX: usize = PAYLOAD_BYTES_MAX;
/// A frame: the largest body and its header.
pub const FRAME_BYTES_MAX: usize = BODY_BYTES_MAX + (64 << 10);
/// Shorter bodies are sent as they are: compressing them costs more than it saves.
const COMPRESS_BYTES_MIN: usize = 512;
/// A fast zstd level, because the link must keep up with a WAN on a shared core.
const COMPRESS_LEVEL: i32 = 1;

type Decoded<T> = Result<T, DecodeError>;

/// The effects of one group's entries `from` (exclusive) to `to` (inclusive) that originated in its
/// own cluster. A batch without effects only advances the cursor and the watermark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The sending cluster, in which the effects originated.
    pub origin: Origin,
    /// The group whose log this is.
    pub group: GroupId,
    /// Its slots.
    pub slots: SlotRange,
    /// Everything up to here is in earlier batches.
    pub from: LogId,
    /// Everything up to here is in this batch or in earlier ones.
    pub to: LogId,
    /// The watermark: the highest timestamp of the group's own entries up to `to`.
    pub closed: Stamp,
    /// The group's sequence guard after `to`.
    pub fence: SequenceGuard,
    /// The group's version vector at `to`: its watermark of every other cluster.
    pub vector: Vector,
    /// The sender's wall clock when it sent.
    pub sent_ms: u64,
    /// When the oldest effect was evaluated, by its timestamp; 0 without effects.
    pub evaluated_ms: u64,
    /// The effects, in order.
    pub effects: Vec<RemoteEffect>,
}

/// The first message on a control stream, in both directions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// Oldest wire version that the sender reads.
    pub oldest: u8,
    /// Newest wire version that the sender reads and writes.
    pub newest: u8,
    /// The sender's cluster, which must match its certificate.
    pub cluster: ClusterId,
    /// Its current incarnation.
    pub incarnation: Incarnation,
    /// The epoch of its partition map.
    pub layout: u64,
}

wire! { struct Hello {
    oldest,
    newest,
    cluster,
    incarnation: Incarnation(number: varint32),
    layout: varint,
}}

/// The settings of a namespace that its receivers must match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Shape {
    /// An entry may write any keys, so only a single group can merge it atomically.
    pub colocated: bool,
    /// A receiver stores each effect under the slot that the sender gave it.
    pub routing: Routing,
}

impl Shape {
    /// The shape of a colocated namespace that is routed by key.
    pub const COLOCATED: Shape = Shape { colocated: true, routing: Routing::Key };

    /// The shape of a namespace with these options.
    pub fn of(options: NamespaceOptions) -> Shape {
        Shape { colocated: options.colocated, routing: options.routing }
    }

    /// Whether it is the shape that needs no encoding and that every release understands.
    pub fn is_plain(self) -> bool {
        self == Shape::default()
    }

    fn put(&self, out: &mut Encoder) {
        let colocated = if self.colocated { SHAPE_COLOCATED } else { 0 };
        if let Some(rule) = self.routing.rule() {
            out.put_raw(&[colocated | SHAPE_PREFIX, rule.delimiter(), rule.parts()]);
        } else if self.colocated {
            out.put_u8(SHAPE_COLOCATED);
        }
    }

    /// Reads a shape that is not plain.
    fn take(from: &mut Decoder<'_>) -> Decoded<Shape> {
        let error = from.error("a namespace shape that this release knows");
        match from.u8()? {
            SHAPE_COLOCATED => Ok(Shape::COLOCATED),
            bits if bits & !SHAPE_COLOCATED == SHAPE_PREFIX => {
                let rule = PrefixRule::new(from.u8()?, from.u8()?).ok_or(error)?;
                Ok(Shape { colocated: bits != SHAPE_PREFIX, routing: Routing::Prefix(rule) })
            }
            _ => Err(error),
        }
    }
}

/// The assignments in a cluster's map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerHomes {
    /// The cluster has fenced the one that it tells.
    pub fenced: bool,
    /// The names of the namespaces that have a home, each with its assignment.
    pub homes: Vec<(String, Statement)>,
    /// The cluster's live nodes, to which the peer sends the clients of these namespaces.
    pub nodes: Vec<ClientNode>,
}

wire! { struct PeerHomes {
    fenced,
    homes: list(HOMES_MAX, 5, tuple(namespace: text(TEXT_BYTES_MAX), statement: Statement)),
    nodes,
}}

/// A message on any stream of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// The handshake: the first message on the control stream.
    Hello(Hello),
    /// In place of `Hello`, for a connection that carries only `Relay`. A fenced cluster may open it.
    Guest(Hello),
    /// Checks liveness and requests the peer's clock. Control stream.
    Ping {
        /// The sender's wall clock.
        sent_ms: u64,
    },
    /// The reply to a ping. Control stream.
    Pong {
        /// From the ping.
        sent_ms: u64,
        /// The responder's wall clock.
        wall_ms: u64,
        /// The responder's peers, and the status of each.
        knows: Vec<(ClusterId, View)>,
        /// Its mesh version; 0 if the other side does not read wire version 2.
        mesh: u64,
        /// Its format level. Level 1 is not encoded, and is all that earlier peers are sent.
        level: FormatLevel,
    },
    /// The sender's first message on a group's stream: names the group and requests its cursor.
    Open {
        /// Name of its namespace, the same in both clusters.
        namespace: String,
        /// The sender's group.
        group: GroupId,
        /// Its slots.
        slots: SlotRange,
        /// The shape of the namespace in the sending cluster.
        shape: Shape,
    },
    /// Answer to `Open`: what the receiver has committed.
    Cursor {
        /// The sender's group.
        group: GroupId,
        /// The smallest cursor of the groups that own its slots there.
        cursor: LogId,
    },
    /// Every synced group of the sender has applied this version of its mesh. Control stream.
    MeshApplied {
        /// The mesh version.
        mesh: u64,
    },
    /// The sender's [clock](flotilla_base::clock::Reading), before each pong. Control stream.
    Clock {
        /// Its time.
        wall_ms: u64,
        /// For how long that time has been in use.
        age_ms: u64,
    },
    Batch(Batch),
    /// The receiver has committed everything up to `cursor`.
    Ack {
        /// The sender's group.
        group: GroupId,
        /// The smallest cursor of the groups that own its slots there.
        cursor: LogId,
        /// The receiver's wall clock when the last batch that this covers had arrived.
        received_ms: u64,
        /// The receiver's wall clock when it was committed.
        committed_ms: u64,
    },
    /// A batch started past the receiver's position: resend from `cursor`.
    Gap {
        /// The sender's group.
        group: GroupId,
        /// The receiver's position.
        cursor: LogId,
    },
    /// A batch's timestamps are ahead of the receiver's clock. The receiver waits and retries.
    Parked {
        /// The sender's group.
        group: GroupId,
        /// How far the timestamps are ahead of the receiver's clock.
        ahead_ms: u64,
    },
    /// On a full-sync stream.
    FullSync(FullSyncMessage),
    /// On an audit (anti-entropy) stream.
    Audit(AuditMessage),
    /// First on a stream of its own: asks for the histories of the groups that own these slots.
    AskHistories {
        /// Name of the namespace, the same in both clusters.
        namespace: String,
        /// The slots of the sender's group.
        slots: SlotRange,
    },
    /// Answer to `AskHistories`, with the groups' watermarks of the asking cluster.
    Histories(Vec<History>),
    /// First on a stream of its own: asks for the write marks (latest write timestamps) of all
    /// groups of a namespace.
    AskMarks {
        /// Name of the namespace, the same in both clusters.
        namespace: String,
    },
    /// Answer to `AskMarks`; empty if the cluster has nothing to send.
    Marks(Vec<WriteMark>),
    /// Asks for the peer's assignments. Control stream.
    AskHomes,
    /// Answer to `AskHomes`. It also precedes the answer to a handshake, even a refusal.
    Homes(PeerHomes),
    /// The following batches of this stream must wait for writes of another group.
    After {
        /// The name of that group's namespace.
        namespace: String,
        /// The writes.
        mark: WriteMark,
    },
    /// Alone on a stream of its own: a forwarded request, for any node.
    Relay(Bytes),
    /// Answer to `Relay`.
    Relayed(Relayed),
    /// The accepting syncer is stopping and wants no more `Relay`. The dialer sends it back once
    /// it has all its answers. Control stream.
    Drain,
    /// A frame is arriving slowly on this stream. Sent by the accepting side, on any stream.
    Receiving,
    /// The receiver refuses the request and closes the stream.
    Refused {
        /// One line that says why.
        reason: String,
    },
}

const KIND_PONG: u8 = 3;
const KIND_OPEN: u8 = 4;
const KIND_BATCH: u8 = 6;
/// Not a message: a [packed frame](packed).
const KIND_PACKED: u8 = 24;
/// The kind of [`Message::Relay`], which is admitted before it is read.
pub const KIND_RELAY: u8 = 28;

wire! { enum Message, "a message kind that this release knows" {
    1 => Hello(hello),
    2 => Ping { sent_ms: varint },
    KIND_OPEN => Open {
        namespace: text(TEXT_BYTES_MAX),
        group,
        slots,
        shape: methods(Shape::put, take_shape),
    },
    5 => Cursor { group, cursor },
    KIND_BATCH => Batch(batch: Batch),
    7 => Ack { group, cursor, received_ms: varint, committed_ms: varint },
    8 => Gap { group, cursor },
    9 => Parked { group, ahead_ms: varint },
    10 => Refused { reason: clipped(TEXT_BYTES_MAX) },
    11 => FullSync(message),
    12 => Audit(message: with(audit::put, audit::take)),
    13 => AskHistories { namespace: text(TEXT_BYTES_MAX), slots },
    14 => Histories(all: list(CURSORS_MAX, 8)),
    15 => Receiving,
    16 => MeshApplied { mesh: varint },
    20 => AskMarks { namespace: text(TEXT_BYTES_MAX) },
    21 => Marks(marks),
    25 => AskHomes,
    26 => Homes(homes),
    27 => After { namespace: text(TEXT_BYTES_MAX), mark },
    KIND_RELAY => Relay(body: bytes(RELAYED_BYTES_MAX)),
    29 => Relayed(outcome),
    30 => Drain,
    31 => Clock { wall_ms: varint, age_ms: varint },
    32 => Guest(hello),
} irregular {
    KIND_PONG => Pong { sent_ms, wall_ms, knows, mesh, level } with(put_pong, take_pong),
}}

const SHAPE_COLOCATED: u8 = 1;
/// Followed by the delimiter and the number of parts.
const SHAPE_PREFIX: u8 = 2;

const BODY_PLAIN: u8 = 0;
const BODY_ZSTD: u8 = 1;

impl Message {
    /// The whole frame, length included.
    pub fn encode(&self) -> Bytes {
        let version = match self {
            Message::Pong { level, .. } if !level.is_default() => LEVEL_VERSION,
            Message::Open { shape, .. }
            | Message::FullSync(FullSyncMessage::Open { shape, .. })
                if !shape.is_plain() =>
            {
                LEVEL_VERSION
            }
            Message::Pong { mesh: 1.., .. } => 2,
            Message::AskHistories { .. } | Message::Histories(_) | Message::Receiving => {
                HISTORY_VERSION
            }
            Message::MeshApplied { .. } => MESH_APPLIED_VERSION,
            Message::AskMarks { .. } | Message::Marks(_) => MARKS_VERSION,
            Message::AskHomes
            | Message::Homes(_)
            | Message::After { .. }
            | Message::FullSync(FullSyncMessage::KeyRows(_)) => HOMES_VERSION,
            Message::FullSync(
                FullSyncMessage::AskBases
                | FullSyncMessage::Bases(_)
                | FullSyncMessage::AskPage(_)
                | FullSyncMessage::Page(_),
            ) => CHANGES_VERSION,
            Message::Relay(_) | Message::Relayed(_) | Message::Drain => RELAY_VERSION,
            Message::Clock { .. } => CLOCK_VERSION,
            Message::Guest(_) => GUEST_VERSION,
            _ => 1,
        };
        frame(version, |out| self.put(out))
    }

    /// Decodes a frame without its length prefix.
    pub fn decode(frame: &Bytes) -> Decoded<Message> {
        let sealed = unseal_bytes(frame)?;
        decode_payload(LINK_VERSION, Decoder::shared(&sealed), Message::take)
    }
}

/// A whole frame, whose kind and fields `put` writes.
fn frame(version: u8, put: impl FnOnce(&mut Encoder)) -> Bytes {
    let mut out = Encoder::with_capacity(64);
    out.put_u32(0);
    out.put_u8(version);
    put(&mut out);
    out.seal(4);
    let mut frame = out.into_vec();
    let len = u32::try_from(frame.len() - 4).expect("a frame stays below its limit");
    frame[..4].copy_from_slice(&len.to_be_bytes());
    Bytes::from(frame)
}

fn take_shape(from: &mut Decoder<'_>) -> Decoded<Shape> {
    if from.leading_version() >= LEVEL_VERSION { Shape::take(from) } else { Ok(Shape::default()) }
}

fn put_pong(
    out: &mut Encoder,
    sent_ms: &u64,
    wall_ms: &u64,
    knows: &[(ClusterId, View)],
    mesh: &u64,
    level: &FormatLevel,
) {
    out.put_u8(KIND_PONG);
    out.put_varint(*sent_ms);
    out.put_varint(*wall_ms);
    put_list(out, knows, |(cluster, view), out| {
        out.put_cluster(*cluster);
        out.put_u8(*view as u8);
    });
    if *mesh > 0 || !level.is_default() {
        out.put_varint(*mesh);
    }
    if !level.is_default() {
        out.put_u8(level.0);
    }
}

fn take_pong(from: &mut Decoder<'_>, _kind: u8) -> Decoded<Message> {
    let version = from.leading_version();
    Ok(Message::Pong {
        sent_ms: from.varint()?,
        wall_ms: from.varint()?,
        knows: take_list(from, VECTOR_MAX, 2, |from| Ok((from.cluster()?, take_view(from)?)))?,
        mesh: if version > 1 { from.varint()? } else { 0 },
        level: if version >= LEVEL_VERSION { take_level(from)? } else { FormatLevel::ONE },
    })
}

/// A peer may be at a level that this release does not know.
fn take_level(from: &mut Decoder<'_>) -> Decoded<FormatLevel> {
    let error = from.error("a format level above 1");
    Some(FormatLevel(from.u8()?)).filter(|level| *level > FormatLevel::ONE).ok_or(error)
}

fn take_view(from: &mut Decoder<'_>) -> Decoded<View> {
    let error = from.error("a peer status (0, 1 or 2)");
    match from.u8()? {
        0 => Ok(View::Counts),
        1 => Ok(View::Overdue),
        2 => Ok(View::Fenced),
        _ => Err(error),
    }
}

impl Hello {
    /// Whether the two sides have a wire version in common.
    pub fn understands(&self, other: &Hello) -> bool {
        self.oldest <= other.newest && other.oldest <= self.newest
    }
}

impl Batch {
    /// An upper bound on the encoded size of the effects.
    fn body_bytes(&self) -> usize {
        self.effects.iter().map(|effect| effect.body.len() + 20).sum()
    }

    fn put(&self, out: &mut Encoder) {
        self.put_with(out, put_body);
    }

    fn put_with(&self, out: &mut Encoder, put_body: impl FnOnce(&mut Encoder, &[u8])) {
        out.put_origin(self.origin);
        out.put_group(self.group);
        out.put_slots(self.slots);
        out.put_log_id(self.from);
        out.put_log_id(self.to);
        out.put_stamp(self.closed);
        self.fence.encode(out);
        put_vector(out, &self.vector);
        out.put_varint(self.sent_ms);
        out.put_varint(self.evaluated_ms);
        out.put_varint(self.effects.len() as u64);
        let mut body = Encoder::with_capacity(self.body_bytes());
        self.effects.iter().for_each(|effect| effect.put(&mut body));
        put_body(out, body.as_slice());
    }

    fn take(from: &mut Decoder<'_>) -> Decoded<Batch> {
        let mut batch = Batch {
            origin: from.origin()?,
            group: from.group()?,
            slots: from.slots()?,
            from: from.log_id()?,
            to: from.log_id()?,
            closed: from.stamp()?,
            fence: SequenceGuard::decode(from)?,
            vector: take_vector(from)?,
            sent_ms: from.varint()?,
            evaluated_ms: from.varint()?,
            effects: Vec::new(),
        };
        let error = from.error("as many effects as the body holds");
        let count = usize::try_from(from.varint()?).map_err(|_| error)?;
        let body = take_body(from)?;
        if count > EFFECTS_MAX || count.saturating_mul(RemoteEffect::BYTES_MIN) > body.len() {
            return Err(error);
        }
        let mut effects = Decoder::shared(&body);
        batch.effects.reserve_exact(count);
        for _ in 0..count {
            batch.effects.push(RemoteEffect::take(&mut effects)?);
        }
        effects.finish()?;
        if batch.from.index >= batch.to.index {
            return Err(from.error("a batch that ends after its start"));
        }
        Ok(batch)
    }
}

/// Appends a body, compressed when that pays.
pub fn put_body(out: &mut Encoder, body: &[u8]) {
    let packed = (body.len() >= COMPRESS_BYTES_MIN)
        .then(|| zstd::bulk::compress(body, COMPRESS_LEVEL).ok())
        .flatten()
        // Less than a tenth saved is not worth the receiver's time.
        .filter(|packed| packed.len() < body.len() / 10 * 9);
    match packed {
        Some(packed) => {
            out.put_u8(BODY_ZSTD);
            out.put_varint(body.len() as u64);
            out.put_bytes(&packed);
        }
        None => {
            out.put_u8(BODY_PLAIN);
            out.put_bytes(body);
        }
    }
}

/// Reads a body.
pub fn take_body(from: &mut Decoder<'_>) -> Decoded<Bytes> {
    let error = from.error("a body, plain (0) or zstd (1), within its limit");
    match from.u8()? {
        BODY_PLAIN => from.bytes(BODY_BYTES_MAX),
        BODY_ZSTD => {
            let len = usize::try_from(from.varint()?).map_err(|_| error)?;
            let packed = from.slice(BODY_BYTES_MAX)?;
            if len > BODY_BYTES_MAX {
                return Err(error);
            }
            let body = zstd::bulk::decompress(packed, len).map_err(|_| error)?;
            if body.len() == len { Ok(Bytes::from(body)) } else { Err(error) }
        }
        _ => Err(error),
    }
}

#[cfg(test)]
mod tests;
