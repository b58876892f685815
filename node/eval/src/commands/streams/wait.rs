//! What a blocking XREAD or XREADGROUP waits for, and when that has happened.
//!
//! `$` is resolved once, by the first attempt. The command then waits after that ID, so it misses
//! no entry that is added between two polls or during a change of leader.

use super::id::StreamId;
use super::positions::Positions;
use super::read::{Position, RESOLVE, Read};
use super::rows::{self, Group};
use super::stream::Stream;
use crate::commands::shared::args::{Stop, is};
use crate::txn::Txn;
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_protocol::command::{Command, Id, TABLE};
use flotilla_protocol::resp::Reply;
use std::collections::HashSet;
use std::io;
use std::time::Duration;

/// The COUNT of a woken command that has none, as in Redis 7.0.
const WOKEN_COUNT: &[u8] = b"1000";

/// Bounds of the time between two checks for entries that a blocked command can claim.
const CLAIM_PERIOD_MS_MIN: u64 = 100;
const CLAIM_PERIOD_MS_MAX: u64 = 1000;

const AFTER: u8 = 0;
const UNDELIVERED: u8 = 1;

/// What a client waits for in one stream.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum StreamWait {
    /// An entry above this ID, whose bytes sort as IDs do.
    After([u8; 16]),
    /// An entry that the consumer group of this name has not delivered, or the group's removal.
    Undelivered(Bytes),
}

impl StreamWait {
    /// The form in a poll: a kind byte, then the ID or the name.
    pub fn encode(&self) -> Bytes {
        match self {
            StreamWait::After(id) => rows::name(&[AFTER], id),
            StreamWait::Undelivered(group) => rows::name(&[UNDELIVERED], group),
        }
    }

    /// Reads what [`StreamWait::encode`] wrote.
    pub fn decode(bytes: &Bytes) -> Option<StreamWait> {
        match bytes.split_first()? {
            (&AFTER, id) => id.try_into().ok().map(StreamWait::After),
            (&UNDELIVERED, _) => Some(StreamWait::Undelivered(bytes.slice(1..))),
            _ => None,
        }
    }

    /// The command without BLOCK, if it reads a consumer's history and so never waits for entries.
    pub fn without_block(command: &Command) -> Option<Command> {
        let read = (command.spec.id == Id::XreadGroup).then(|| Read::parse(command).ok())??;
        read.ids.iter().find(|id| *id != ">")?;
        let (mut args, mut rest) = (vec![command.args[0].clone()], &command.args[1..]);
        while !is(&rest[0], "STREAMS") {
            let values =
                if is(&rest[0], "GROUP") { 2 } else { usize::from(!is(&rest[0], "NOACK")) };
            let (option, after) = rest.split_at(1 + values);
            if !is(&option[0], "BLOCK") {
                args.extend_from_slice(option);
            }
            rest = after;
        }
        args.extend_from_slice(rest);
        Some(Command { spec: command.spec, args })
    }

    /// The command with an option that resolves its `$`, if it is an XREAD with one. Pass the reply
    /// to [`StreamWait::resolve`].
    pub fn resolving(command: &Command) -> Option<Command> {
        let read = (command.spec.id == Id::Xread).then(|| Read::parse(command).ok())??;
        read.ids.iter().any(|id| id == "$").then(|| {
            let mut args = command.args.clone();
            args.insert(1, Bytes::from_static(RESOLVE.as_bytes()));
            Command { spec: command.spec, args }
        })
    }

    /// If the reply to [`StreamWait::resolving`] holds IDs instead of entries, puts them into the
    /// command and returns null. Any other reply is returned unchanged.
    pub fn resolve(command: &mut Command, reply: Reply) -> Reply {
        let Reply::Array(ids) = reply else { return reply };
        for (arg, id) in command.args.iter_mut().rev().zip(ids.into_iter().rev()) {
            if let Reply::Bulk(id) = id {
                *arg = id;
            }
        }
        Reply::NullArray
    }
}

/// How a blocked XREADGROUP with CLAIM finds entries that have become idle, which no write signals.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimCheck {
    /// The time between two checks.
    pub period: Duration,
    group: Bytes,
    min_idle_ms: u64,
}

impl ClaimCheck {
    /// `None` for any other command.
    pub fn of(command: &Command) -> Option<ClaimCheck> {
        let read = (command.spec.id == Id::XreadGroup).then(|| Read::parse(command).ok())??;
        let (min_idle_ms, (group, _)) = read.min_idle_ms.zip(read.group)?;
        let ms = (min_idle_ms / 4).clamp(CLAIM_PERIOD_MS_MIN, CLAIM_PERIOD_MS_MAX);
        Some(ClaimCheck { period: Duration::from_millis(ms), group: group.clone(), min_idle_ms })
    }

    /// A read that returns a non-empty array if the stream has an idle pending entry.
    pub fn command(&self, key: &Bytes) -> Command {
        let mut args = vec![Bytes::from("XPENDING"), key.clone(), self.group.clone()];
        args.extend([Bytes::from("IDLE"), Bytes::from(self.min_idle_ms.to_string())]);
        args.extend(["-", "+", "1"].map(Bytes::from));
        Command { spec: &TABLE[Id::Xpending as usize], args }
    }
}

/// The streams that a command waits for.
pub(crate) struct Waits {
    /// Each key once.
    pub(crate) keys: Vec<Bytes>,
    /// For each key. A `$` that is not resolved yet waits for nothing.
    pub(crate) conditions: Vec<StreamWait>,
    /// 0 means no timeout.
    pub(crate) timeout_ms: u64,
}

pub(crate) fn waits(command: &Command) -> Result<Waits, Stop> {
    let read = Read::parse(command)?;
    let timeout_ms = read.block_ms.ok_or_else(Stop::syntax)?;
    let mut waits = Waits { keys: Vec::new(), conditions: Vec::new(), timeout_ms };
    let mut seen = HashSet::new();
    for (key, id) in read.keys.iter().zip(read.ids) {
        let condition = match (read.position(id)?, read.group) {
            (_, Some((group, _))) => {
                super::group::check_name(group)?;
                StreamWait::Undelivered(group.clone())
            }
            (Position::After(id), None) => StreamWait::After(id.to_bytes()),
            (Position::Last, None) => StreamWait::After(StreamId::ZERO.to_bytes()),
            (_, None) => StreamWait::After(StreamId::MAX.to_bytes()),
        };
        if seen.insert(key) {
            waits.keys.push(key.clone());
            waits.conditions.push(condition);
        }
    }
    Ok(waits)
}

/// The arguments of the same command on one of its keys alone.
pub(crate) fn narrowed(command: &Command, key: &Bytes) -> Option<Vec<Bytes>> {
    let read = Read::parse(command).ok()?;
    let (_, id) = read.keys.iter().zip(read.ids).find(|(name, _)| *name == key)?;
    let mut args = command.args[..command.args.len() - 2 * read.keys.len() - 1].to_vec();
    if read.count <= 0 {
        args.extend([Bytes::from_static(b"COUNT"), Bytes::from_static(WOKEN_COUNT)]);
    }
    args.extend([Bytes::from_static(b"STREAMS"), key.clone(), id.clone()]);
    Some(args)
}

/// A key as blocked stream readers see it.
pub struct StreamTail {
    stream: Option<Stream>,
    last_entry: StreamId,
}

impl StreamTail {
    /// Reads a key of any type.
    pub fn of(txn: &Txn<'_>, key: &Bytes) -> io::Result<StreamTail> {
        let key = txn.load(key)?;
        let stream = (key.ty == Some(Type::Stream)).then_some(Stream { key });
        let last_entry = stream.as_ref().map(|stream| stream.edge(txn, true)).transpose()?;
        Ok(StreamTail { stream, last_entry: last_entry.flatten().unwrap_or_default() })
    }

    /// The ID of the last entry, or zero. It satisfies every [`StreamWait::After`] below it.
    pub fn last_entry(&self) -> [u8; 16] {
        self.last_entry.to_bytes()
    }

    /// Whether XREADGROUP would return entries or an error for this group.
    pub fn serves(&self, txn: &Txn<'_>, group: &[u8]) -> io::Result<bool> {
        let Some(stream) = self.stream.as_ref().filter(|_| super::group::allows_groups(txn)) else {
            return Ok(true);
        };
        let state = stream.get::<Group>(txn, &rows::name(rows::GROUPS, group))?;
        let Some(mut state) = state else { return Ok(true) };
        let Some(positions) = Positions::load(txn, stream, group, &mut state)? else {
            return Ok(state.last_delivered < self.last_entry);
        };
        // Only a command records how far a search has come, so an unfinished one needs it too.
        let found = positions.undelivered(txn, stream, 1)?;
        Ok(!found.entries.is_empty() || found.stopped_at.is_some())
    }
}
