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
/// Of a seal with the same fields that needs an open home. Needs format level 5.
const VERSION_OPEN_HOME: u8 = 2;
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
pub(crate) struct ScriptSeal {
    /// The digest of the script. `None` for a function.
    pub(crate) digest: Option<Digest>,
    pub(crate) caller: Caller,
    /// See [`require_open_home`].
    pub(crate) needs_open_home: bool,
}

wire! { struct Caller { is_cluster_client, rights: bytes(usize::MAX) } }

impl ScriptSeal {
    pub(crate) fn encode(&self) -> Bytes {
        let version = if self.needs_open_home { VERSION_OPEN_HOME } else { VERSION };
        encode_payload(version, 32 + self.caller.rights.len(), |out| {
            out.put_option(self.digest.as_ref(), put_digest);
            self.caller.put(out);
        })
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<ScriptSeal, DecodeError> {
        let needs_open_home = bytes.first() == Some(&VERSION_OPEN_HOME);
        decode_payload(VERSION_OPEN_HOME, Decoder::shared(bytes), |from| {
            let (digest, caller) = (from.option(take_digest)?, Caller::take(from)?);
            Ok(ScriptSeal { digest, caller, needs_open_home })
        })
    }

    /// `None` unless the command is a sealed call of a script or a function.
    pub(crate) fn of(command: &Command) -> Option<ScriptSeal> {
        let is_call = is_script(command.spec.id) || is_function_call(command.spec.id);
        let last = command.args.last().filter(|_| is_call && command.args.len() > LEADING_ARGS)?;
        ScriptSeal::decode(last).ok()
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
    pub(crate) seal: ScriptSeal,
}

impl ScriptCall<'_> {
    /// The error is the reply.
    pub(crate) fn of(command: &Command) -> Result<ScriptCall<'_>, Reply> {
        let unsealed = || Reply::error("ERR the script was not sealed by the client's node");
        let (seal, args) = command.args.split_last().ok_or_else(unsealed)?;
        let seal = ScriptSeal::decode(seal).ok().filter(|_| args.len() >= LEADING_ARGS);
        let seal = seal.ok_or_else(unsealed)?;
        let (keys, rest) = args[LEADING_ARGS..].split_at(key_count(command.spec.id, args)?);
        Ok(ScriptCall { target: &args[1], keys, args: rest, seal })
    }

    /// Whether the body of the script with this digest was left out.
    pub(crate) fn lacks_body(&self, digest: &Digest) -> bool {
        is_left_out(self.target, digest)
    }
}

fn is_left_out(body: &[u8], digest: &Digest) -> bool {
    body.is_empty() && *digest != Digest::of(b"")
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

pub(crate) fn is_script(id: Id) -> bool {
    matches!(id, Id::Eval | Id::EvalRo | Id::EvalSha | Id::EvalShaRo)
}

/// Seals a command. `script` is the digest and the body, or `None` for a function.
pub fn seal(mut command: Command, script: Option<(Digest, Bytes)>, caller: Caller) -> Command {
    let digest = script.map(|(digest, body)| {
        command.args[1] = body;
        digest
    });
    command.args.push(ScriptSeal { digest, caller, needs_open_home: false }.encode());
    command
}

/// Marks a sealed command for a sender that retries it at the current home. Any other command is
/// left unchanged. Needs format level 5.
///
/// A closed group treats the call like a plain write, unless it is an `_RO` variant. Outside a
/// transaction, an error of its run is wrapped: a script can return any error after it has written,
/// and that must not pass for a refusal. See [`unwrap_script_error`].
pub fn require_open_home(command: &mut Command) {
    if let (Some(seal), Some(last)) = (ScriptSeal::of(command), command.args.last_mut()) {
        *last = ScriptSeal { needs_open_home: true, ..seal }.encode();
    }
}

/// No Lua value converts to a push, so a script cannot return this itself.
pub(crate) fn wrap_script_error(error: Reply) -> Reply {
    Reply::Push(vec![error])
}

/// The error that was wrapped because of [`require_open_home`], or any other reply unchanged.
pub fn unwrap_script_error(reply: Reply) -> Reply {
    match reply {
        Reply::Push(mut items) if matches!(items[..], [Reply::Error(_)]) => items.remove(0),
        other => other,
    }
}

/// The digest of a sealed script, or the name of a function, given its second and last arguments.
#[doc(hidden)]
pub fn called_name(target: &Bytes, seal: &Bytes) -> Option<Bytes> {
    let digest = ScriptSeal::decode(seal).ok()?.digest;
    Some(digest.map_or_else(|| target.clone(), |digest| digest.to_string().into()))
}

/// The digest of a sealed script whose body is worth leaving out.
pub fn long_body(command: &Command) -> Option<Digest> {
    ScriptSeal::of(command)?.digest.filter(|_| has_long_body(command))
}

/// The digest of a sealed script whose body was left out.
pub fn missing_body(command: &Command) -> Option<Digest> {
    ScriptSeal::of(command)?.digest.filter(|digest| is_left_out(&command.args[1], digest))
}

fn has_long_body(command: &Command) -> bool {
    is_script(command.spec.id) && command.args[1].len() > SHORT_BODY_BYTES
}

/// A sealed command as its client sent it. `None` for any other command.
pub fn unsealed(command: &Command) -> Option<Command> {
    let id = command.spec.id;
    let (seal, args) =
        command.args.split_last().filter(|_| is_script(id) || is_function_call(id))?;
    let (seal, mut args) = (ScriptSeal::decode(seal).ok()?, args.to_vec());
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
    commands.iter().any(has_long_body).then(|| {
        let mut commands = commands.to_vec();
        let long = commands.iter_mut().filter(|one| has_long_body(one));
        long.for_each(|one| one.args[1] = Bytes::new());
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
    use crate::testing::command;

    #[test]
    fn only_sealed_calls_are_marked_for_an_open_home() {
        for line in ["EVAL s 1 k", "EVAL_RO s 0", "FCALL f 0 a", "FCALL_RO f 0"] {
            let mut call = seal_unrestricted(command(line));
            let before = ScriptSeal::of(&call).unwrap();
            require_open_home(&mut call);
            assert_eq!(ScriptSeal::of(&call), Some(ScriptSeal { needs_open_home: true, ..before }));
            assert_eq!(unsealed(&call), Some(command(line)));
        }
        for line in ["PING", "EVAL s 0", "RPUSH k a \x01\0\0\0"] {
            let mut other = command(line);
            require_open_home(&mut other);
            assert_eq!(other, command(line));
        }
    }

    #[test]
    fn long_and_missing_bodies_are_named_by_their_digest() {
        let call = |name: &str, bytes: usize| {
            seal_unrestricted(command(&format!("{name} {} 0", "x".repeat(bytes))))
        };
        let bodies = |command: &Command| (long_body(command), missing_body(command));
        let long = call("EVAL", SHORT_BODY_BYTES + 1);
        let digest = Some(Digest::of(&long.args[1]));
        assert_eq!(bodies(&long), (digest, None));
        assert_eq!(bodies(&without_bodies(&[long]).unwrap()[0]), (None, digest));
        for (name, bytes) in [("EVAL", 0), ("EVAL", SHORT_BODY_BYTES), ("FCALL", 0), ("SET", 999)] {
            assert_eq!(bodies(&call(name, bytes)), (None, None), "{name} {bytes}");
        }
    }

    #[test]
    fn seals_and_cache_requests_keep_their_bytes() {
        let digest = Digest([7; 20]);
        let caller = Caller { rights: Bytes::from_static(b"ab"), is_cluster_client: true };
        let seal = ScriptSeal { digest: Some(digest), caller, needs_open_home: false };
        assert_eq!(seal.encode(), [&[1, 1][..], &digest.0, b"\x01\x02ab"].concat());
        assert_eq!(ScriptSeal::decode(&seal.encode()), Ok(seal));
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
