//! The commands that a forwarding port sends to the home of a namespace, and the home's answer.
//! Both travel in the envelope of `relay`, and need format level 5.

use crate::messages::exec::COMMANDS_MAX;
use crate::messages::sync::TEXT_BYTES_MAX;
use crate::messages::token::{NAME_BYTES_MAX, Token};
use crate::messages::transaction::{Transaction, WATCHES_MAX, put_transaction, take_transaction};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, wire};
use flotilla_protocol::command::{Command, Flags, Id, subcommand};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::Home;
use flotilla_topology::ids::GroupId;

const VERSION: u8 = 1;

/// One request of a client, which gets one reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// A data command. A script is sealed.
    Command(Command),
    /// WATCH of these keys.
    Watch(Vec<Bytes>),
    /// EXEC or TXN. All its watches get the group of the first, which is the oldest.
    Transaction(Box<Transaction>),
}

impl Step {
    /// The commands that it may execute.
    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        let (first, second): (&[Command], &[Command]) = match self {
            Step::Command(command) => (std::slice::from_ref(command), &[]),
            Step::Watch(_) => (&[], &[]),
            Step::Transaction(all) => (&all.then, &all.otherwise),
        };
        first.iter().chain(second)
    }

    /// As [`Step::commands`], to change them.
    pub fn commands_mut(&mut self) -> impl Iterator<Item = &mut Command> {
        let (first, second): (&mut [Command], &mut [Command]) = match self {
            Step::Command(command) => (std::slice::from_mut(command), &mut []),
            Step::Watch(_) => (&mut [], &mut []),
            Step::Transaction(all) => (&mut all.then, &mut all.otherwise),
        };
        first.iter_mut().chain(second)
    }

    /// Whether executing it twice could differ from executing it once.
    pub fn writes(&self) -> bool {
        self.commands().any(|command| match command.spec.id {
            Id::Function => {
                subcommand(Id::Function, &command.args).is_ok_and(|sub| sub.flags.has(Flags::WRITE))
            }
            Id::EvalRo | Id::EvalShaRo | Id::FcallRo => false,
            _ => command.spec.is_write() || command.is_clean(),
        })
    }
}

wire! { enum Step, "a command (0), a watch (1) or a transaction (2)" {
    0 => Command(command: methods(Command::to_wire, Command::from_wire)),
    1 => Watch(keys: list(WATCHES_MAX, 1, bytes(usize::MAX))),
    2 => Transaction(transaction: with(put_watching, take_watching)),
}}

fn put_watching(out: &mut Encoder, transaction: &Transaction) {
    out.put_group(transaction.watches.first().map_or(GroupId(0), |watch| watch.group));
    put_transaction(out, transaction);
}

fn take_watching(input: &mut Decoder<'_>) -> Result<Box<Transaction>, DecodeError> {
    let group = input.group()?;
    take_transaction(input, group).map(Box::new)
}

/// Steps that the home is to execute in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardRequest {
    /// The name of the selected namespace.
    pub namespace: String,
    /// The assignment that the sender knows. Under any other, nothing is executed.
    pub home: Home,
    /// Whether the client speaks RESP3.
    pub is_resp3: bool,
    /// The description of the client, if a step deletes keys in bulk and archives should list it.
    pub deleter: Option<String>,
    /// At most one batch of a connection. A request without steps only asks for a token.
    pub steps: Vec<Step>,
    /// If set, the only step is applied with a [recorded reply](super::recorded) or not at all.
    pub reply_id: Option<u64>,
}

wire! { struct ForwardRequest {
    namespace: text(NAME_BYTES_MAX),
    home: Home { epoch: varint, cluster },
    is_resp3,
    deleter: option(clipped(TEXT_BYTES_MAX)),
    steps: list(COMMANDS_MAX, 2),
    reply_id: option(u64),
}}
wire! { payload ForwardRequest, VERSION, shared }

/// What became of a step.
#[derive(Debug, Clone, PartialEq)]
pub enum StepOutcome {
    /// Its reply, which may report an unknown outcome. The step must not be sent again.
    Final(Reply),
    /// It was not applied, and sending it again keeps its order. If it is not, this is its reply.
    Resend(Reply),
    /// Its reply, which counts only once the write has arrived in the sender's cluster. The home
    /// has not waited for `--wait-regions`.
    Unconfirmed(Reply),
}

impl StepOutcome {
    /// The reply, whatever its kind.
    pub fn reply(&self) -> &Reply {
        let (Self::Final(reply) | Self::Resend(reply) | Self::Unconfirmed(reply)) = self;
        reply
    }

    /// Whether the step is to be sent again.
    pub fn is_resend(&self) -> bool {
        matches!(self, StepOutcome::Resend(_))
    }
}

wire! { enum StepOutcome, "a final reply (0), one to resend (1) or an unconfirmed one (2)" {
    0 => Final(reply: methods(Reply::to_wire, Reply::from_wire)),
    1 => Resend(reply: methods(Reply::to_wire, Reply::from_wire)),
    2 => Unconfirmed(reply: methods(Reply::to_wire, Reply::from_wire)),
}}

/// The home's answer to a [`ForwardRequest`].
#[derive(Debug, Clone, PartialEq)]
pub enum ForwardAnswer {
    /// The home has worked on the steps.
    Executed {
        /// One for each step.
        outcomes: Vec<StepOutcome>,
        /// Covers all that the home had acknowledged afterwards. `None` if all steps must be resent,
        /// or a group had no leader.
        token: Option<Token>,
    },
    /// Nothing was executed, because the home lacks a script whose body was left out.
    NeedsBodies,
    /// Nothing was executed, because the reply cannot be recorded.
    Unrecordable,
}

wire! { enum ForwardAnswer, "outcomes (0), a request for bodies (1) or unrecordable (2)" {
    0 => Executed { outcomes: list(COMMANDS_MAX, 2), token: option(with(put_token, take_token)) },
    1 => NeedsBodies,
    2 => Unrecordable,
}}
wire! { payload ForwardAnswer, VERSION, shared }

pub(super) fn put_token(out: &mut Encoder, token: &Token) {
    out.put_bytes(&token.encode());
}

pub(super) fn take_token(input: &mut Decoder<'_>) -> Result<Token, DecodeError> {
    Token::decode(&input.bytes(usize::MAX)?)
}
