//! Why a tool that works through Redis connections stops.

use crate::exit;
use flotilla_base::text::printable;
use std::io;
use std::path::Path;

/// How much of a key's name a message shows.
const NAME_SHOWN_BYTES: usize = 200;

/// The messages never contain a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The arguments are wrong.
    #[error("{0}")]
    Usage(String),
    /// A server does not answer, or cannot serve just now. Trying again may help.
    #[error("{0}")]
    Unavailable(String),
    /// The work cannot finish, because a server is still being written to.
    #[error("{0}")]
    StillWritten(String),
    /// The server lacks the database or namespace, or the user may not select it.
    #[error("{0}")]
    SelectRefused(String),
    /// The server is not the namespace's home, or has another history than before.
    #[error("{0}")]
    Moved(String),
    /// Anything else.
    #[error("{0}")]
    Failed(String),
}

/// The result of work on a connection.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// The exit code of a command that ends with this error.
    pub fn exit_code(&self) -> u8 {
        match self {
            Error::Usage(_) => exit::USAGE,
            Error::Unavailable(_) => exit::CANNOT_CONNECT,
            Error::StillWritten(_) => exit::MOVING,
            Error::SelectRefused(_) | Error::Moved(_) | Error::Failed(_) => exit::FAILED,
        }
    }

    /// Turns the error of a file operation into one that names the file.
    pub fn file(path: &Path) -> impl Fn(io::Error) -> Error {
        move |error| Error::Failed(format!("{}: {error}", path.display()))
    }
}

/// The start of a name or reply, with unprintable bytes escaped.
pub fn shown(name: &[u8]) -> String {
    let more = if name.len() > NAME_SHOWN_BYTES { "..." } else { "" };
    format!("{}{more}", printable(&name[..name.len().min(NAME_SHOWN_BYTES)]))
}
