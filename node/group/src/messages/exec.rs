//! Messages that carry commands to a group's leader and their outcomes back, both within a node and
//! as RPC kinds 20 (exec), 21 (read index), 22 (tick), 25 (read indexes of several groups) and 26
//! (the same with leases).
//!
//! From format level 6, the commands of an exec may include transactions, each between `MULTI` and
//! `EXEC`. The outcome of a transaction is that of its `MULTI`, and its other outcomes mean nothing.

use bytes::Bytes;
use flotilla_base::codec::{
    DecodeError, Decoder, Encoder, WireValue, decode_payload, encode_payload, put_list, take_list,
    wire,
};
use flotilla_net::transport::PAYLOAD_BYTES_MAX;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use flotilla_topology::ids::{GroupId, LogId};
use std::time::Duration;

const EXEC_VERSION: u8 = 1;
/// Maximum number of commands in one request, which is one connection's batch.
pub const COMMANDS_MAX: usize = 1024;
/// Once the replies to a request exceed this size, its remaining commands are not executed and must
/// be sent again. A pipeline that reads large values thus neither exhausts a node's memory nor
/// exceeds the frame limit between nodes.
pub const REPLY_BYTES_MAX: usize = 12 << 20;
const _: () = assert!(REPLY_BYTES_MAX + COMMAND_REPLY_BYTES_MAX < PAYLOAD_BYTES_MAX);
/// Longest node name on the wire.
pub(crate) const NAME_BYTES_MAX: usize = 256;

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// The command was executed and its effects are applied. This is its reply.
    Done(Reply),
    /// The command was not applied. Retry it, at the leader if one is known.
    NotApplied {
        /// The node that leads, as far as the answering node knows.
        leader: Option<String>,
    },
    /// The command may have been applied, or may still be.
    Unknown,
}

impl Outcome {
    /// The command was not applied, because it is large or a large one holds its key. Retry it at
    /// the same leader, however long that takes. No node has the empty name. Format level 4.
    pub fn postponed() -> Outcome {
        Outcome::NotApplied { leader: Some(String::new()) }
    }

    /// Whether this is [`Outcome::postponed`].
    pub fn is_postponed(&self) -> bool {
        matches!(self, Outcome::NotApplied { leader: Some(name) } if name.is_empty())
    }
}

/// Commands for one group, to be evaluated in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecRequest {
    /// The group that owns the slots of all their keys.
    pub group: GroupId,
    /// The commands to execute.
    pub commands: Vec<Command>,
}

impl ExecRequest {
    /// The payload of an RPC of kind 20.
    pub fn encode(&self) -> Bytes {
        ExecRequest::encode_of(self.group, &self.commands)
    }

    /// Like [`ExecRequest::encode`], for borrowed commands.
    pub fn encode_of(group: GroupId, commands: &[Command]) -> Bytes {
        let size: usize = commands.iter().map(Command::size).sum();
        encode_payload(EXEC_VERSION, size + 16, |out| {
            out.put_group(group);
            put_list(out, commands, Command::to_wire);
        })
    }

    pub fn decode(payload: &Bytes) -> Result<ExecRequest, DecodeError> {
        decode_payload(EXEC_VERSION, Decoder::shared(payload), |input| {
            let group = input.group()?;
            let commands = take_list(input, COMMANDS_MAX, 2, Command::from_wire)?;
            Ok(ExecRequest { group, commands })
        })
    }
}

/// Appends a transaction without watches or conditions to the commands of an exec.
pub fn push_transaction(commands: &mut Vec<Command>, queued: &[Command]) {
    let bare =
        |name: &'static str| Command::parse(vec![name.into()]).expect("it takes no argument");
    commands.push(bare("MULTI"));
    commands.extend_from_slice(queued);
    commands.push(bare("EXEC"));
}

/// The queued commands of the transaction that `commands` begin with, unless its `EXEC` is missing.
pub(crate) fn queued_after_multi(commands: &[Command]) -> Option<&[Command]> {
    commands.get(1..commands.iter().position(|command| command.spec.id == Id::Exec)?)
}

const DONE: u8 = 0;
const NOT_APPLIED: u8 = 1;
const UNKNOWN: u8 = 2;
const ASK_ALONE: u8 = 3;
/// A barrier with a read lease.
const LEASED: u8 = 4;

wire! { enum Outcome, "an outcome (0 done, 1 not applied, 2 unknown)" {
    DONE => Done(reply: methods(Reply::to_wire, Reply::from_wire)),
    NOT_APPLIED => NotApplied { leader: option(text(NAME_BYTES_MAX)) },
    UNKNOWN => Unknown,
}}

/// The payload of the answer to an exec.
pub fn encode_outcomes(outcomes: &[Outcome]) -> Bytes {
    encode_payload(EXEC_VERSION, 0, |out| put_list(out, outcomes, Outcome::put))
}

pub fn decode_outcomes(payload: &Bytes) -> Result<Vec<Outcome>, DecodeError> {
    decode_payload(EXEC_VERSION, Decoder::shared(payload), |input| {
        take_list(input, COMMANDS_MAX + 1, 1, Outcome::take) // with a ticket
    })
}

fn decode_name(input: &mut Decoder<'_>) -> Result<Option<String>, DecodeError> {
    input.option(|input| Ok(input.text(NAME_BYTES_MAX)?.to_owned()))
}

/// The payload of RPC kinds 21 and 22: the group, and the time that a tick must reach (0: none).
pub fn encode_barrier_request(group: GroupId, tick_ms: u64) -> Bytes {
    encode_payload(EXEC_VERSION, 16, |out| {
        out.put_group(group);
        out.put_varint(tick_ms);
    })
}

pub fn decode_barrier_request(payload: &Bytes) -> Result<(GroupId, u64), DecodeError> {
    decode_payload(EXEC_VERSION, Decoder::shared(payload), |input| {
        Ok((input.group()?, input.varint()?))
    })
}

/// A read barrier (read index). A replica that has applied `log_id` and reads at `clock_ms` sees
/// every write that was acknowledged before the barrier was requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Barrier {
    /// Position to wait for.
    pub log_id: LogId,
    /// The group's clock in milliseconds, which decides what has expired.
    pub clock_ms: u64,
    /// Whether the read lease that was requested with the barrier is granted.
    pub leased: bool,
}

/// A barrier or, from a node that does not lead, the leader's name if it is known.
pub type BarrierAnswer = Result<Barrier, Option<String>>;

/// Maximum number of groups in one request for barriers.
pub const BARRIERS_MAX: usize = 1024;

/// The payload of the answer to RPC kinds 21 and 22.
pub fn encode_barrier(answer: &BarrierAnswer) -> Bytes {
    encode_payload(EXEC_VERSION, 32, |out| put_barrier(out, answer))
}

/// Reads what [`encode_barrier`] wrote.
pub fn decode_barrier(payload: &Bytes) -> Result<BarrierAnswer, DecodeError> {
    decode_payload(EXEC_VERSION, Decoder::shared(payload), |input| {
        let error = input.error("a read barrier (0) or a leader (1)");
        barrier(input)?.ok_or(error)
    })
}

/// The payload of RPC kind 25: groups, [`BARRIERS_MAX`] at most.
pub fn encode_barriers_request(groups: &[GroupId]) -> Bytes {
    encode_payload(EXEC_VERSION, 4 + 2 * groups.len(), |out| put_groups(out, groups))
}

pub fn decode_barriers_request(payload: &Bytes) -> Result<Vec<GroupId>, DecodeError> {
    decode_payload(EXEC_VERSION, Decoder::shared(payload), take_groups)
}

/// The payload of RPC kind 26: that of kind 25, and the length of the leases in milliseconds.
pub fn encode_leases_request(groups: &[GroupId], length: Duration) -> Bytes {
    encode_payload(EXEC_VERSION, 4 + 2 * groups.len(), |out| {
        put_groups(out, groups);
        out.put_varint(length.as_millis() as u64);
    })
}

pub fn decode_leases_request(payload: &Bytes) -> Result<(Vec<GroupId>, Duration), DecodeError> {
    decode_payload(EXEC_VERSION, Decoder::shared(payload), |input| {
        Ok((take_groups(input)?, Duration::from_millis(input.varint()?)))
    })
}

wire! { fn put_groups(&[GroupId]), take_groups -> Vec<GroupId> = list(BARRIERS_MAX, 1) }

/// The payload of the answer to RPC kinds 25 and 26: one answer for each requested group, in order.
/// `None` means that there is no immediate answer, so that group must be requested separately.
pub fn encode_barriers(answers: &[Option<BarrierAnswer>]) -> Bytes {
    encode_payload(EXEC_VERSION, 4 + 24 * answers.len(), |out| {
        put_list(out, answers, |answer, out| match answer {
            Some(answer) => put_barrier(out, answer),
            None => out.put_u8(ASK_ALONE),
        })
    })
}

pub fn decode_barriers(payload: &Bytes) -> Result<Vec<Option<BarrierAnswer>>, DecodeError> {
    decode_payload(EXEC_VERSION, Decoder::shared(payload), |input| {
        take_list(input, BARRIERS_MAX, 1, barrier)
    })
}

fn put_barrier(out: &mut Encoder, answer: &BarrierAnswer) {
    match answer {
        Ok(barrier) => {
            out.put_u8(if barrier.leased { LEASED } else { DONE });
            out.put_log_id(barrier.log_id);
            out.put_varint(barrier.clock_ms);
        }
        Err(leader) => {
            out.put_u8(NOT_APPLIED);
            out.put_option(leader.as_deref(), |out, name| out.put_text(name));
        }
    }
}

fn barrier(input: &mut Decoder<'_>) -> Result<Option<BarrierAnswer>, DecodeError> {
    let error = input.error("a read barrier (0, 4), a leader (1), or neither (3)");
    Ok(match input.u8()? {
        tag @ (DONE | LEASED) => {
            let (log_id, clock_ms) = (input.log_id()?, input.varint()?);
            Some(Ok(Barrier { log_id, clock_ms, leased: tag == LEASED }))
        }
        NOT_APPLIED => Some(Err(decode_name(input)?)),
        ASK_ALONE => None,
        _ => return Err(error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_and_barriers_survive_the_wire() {
        let outcomes = vec![
            Outcome::Done(Reply::Int(7)),
            Outcome::NotApplied { leader: Some("east-n1".into()) },
            Outcome::NotApplied { leader: None },
            Outcome::Unknown,
        ];
        let bytes = encode_outcomes(&outcomes);
        assert_eq!(decode_outcomes(&bytes).unwrap(), outcomes);
        for end in 0..bytes.len() {
            assert!(decode_outcomes(&bytes.slice(..end)).is_err());
        }
        let barrier = Barrier { log_id: LogId { term: 3, index: 90 }, clock_ms: 12, leased: false };
        for answer in [
            Ok(barrier),
            Ok(Barrier { leased: true, ..barrier }),
            Err(None),
            Err(Some("n2".to_owned())),
        ] {
            assert_eq!(decode_barrier(&encode_barrier(&answer)).unwrap(), answer);
        }
        let several = vec![Some(Ok(barrier)), None, Some(Err(None)), Some(Err(Some("n2".into())))];
        assert_eq!(decode_barriers(&encode_barriers(&several)).unwrap(), several);
        let alone = encode_barriers(&[None]);
        assert!(
            decode_barrier(&alone.slice(1..)).is_err(),
            "a request for a single group must get an answer"
        );
        let groups = [GroupId(4), GroupId(5)];
        assert_eq!(decode_barriers_request(&encode_barriers_request(&groups)).unwrap(), groups);
        let too_many = vec![GroupId(1); BARRIERS_MAX + 1];
        assert!(decode_barriers_request(&encode_barriers_request(&too_many)).is_err());
        let request = encode_barrier_request(GroupId(4), 77);
        assert_eq!(decode_barrier_request(&request).unwrap(), (GroupId(4), 77));
    }
}
