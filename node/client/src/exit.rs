//! Process exit codes, which scripts rely on. Documented in `docs/reference/cli.md`.

use std::process::ExitCode;

/// The command failed, or the answer is no: different, unhealthy, not valid.
pub const FAILED: u8 = 1;
/// A usage error: bad arguments or configuration, or a port in use.
pub const USAGE: u8 = 2;
/// Nobody answers at the address.
pub const CANNOT_CONNECT: u8 = 3;
/// The command timed out.
pub const TIMED_OUT: u8 = 5;
/// No answer yet: the data is still converging, or a part is unreachable.
pub const MOVING: u8 = 6;
/// A signal ended the command before it had an answer.
pub const INTERRUPTED: u8 = 7;
/// The command ran to the end, but skipped the keys that it listed.
pub const SKIPPED: u8 = 8;
/// Nobody reads the output any more: 128 and the number of SIGPIPE, as shells say it.
pub const BROKEN_PIPE: i32 = 141;

/// An error with the exit code that it shall become; any other error becomes [`FAILED`].
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Exit {
    code: u8,
    message: String,
}

impl Exit {
    /// An error that ends the program with this code.
    pub fn error(code: u8, message: impl Into<String>) -> anyhow::Error {
        Exit { code, message: message.into() }.into()
    }

    /// [`USAGE`].
    pub fn usage(error: impl std::fmt::Display) -> anyhow::Error {
        Exit::error(USAGE, error.to_string())
    }

    /// [`USAGE`], with all causes in the message.
    pub fn usage_chain(error: anyhow::Error) -> anyhow::Error {
        Exit::error(USAGE, in_a_line(&error))
    }
}

/// The exit code of an error.
pub fn code_of(error: &anyhow::Error) -> ExitCode {
    ExitCode::from(number_of(error))
}

/// The same as a number.
pub fn number_of(error: &anyhow::Error) -> u8 {
    error.downcast_ref::<Exit>().map_or(FAILED, |exit| exit.code)
}

/// An error with its causes, but for those that it names itself.
pub fn in_a_line(error: &anyhow::Error) -> String {
    let mut line = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !line.contains(&cause) {
            line = format!("{line}: {cause}");
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_told_once() {
        let cause = || anyhow::anyhow!("in use");
        assert_eq!(in_a_line(&cause().context("cannot listen")), "cannot listen: in use");
        assert_eq!(in_a_line(&cause().context("port 1: in use")), "port 1: in use");
    }

    #[test]
    fn an_error_keeps_its_code_under_context() {
        let error = Exit::error(MOVING, "still moving").context("verify");
        assert_eq!(number_of(&error), MOVING);
        assert_eq!(number_of(&anyhow::anyhow!("anything")), FAILED);
    }
}
