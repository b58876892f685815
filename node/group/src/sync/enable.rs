//! Enabling sync: the point from which a group is replicated to other clusters.
//!
//! A group is synced from the start if the map says that it was created that way. Any other group
//! is synced from an entry that its leader writes when the map asks for it. That entry stores its
//! own timestamp in a permanent row, so the log decides rather than the map, and all replicas
//! agree. Invariants:
//! * Commands before that entry write no timestamps and delete physically. Commands after it behave
//!   as in any synced group.
//! * Wherever rows are read, a row without timestamps counts as written by that entry (see
//!   `decode_head_since` and related functions).
//! * Keys that have expired by the entry's time are deleted first. Otherwise their rows would count
//!   as written after their expiry and reappear.
//! * The log before that entry has no timestamps and is never shipped: a peer whose position is not
//!   past the entry needs a full sync.

use crate::context::{GroupContext, eval_context};
use crate::messages::sync::{AckedPosition, Seed};
use crate::proposer::Proposer;
use crate::sync::succession::Succession;
use flotilla_eval::Txn;
use flotilla_model::synced::{encode, read};
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_model::{Parts, Synced, keys};
use flotilla_topology::ids::LogId;
use flotilla_topology::stamp::Stamp;
use std::io;

/// Maximum number of expired keys that the entry which enables sync deletes. If there are more, the
/// entry only deletes keys, and the request must be repeated.
const EXPIRED_KEYS_MAX: usize = 1024;

impl GroupContext {
    /// Whether the group is synced, according to its rows.
    pub fn synced(&self, view: &View<'_>) -> io::Result<Synced> {
        if self.born_synced {
            return Ok(Synced::Always);
        }
        Ok(self.synced_since(read(view.get(&keys::single(keys::SYNCED))?)?))
    }

    /// Like [`GroupContext::synced`], for rows without an overlay.
    pub fn synced_in(&self, rows: &dyn Rows) -> io::Result<Synced> {
        self.synced(&View::new(rows, &mut Overlay::new()))
    }

    /// Like [`GroupContext::synced`], for a caller that has already read the row.
    pub fn synced_since(&self, since: Option<Stamp>) -> Synced {
        match since {
            _ if self.born_synced => Synced::Always,
            Some(stamp) => Synced::Since(stamp),
            None => Synced::No,
        }
    }
}

impl Proposer {
    /// Whether the next command is evaluated as synced. The entry that enables sync may still be in
    /// flight.
    pub fn synced(&mut self, context: &GroupContext, rows: &dyn Rows) -> io::Result<Synced> {
        if let Some(known) = self.synced {
            return Ok(known);
        }
        let known = context.synced(&View::new(rows, &mut self.overlay))?;
        self.synced = Some(known);
        Ok(known)
    }
}

/// Enables sync in the open entry, whose timestamp is `stamp`, unless it is already enabled. If too
/// many expired keys remain, this only deletes some of them.
pub(crate) fn switch_on(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    stamp: Stamp,
) -> io::Result<()> {
    if proposer.synced(context, rows)?.is_on() {
        return Ok(());
    }
    let now_ms = stamp.hlc.ms();
    let at = eval_context(context, Synced::No, stamp, now_ms, now_ms);
    let mut txn =
        Txn::new(View::new(rows, &mut proposer.overlay), at).with_policy(&proposer.policy);
    if flotilla_eval::expire_due(&mut txn, EXPIRED_KEYS_MAX)?.more {
        return Ok(());
    }
    let mut view = View::new(rows, &mut proposer.overlay);
    view.put(keys::single(keys::SYNCED), encode(&stamp), Parts::NONE);
    proposer.synced = Some(Synced::Since(stamp));
    Ok(())
}

/// The start positions for learners of a group whose log is purged up to `purged`. An acknowledged
/// position is omitted if its watermark predates the entry that enabled sync. A peer without a
/// position counts as having nothing.
pub fn seed(mut floors: Vec<AckedPosition>, purged: LogId, synced: Synced) -> Seed {
    let since = synced.unstamped();
    let mut start = purged;
    if !since.is_zero() {
        floors.retain(|floor| floor.closed >= since);
        start.index = start.index.max(1);
    }
    Seed { floors, start }
}

/// As [`seed`], for a group that may be the child of a split: the log of its copy is never shipped.
pub fn seed_of(
    rows: &dyn Rows,
    mut floors: Vec<AckedPosition>,
    purged: LogId,
    synced: Synced,
) -> io::Result<Seed> {
    let copied = Succession::read(rows)?.map(|it| it.start).unwrap_or_default();
    floors.retain(|floor| floor.position.index >= copied.index);
    Ok(seed(floors, if copied.index > purged.index { copied } else { purged }, synced))
}

#[cfg(test)]
mod tests;
