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
use crate::messages::sync::{LinkFloor, Seed};
use crate::proposer::Run;
use flotilla_eval::Txn;
use flotilla_model::synced::{encode, read};
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_model::{Parts, Synced, keys};
use flotilla_topology::ids::LogId;
use flotilla_topology::stamp::Stamp;
use std::io;

/// Keys that have ended and are deleted by the entry that switches sync on, at most. If there are more,
/// the leader deletes these first and is asked again.
const ENDED_MAX: usize = 1024;

impl GroupContext {
    /// Whether the group is synced, by what stands in its rows.
    pub fn synced(&self, view: &View<'_>) -> io::Result<Synced> {
        if self.born_synced {
            return Ok(Synced::Always);
        }
        Ok(self.synced_since(read(view.get(&keys::single(keys::SYNCED))?)?))
    }

    /// The same, of rows without anything under way.
    pub fn synced_in(&self, rows: &dyn Rows) -> io::Result<Synced> {
        self.synced(&View::new(rows, &mut Overlay::new()))
    }

    /// The same, for who knows what the row says.
    pub fn synced_since(&self, since: Option<Stamp>) -> Synced {
        match since {
            _ if self.born_synced => Synced::Always,
            Some(stamp) => Synced::Since(stamp),
            None => Synced::No,
        }
    }
}

impl Run {
    /// Whether the group is synced for what is evaluated next: the switch may still be under way.
    pub fn synced(&mut self, context: &GroupContext, rows: &dyn Rows) -> io::Result<Synced> {
        if let Some(known) = self.synced {
            return Ok(known);
        }
        let known = context.synced(&View::new(rows, &mut self.overlay))?;
        self.synced = Some(known);
        Ok(known)
    }
}

/// Switches sync on with the open entry, which has this stamp, unless it is on. It stays off if too many
/// keys have ended and are still there: some of them are deleted.
pub(crate) fn switch_on(
    context: &GroupContext,
    run: &mut Run,
    rows: &dyn Rows,
    stamp: Stamp,
) -> io::Result<()> {
    if run.synced(context, rows)?.is_on() {
        return Ok(());
    }
    let now_ms = stamp.hlc.ms();
    let at = eval_context(context, Synced::No, stamp, now_ms, now_ms);
    let mut txn = Txn::new(View::new(rows, &mut run.overlay), at).with_policy(&run.policy);
    if flotilla_eval::expire_due(&mut txn, ENDED_MAX)?.more {
        return Ok(());
    }
    let mut view = View::new(rows, &mut run.overlay);
    view.put(keys::single(keys::SYNCED), encode(&stamp), Parts::NONE);
    run.synced = Some(Synced::Since(stamp));
    Ok(())
}

/// Where learners of a group may start whose log was purged up to `purged`. A peer's floor whose
/// closed stamp is below the switch stands before it; who has no floor has nothing.
pub fn seed(mut floors: Vec<LinkFloor>, purged: LogId, synced: Synced) -> Seed {
    let since = synced.unstamped();
    let mut start = purged;
    if !since.is_zero() {
        floors.retain(|floor| floor.closed >= since);
        start.index = start.index.max(1);
    }
    Seed { floors, start }
}

#[cfg(test)]
mod tests;
