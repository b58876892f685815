//! SLOWLOG: reads and clears this node's slow log.

use super::super::session::Session;
use super::super::slow::Entry;
use super::{integer, wrong_subcommand_arity};
use bytes::Bytes;
use flotilla_protocol::resp::Reply;

/// Entries that GET returns without a count.
const DEFAULT_COUNT: usize = 10;

pub(super) fn slowlog(session: &mut Session, name: &str, args: &[Bytes]) -> Reply {
    let entries = &mut session.shared.slow.lock().entries;
    match name {
        "len" => Reply::Int(entries.len() as i64),
        "reset" => {
            entries.clear();
            Reply::Ok
        }
        "get" => {
            let count = match &args[2..] {
                [] => DEFAULT_COUNT,
                [count] => match integer(count) {
                    Some(count @ -1..) => usize::try_from(count).unwrap_or(usize::MAX),
                    _ => return Reply::error("ERR count should be greater than or equal to -1"),
                },
                _ => return wrong_subcommand_arity(args),
            };
            Reply::Array(entries.iter().take(count).map(entry).collect())
        }
        _ => unreachable!("slowlog|{name} is in the table"),
    }
}

fn entry(entry: &Entry) -> Reply {
    Reply::Array(vec![
        Reply::Int(entry.id as i64),
        Reply::Int(entry.at_seconds as i64),
        Reply::Int(entry.took.as_micros() as i64),
        Reply::bulks(entry.args.iter().cloned()),
        Reply::bulk(entry.peer.clone()),
        Reply::Bulk(entry.client_name.clone()),
    ])
}
