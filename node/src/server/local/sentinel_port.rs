//! The commands that the Sentinel port has, and who may send them.

use super::super::session::Session;
use super::display_name;
use bytes::Bytes;
use flotilla_protocol::command::{Command, CommandError, Id, lookup};
use flotilla_protocol::resp::Reply;

/// Whether the port has a command. None of these reads or writes data.
pub(super) fn has(id: Id) -> bool {
    serves_discovery(id)
        || matches!(id, Id::Ping | Id::Auth | Id::Hello | Id::Quit | Id::Client | Id::Command)
        || matches!(id, Id::Acl | Id::Publish | Id::Sentinel)
}

/// Whether a command reveals here only what [`discovery_request`] does, and so needs that right
/// instead of its own. A user's rules for channels are about those of applications.
fn serves_discovery(id: Id) -> bool {
    matches!(id, Id::Subscribe | Id::Psubscribe | Id::Unsubscribe | Id::Punsubscribe)
        || matches!(id, Id::Role | Id::Info)
}

/// The request that a user must be allowed to send in order to use the port.
pub(in crate::server) fn discovery_request() -> Command {
    let words = ["sentinel", "get-master-addr-by-name", "mymaster"];
    Command::parse(words.map(Bytes::from).into()).expect("it is in the table")
}

/// Parses and authorizes a request. The error is its reply.
#[inline(never)]
pub(in crate::server) fn admit(
    session: &mut Session,
    request: Vec<Bytes>,
) -> Result<Command, Reply> {
    let spec = request.first().and_then(|name| lookup(name));
    if !spec.is_some_and(|spec| has(spec.id)) {
        return Err(CommandError::unknown(&request).reply());
    }
    let command = Command::parse(request).map_err(|error| error.reply())?;
    let (id, name) = (command.spec.id, display_name(&command));
    session.record.begin(name);
    // The subcommands that only this port has have no rights of their own.
    if serves_discovery(id) || name == "sentinel" {
        session.authorize(&discovery_request())?;
    } else {
        session.authorize(&command)?;
    }
    if id == Id::Publish {
        return Err(Reply::error("ERR Only HELLO messages are accepted by Sentinel instances."));
    }
    // A tool that administers a Sentinel does not expect to change the server with the data.
    let affects_node = matches!(
        name,
        "client|tracking" | "client|pause" | "client|unpause" | "client|kill" | "client|unblock"
    );
    if affects_node || (id == Id::Acl && name != "acl|whoami") {
        return Err(Reply::error(format!(
            "ERR the Sentinel port does not have '{name}': use the plain port"
        )));
    }
    Ok(command)
}
