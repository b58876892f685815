//! Why a user may not execute a command, and the error text for each context.

use crate::resp::Reply;
use bytes::Bytes;

/// The right that a user lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Denied {
    /// The command or `command|subcommand` of this name.
    Command(&'static str),
    /// This key, for the access that the command needs.
    Key(Bytes),
    /// Reading all keys, which this option of SORT needs because its keys depend on the data.
    SortOption(&'static str),
    /// This channel or channel pattern.
    Channel(Bytes),
    /// The namespace of this name.
    Namespace(Bytes),
}

impl Denied {
    /// The reply to a client.
    pub fn reply(&self) -> Reply {
        let lacks = |what: &str| format!("NOPERM this user has no permissions to {what}");
        Reply::error(match self {
            Denied::Command(name) => lacks(&format!("run the '{name}' command")),
            Denied::Key(_) => lacks("access one of the keys used as arguments"),
            Denied::Channel(_) => lacks("access one of the channels used as arguments"),
            Denied::Namespace(name) => {
                lacks(&format!("access the '{}' namespace", name.escape_ascii()))
            }
            Denied::SortOption(option) => {
                format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")
            }
        })
    }

    /// The error of `redis.call` in a script.
    pub fn script_reply(&self) -> Reply {
        let cannot = match self {
            Denied::Command(_) => "run this command or subcommand",
            Denied::Key(_) => "access at least one of the keys mentioned in the command arguments",
            Denied::Channel(_) => "publish to the channel mentioned in the command",
            Denied::Namespace(_) => "access the namespace mentioned in the command",
            Denied::SortOption(_) => return self.reply(),
        };
        Reply::error(format!("ERR The user executing the script can't {cannot}"))
    }

    /// The reply of `ACL DRYRUN`.
    pub fn explanation(&self) -> Reply {
        let verb = if matches!(self, Denied::Command(_)) { "run" } else { "access" };
        let before = format!("This user has no permissions to {verb} the '");
        let parts = [before.as_bytes(), self.object(), b"' ", self.reason().as_bytes()];
        Reply::bulk(parts.concat())
    }

    /// The `reason` in `ACL LOG`.
    pub fn reason(&self) -> &'static str {
        match self {
            Denied::Command(_) => "command",
            Denied::Key(_) | Denied::SortOption(_) => "key",
            Denied::Channel(_) => "channel",
            Denied::Namespace(_) => "namespace",
        }
    }

    /// The `object` in `ACL LOG`.
    pub fn object(&self) -> &[u8] {
        match self {
            Denied::Command(name) => name.as_bytes(),
            Denied::SortOption(_) => b"*",
            Denied::Key(name) | Denied::Channel(name) | Denied::Namespace(name) => name,
        }
    }
}
