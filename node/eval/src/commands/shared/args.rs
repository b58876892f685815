//! Command argument parsing, and early exits from a command.

use crate::limits::{ROW_OVERHEAD_BYTES, VALUE_BYTES_MAX, WRITE_BYTES_MAX};
use flotilla_base::integer::parse_integer;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use std::io;

/// The most input bytes that BITOP, PFCOUNT or PFMERGE may read.
const READ_BYTES_MAX: usize = 256 << 20;

/// A command's reply, or why it stopped early.
pub(crate) type CommandResult = Result<Reply, Stop>;

/// Why a command stopped early. It leaves no writes.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The command ends with this reply.
    Reply(Reply),
    /// Rows could not be read.
    Io(io::Error),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Stop {
        Stop::Io(error)
    }
}

impl Stop {
    /// An error line.
    pub(crate) fn error(line: String) -> Stop {
        Stop::Reply(Reply::error(line))
    }

    fn fixed(line: &'static str) -> Stop {
        Stop::Reply(Reply::error(line))
    }

    /// The options are invalid.
    pub(crate) fn syntax() -> Stop {
        Stop::fixed("ERR syntax error")
    }

    /// The key holds another type.
    pub(crate) fn wrong_type() -> Stop {
        Stop::fixed("WRONGTYPE Operation against a key holding the wrong kind of value")
    }

    /// A value or argument is not a 64-bit integer.
    pub(crate) fn not_an_integer() -> Stop {
        Stop::fixed("ERR value is not an integer or out of range")
    }

    /// A field's value is not a 64-bit integer.
    pub(crate) fn hash_value_not_an_integer() -> Stop {
        Stop::fixed("ERR hash value is not an integer")
    }

    /// The sum would overflow 64 bits.
    pub(crate) fn overflow() -> Stop {
        Stop::fixed("ERR increment or decrement would overflow")
    }

    /// Negating the decrement would overflow 64 bits.
    pub(crate) fn decrement_overflow() -> Stop {
        Stop::fixed("ERR decrement would overflow")
    }

    /// The value would exceed the size limit.
    pub(crate) fn too_long() -> Stop {
        Stop::fixed("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
    }

    /// The reply would hold more than
    /// [`COMMAND_REPLY_BYTES_MAX`](flotilla_protocol::resp::COMMAND_REPLY_BYTES_MAX).
    pub(crate) fn reply_too_large() -> Stop {
        Stop::Reply(Reply::too_large())
    }

    /// The number of arguments is wrong in a way that the table's arity cannot express.
    pub(crate) fn arity(name: &str) -> Stop {
        Stop::error(format!("ERR wrong number of arguments for '{name}' command"))
    }

    /// An integer is outside `min..=max`.
    pub(crate) fn not_between(min: i64, max: i64) -> Stop {
        Stop::error(format!("ERR value is out of range, value must between {min} and {max}"))
    }

    /// The expiry is not positive or too far away.
    pub(crate) fn invalid_expire(name: &str) -> Stop {
        Stop::error(format!("ERR invalid expire time in '{name}' command"))
    }
}

/// The input bytes that a command may still read.
#[derive(Debug)]
pub(crate) struct ReadBudget {
    name: &'static str,
    max: usize,
    left: usize,
}

impl ReadBudget {
    /// A budget of [`READ_BYTES_MAX`] for the named command.
    pub(crate) fn new(name: &'static str) -> ReadBudget {
        ReadBudget::of(name, READ_BYTES_MAX)
    }

    /// A budget of `max` bytes for the named command.
    pub(crate) fn of(name: &'static str, max: usize) -> ReadBudget {
        ReadBudget { name, max, left: max }
    }

    /// Counts a value that was read.
    pub(crate) fn take(&mut self, bytes: usize) -> Result<(), Stop> {
        let spent = || {
            let (name, max) = (self.name, self.max);
            Stop::error(format!(
                "ERR '{name}' may read at most {max} bytes: use fewer or smaller keys"
            ))
        };
        // Each key costs something, however little it holds.
        let bytes = bytes + ROW_OVERHEAD_BYTES;
        self.left = self.left.checked_sub(bytes).ok_or_else(spent)?;
        Ok(())
    }
}

/// An integer argument.
pub(crate) fn integer(arg: &[u8]) -> Result<i64, Stop> {
    parse_integer(arg).ok_or_else(Stop::not_an_integer)
}

/// Whether an option is this word, in upper or lower case.
pub(crate) fn is(option: &[u8], word: &str) -> bool {
    option.eq_ignore_ascii_case(word.as_bytes())
}

pub(crate) fn write_too_large() -> Stop {
    Stop::error(format!(
        "ERR a command may write at most {WRITE_BYTES_MAX} bytes, and a value may have at most \
         {VALUE_BYTES_MAX}: split it"
    ))
}

/// The error for a command that is in the table but has no handler in its family.
pub(crate) fn no_handler(command: &Command) -> Stop {
    Stop::error(format!("ERR '{}' cannot be executed by a group", command.spec.name))
}
