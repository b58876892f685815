//! PUBLISH and SPUBLISH: they add a message to the entry and store nothing.

use super::shared::args::{CommandResult, Stop, no_handler};
use crate::limits::CHANNEL_BYTES_MAX;
use crate::txn::Txn;
use flotilla_model::MessageKind;
use flotilla_model::view::Rows;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;

pub(super) fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let (kind, channel, payload) = match (command.spec.id, &command.args[..]) {
        (Id::Publish, [_, channel, payload]) => (MessageKind::Plain, channel, payload),
        (Id::Spublish, [_, channel, payload]) => (MessageKind::Shard, channel, payload),
        _ => return Err(no_handler(command)),
    };
    if channel.len() > CHANNEL_BYTES_MAX {
        let line = format!("ERR a channel name may have at most {CHANNEL_BYTES_MAX} bytes");
        return Err(Stop::error(line));
    }
    txn.publish(kind, channel.clone(), payload.clone());
    Ok(Reply::Int(txn.view.receivers(kind, channel) as i64))
}
