//! The requests of backups, restores and splits to a node, and their answers: RPC kind 120, and
//! on a standalone node the payload of `FLOTILLA BACKUP` and `FLOTILLA RESTORE`.
//!
//! Every request may be repeated, so a caller retries whatever has an unknown outcome.

mod deletion;
mod in_place;
mod state;
mod step;

pub use deletion::DeletionNote;
pub use in_place::{COUNTED_KEYS_MAX, InPlaceRun, InPlaceStep};
pub(crate) use in_place::{decode_staged, encode_staged};
pub use state::{HOLDS_MAX, LABEL_BYTES_MAX, LogHold, Progress};
pub use step::{Definitions, Step};

use super::exec::NAME_BYTES_MAX;
use super::split::SplitState;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, WireValue, wire};
use flotilla_model::entry::SequenceGuard;
use flotilla_model::keys;
use flotilla_model::view::Row;
use flotilla_raft::log::{Record, RecordKind};
use flotilla_topology::api::RewindStart;
use flotilla_topology::ids::{ClusterId, Epoch, GroupId, Incarnation, LogId};

const VERSION: u8 = 1;
/// The longest reason of a refusal.
const REASON_BYTES_MAX: usize = 4096;

/// The row kind of function libraries and settings.
pub const DEFINITIONS: u8 = 0x71;
/// The row kinds that a backup holds, in order. Indexes are derived again by a restore, and the
/// state of links belongs to the cluster.
pub const SAVED_KINDS: [u8; 7] =
    [keys::HEAD, keys::ELEMENT, keys::CHUNK, keys::SYNCED, DEFINITIONS, keys::PIECE, keys::INSTALL];

/// A place in a group's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Position {
    /// The last entry before it.
    pub log_id: LogId,
    /// The sequence guard after that entry.
    pub guard: SequenceGuard,
    /// Every write that was acknowledged before this time is before the position.
    pub time_ms: u64,
}

impl Position {
    pub fn put(&self, out: &mut Encoder) {
        out.put_log_id(self.log_id);
        self.guard.encode(out);
        out.put_varint(self.time_ms);
    }

    pub fn take(input: &mut Decoder<'_>) -> Result<Position, DecodeError> {
        let (log_id, guard) = (input.log_id()?, SequenceGuard::decode(input)?);
        Ok(Position { log_id, guard, time_ms: input.varint()? })
    }
}

/// The sessions from this one on belong to splits. Only they get snapshots of a retired parent.
pub const SPLIT_SESSION_MIN: u64 = u64::MAX << 32;

/// A request to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// Asks for the node's cluster map.
    Map,
    /// Has the leader take a snapshot of a group, and keep it for the session.
    Open { session: u64, group: GroupId },
    /// Reads a snapshot's rows from this row key on.
    Rows { session: u64, group: GroupId, from: Bytes },
    /// Keeps the session's snapshots on this node for another while.
    Renew { session: u64 },
    /// Releases a snapshot.
    Close { session: u64, group: GroupId },
    /// Reads the applied entries that follow `after`, skipping `offset` bytes of the first one's
    /// payload. Only the leader answers, unless `any_replica` is set.
    Log { archive: u64, group: GroupId, after: LogId, offset: u64, any_replica: bool },
    /// Has the leader evaluate a step.
    Step { group: GroupId, step: Step },
    /// Waits briefly until the group's namespace has every write that a peer has acknowledged so
    /// far. Any node answers, and one of release 0.2.0 refuses.
    CatchUp { group: GroupId, peer: ClusterId },
    /// As [`Call::Open`], for the rows that this node has kept from before a rewind. The answer is
    /// [`Answer::Gone`] if it has none, and a node of a release before 0.5.0 refuses.
    OpenKept { session: u64, group: GroupId, before: RewindStart },
    /// As [`Call::Rows`], for the rows that a split copies: see `split::rows`.
    SplitRows { session: u64, group: GroupId, from: Bytes },
    /// Waits briefly until the node has a map of this epoch or a later one. A node of a release
    /// before 0.6.0 refuses.
    AwaitMap(Epoch),
}

/// A node's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// There is nothing to report.
    Done,
    /// The map as JSON.
    Map(Bytes),
    /// Where a snapshot was taken, or where the log stood after a [`Step::Hold`].
    At(Position),
    /// Rows in order, and where the next ones start.
    Rows { rows: Vec<Row>, next: Option<Bytes> },
    /// Entries in order. If `partial`, there is one, whose payload continues. `complete_ms` is the
    /// time of a [`Position`] after them, if they are the leader's last ones, and otherwise 0.
    Log { records: Vec<Record>, partial: bool, complete_ms: u64 },
    /// The state of a group after a step.
    State { progress: Option<Progress>, has_keys: bool },
    /// The state of an in-place restore after a step.
    InPlace(InPlaceRun),
    /// How many of the keys exist.
    Count(u64),
    /// The state of a group after a step of a split.
    Split(SplitState),
    /// The snapshot was released, or this replica's log does not continue from that position.
    Gone,
    /// Try again, at this node if one is named.
    Retry { leader: Option<String> },
    /// Repeating the request will not help.
    Refused(String),
}

impl Call {
    /// Whether it is part of a restore, which needs other rights than a backup.
    pub fn restores(&self) -> bool {
        matches!(self, Call::Step { step, .. } if step.restores())
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(VERSION);
        let mut start = |tag, id: u64, group: GroupId| {
            out.put_u8(tag);
            out.put_u64(id);
            out.put_group(group);
        };
        match self {
            Call::Map => start(0, 0, GroupId(0)),
            Call::Open { session, group } => start(1, *session, *group),
            Call::Rows { session, group, from } => {
                start(2, *session, *group);
                out.put_bytes(from);
            }
            Call::Renew { session } => start(3, *session, GroupId(0)),
            Call::Close { session, group } => start(4, *session, *group),
            Call::Log { archive, group, after, offset, any_replica } => {
                start(5, *archive, *group);
                out.put_log_id(*after);
                out.put_varint(*offset);
                out.put_bool(*any_replica);
            }
            Call::Step { group, step } => {
                start(6, 0, *group);
                step.put(&mut out);
            }
            Call::CatchUp { group, peer } => {
                start(7, 0, *group);
                out.put_cluster(*peer);
            }
            Call::OpenKept { session, group, before } => {
                start(8, *session, *group);
                out.put_u32(before.incarnation.0);
                out.put_varint(before.at_ms);
            }
            Call::SplitRows { session, group, from } => {
                start(9, *session, *group);
                out.put_bytes(from);
            }
            Call::AwaitMap(epoch) => start(10, epoch.0, GroupId(0)),
        }
        out.into_bytes()
    }

    pub fn decode(payload: &Bytes) -> Result<Call, DecodeError> {
        let mut input = Decoder::shared(payload);
        input.version(VERSION)?;
        let unknown = input.error("a backup request (0 to 10)");
        let (tag, session, group) = (input.u8()?, input.u64()?, input.group()?);
        let call = match tag {
            0 => Call::Map,
            1 => Call::Open { session, group },
            2 => Call::Rows { session, group, from: input.bytes(usize::MAX)? },
            3 => Call::Renew { session },
            4 => Call::Close { session, group },
            5 => {
                let (after, offset) = (input.log_id()?, input.varint()?);
                Call::Log { archive: session, group, after, offset, any_replica: input.bool()? }
            }
            6 => Call::Step { group, step: Step::take(&mut input)? },
            7 => Call::CatchUp { group, peer: input.cluster()? },
            8 => {
                let before = RewindStart::new(Incarnation(input.u32()?), input.varint()?);
                Call::OpenKept { session, group, before }
            }
            9 => Call::SplitRows { session, group, from: input.bytes(usize::MAX)? },
            10 => Call::AwaitMap(Epoch(session)),
            _ => return Err(unknown),
        };
        input.finish()?;
        Ok(call)
    }
}

wire! {
    /// The encoding of a list of rows.
    pub fn put_rows(&[Row]), take_rows -> Vec<Row> =
        list(usize::MAX, 2, tuple(key: bytes(usize::MAX), value: bytes(usize::MAX)))
}

fn put_record(out: &mut Encoder, Record { id, kind, payload }: &Record) {
    out.put_log_id(*id);
    out.put_u8(kind.to_byte());
    out.put_bytes(payload);
}

fn take_record(input: &mut Decoder<'_>) -> Result<Record, DecodeError> {
    let (id, unknown) = (input.log_id()?, input.error("an entry kind (0 to 2)"));
    let kind = RecordKind::from_byte(input.u8()?).ok_or(unknown)?;
    Ok(Record { id, kind, payload: input.bytes(usize::MAX)? })
}

wire! { enum Answer, "an answer to a backup request (0 to 8, or 16 to 18)" {
    0 => Done,
    1 => Map(json: bytes(usize::MAX)),
    2 => At(position: Position),
    3 => Rows { rows: with(put_rows, take_rows), next: option(bytes(usize::MAX)) },
    4 => Log {
        records: list(usize::MAX, 4, with(put_record, take_record)),
        partial,
        complete_ms: varint,
    },
    5 => State { progress, has_keys },
    6 => Gone,
    7 => Retry { leader: option(text(NAME_BYTES_MAX)) },
    8 => Refused(reason: clipped(REASON_BYTES_MAX)),
    16 => InPlace(run),
    17 => Count(keys: varint),
    18 => Split(state),
}}
wire! { payload Answer, VERSION, shared }
