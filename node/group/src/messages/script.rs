//! The form in which EVAL, EVALSHA, FCALL and their `_RO` variants reach a leader.
//!
//! The client's node *seals* such a command: it puts the script's body into the second argument,
//! also for EVALSHA, and appends one argument with the body's digest and the [`Caller`]. A sealed
//! command keeps its name and its key positions, so it is routed, queued and forwarded like any
//! other. Every client command is sealed, so a client cannot supply that last argument itself.
//!
//! A forwarded script is first sent without a long body. A leader that has not compiled it leaves
//! the command not applied, and every retry carries the body.

use bytes::Bytes;
use flotilla_base::codec::{
    DecodeError, Decoder, Encoder, WireValue, decode_payload, encode_payload, wire,
};
use flotilla_base::integer::parse_integer;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_script::{CallKind, Digest};
use flotilla_topology::ids::NamespaceId;

const VERSION: u8 = 1;
/// A body up to this size is always sent, which costs less than a retry now and then.
const SHORT_BODY_BYTES: usize = 256;
/// The name, the script and the number of keys.
const LEADING_ARGS: usize = 3;

/// What a leader must know of the client that called a script.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Caller {
    /// The client's access rights in their wire form. Empty if it may do anything.
    pub rights: Bytes,
    /// Whether the client uses the cluster port.
    pub is_cluster_client: bool,
}

/// The last argument of a sealed command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Seal {
    /// The digest of the script. `None` for a function.
    pub(crate) digest: Option<Digest>,
    pub(crate) caller: Caller,
}

wire! { struct Seal {
    digest: option(with(put_digest, take_digest)),
    caller: Caller { is_cluster_client, rights: bytes(usize::MAX) },
}}

impl Seal {
    pub(crate) fn encode(&self) -> Bytes {
        encode_payload(VERSION, 32 + self.caller.rights.len(), |out| self.put(out))
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Seal, DecodeError> {
        decode_payload(VERSION, Decoder::shared(bytes), Seal::take)
    }
}

fn put_digest(out: &mut Encoder, digest: &Digest) {
    out.put_raw(&digest.0);
}

fn take_digest(input: &mut Decoder<'_>) -> Result<Digest, DecodeError> {
    let mut digest = Digest([0; 20]);
    digest.0.copy_from_slice(input.raw(20, "a SHA-1 digest")?);
    Ok(digest)
}

/// A sealed command, taken apart.
pub(crate) struct ScriptCall<'a> {
    /// The script's body, or the function's name.
    pub(crate) target: &'a Bytes,
    pub(crate) keys: &'a [Bytes],
    pub(crate) args: &'a [Bytes],
    pub(crate) seal: Seal,
}

impl ScriptCall<'_> {
    /// The error is the reply.
    pub(crate) fn of(command: &Command) -> Result<ScriptCall<'_>, Reply> {
        let unsealed = || Reply::error("ERR the script was not sealed by the client's node");
        let (seal, args) = command.args.split_last().ok_or_else(unsealed)?;
        let seal = Seal::decode(seal).ok().filter(|_| args.len() >= LEADING_ARGS);
        let seal = seal.ok_or_else(unsealed)?;
        let (keys, rest) = args[LEADING_ARGS..].split_at(key_count(command.spec.id, args)?);
        Ok(ScriptCall { target: &args[1], keys, args: rest, seal })
    }

    /// Whether the body of the script with this digest was left out.
    pub(crate) fn lacks_body(&self, digest: &Digest) -> bool {
        self.target.is_empty() && *digest != Digest::of(b"")
    }
}

/// The number of keys that a client's command declares. The error is the reply.
pub fn key_count(id: Id, args: &[Bytes]) -> Result<usize, Reply> {
    Err(Reply::error(match parse_integer(&args[2]) {
        None if is_function_call(id) => "ERR Bad number of keys provided",
        None => "ERR value is not an integer or out of range",
        Some(..0) => "ERR Number of keys can't be negative",
        Some(count) if count as usize <= args.len() - LEADING_ARGS => return Ok(count as usize),
        Some(_) => "ERR Number of keys can't be greater than number of args",
    }))
}

/// Whether it is FCALL or FCALL_RO.
pub fn is_function_call(id: Id) -> bool {
    matches!(id, Id::Fcall | Id::FcallRo)
}

fn is_script(id: Id) -> bool {
    matches!(id, Id::Eval | Id::EvalRo | Id::EvalSha | Id::EvalShaRo)
}

/// Seals a command. `script` is the digest and the body, or `None` for a function.
pub fn seal(mut command: Command, script: Option<(Digest, Bytes)>, caller: Caller) -> Command {
    let digest = script.map(|(digest, body)| {
        command.args[1] = body;
        digest
    });
    command.args.push(Seal { digest, caller }.encode());
    command
}

/// A sealed command as its client sent it. `None` for any other command.
pub fn unsealed(command: &Command) -> Option<Command> {
    let id = command.spec.id;
    let (seal, args) =
        command.args.split_last().filter(|_| is_script(id) || is_function_call(id))?;
    let (seal, mut args) = (Seal::decode(seal).ok()?, args.to_vec());
    if let (Id::EvalSha | Id::EvalShaRo, Some(digest)) = (id, seal.digest) {
        args[1] = digest.to_string().into();
    }
    Some(Command { spec: command.spec, args })
}

/// Seals EVAL, EVAL_RO, FCALL or FCALL_RO for a caller without restrictions, and returns any other
/// command unchanged. For code that gives commands to a leader directly.
pub fn seal_unrestricted(command: Command) -> Command {
    let script = match command.spec.id {
        Id::Eval | Id::EvalRo => Some((Digest::of(&command.args[1]), command.args[1].clone())),
        Id::Fcall | Id::FcallRo => None,
        _ => return command,
    };
    seal(command, script, Caller::default())
}

/// The same sealed commands without long bodies, if any has one.
pub fn without_bodies(commands: &[Command]) -> Option<Vec<Command>> {
    let is_long = |one: &Command| is_script(one.spec.id) && one.args[1].len() > SHORT_BODY_BYTES;
    commands.iter().any(is_long).then(|| {
        let mut commands = commands.to_vec();
        commands.iter_mut().filter(|one| is_long(one)).for_each(|one| one.args[1] = Bytes::new());
        commands
    })
}

/// The most digests of one [`CacheRequest::Exists`].
pub const DIGESTS_MAX: usize = 4096;

/// A request about another node's scripts: RPC kind 55. The answer is a [`Reply`] in its wire
/// form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CacheRequest {
    /// Answered by the body, or null.
    Fetch(Digest),
    /// Answered by an array of 1 and 0.
    Exists(Vec<Digest>),
    /// Empties the cache.
    Flush,
    /// Kills the long calls in a namespace, or in all. Answered by their number. Format level 4.
    Kill(CallKind, Option<NamespaceId>),
    /// Sets `lua-time-limit`. Format level 4.
    TimeLimit(u64),
}

wire! { enum CacheRequest, "fetch (0), exists (1), flush (2), kill (3) or time limit (4)" {
    0 => Fetch(digest: with(put_digest, take_digest)),
    1 => Exists(digests: list(DIGESTS_MAX, 20, with(put_digest, take_digest))),
    2 => Flush,
    3 => Kill(kind: with(put_call_kind, take_call_kind), namespace),
    4 => TimeLimit(ms: varint),
}}
wire! { payload CacheRequest, VERSION, shared }

fn put_call_kind(out: &mut Encoder, kind: &CallKind) {
    out.put_bool(*kind == CallKind::Function);
}

fn take_call_kind(input: &mut Decoder<'_>) -> Result<CallKind, DecodeError> {
    Ok(if input.bool()? { CallKind::Function } else { CallKind::Script })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seals_and_cache_requests_keep_their_bytes() {
        let digest = Digest([7; 20]);
        let caller = Caller { rights: Bytes::from_static(b"ab"), is_cluster_client: true };
        let seal = Seal { digest: Some(digest), caller };
        assert_eq!(seal.encode(), [&[1, 1][..], &digest.0, b"\x01\x02ab"].concat());
        assert_eq!(Seal::decode(&seal.encode()), Ok(seal));
        for (request, bytes) in [
            (CacheRequest::Fetch(digest), [&[1, 0][..], &digest.0].concat()),
            (CacheRequest::Exists(vec![digest]), [&[1, 1, 1][..], &digest.0].concat()),
            (CacheRequest::Flush, vec![1, 2]),
            (CacheRequest::Kill(CallKind::Script, None), vec![1, 3, 0, 0]),
            (CacheRequest::Kill(CallKind::Function, Some(NamespaceId(7))), vec![1, 3, 1, 1, 7]),
            (CacheRequest::TimeLimit(100), vec![1, 4, 100]),
        ] {
            assert_eq!(request.encode(), bytes);
            assert_eq!(CacheRequest::decode(&bytes.into()), Ok(request));
        }
    }
}
