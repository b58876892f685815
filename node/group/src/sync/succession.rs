//! A split replaces a Raft group with children that have new logs, for which other clusters have no
//! replication cursor. To avoid a full sync of data that they already hold, a child's log continues
//! its parent's, so a split sends no data over the links.
//!
//! In this example, west splits group 1 into 2 and 3, and one group in east has the slots of both.
//! A cursor is shown as its watermark, the HLC timestamp up to which it has merged its source.
//!
//! ```text
//!                                            east's cursors   east's watermark
//! batch from west                             1    2    3     for west
//! 1: its whole log, frozen at 50             50    -    -     50
//! 2: succession (parent 1, frozen at 50)     50   50    -     50
//! 2: its log up to 60                        50   60    -     50, as 1 stands in for 3
//! 3: succession (parent 1, frozen at 50)     50   60   50     50
//! 3: its log up to 80                        50   60   80     60
//! ```
//!
//! A child's first batch consists of its [`Succession`]. A group that has all of the parent's log
//! then starts the child's cursor from the parent's. Any other group asks for a full sync. East
//! would do so with cursor 1 at 49, where it may lack writes, and also at 51, which comes from a
//! history that west has lost.
//!
//! The parent's cursor stays. It stands in for the children that have none yet, and vouches for the
//! parent's tokens.

pub use crate::messages::split::Succession;

use crate::messages::sync::RemoteBatch;
use crate::sync::cursor::{self, Cursor, SourceGroup};
use flotilla_base::flaws;
use flotilla_model::view::View;
use flotilla_topology::ids::LogId;
use std::io;

/// What a batch continues.
pub(crate) enum Predecessor {
    /// Its own group's log.
    OwnLog,
    /// The log of this parent, all of which is here. The cursor is the child's before the batch.
    Parent(SourceGroup, Cursor),
    /// The log of a parent that is not known to be here, so a full sync is needed.
    Missing,
}

/// Checks the succession of a batch, unless the source's cursor `known` has passed it.
pub(crate) fn predecessor(
    view: &View<'_>,
    batch: &RemoteBatch,
    known: Option<&Cursor>,
) -> io::Result<Predecessor> {
    let first = batch.effects.first().filter(|it| Succession::is_one(&it.body));
    let Some(first) = first.filter(|it| known.is_none_or(|at| at.position.index < it.index)) else {
        return Ok(Predecessor::OwnLog);
    };
    let Ok(succession) = Succession::decode(&first.body) else { return Ok(Predecessor::Missing) };
    let (parent, slots) = ((succession.origin, succession.parent), batch.source_slots);
    let is_child = succession.origin == batch.origin && succession.parent < batch.source_group;
    if !is_child || known.is_some() || !cursor::successors(view, parent, slots)?.is_empty() {
        return Ok(Predecessor::Missing);
    }
    // A later watermark is from a history that the source has lost, and a cursor without a position
    // needs a full sync itself.
    let is_drained = |it: &Cursor| {
        (it.closed.hlc == succession.frozen || flaws::trusts_successions())
            && it.position.index > 0
            && it.slots.common(&slots) == Some(slots)
    };
    Ok(cursor::read_one(view, parent)?.filter(is_drained).map_or(Predecessor::Missing, |it| {
        Predecessor::Parent(parent, Cursor { position: LogId::default(), slots, ..it })
    }))
}

#[cfg(test)]
mod tests;
