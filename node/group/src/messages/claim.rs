//! Claims: the further attempts at a request that was postponed. Unlike an ordinary attempt, a claim
//! tells the leader whose request it is, and whether that client still waits.
//!
//! A claim is RPC kind 20 in one of these versions. It has one outcome, whose reply is a
//! [`Progress`], and is postponed if there is no news.
//!
//! | version | format level | request |
//! |---|---|---|
//! | 2 | 5 | a command; from level 6 also a script |
//! | 3 | 6 | a transaction |
//! | 4 | 6 | a committed command, followed by the id of its write |
//!
//! A claim names the copy, its user and its age, and says whether the client has gone; a connection
//! watches its socket only for this. Only a claim commits a plan. The leader reports the commit
//! with the reply, and the end once the keys are unlocked. Later claims carry that reply, so a new
//! leader does not run the command again.

use super::transaction::{Transaction, put_transaction, take_transaction};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, WireValue, encode_payload, wire};
use flotilla_model::staged::WriteId;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::GroupId;
use std::time::Duration;

const VERSION_COMMAND: u8 = 2;
const VERSION_TRANSACTION: u8 = 3;
const VERSION_COMMITTED: u8 = 4;
/// A client that disconnects sooner than this after sending has not timed out.
pub const CLIENT_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// A copy without a claim or a poll for this long has lost its node, and so its client. An automatic
/// home may hold the answer to a claim for 6 s.
pub const SILENCE_MAX: Duration = Duration::from_secs(7);

/// What has become of the client of a request.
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
    /// It gave up this long after it sent the command, and has not got the reply. Only 0.5.0 says so.
    Missed(Duration),
    /// Its node holds the reply until the rest of its pipeline has ended. Only 0.5.0 says so.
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
    /// Whether it has waited for the reply before it went, and so may send the command again.
    pub fn has_timed_out(self) -> bool {
        matches!(self, Client::Gone(after) if after >= CLIENT_TIMEOUT_MIN)
    }
}

/// An attempt at one copy of a request.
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
    /// The write of [`Progress::Committed`].
    pub write: Option<WriteId>,
}

impl Claim {
    /// The first claim of a copy whose client is not known yet.
    pub fn first(id: u64) -> Claim {
        Claim {
            id,
            connection: 0,
            user: Bytes::new(),
            age: Duration::ZERO,
            client: Client::Waiting,
            has_begun: false,
            reply: None,
            write: None,
        }
    }

    /// Whether this attempt may execute the request, or take the reply of another copy.
    pub(crate) fn may_write(&self) -> bool {
        self.reply.is_none() && matches!(self.client, Client::Waiting | Client::Gone(_))
    }

    fn put(&self, out: &mut Encoder) {
        out.put_varint(self.id);
        out.put_varint(self.connection);
        out.put_bytes(&self.user);
        put_time(out, &self.age);
        self.client.put(out);
        out.put_bool(self.has_begun);
        out.put_option(self.reply.as_ref(), |out, reply| reply.to_wire(out));
    }

    fn take(input: &mut Decoder<'_>) -> Result<Claim, DecodeError> {
        Ok(Claim {
            id: input.varint()?,
            connection: input.varint()?,
            user: input.bytes(usize::MAX)?,
            age: take_time(input)?,
            client: Client::take(input)?,
            has_begun: bool::take(input)?,
            reply: input.option(Reply::from_wire)?,
            write: None,
        })
    }
}

/// The request of a claim.
#[derive(Debug, Clone, PartialEq)]
pub enum Claimed {
    /// A command or a script.
    Command(Command),
    Transaction(Transaction),
}

impl Claimed {
    /// Its commands, in either branch.
    pub fn commands(&self) -> impl Iterator<Item = &Command> + Clone {
        let (first, second) = match self {
            Claimed::Command(command) => (std::slice::from_ref(command), &[][..]),
            Claimed::Transaction(transaction) => {
                (&transaction.then[..], &transaction.otherwise[..])
            }
        };
        first.iter().chain(second)
    }
}

/// A [`Claim`] with its request, addressed to a group.
#[derive(Debug, Clone, PartialEq)]
pub struct ClaimRequest {
    pub group: GroupId,
    pub request: Claimed,
    pub claim: Claim,
}

impl ClaimRequest {
    /// Whether the payload of an RPC of kind 20 is a claim.
    pub fn is_one(payload: &[u8]) -> bool {
        matches!(payload.first(), Some(VERSION_COMMAND..=VERSION_COMMITTED))
    }

    pub fn encode(&self) -> Bytes {
        let (version, write) = match (&self.request, self.claim.write) {
            (Claimed::Command(_), None) => (VERSION_COMMAND, None),
            (Claimed::Command(_), write) => (VERSION_COMMITTED, write),
            (Claimed::Transaction(_), _) => (VERSION_TRANSACTION, None),
        };
        let bytes = self.request.commands().map(Command::size).sum::<usize>();
        encode_payload(version, bytes + 64, |out| {
            out.put_group(self.group);
            match &self.request {
                Claimed::Command(command) => command.to_wire(out),
                Claimed::Transaction(transaction) => put_transaction(out, transaction),
            }
            self.claim.put(out);
            if let Some(write) = write {
                out.put_slot(write.slot);
                out.put_stamp(write.began);
            }
        })
    }

    pub fn decode(payload: &Bytes) -> Result<ClaimRequest, DecodeError> {
        let mut input = Decoder::shared(payload);
        let other_version = input.error("a claim (version 2 to 4)");
        let version = input.version(VERSION_COMMITTED)?;
        if version < VERSION_COMMAND {
            return Err(other_version);
        }
        let group = input.group()?;
        let request = match version {
            VERSION_TRANSACTION => Claimed::Transaction(take_transaction(&mut input, group)?),
            _ => Claimed::Command(Command::from_wire(&mut input)?),
        };
        let mut claim = Claim::take(&mut input)?;
        if version == VERSION_COMMITTED {
            claim.write = Some(WriteId { slot: input.slot()?, began: input.stamp()? });
        }
        input.finish()?;
        Ok(ClaimRequest { group, request, claim })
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
    /// The command is committed, with this reply. Its keys are still locked. From format level 6,
    /// the leader names the write.
    Committed(Reply, Option<WriteId>),
    /// The command has ended, with this reply.
    Ended(Reply),
}

impl Progress {
    /// The form in an outcome.
    pub fn into_reply(self) -> Reply {
        Reply::Array(match self {
            Progress::Begun => vec![Reply::Int(0)],
            Progress::Replaced => vec![Reply::Int(1)],
            Progress::Committed(reply, None) => vec![Reply::Int(2), reply],
            Progress::Committed(reply, Some(write)) => {
                vec![Reply::Int(2), reply, Reply::Bulk(write.piece(0))]
            }
            Progress::Ended(reply) => vec![Reply::Int(3), reply],
        })
    }

    /// Reads what [`Progress::into_reply`] wrote. Any other reply is the leader's refusal.
    pub fn of(reply: Reply) -> Result<Progress, Reply> {
        let Reply::Array(mut items) = reply else { return Err(reply) };
        match &items[..] {
            [Reply::Int(0)] => Ok(Progress::Begun),
            [Reply::Int(1)] => Ok(Progress::Replaced),
            [Reply::Int(2), _] => Ok(Progress::Committed(items.remove(1), None)),
            [Reply::Int(2), _, Reply::Bulk(row)] => {
                let write = WriteId::of_piece(row).ok().map(|(write, _)| write);
                Ok(Progress::Committed(items.remove(1), write))
            }
            [Reply::Int(3), _] => Ok(Progress::Ended(items.remove(1))),
            _ => Err(Reply::Array(items)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::exec::ExecRequest;
    use crate::testing::{GROUP, command, multi, show};
    use flotilla_topology::slot::Slot;
    use flotilla_topology::stamp::Stamp;

    const WRITE: WriteId = WriteId { slot: Slot(5), began: Stamp::ZERO };

    #[test]
    fn claims_have_golden_bytes_that_are_no_exec_request() {
        const DEL: &[u8] = b"\x02\x03DEL\x01k";
        const CLAIM: &[u8] = b"\xac\x02\x07\x01u\x09\x01\x05\x01\0";
        let (del, row) = (Claimed::Command(command("DEL k")), WRITE.piece(0));
        let transaction = Claimed::Transaction(multi(Vec::new(), &["DEL k"]));
        for (version, request, write, end) in [
            (2, del.clone(), None, [DEL, CLAIM].concat()),
            (3, transaction, None, [b"\0\0\x01", DEL, b"\0", CLAIM].concat()),
            (4, del, Some(WRITE), [DEL, CLAIM, &row[1..row.len() - 4]].concat()),
        ] {
            let claim = Claim {
                connection: 7,
                user: "u".into(),
                age: Duration::from_millis(9),
                client: Client::Gone(Duration::from_millis(5)),
                has_begun: true,
                write,
                ..Claim::first(300)
            };
            let request = ClaimRequest { group: GROUP, request, claim };
            let bytes = request.encode();
            assert!(ClaimRequest::is_one(&bytes) && ExecRequest::decode(&bytes).is_err());
            assert!(bytes[0] == version && bytes.ends_with(&end), "{bytes:?}");
            assert_eq!(ClaimRequest::decode(&bytes), Ok(request));
        }
    }

    #[test]
    fn progress_has_fixed_forms_that_differ_from_a_refusal() {
        for (progress, form) in [
            (Progress::Begun, "*1 :0"),
            (Progress::Replaced, "*1 :1"),
            (Progress::Committed(Reply::Ok, None), "*2 :2 +OK"),
            (Progress::Ended(Reply::Int(0)), "*2 :3 :0"),
        ] {
            assert_eq!(show(&progress.clone().into_reply()), form);
            assert_eq!(Progress::of(progress.clone().into_reply()), Ok(progress));
        }
        let named = Progress::Committed(Reply::Ok, Some(WRITE));
        assert_eq!(Progress::of(named.clone().into_reply()), Ok(named));
        assert_eq!(Progress::of(Reply::error("READONLY")), Err(Reply::error("READONLY")));
    }
}
