//! Stream commands. A stream is a key with ordinary elements (see `rows`), so merging, expiry and
//! garbage collection treat it like a hash.
//!
//! Between clusters the entries are united. One can then arrive below a consumer group's last
//! delivered ID, so a group without a home keeps a position for each cluster (see `positions`).

mod add;
mod carried;
mod claim;
pub(crate) mod delete;
mod group;
pub(crate) mod id;
pub(crate) mod image;
mod info;
pub(crate) mod load;
mod manage;
mod passed;
mod pending;
pub(crate) mod portable;
mod positions;
pub(crate) mod progress;
mod range;
pub(crate) mod read;
pub(crate) mod rows;
mod runs;
mod stream;
mod tagged;
mod trim;
pub(crate) mod wait;

use crate::commands::shared::args::{CommandResult, Stop, no_handler};
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_protocol::command::{Command, Id, LaterId, later_id};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use id::StreamId;
use rows::Fields;
use std::io;

/// How much of a client's word an error quotes.
const QUOTED_BYTES_MAX: usize = 1024;

/// Executes a stream command.
pub(crate) fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    let args = &command.args[..];
    match command.spec.id {
        Id::Xadd => add::xadd(txn, args),
        Id::XsetId => add::xsetid(txn, args),
        Id::Xdel => match later_id(command.spec) {
            Some(LaterId::XdelEx) => delete::xdelex(txn, args),
            Some(LaterId::XackDel) => delete::xackdel(txn, args),
            _ => trim::xdel(txn, args),
        },
        Id::Xtrim => trim::xtrim(txn, args),
        Id::Xlen => range::xlen(txn, args),
        Id::Xrange => range::xrange(txn, args, false),
        Id::XrevRange => range::xrange(txn, args, true),
        Id::Xread | Id::XreadGroup => read::xread(txn, command),
        Id::Xgroup => manage::xgroup(txn, args),
        Id::Xack => pending::xack(txn, args),
        Id::Xpending => pending::xpending(txn, args),
        Id::Xclaim => claim::xclaim(txn, args),
        Id::XautoClaim => claim::xautoclaim(txn, args),
        Id::Xinfo => info::xinfo(txn, args),
        _ => Err(no_handler(command)),
    }
}

fn error(line: &'static str) -> Stop {
    Stop::Reply(Reply::error(line))
}

/// An error whose `{}` are replaced by words of the client, which need not be UTF-8.
fn error_with(line: &str, words: &[&Bytes]) -> Stop {
    let (mut out, mut words) = (Vec::new(), words.iter());
    for part in line.split("{}") {
        out.extend_from_slice(part.as_bytes());
        let word = words.next().map_or(&[][..], |word| &word[..]);
        out.extend(word.iter().take_while(|byte| **byte != 0).take(QUOTED_BYTES_MAX));
    }
    Stop::Reply(Reply::error(out))
}

/// The error for options that a subcommand does not take.
fn subcommand_syntax(container: &str, args: &[Bytes]) -> Stop {
    let line = "ERR unknown subcommand or wrong number of arguments for '{}'. Try";
    error_with(&format!("{line} {container} HELP."), &[&args[1]])
}

fn int(number: u64) -> Reply {
    Reply::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

fn entry_reply((id, fields): (StreamId, Fields)) -> Reply {
    Reply::Array(vec![id.reply(), Reply::bulks(fields.0)])
}

/// A COUNT for which 0 and below mean no limit.
fn unlimited_if_zero(count: i64) -> usize {
    usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(usize::MAX)
}

/// The size so far of a reply that consists of several lists.
#[derive(Debug, Default)]
struct ReplySize(usize);

impl ReplySize {
    /// Counts one part, and fails at the reply limit.
    fn add(&mut self, part: Reply) -> CommandResult {
        self.0 += part.size();
        if self.0 > COMMAND_REPLY_BYTES_MAX { Err(Stop::reply_too_large()) } else { Ok(part) }
    }

    fn array(&mut self, parts: impl Iterator<Item = io::Result<Reply>>) -> CommandResult {
        parts.map(|part| self.add(part?)).collect::<Result<_, _>>().map(Reply::Array)
    }
}
