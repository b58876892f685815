//! One group's part of FLUSHDB, as a series of steps.
//!
//! A step is the command `FLUSHDB FROM position`. Its reply is the position of the next step, or OK
//! after the last one. Clients cannot send this form: [`FlushStep::first`] refuses it.
//!
//! An unsynced group is emptied by its first step. In a synced group, a step deletes some keys as
//! DEL does. Each step has its own timestamp: peers count an earlier one as received, and could
//! collect a tombstone with it before the tombstone was shipped.

use crate::commands::shared::args::{CommandResult, Stop, is};
use crate::limits::step;
use crate::txn::{Txn, corrupt};
use bytes::Bytes;
use flotilla_model::keys::{self, RowKey};
use flotilla_protocol::command::{Command, Id, TABLE};
use flotilla_protocol::resp::Reply;

/// Keys that one step visits at most. It also ends after about a mebibyte of rows.
pub const FLUSH_STEP_KEYS: usize = 1024;

const FROM: &str = "FROM";

/// The next step of a group's flush. Execute [`FlushStep::command`] on the group's leader, like any
/// write, and pass its reply to [`FlushStep::after`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FlushStep {
    /// The first key metadata row to visit. Empty in the first step.
    from: Bytes,
}

impl FlushStep {
    /// The first step of a client's FLUSHDB or FLUSHALL. The error is the reply to bad arguments.
    pub fn first(command: &Command) -> Result<FlushStep, Reply> {
        match &command.args[1..] {
            [] => Ok(FlushStep::default()),
            [mode] if is(mode, "SYNC") || is(mode, "ASYNC") => Ok(FlushStep::default()),
            _ => Err(Reply::error("ERR syntax error")),
        }
    }

    /// The command that executes this step.
    pub fn command(&self) -> Command {
        let spec = &TABLE[Id::FlushDb as usize];
        let [name, word] = [spec.name, FROM].map(|word| Bytes::from_static(word.as_bytes()));
        Command { spec, args: vec![name, word, self.from.clone()] }
    }

    /// The step that follows the one with this reply; `None` once the group is flushed. A reply
    /// that reports a failure is returned as the error.
    pub fn after(reply: Reply) -> Result<Option<FlushStep>, Reply> {
        match reply {
            Reply::Ok => Ok(None),
            Reply::Bulk(from) => Ok(Some(FlushStep { from })),
            failure => Err(failure),
        }
    }
}

/// Executes one step.
pub(crate) fn flush_step(txn: &mut Txn<'_>, args: &[Bytes]) -> CommandResult {
    let from = match args {
        [_, word, from] if is(word, FROM) => from.clone(),
        [_, word, ..] if is(word, "CLEAN") => {
            return super::bulk_clean::clean_step(txn, args, true);
        }
        _ => return Err(Stop::syntax()),
    };
    if !txn.is_synced() {
        txn.clear()?;
        return Ok(Reply::Ok);
    }
    let heads = keys::of_slots(keys::HEAD, txn.context.slots);
    let rest = from.max(heads.start)..heads.end;
    let (rows, next) = step(txn.view.scan(rest, false), FLUSH_STEP_KEYS)?;
    for (row, value) in rows {
        let RowKey::Head { slot, key } = keys::decode(&row).map_err(corrupt)? else { continue };
        let key = txn.open(key, slot, Some(txn.read_head(&value)?))?;
        if key.ty.is_some() || key.head.is_locked() {
            txn.delete(key);
        }
    }
    Ok(next.map_or(Reply::Ok, Reply::Bulk))
}
