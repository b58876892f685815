//! A child's log continues its parent's, so a split sends no data over the links.
//!
//! The child's first batch consists of its [`Succession`]. A group that has all of the parent's log
//! then starts the child's cursor from the parent's. Any other group asks for a full sync.
//!
//! The parent's cursor stays. It stands in for the children that have none yet, and vouches for the
//! parent's tokens.

pub use crate::messages::backup::Succession;

use crate::messages::backup::SplitRecord;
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

/// The group's own part in splits, as the evaluator sees it.
pub(super) fn own_record(view: &View<'_>) -> io::Result<SplitRecord> {
    let record = view.get(&SplitRecord::ROW)?.map(|value| SplitRecord::decode(&value));
    Ok(record.transpose().map_err(io::Error::other)?.unwrap_or_default())
}

#[cfg(test)]
mod tests;
