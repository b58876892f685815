//! `GET` of an ordinary string, straight from its row. It saves the overlay, the transaction and
//! the decoded metadata that other commands need.

use crate::counters::{KEYSPACE_HITS, KEYSPACE_MISSES};
use flotilla_model::keys;
use flotilla_model::plain_string;
use flotilla_model::view::Rows;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::Policy;
use std::io;

/// The reply to a `GET` of a missing key or a [plain string](plain_string). After `None`, use
/// [`command`](crate::command).
pub fn plain_get(
    rows: &dyn Rows,
    policy: &Policy,
    command: &Command,
    now_ms: u64,
) -> io::Result<Option<Reply>> {
    let (Id::Get, [_, name]) = (command.spec.id, &command.args[..]) else { return Ok(None) };
    let Some(row) = rows.get(&keys::head(policy.slot(name), name))? else {
        KEYSPACE_MISSES.add(1);
        return Ok(Some(Reply::Null));
    };
    Ok(plain_string(row, now_ms).inspect(|_| KEYSPACE_HITS.add(1)).map(Reply::Bulk))
}
