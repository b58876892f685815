//! The wire format of Raft messages.
//!
//! Every message starts with the format version, the group, and the destination and source
//! replicas. A replica id identifies one period of membership in one group, so a message for an
//! earlier replica on the same node is rejected. Responses start with the version. The transport
//! carries the message kind and ensures integrity. Snapshot chunks have their own checksum, because
//! they sit in memory on both sides before they reach a disk.

use crate::config::{C, Entry, Vote};
use crate::convert::{self, log_id, put_vote, raft_log_id, take_vote};
use crate::log::{Record, RecordKind};
use crate::types::Applied;
use bytes::Bytes;
use flotilla_base::codec::{
    DecodeError, Decoder, Encoder, WireValue, decode_payload, encode_payload, put_list,
    unseal_bytes, wire,
};
use flotilla_net::transport::kinds;
use flotilla_topology::ids::{GroupId, ReplicaId};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};

pub(crate) const VERSION: u8 = 1;

/// A receiver drops a snapshot transfer that is idle for this long, with its data.
pub(crate) const IDLE_MAX: std::time::Duration = std::time::Duration::from_secs(60);

/// The most entries that the decoder accepts in a message: more than a sender sends.
const ENTRIES_MAX: usize = 16 << 10;
/// Bytes of one entry, at most: the transport's frame limit is above it.
const ENTRY_BYTES_MAX: usize = 64 << 20;
/// The most positions in a conflict hint that the decoder accepts: more than OpenRaft gives.
const HINT_POSITIONS_MAX: usize = 64;
/// The largest accepted snapshot chunk, with a margin above [`crate::machine::CHUNK_BYTES_MAX`].
const CHUNK_BYTES_MAX: usize = 2 * crate::machine::CHUNK_BYTES_MAX;

type Decoded<T> = Result<T, DecodeError>;

/// Where a message goes and where it comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) group: GroupId,
    pub(crate) to: ReplicaId,
    pub(crate) from: ReplicaId,
}

/// The code with which a replica refuses entries or a snapshot for lack of disk space. Releases
/// before 0.5.0 treat it like any other refusal.
pub(crate) const NO_ROOM: u16 = flotilla_net::transport::RpcRefused::FIRST_FREE + 1;

impl Address {
    /// An append that ends after its address. It asks whether the replica has room again.
    pub(crate) fn room_probe(&self) -> Bytes {
        self.start(0).into_bytes()
    }

    fn start(&self, capacity: usize) -> Encoder {
        let mut out = Encoder::with_capacity(capacity + 32);
        out.put_u8(VERSION);
        out.put_group(self.group);
        out.put_replica(self.to);
        out.put_replica(self.from);
        out
    }

    /// Reads the beginning of any message.
    pub(crate) fn take(input: &mut Decoder<'_>) -> Decoded<Address> {
        input.version(VERSION)?;
        Ok(Address { group: input.group()?, to: input.replica()?, from: input.replica()? })
    }
}

/// The group that a message is addressed to.
pub fn group_of(payload: &Bytes) -> Result<GroupId, DecodeError> {
    Address::take(&mut Decoder::new(payload)).map(|address| address.group)
}

/// Whether an append is a heartbeat: standalone and without entries.
pub fn is_heartbeat(payload: &Bytes) -> bool {
    let read = || -> Decoded<bool> {
        let mut input = Decoder::new(payload);
        Address::take(&mut input)?;
        let (stream, _) = (input.u64()?, input.varint()?);
        take_vote(&mut input)?;
        let _before_and_committed = (input.log_id()?, input.log_id()?);
        Ok(stream == 0 && input.count(ENTRIES_MAX, 4)? == 0)
    };
    read().unwrap_or(false)
}

fn encode_answer(put: impl FnOnce(&mut Encoder)) -> Bytes {
    encode_payload(VERSION, 32, put)
}

fn decode_answer<T>(
    bytes: &Bytes,
    take: impl FnOnce(&mut Decoder<'_>) -> Decoded<T>,
) -> Decoded<T> {
    decode_payload(VERSION, Decoder::shared(bytes), take)
}

/// A random id for which [`takes_hints`] holds.
pub(crate) fn new_stream_id() -> u64 {
    rand::random::<u64>() << 2 | 2
}

/// Whether the sender of a stream can decode a conflict hint. Releases before 0.6.0 cannot, and use
/// only odd ids. They accept any id but 0, which is for standalone appends.
pub(crate) fn takes_hints(stream: u64) -> bool {
    stream != 0 && stream.is_multiple_of(2)
}

/// An append. Encoding: stream id (0 if standalone), sequence number, vote, previous entry, commit
/// position, number of entries, and each entry's kind, position and payload.
pub(crate) struct Append {
    pub(crate) stream: u64,
    pub(crate) seq: u64,
    pub(crate) request: AppendEntriesRequest<C>,
}

impl Append {
    pub(crate) fn encode(self, address: &Address) -> Bytes {
        let records: Vec<Record> = self.request.entries.into_iter().map(convert::record).collect();
        let mut out = address.start(64 + records.iter().map(Record::bytes).sum::<usize>());
        out.put_u64(self.stream);
        out.put_varint(self.seq);
        put_vote(&mut out, &self.request.vote);
        out.put_log_id(log_id(self.request.prev_log_id.as_ref()));
        out.put_log_id(log_id(self.request.leader_commit.as_ref()));
        out.put_varint(records.len() as u64);
        for record in &records {
            out.put_u8(record.kind.to_byte());
            out.put_log_id(record.id);
            out.put_bytes(&record.payload);
        }
        out.into_bytes()
    }

    /// Decodes the part after the address.
    pub(crate) fn take(mut input: Decoder<'_>) -> Decoded<Append> {
        let (stream, seq) = (input.u64()?, input.varint()?);
        let vote = take_vote(&mut input)?;
        let prev_log_id = raft_log_id(input.log_id()?);
        let leader_commit = raft_log_id(input.log_id()?);
        let count = input.count(ENTRIES_MAX, 4)?;
        let mut entries = Vec::with_capacity(count);
        let before = log_id(prev_log_id.as_ref()).index;
        for place in 1..=count as u64 {
            let (entry, index) = take_entry(&mut input)?;
            if before.checked_add(place) != Some(index) {
                return Err(input.error("consecutive entries"));
            }
            entries.push(entry);
        }
        input.finish()?;
        let request = AppendEntriesRequest { vote, prev_log_id, entries, leader_commit };
        Ok(Append { stream, seq, request })
    }
}

fn take_entry(input: &mut Decoder<'_>) -> Decoded<(Entry, u64)> {
    let wrong = input.error("an entry kind, 0 to 2");
    let kind = RecordKind::from_byte(input.u8()?).ok_or(wrong)?;
    let id = input.log_id()?;
    let payload = input.bytes(ENTRY_BYTES_MAX)?;
    Ok((convert::entry(Record { id, kind, payload })?, id.index))
}

/// Encodes 0 and the match position, 1 and the conflicting entry, or 2 and a higher vote. With
/// `has_hint`, a conflict is 3, the entry, and a list of positions that describes the member's log.
pub(crate) fn encode_append_answer(result: &AppendResult<C>, has_hint: bool) -> Bytes {
    encode_answer(|out| match result {
        Ok(matching) => {
            out.put_u8(0);
            out.put_log_id(log_id(matching.as_ref()));
        }
        Err(AppendError::Conflict { log_id: at, hint }) => {
            let hint = hint.as_ref().filter(|_| has_hint);
            out.put_u8(if hint.is_some() { 3 } else { 1 });
            out.put_log_id(log_id(Some(at)));
            if let Some(hint) = hint {
                put_list(out, &hint.log_ids, |at, out| out.put_log_id(log_id(Some(at))));
            }
        }
        Err(AppendError::HigherVote(vote)) => {
            out.put_u8(2);
            put_vote(out, vote);
        }
    })
}

pub(crate) fn decode_append_answer(bytes: &Bytes) -> Decoded<AppendResult<C>> {
    decode_answer(bytes, |input| {
        let wrong = input.error("an append response, 0 to 3");
        let position = |input: &mut Decoder<'_>| raft_log_id(input.log_id()?).ok_or(wrong);
        Ok(match input.u8()? {
            0 => Ok(raft_log_id(input.log_id()?)),
            1 => Err(AppendError::Conflict { log_id: position(input)?, hint: None }),
            2 => Err(AppendError::HigherVote(take_vote(input)?)),
            3 => {
                let (log_id, count) = (position(input)?, input.count(HINT_POSITIONS_MAX, 2)?);
                let positions = (0..count).map(|_| position(input)).collect::<Decoded<_>>()?;
                Err(AppendError::Conflict { log_id, hint: Some(ConflictHint::new(positions)) })
            }
            _ => return Err(wrong),
        })
    })
}

/// Whether an append response accepts the append's sender as leader.
pub(crate) fn accepts_leader(answer: &Bytes) -> bool {
    matches!(decode_append_answer(answer), Ok(Ok(_) | Err(AppendError::Conflict { .. })))
}

pub(crate) fn encode_vote_request(address: &Address, request: &VoteRequest<C>) -> Bytes {
    let mut out = address.start(32);
    put_vote(&mut out, &request.vote);
    out.put_log_id(log_id(request.last_log_id.as_ref()));
    out.put_bool(request.leadership_transfer_from.is_some());
    out.into_bytes()
}

/// A request only says that it follows a leadership transfer. That is from the leader of the term
/// before, which is the receiver's if its `own` vote is for that term.
pub(crate) fn take_vote_request(mut input: Decoder<'_>, own: Vote) -> Decoded<VoteRequest<C>> {
    let vote = take_vote(&mut input)?;
    let mut request = VoteRequest::new(vote, raft_log_id(input.log_id()?));
    let term = vote.leader_id.term.saturating_sub(1);
    request.leadership_transfer_from =
        input.bool()?.then(|| Vote::new_committed(term, own.leader_id.voted_for));
    input.finish()?;
    Ok(request)
}

pub(crate) fn encode_vote_answer(response: &VoteResponse<C>) -> Bytes {
    encode_answer(|out| {
        put_vote(out, &response.vote);
        out.put_bool(response.vote_granted);
        out.put_log_id(log_id(response.last_log_id.as_ref()));
    })
}

pub(crate) fn decode_vote_answer(bytes: &Bytes) -> Decoded<VoteResponse<C>> {
    decode_answer(bytes, |input| {
        let vote = take_vote(input)?;
        let granted = input.bool()?;
        let last = raft_log_id(input.log_id()?);
        Ok(VoteResponse::new(vote, last, granted))
    })
}

pub(crate) fn encode_transfer(address: &Address, request: &TransferLeaderRequest<C>) -> Bytes {
    let mut out = address.start(32);
    put_vote(&mut out, request.from_leader());
    out.put_varint(*request.to_node_id());
    out.put_log_id(log_id(request.last_log_id()));
    out.into_bytes()
}

pub(crate) fn take_transfer(mut input: Decoder<'_>) -> Decoded<TransferLeaderRequest<C>> {
    let from = take_vote(&mut input)?;
    let to = input.varint()?;
    let last = raft_log_id(input.log_id()?);
    input.finish()?;
    Ok(TransferLeaderRequest::new(from, to, last))
}

/// Encodes 0 for success, 1 and two votes, or 2 and two positions: expected, then actual.
pub(crate) fn encode_transfer_answer(response: &TransferLeaderResponse<C>) -> Bytes {
    encode_answer(|out| match response {
        Ok(()) => out.put_u8(0),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            out.put_u8(1);
            put_vote(out, expected);
            put_vote(out, actual);
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            out.put_u8(2);
            out.put_log_id(log_id(expected.as_ref()));
            out.put_log_id(log_id(actual.as_ref()));
        }
    })
}

pub(crate) fn decode_transfer_answer(bytes: &Bytes) -> Decoded<TransferLeaderResponse<C>> {
    decode_answer(bytes, |input| {
        let wrong = input.error("a leadership transfer response, 0 to 2");
        let response = match input.u8()? {
            0 => Ok(()),
            1 => Err(TransferLeaderError::VoteChanged {
                expected: take_vote(input)?,
                actual: take_vote(input)?,
            }),
            2 => Err(TransferLeaderError::LogNotFlushed {
                expected: raft_log_id(input.log_id()?),
                actual: raft_log_id(input.log_id()?),
            }),
            _ => return Err(wrong),
        };
        Ok(response)
    })
}

/// A part of a snapshot transfer. All parts name the transfer, so that a late one is not taken for
/// one of the next transfer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SnapshotPart {
    /// Vote and position. Sent again to ask how far the receiver is.
    Begin { transfer: u64, vote: Vote, applied: Applied },
    /// Chunk number `seq`, counted from 0; checksum at the end.
    Chunk { transfer: u64, seq: u64, bytes: Bytes },
    /// Ends the transfer, with the total number of chunks.
    End { transfer: u64, vote: Vote, chunks: u64 },
}

impl SnapshotPart {
    pub(crate) fn kind(&self) -> u16 {
        match self {
            SnapshotPart::Begin { .. } => kinds::SNAPSHOT_BEGIN,
            SnapshotPart::Chunk { .. } => kinds::SNAPSHOT_CHUNK,
            SnapshotPart::End { .. } => kinds::SNAPSHOT_END,
        }
    }

    pub(crate) fn transfer(&self) -> u64 {
        match self {
            SnapshotPart::Begin { transfer, .. }
            | SnapshotPart::Chunk { transfer, .. }
            | SnapshotPart::End { transfer, .. } => *transfer,
        }
    }

    pub(crate) fn encode(&self, address: &Address) -> Bytes {
        match self {
            SnapshotPart::Begin { transfer, vote, applied } => {
                let mut out = address.start(256);
                out.put_u64(*transfer);
                put_vote(&mut out, vote);
                convert::put_applied(&mut out, applied);
                out.into_bytes()
            }
            SnapshotPart::Chunk { transfer, seq, bytes } => {
                let mut out = address.start(bytes.len());
                let start = out.len();
                out.put_u64(*transfer);
                out.put_varint(*seq);
                out.put_bytes(bytes);
                out.seal(start);
                out.into_bytes()
            }
            SnapshotPart::End { transfer, vote, chunks } => {
                let mut out = address.start(32);
                out.put_u64(*transfer);
                put_vote(&mut out, vote);
                out.put_varint(*chunks);
                out.into_bytes()
            }
        }
    }

    /// Decodes the part after the address of a message of this kind.
    pub(crate) fn take(kind: u16, mut input: Decoder<'_>) -> Decoded<SnapshotPart> {
        if kind == kinds::SNAPSHOT_CHUNK {
            let body = unseal_bytes(&input.rest_bytes())?;
            let mut input = Decoder::shared(&body);
            let (transfer, seq) = (input.u64()?, input.varint()?);
            let bytes = input.bytes(CHUNK_BYTES_MAX)?;
            input.finish()?;
            return Ok(SnapshotPart::Chunk { transfer, seq, bytes });
        }
        let transfer = input.u64()?;
        let vote = take_vote(&mut input)?;
        let part = if kind == kinds::SNAPSHOT_BEGIN {
            let applied = convert::take_applied(&mut input)?;
            SnapshotPart::Begin { transfer, vote, applied }
        } else {
            SnapshotPart::End { transfer, vote, chunks: input.varint()? }
        };
        input.finish()?;
        Ok(part)
    }
}

/// The receiver's response to a snapshot message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SnapshotAnswer {
    /// The next expected chunk, and whether the receiver wants chunks at all.
    Next { seq: u64, wants_data: bool },
    /// The snapshot was installed, or refused because of a higher vote. Has the receiver's vote.
    Done(Vote),
    /// The transfer is unknown, and must begin again.
    Lost,
}

wire! { enum SnapshotAnswer, "a snapshot response, 0 to 2" {
    0 => Next { seq: varint, wants_data },
    1 => Done(vote: with(put_vote, take_vote)),
    2 => Lost,
}}

impl SnapshotAnswer {
    pub(crate) fn encode(&self) -> Bytes {
        encode_answer(|out| self.put(out))
    }

    pub(crate) fn decode(bytes: &Bytes) -> Decoded<SnapshotAnswer> {
        decode_answer(bytes, SnapshotAnswer::take)
    }
}
