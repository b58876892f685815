//! One group's part of `FLOTILLA CLEAN`, as a series of steps like those of FLUSHDB.
//!
//! A step that deletes is the command `FLUSHDB CLEAN arguments CURSOR position`, which clients
//! cannot send. It is therefore admitted, routed and refused outside a home like any FLUSHDB. It
//! deletes its keys as DEL does, under its own timestamp. A step of a dry run is the read
//! `FLOTILLA CLEAN arguments DRYRUN CURSOR position`, which any replica can answer.
//!
//! A clean by write time deletes under a new timestamp. A tombstone at the cut-off would spare
//! later writes of other clusters, but the merge rules do not allow it:
//! * A tombstone's timestamp is also its position in its cluster's stream. An old one would count
//!   as stable before any peer had it. Once it is collected, a full sync or a peer's write brings
//!   the key back in some clusters only. The return of a fenced cluster, too, selects tombstones by
//!   timestamp.
//! * A counter's total does not say how much of it was added after a given time, so no tombstone
//!   can hide only the old increments.
//!
//! The rows of an in-place restore are not backdated either. They would then lose against every
//! concurrent write, but lie below a watermark, which promises a peer that it has them already.

mod mistakes;
pub(crate) mod options;
#[cfg(test)]
mod tests;
mod walk;

use crate::commands::shared::args::{CommandResult, Stop};
use crate::limits::STEP_BYTES_MAX;
use crate::notify::Class;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_base::time::Nanos;
use flotilla_protocol::command::{Command, Id, TABLE};
use flotilla_protocol::resp::Reply;
use options::{BulkClean, CleanCursor};
use std::ops::Range;

/// The result of one step.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CleanStep {
    /// Where the next step starts; `None` after the last one in the namespace.
    pub next: Option<CleanCursor>,
    /// Keys that were deleted, or that a dry run has counted.
    pub matched: u64,
    /// Keys that were kept because their names have no time, or an ambiguous one.
    pub untimed: u64,
}

impl CleanStep {
    fn reply(&self) -> Reply {
        let next = self.next.as_ref().map_or(Bytes::from_static(b"0"), CleanCursor::to_text);
        let counts = [self.matched, self.untimed].map(|count| Reply::Int(count as i64));
        Reply::Array([Reply::Bulk(next)].into_iter().chain(counts).collect())
    }

    /// Reads the reply to a step; `None` if it is an error or anything else.
    pub fn from_reply(reply: &Reply) -> Option<CleanStep> {
        let Reply::Array(parts) = reply else { return None };
        let [Reply::Bulk(next), Reply::Int(matched), Reply::Int(untimed)] = &parts[..] else {
            return None;
        };
        let next = if next == "0" { None } else { Some(CleanCursor::parse(next)?) };
        let (matched, untimed) = ((*matched).try_into().ok()?, (*untimed).try_into().ok()?);
        Some(CleanStep { next, matched, untimed })
    }
}

impl BulkClean {
    /// The command that a group executes for the step at `cursor`.
    pub fn step_at(&self, cursor: &CleanCursor) -> Command {
        let id = if self.dry_run { Id::Flotilla } else { Id::FlushDb };
        let spec = &TABLE[id as usize];
        let names = [spec.name, "CLEAN"].map(|word| Bytes::from_static(word.as_bytes()));
        Command { spec, args: names.into_iter().chain(self.arguments_at(cursor)).collect() }
    }

    /// The ranges of `TIME` and `WRITTEN`. An open end is `Nanos::MIN` or `Nanos::MAX`.
    pub fn time_ranges(&self) -> impl Iterator<Item = &Range<Nanos>> {
        self.time.iter().map(|time| &time.range).chain(&self.written)
    }

    /// Whether a new write to a key takes it out of the selection.
    pub fn spares_new_writes(&self) -> bool {
        self.written.as_ref().is_some_and(|range| range.end != Nanos::MAX)
    }

    /// Refuses a condition on write times where keys have none.
    pub fn check_synced(&self, is_synced: bool) -> Result<(), Reply> {
        match self.written.is_some() && !is_synced {
            true => Err(Reply::error(
                "ERR WRITTEN needs a synced namespace, because only there do keys have a write \
                 time: use TIME for a time in the key's name",
            )),
            false => Ok(()),
        }
    }
}

/// Executes one step. `may_write` is false if the command is a read.
pub(crate) fn clean_step(txn: &mut Txn<'_>, args: &[Bytes], may_write: bool) -> CommandResult {
    let clean = BulkClean::parse(&args[2..]).map_err(|why| Stop::error(format!("ERR {why}")))?;
    let Some(cursor) = clean.cursor.as_ref().filter(|_| may_write || clean.dry_run) else {
        return Err(Stop::error("ERR 'flotilla|clean' cannot be executed by a group".to_owned()));
    };
    clean.check_synced(txn.is_synced()).map_err(Stop::Reply)?;
    let found = walk::find(txn, &clean, cursor)?;
    let mut step = CleanStep { next: found.next, matched: 0, untimed: found.untimed };
    if clean.dry_run {
        step.matched = found.keys.len() as u64;
        return Ok(step.reply());
    }
    for (key, untimed) in found.keys {
        // Deleting a collection or an indexed hash writes more than was read of it.
        if step.matched > 0 && txn.view.log_bytes() >= STEP_BYTES_MAX {
            step.next = Some(CleanCursor { slot: key.slot, key: key.name });
            step.untimed = untimed;
            break;
        }
        txn.notify(Class::GENERIC, "del", &key.name);
        txn.delete(key);
        txn.update_indexes()?;
        step.matched += 1;
    }
    Ok(step.reply())
}
