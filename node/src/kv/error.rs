//! The errors of the typed key-value layer, and how RESP errors map to them.

use flotilla_protocol::resp::Reply;

/// Why a call failed. A write has three outcomes: `Ok` (applied), [`Error::NotApplied`] and
/// [`Error::Unknown`]. A read fails only with the first error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Nothing was changed, and nothing will be.
    #[error("{message}")]
    NotApplied {
        /// The cause.
        reason: Reason,
        /// The cause and the remedy, in a sentence.
        message: String,
    },
    /// The write may have been applied, or may yet be. Read before you repeat it.
    #[error("{message}")]
    Unknown {
        /// What happened, in a sentence.
        message: String,
    },
}

/// Why a call was not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// No leader, map or PD was available, or the node is busy or stopping. Try again.
    Unavailable,
    /// The request is malformed.
    Invalid,
    /// A key, a value, a transaction or the result exceeds a limit.
    TooLarge,
    /// The keys cannot be written in one atomic step.
    NotAtomic,
    /// The key holds something other than a string.
    WrongType,
    /// The user name or the password is missing or wrong.
    Unauthenticated,
    /// The user lacks the right to a command, a key or the namespace.
    Forbidden,
    /// The namespace or the node does not exist.
    NotFound,
    /// Another cluster is the namespace's home, and takes its writes.
    ReadOnly,
    /// The disk is nearly full, or the namespace has exceeded its size limit.
    DiskFull,
    /// The cluster's state or mode does not allow it, such as a join on a standalone node.
    Refused,
}

impl Reason {
    /// The reason as a word in snake case.
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::Unavailable => "unavailable",
            Reason::Invalid => "invalid",
            Reason::TooLarge => "too_large",
            Reason::NotAtomic => "not_atomic",
            Reason::WrongType => "wrong_type",
            Reason::Unauthenticated => "unauthenticated",
            Reason::Forbidden => "forbidden",
            Reason::NotFound => "not_found",
            Reason::ReadOnly => "read_only",
            Reason::DiskFull => "disk_full",
            Reason::Refused => "refused",
        }
    }
}

impl Error {
    /// An error for a call that changed nothing.
    pub fn not_applied(reason: Reason, message: impl Into<String>) -> Error {
        Error::NotApplied { reason, message: message.into() }
    }

    /// Why the call was not applied; `None` if its outcome is unknown.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Error::NotApplied { reason, .. } => Some(*reason),
            Error::Unknown { .. } => None,
        }
    }

    /// Whether the same call is safe to repeat, and may then succeed.
    pub fn is_retryable(&self) -> bool {
        self.reason() == Some(Reason::Unavailable)
    }

    /// The error that a RESP error reply stands for.
    pub(super) fn of(reply: Reply) -> Error {
        let Reply::Error(line) = reply else { return Error::unexpected(false) };
        let line = String::from_utf8_lossy(&line);
        let (code, text) = line.split_once(' ').unwrap_or(("", &line));
        let reason = match code {
            "UNKNOWN" => return Error::Unknown { message: format!("unknown {text}") },
            "CROSSSLOT" => return Error::not_applied(Reason::NotAtomic, NOT_ATOMIC),
            "TRYAGAIN" | "LOADING" | "NOREPLICAS" => Reason::Unavailable,
            "NOAUTH" | "WRONGPASS" => Reason::Unauthenticated,
            "NOPERM" | "DENIED" => Reason::Forbidden,
            "WRONGTYPE" => Reason::WrongType,
            "READONLY" => Reason::ReadOnly,
            "OOM" => Reason::DiskFull,
            _ => {
                let known = FRAGMENTS.iter().find(|(fragment, _)| text.contains(fragment));
                known.map_or(Reason::Refused, |(_, reason)| *reason)
            }
        };
        Error::not_applied(reason, text)
    }

    /// The error for a reply of a shape that its command never has.
    pub(super) fn unexpected(writes: bool) -> Error {
        Error::lost("the group's leader sent a reply that this node cannot read", writes)
    }

    /// The error for a call that has no result.
    pub(super) fn lost(why: &str, writes: bool) -> Error {
        match writes {
            true => Error::Unknown { message: format!("unknown outcome: {why}") },
            false => Error::not_applied(Reason::Unavailable, why),
        }
    }
}

const NOT_ATOMIC: &str = "these keys cannot be used in one atomic step, because they may be in \
    different Raft groups: give them one {hash tag} or routing prefix, or use a colocated namespace";

/// Message fragments that distinguish errors with the generic code `ERR`. The first match wins.
const FRAGMENTS: [(&str, Reason); 9] = [
    ("there is no namespace", Reason::NotFound),
    ("the disk is nearly full", Reason::DiskFull),
    ("cannot read its data", Reason::Unavailable),
    (" is above limits.", Reason::TooLarge),
    (" may hold at most ", Reason::TooLarge),
    (" may write at most ", Reason::TooLarge),
    (" larger than ", Reason::TooLarge),
    (" but the limit is ", Reason::TooLarge),
    (" takes more than a second", Reason::TooLarge), // from a leader of release 0.3 or earlier
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::Deadline;
    use flotilla_eval::admission::{admit, admit_key, read_only};
    use flotilla_group::messages::transaction::too_large;
    use flotilla_group::testing::command;
    use flotilla_topology::policy::{DiskRoom, Policy};

    #[test]
    fn the_errors_of_the_router_keep_their_causes_and_outcomes() {
        let mut policy = Policy::UNRESTRICTED;
        (policy.disk, policy.key_bytes_max) = (DiskRoom::None, 1);
        for (reply, reason) in [
            (Deadline::missed(true), None),
            (Deadline::missed(false), Some(Reason::Unavailable)),
            (admit(&policy, &command("SET k v")).unwrap_err(), Some(Reason::DiskFull)),
            (admit_key(&policy, b"long").unwrap_err(), Some(Reason::TooLarge)),
            (too_large(usize::MAX, 0).unwrap(), Some(Reason::TooLarge)),
            (Reply::too_large(), Some(Reason::TooLarge)),
            (read_only("west"), Some(Reason::ReadOnly)),
            (Reply::error("ERR anything else"), Some(Reason::Refused)),
        ] {
            assert_eq!(reply.may_have_written(), reason.is_none(), "{reply:?}");
            assert_eq!(Error::of(reply).reason(), reason);
        }
    }
}
