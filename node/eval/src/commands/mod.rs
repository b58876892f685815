//! Executes Redis commands against a transaction. Each command family has a `dispatch` next to its
//! handlers; this file enforces the size limits and selects the family.

mod events;
mod geo;
mod hashes;
pub(crate) mod keys;
pub(crate) mod lists;
mod publish;
pub mod search;
mod sets;
pub(crate) mod shared;
pub(crate) mod streams;
pub(crate) mod strings;
mod unchanged;
pub(crate) mod zsets;

use crate::large_writes::KeyLocked;
use crate::limits::{COMMAND_BYTES_MAX, ROW_OVERHEAD_BYTES, VALUE_BYTES_MAX, WRITE_BYTES_MAX};
use crate::metered::HoldsTooMuch;
use crate::txn::Txn;
use flotilla_model::keys::escaped_len;
use flotilla_protocol::command::{Command, Family, Id};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use shared::args::{CommandResult, Stop, no_handler, write_too_large};
use std::io;

/// Evaluates one command whose keys all belong to this group. Errors of the client are replies;
/// an `Err` means that stored rows could not be read.
pub fn command(txn: &mut Txn<'_>, command: &Command) -> io::Result<Reply> {
    txn.obeys_locks = true;
    let outcome = match command.spec.is_write() {
        true => check_size(command).and_then(|()| write(txn, command)),
        false => read(txn, command),
    };
    match outcome {
        Ok(reply) | Err(Stop::Reply(reply)) => Ok(reply),
        Err(Stop::Io(error)) => Err(error),
    }
}

/// The error for a write whose arguments alone exceed the size limit. Call it before splitting the
/// command by group.
pub fn too_large(command: &Command) -> Option<Reply> {
    match check_size(command) {
        Err(Stop::Reply(reply)) if command.spec.is_write() => Some(reply),
        _ => None,
    }
}

/// Refuses an outcome that broke a memory limit. Every command passes here, so a handler that does
/// not count its reply is still bounded.
fn within_limits(outcome: CommandResult) -> CommandResult {
    match outcome {
        Ok(reply) if reply.size() > COMMAND_REPLY_BYTES_MAX => Err(Stop::reply_too_large()),
        Err(Stop::Io(error)) if HoldsTooMuch::caused(&error) => {
            Err(Stop::error(format!("ERR {error}: ask for fewer keys or elements at once")))
        }
        Err(Stop::Io(error)) if KeyLocked::caused(&error) => Err(Stop::error(error.to_string())),
        outcome => outcome,
    }
}

/// Executes a read, and counts the keys that it found and missed.
fn read(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    txn.lookups.take();
    let outcome = within_limits(dispatch(txn, command));
    // A replica's read, which has no timestamp, is repeated after the tick and counted then.
    if !txn.needs_tick() || txn.context.stamp != flotilla_topology::stamp::Stamp::ZERO {
        let [misses, hits] = txn.lookups.get();
        crate::counters::KEYSPACE_HITS.add(hits);
        crate::counters::KEYSPACE_MISSES.add(misses);
    }
    outcome
}

/// Executes a write, and rolls it back if it is refused or would not fit a log entry. Most writes
/// are refused before they write; the rollback is for limits that only the result shows.
fn write(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    txn.view.begin_command();
    let execute = |txn: &mut Txn<'_>, command: &Command| match txn.view.watches().is_empty() {
        true => dispatch(txn, command),
        false => unchanged::watched(txn, command, dispatch),
    };
    let mut outcome = within_limits(match txn.notifies() {
        false => execute(txn, command),
        true => events::notifying(txn, command, execute),
    });
    if txn.has_touched_hashes() {
        outcome = with_indexes(txn, outcome);
    }
    let written = txn.view.log_bytes();
    let outcome = match written <= COMMAND_BYTES_MAX {
        true => outcome,
        false => Err(Stop::error(format!(
            "ERR this '{}' would write {written} bytes, but the limit is {COMMAND_BYTES_MAX}: \
             split it",
            command.spec.name
        ))),
    };
    match outcome {
        Err(Stop::Reply(_)) if txn.wrote() => txn.undo(),
        _ => txn.view.end_command(),
    }
    outcome
}

/// Updates the secondary indexes after a write that has succeeded.
#[cold]
fn with_indexes(txn: &mut Txn<'_>, outcome: CommandResult) -> CommandResult {
    let reply = outcome?;
    within_limits(txn.update_indexes().map(|()| reply).map_err(Stop::Io))
}

/// Checks that a write fits one log entry. The key is counted once for each element row.
fn check_size(command: &Command) -> Result<(), Stop> {
    let args: usize = command.args.iter().map(|arg| arg.len()).sum();
    let key = match command.spec.family {
        Family::Geo | Family::Hash | Family::List | Family::Set | Family::SortedSet => {
            command.first_key().map_or(0, |key| escaped_len(key))
        }
        // The fields of an entry share one row.
        Family::Stream if command.spec.id == Id::Xdel => escaped_len(&command.args[1]),
        _ => 0,
    };
    let rows = command.args.len().saturating_mul(key + ROW_OVERHEAD_BYTES);
    let value = command.args.iter().map(|arg| arg.len()).max().unwrap_or(0);
    if value > VALUE_BYTES_MAX || args.saturating_add(rows) > WRITE_BYTES_MAX {
        return Err(write_too_large());
    }
    Ok(())
}

/// Executes a command. One that meets a partly restored key is refused, unless it only deletes.
fn dispatch(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    txn.found_partial.set(false);
    let outcome = dispatch_to_family(txn, command);
    let deletes =
        || matches!(command.spec.id, Id::Del | Id::Unlink | Id::FlushDb) || command.is_clean();
    if !txn.found_partial.get() || deletes() || matches!(outcome, Err(Stop::Io(_))) {
        return outcome;
    }
    Err(Stop::Reply(Reply::error(
        "LOADING a key is being restored: if `flotilla restore` has stopped, repeat it or delete \
         the key",
    )))
}

fn dispatch_to_family(txn: &mut Txn<'_>, command: &Command) -> CommandResult {
    match command.spec.family {
        Family::String => strings::dispatch(txn, command),
        Family::Keyspace => keys::dispatch(txn, command),
        Family::Hash => hashes::dispatch(txn, command),
        Family::Set => sets::dispatch(txn, command),
        Family::List => lists::dispatch(txn, command),
        Family::SortedSet => zsets::dispatch(txn, command),
        Family::Bitmap => strings::bits::dispatch(txn, command),
        Family::HyperLogLog => strings::hyperloglog::dispatch(txn, command),
        Family::Geo => geo::dispatch(txn, command),
        Family::Server
            if command.spec.id == Id::Flotilla && shared::args::is(&command.args[1], "RANGE") =>
        {
            keys::range::range(txn, &command.args)
        }
        Family::Server if command.is_clean() => {
            keys::bulk_clean::clean_step(txn, &command.args, false)
        }
        // `FLOTILLA CONFLICTS` goes to every group, and each answers for its own slots.
        Family::Server if command.spec.id == Id::Flotilla => {
            keys::conflicts::conflicts(txn, &command.args)
        }
        Family::Server if command.spec.id == Id::Memory => {
            keys::usage::memory_usage(txn, &command.args)
        }
        Family::Stream => streams::dispatch(txn, command),
        // Scripts are evaluated by the group's leader, which passes their inner commands here.
        Family::Scripting => Err(no_handler(command)),
        Family::Search => search::dispatch(txn, command),
        Family::PubSub => publish::dispatch(txn, command),
        Family::Server | Family::Transaction | Family::Connection => Err(no_handler(command)),
    }
}
