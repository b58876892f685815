//! Recorded replies, with which a standby finds the outcome of a write whose home was lost (RPC
//! kinds 163 and 164, and messages of the kind `Reply`). All need format level 5.
//!
//! The home's leader adds the reply to the log entry of the write, and the syncer ships both in one
//! batch. A group that follows the log thus has the write if and only if it has seen the reply.

use crate::messages::transaction::{Ask, AskRequest};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, wire};
use flotilla_model::{Message, MessageKind};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::Home;
use flotilla_topology::ids::{ClusterId, GroupId};
use flotilla_topology::slot::Slot;

const VERSION: u8 = 1;
/// Of a larger reply, the record says only that the write was applied.
pub const RECORDED_BYTES_MAX: usize = 512 << 10;

/// Names a recorded reply, and the group that is to keep it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyAddress {
    /// The cluster of the client.
    pub cluster: ClusterId,
    /// The slot of the write's first key.
    pub slot: Slot,
    /// A random number, which is new for each attempt.
    pub id: u64,
}

wire! { struct ReplyAddress { cluster, slot: Slot(number: u16), id: u64 } }
wire! { payload ReplyAddress, VERSION, copied }

impl ReplyAddress {
    /// `None` unless the message is a recorded reply.
    pub fn of(message: &Message) -> Option<ReplyAddress> {
        let is_reply = message.kind == MessageKind::Reply;
        is_reply.then(|| ReplyAddress::decode(&message.channel).ok()).flatten()
    }

    /// The message that records a reply. Its payload is empty if the reply is too large.
    pub(crate) fn record(&self, reply: &Reply) -> Message {
        let mut payload = Encoder::new();
        if reply.size() <= RECORDED_BYTES_MAX {
            reply.to_wire(&mut payload);
        }
        let (channel, payload) = (self.encode(), payload.into_bytes());
        Message { kind: MessageKind::Reply, channel, payload, ships: true }
    }
}

/// Marks an entry whose writes came without their recorded replies, as in a full sync.
pub(crate) fn gap() -> Message {
    Message { kind: MessageKind::Reply, channel: Bytes::new(), payload: Bytes::new(), ships: false }
}

/// A leader's reply if it cannot follow a [`Recording`]. It has executed nothing.
pub fn unrecordable() -> Reply {
    Reply::error("TRYAGAIN not applied: the reply cannot be recorded")
}

/// Has a leader record the reply to a transaction, if that writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Recording {
    /// Where the reply goes.
    pub address: ReplyAddress,
    /// Under any other assignment nothing is executed, because the client's node may have found
    /// the write absent and sent it again.
    pub home: Home,
    /// The transaction stands for its only command, which is executed and answered by itself.
    pub is_command: bool,
}

wire! { struct Recording { address, home: Home { epoch: varint, cluster }, is_command } }

/// A transaction for a group's leader. It is answered as RPC kind 27 is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedAsk {
    /// How to record its reply.
    pub recording: Recording,
    /// The transaction.
    pub request: AskRequest,
}

wire! { struct RecordedAsk { recording, request: with(put_request, take_request) } }
wire! { payload RecordedAsk, VERSION, shared }

fn put_request(out: &mut Encoder, request: &AskRequest) {
    out.put_bytes(&request.encode());
}

fn take_request(input: &mut Decoder<'_>) -> Result<AskRequest, DecodeError> {
    let other = input.error("a transaction");
    let request = AskRequest::decode(&input.bytes(usize::MAX)?)?;
    if matches!(request.ask, Ask::Transact(_)) { Ok(request) } else { Err(other) }
}

/// Asks the leader of a group in the client's cluster for a recorded reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyQuery {
    /// The group that had the write's keys when it was sent.
    pub group: GroupId,
    /// See [`ReplyAddress::id`].
    pub id: u64,
    /// The write was sent at most this long before the query arrives.
    pub age_ms: u64,
    /// A later assignment, to another cluster than the one that got the write.
    pub successor: Option<Home>,
}

wire! { struct ReplyQuery {
    group,
    id: u64,
    age_ms: varint,
    successor: option(Home { epoch: varint, cluster }),
}}
wire! { payload ReplyQuery, VERSION, copied }

/// The answer to a [`ReplyQuery`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplyLookup {
    /// Reads in this cluster see the write. Holds the payload of its record.
    Applied(Bytes),
    /// The group does not have the write, and never will.
    Absent,
    /// The write may yet arrive, or may have arrived unnoticed.
    Undecided,
}

wire! { enum ReplyLookup, "applied (0), absent (1) or undecided (2)" {
    0 => Applied(payload: bytes(usize::MAX)),
    1 => Absent,
    2 => Undecided,
}}

impl ReplyLookup {
    /// The reply to a write that was applied, unless it was too large to record.
    pub fn reply(&self) -> Option<Reply> {
        let ReplyLookup::Applied(payload) = self else { return None };
        Reply::from_wire(&mut Decoder::shared(payload)).ok()
    }
}
