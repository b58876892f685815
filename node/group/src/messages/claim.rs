//! Claims: the further attempts at a write that was postponed. Unlike an ordinary attempt, a claim
//! tells the leader whose command it is, and whether that client still waits.
//!
//! A claim is version 2 of RPC kind 20, and needs format level 5. It has one outcome, whose reply
//! is a [`Progress`]. It is postponed as long as there is no news.
//!
//! A claim names the copy, its user and its age, and says whether the client has gone; a connection
//! watches its socket only for this. Only a claim commits a plan. The leader reports the commit
//! with the reply, and the end once the keys are unlocked. Later claims carry that reply, so a new
//! leader does not run the command again.

use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, WireValue, encode_payload, wire};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::GroupId;
use std::time::Duration;

const VERSION: u8 = 2;
/// A client that disconnects sooner than this after sending has not timed out.
pub const CLIENT_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// What has become of the client of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Client {
    /// It waits for the reply.
    Waiting,
    /// It disconnected or got an unknown outcome, this long after it sent the command.
    Gone(Duration),
    /// It has its outcome: the reply, or that the command is not applied.
    Answered,
    /// It has resent the command. This copy only waits for the end of the other one.
    Resent,
    /// It gave up this long after it sent the command, and has not got the reply.
    Missed(Duration),
    /// Its node holds the reply until the rest of its pipeline has ended.
    Receiving,
}

wire! { enum Client, "the state of a client (0 to 5)" {
    0 => Waiting,
    1 => Gone(after: with(put_time, take_time)),
    2 => Answered,
    3 => Resent,
    4 => Missed(after: with(put_time, take_time)),
    5 => Receiving,
}}

impl Client {
    /// Whether the reply is kept for a resend, and so must not be given to this client.
    pub fn has_timed_out(self) -> bool {
        matches!(self, Client::Gone(after) if after >= CLIENT_TIMEOUT_MIN)
    }
}

/// An attempt at one copy of a command.
#[derive(Debug, Clone, PartialEq)]
pub struct Claim {
    /// A random number, the same in all attempts at this copy.
    pub id: u64,
    /// A random number that identifies the client's connection.
    pub connection: u64,
    /// The name of the client's user. If it is empty, no command counts as a resend of this one.
    pub user: Bytes,
    /// How long ago the client sent the command.
    pub age: Duration,
    pub client: Client,
    /// Whether [`Progress::Begun`] was reported already.
    pub has_begun: bool,
    /// The reply of [`Progress::Committed`], so that a new leader need not know it.
    pub reply: Option<Reply>,
}

wire! { struct Claim {
    id: varint,
    connection: varint,
    user: bytes(usize::MAX),
    age: with(put_time, take_time),
    client,
    has_begun,
    reply: option(methods(Reply::to_wire, Reply::from_wire)),
}}

impl Claim {
    /// Whether this attempt may execute the command, or take the reply of another copy.
    pub(crate) fn may_write(&self) -> bool {
        self.reply.is_none() && matches!(self.client, Client::Waiting | Client::Gone(_))
    }
}

/// A [`Claim`] with its command, addressed to a group.
#[derive(Debug, Clone, PartialEq)]
pub struct ClaimRequest {
    pub group: GroupId,
    pub command: Command,
    pub claim: Claim,
}

wire! { struct ClaimRequest {
    group,
    command: methods(Command::to_wire, Command::from_wire),
    claim,
}}

impl ClaimRequest {
    /// Whether the payload of an RPC of kind 20 is a claim.
    pub fn is_one(payload: &[u8]) -> bool {
        payload.first() == Some(&VERSION)
    }

    pub fn encode(&self) -> Bytes {
        encode_payload(VERSION, self.command.size() + 64, |out| self.put(out))
    }

    pub fn decode(payload: &Bytes) -> Result<ClaimRequest, DecodeError> {
        let mut input = Decoder::shared(payload);
        let other_version = input.error("a claim (version 2)");
        if input.version(VERSION)? != VERSION {
            return Err(other_version);
        }
        let request = ClaimRequest::take(&mut input)?;
        input.finish()?;
        Ok(request)
    }
}

fn put_time(out: &mut Encoder, time: &Duration) {
    out.put_varint(time.as_millis().min(u32::MAX.into()) as u64);
}

fn take_time(input: &mut Decoder<'_>) -> Result<Duration, DecodeError> {
    Ok(Duration::from_millis(input.varint32()?.into()))
}

/// A leader's answer to a claim.
#[derive(Debug, Clone, PartialEq)]
pub enum Progress {
    /// The command is being staged, or this copy has replaced an earlier one. Its node must go on
    /// with it, even after the reply deadline.
    Begun,
    /// A later copy has replaced this one.
    Replaced,
    /// The command is committed, with this reply. Its keys are still locked.
    Committed(Reply),
    /// The command has ended, with this reply.
    Ended(Reply),
}

impl Progress {
    /// The form in an outcome.
    pub fn into_reply(self) -> Reply {
        Reply::Array(match self {
            Progress::Begun => vec![Reply::Int(0)],
            Progress::Replaced => vec![Reply::Int(1)],
            Progress::Committed(reply) => vec![Reply::Int(2), reply],
            Progress::Ended(reply) => vec![Reply::Int(3), reply],
        })
    }

    /// Reads what [`Progress::into_reply`] wrote. Any other reply is the leader's refusal.
    pub fn of(reply: Reply) -> Result<Progress, Reply> {
        let Reply::Array(mut items) = reply else { return Err(reply) };
        match &items[..] {
            [Reply::Int(0)] => Ok(Progress::Begun),
            [Reply::Int(1)] => Ok(Progress::Replaced),
            [Reply::Int(2), _] => Ok(Progress::Committed(items.remove(1))),
            [Reply::Int(3), _] => Ok(Progress::Ended(items.remove(1))),
            _ => Err(Reply::Array(items)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::exec::ExecRequest;
    use crate::testing::{GROUP, command, show};

    #[test]
    fn a_claim_has_golden_bytes_that_are_no_exec_request() {
        let claim = Claim {
            id: 300,
            connection: 7,
            user: "u".into(),
            age: Duration::from_millis(9),
            client: Client::Gone(Duration::from_millis(5)),
            has_begun: true,
            reply: None,
        };
        let request = ClaimRequest { group: GROUP, command: command("DEL k"), claim };
        let bytes = request.encode();
        assert!(ClaimRequest::is_one(&bytes) && ExecRequest::decode(&bytes).is_err());
        assert!(
            bytes.ends_with(b"\x02\x03DEL\x01k\xac\x02\x07\x01u\x09\x01\x05\x01\0"),
            "{bytes:?}"
        );
        assert_eq!(ClaimRequest::decode(&bytes), Ok(request));
    }

    #[test]
    fn progress_has_fixed_forms_that_differ_from_a_refusal() {
        for (progress, form) in [
            (Progress::Begun, "*1 :0"),
            (Progress::Replaced, "*1 :1"),
            (Progress::Committed(Reply::Ok), "*2 :2 +OK"),
            (Progress::Ended(Reply::Int(0)), "*2 :3 :0"),
        ] {
            assert_eq!(show(&progress.clone().into_reply()), form);
            assert_eq!(Progress::of(progress.clone().into_reply()), Ok(progress));
        }
        assert_eq!(Progress::of(Reply::error("READONLY")), Err(Reply::error("READONLY")));
    }
}
