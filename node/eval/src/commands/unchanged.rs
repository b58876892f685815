//! Keeps WATCH from seeing a write that changes nothing, where Redis does not count it either.
//!
//! Such a command still writes rows: SADD of an existing member needs a new timestamp, so that it
//! wins against an older removal in another cluster. If one of its keys is watched, it runs with
//! the watches muted, and what it can change is compared before and after. Consumer groups are not
//! part of a stream's value for WATCH, as in Redis.

use super::shared::args::CommandResult;
use super::streams::delete::named_entries;
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_protocol::command::{Command, Id};
use std::io;

/// What a command can change of a key, apart from creating it.
#[derive(Debug, Clone, Copy)]
enum Reach {
    /// The members that are among its arguments, and their scores.
    Members,
    /// The stream entries that are among its arguments.
    Entries,
    String,
    Nothing,
}

fn reach(id: Id) -> Option<Reach> {
    match id {
        Id::Sadd | Id::Smove | Id::Zadd | Id::ZincrBy | Id::GeoAdd => Some(Reach::Members),
        Id::SetBit | Id::BitField | Id::PfAdd => Some(Reach::String),
        Id::Xdel => Some(Reach::Entries),
        Id::Xgroup | Id::XreadGroup | Id::Xack | Id::Xclaim | Id::XautoClaim => {
            Some(Reach::Nothing)
        }
        _ => None,
    }
}

/// The part of a key that a command can change.
#[derive(Debug, PartialEq, Eq)]
struct Probe {
    ty: Option<Type>,
    values: Vec<Option<Bytes>>,
}

fn probe(txn: &Txn<'_>, command: &Command, reach: Reach, name: &Bytes) -> io::Result<Probe> {
    let key = txn.load(name)?;
    let values = match (reach, key.ty) {
        (Reach::Members, Some(Type::Set | Type::SortedSet)) => {
            let members = command.args[2..].iter();
            members.map(|member| txn.field(&key, member)).collect::<io::Result<_>>()?
        }
        (Reach::Entries, _) => named_entries(txn, &key, &command.args)?,
        (Reach::String, _) => vec![key.string_or_summary()],
        _ => Vec::new(),
    };
    Ok(Probe { ty: key.ty, values })
}

/// Executes a write while some keys are watched.
pub(super) fn watched(
    txn: &mut Txn<'_>,
    command: &Command,
    execute: fn(&mut Txn<'_>, &Command) -> CommandResult,
) -> CommandResult {
    let Some(reach) = reach(command.spec.id) else { return execute(txn, command) };
    let mut before = Vec::new();
    for name in command.keys() {
        let slot = txn.slot(name);
        if txn.view.watches().is_watching(slot, name) {
            before.push((name, probe(txn, command, reach, name)?));
        }
    }
    txn.view.watches().mute(true);
    let outcome = execute(txn, command);
    txn.view.watches().mute(false);
    // A command that fails is undone.
    let reply = outcome?;
    for (name, before) in before {
        if probe(txn, command, reach, name)? != before {
            let slot = txn.slot(name);
            txn.view.watches().touch_key(slot, name);
        }
    }
    Ok(reply)
}
