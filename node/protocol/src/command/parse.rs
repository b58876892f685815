//! A request with a validated name and arity, and its wire format between nodes.
//!
//! Wire format: the argument count, then each argument with a length prefix, the name first. The
//! name is sent rather than a table index, so that releases with different tables cannot confuse
//! commands.

use super::refused::refusal_of;
use super::spec::{Spec, Split};
use super::table::lookup;
use crate::resp::Reply;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};

/// Arguments of a forwarded command: as many as a client may send.
pub const ARGS_MAX: usize = 1_048_576;
/// How much of a client's words an error quotes, as in Redis.
const QUOTED_MAX: usize = 128;

/// A command of the table with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The command's row in the table.
    pub spec: &'static Spec,
    /// All arguments, including the name. Their number matches the arity in `spec`.
    pub args: Vec<Bytes>,
}

/// An unknown command or a wrong arity. The connection replies with the error and stays open.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", String::from_utf8_lossy(.0))]
pub struct CommandError(Bytes);

impl CommandError {
    /// The wrong number of arguments for the command or `command|subcommand` of that name.
    pub fn arity(name: &str) -> CommandError {
        let line = format!("ERR wrong number of arguments for '{name}' command");
        CommandError(Bytes::from(line))
    }

    /// No subcommand `given` of `container`.
    pub fn subcommand(container: &str, given: &[u8]) -> CommandError {
        if let Some(refused) = refusal_of(&[container.as_bytes(), b"|", given].concat()) {
            let given = String::from_utf8_lossy(given);
            let line = format!("ERR unknown subcommand '{given}': {}", refused.why);
            return CommandError(Bytes::from(line));
        }
        let mut line = b"ERR unknown subcommand '".to_vec();
        line.extend_from_slice(quoted(given, QUOTED_MAX));
        line.extend_from_slice(b"'. Try ");
        line.extend_from_slice(container.to_ascii_uppercase().as_bytes());
        line.extend_from_slice(b" HELP.");
        CommandError(Bytes::from(line))
    }

    /// No command of the name `args[0]`.
    pub fn unknown(args: &[Bytes]) -> CommandError {
        let name = args.first().map_or(&[][..], |name| name);
        if let Some(refused) = refusal_of(name) {
            let name = String::from_utf8_lossy(name);
            let line = format!("ERR unknown command '{name}': {}", refused.why);
            return CommandError(Bytes::from(line));
        }
        if name.get(..3).is_some_and(|start| start.eq_ignore_ascii_case(b"ft.")) {
            return CommandError(Bytes::from(format!(
                "ERR unknown command '{}': it is not supported; the index commands are FT.CREATE, \
                 FT.SEARCH, FT.INFO, FT._LIST and FT.DROPINDEX",
                quoted(name, QUOTED_MAX).escape_ascii()
            )));
        }
        let mut line = b"ERR unknown command '".to_vec();
        line.extend_from_slice(quoted(name, QUOTED_MAX));
        line.extend_from_slice(b"', with args beginning with: ");
        let start = line.len();
        for arg in args.iter().skip(1) {
            let remaining = QUOTED_MAX.saturating_sub(line.len() - start);
            if remaining == 0 {
                break;
            }
            line.push(b'\'');
            line.extend_from_slice(quoted(arg, remaining));
            line.extend_from_slice(b"' ");
        }
        CommandError(Bytes::from(line))
    }

    /// The error reply.
    pub fn reply(&self) -> Reply {
        Reply::Error(self.0.clone())
    }
}

/// At most `max` bytes, up to the first NUL: Redis prints them as a C string.
fn quoted(bytes: &[u8], max: usize) -> &[u8] {
    let end = bytes.iter().position(|&byte| byte == 0).unwrap_or(bytes.len());
    &bytes[..end.min(max)]
}

impl Command {
    /// Finds the command that a request names, and checks the number of its arguments.
    pub fn parse(args: Vec<Bytes>) -> Result<Command, CommandError> {
        let name = args.first().map_or(&[][..], |name| name);
        let Some(spec) = lookup(name) else { return Err(CommandError::unknown(&args)) };
        // An arity cannot express that keys and values come in pairs. It is checked here, because
        // the router splits such commands by pair.
        let odd = spec.split == Split::Pairs && args.len().is_multiple_of(2);
        if odd || !spec.takes(args.len()) {
            return Err(CommandError::arity(spec.name));
        }
        Ok(Command { spec, args })
    }

    /// The command's approximate size in memory, for queue limits.
    pub fn size(&self) -> usize {
        let args: usize = self.args.iter().map(|arg| arg.len() + size_of::<Bytes>()).sum();
        size_of::<Command>() + args
    }

    /// Appends the wire encoding used between nodes.
    pub fn to_wire(&self, out: &mut Encoder) {
        out.put_varint(self.args.len() as u64);
        for arg in &self.args {
            out.put_bytes(arg);
        }
    }

    /// Reads what [`Command::to_wire`] wrote, and checks it as if a client had sent it.
    pub fn from_wire(input: &mut Decoder<'_>) -> Result<Command, DecodeError> {
        let unknown = input.error("a command that this release knows, with its arguments");
        let count = input.count(ARGS_MAX, 1)?;
        let args = (0..count).map(|_| input.bytes(usize::MAX)).collect::<Result<_, _>>()?;
        Command::parse(args).map_err(|_| unknown)
    }
}
