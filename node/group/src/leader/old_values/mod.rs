//! Lets reads get the old values of a large command's keys while the command is installed.
//!
//! The leader *pins* a snapshot from just before the commit. A read that meets the lock is sent to
//! the leader's node, which answers from that snapshot. The command thus takes effect when its pin
//! is *released*: with the last piece, or earlier, after which reads wait for the lock. Releasing
//! is always safe, and a new leader has no pins. Invariants:
//! * Only commands that list or search keys show the command before the release. Its changed keys
//!   are locked, its sources are held against writes, its reply waits for the unlock, and its
//!   notifications for the release (see `events`).
//! * Any write to a pinned key releases it, except a merge that is joined into the old value. In
//!   a rename's own cluster, a write to the source that the rename hides is not joined.
//! * The release counts as a change for WATCH.
//! * Another cluster releases its pin before it merges what the origin wrote after its own release
//!   (see `marker`), and before it accepts writes as the new home. It waits for that release with
//!   its last piece, for a limited time (see `remote`).
//!
//! These reads wait for the lock instead:
//! * reads that also name another key, and reads of a key that is being restored from a backup;
//! * below format level 6, reads in transactions, scripts and pipelines that write;
//! * all reads, if the command is a `SORT` with patterns, or below format level 5;
//! * all reads, once other regions have changed some thousands of the key's elements meanwhile.
//!
//! Client-side caches are invalidated during the command, and again at its end. `FT.SEARCH` waits
//! while changes are applied to a hash that its index covers. Commands that list keys count a key
//! that is being emptied until the end.
//!
//! The source of a rename is locked too, by a write without changes.

mod events;
mod marker;
mod remote;
mod shared;

pub(super) use remote::Arrival;
pub(crate) use shared::{OldValue, Published, Snapshot};

use super::{Leader, LeaderClock};
use bytes::Bytes;
use flotilla_eval::large_writes::{self, Plan};
use flotilla_eval::{EvalContext, MeteredRows, Txn};
use flotilla_model::staged::{Install, WriteId};
use flotilla_model::view::{Batch, Rows, View};
use flotilla_model::{Parts, keys};
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::features::Feature;
use std::io;
use std::sync::Arc;
use std::time::Instant;

/// The most pins of a group. The readers of further commands wait.
const PINS_MAX: usize = 16;
/// The most rows that a pin keeps beside its snapshot. Each read copies them.
const PENDING_ROWS_MAX: usize = 8192;
const PENDING_BYTES_MAX: usize = 4 << 20;
/// The most end markers that wait for a closed group to open.
const UNSENT_MAX: usize = 64;

/// Takes a snapshot of the rows that the leader evaluates on.
pub(crate) type TakeSnapshot = Box<dyn Fn() -> io::Result<Snapshot> + Send>;

struct Pin {
    value: Arc<OldValue>,
    install: Install,
    guards: Vec<Install>,
    /// All keys of a command of this cluster.
    held: Vec<Bytes>,
    /// When the first of those, or of their fields, expires.
    expires_ms: u64,
    /// The watch on the pinned keys.
    since: u64,
    /// Whether other clusters have got a marker.
    is_announced: bool,
    /// When another cluster's end marker was first held back.
    held_back: Option<Instant>,
    pinned_at: Instant,
    /// Until when the last piece waits for that marker, once it is the next.
    last_piece_due: Option<Instant>,
}

/// A leader's pins.
#[derive(Default)]
pub(crate) struct OldValues {
    /// Without it nothing is pinned.
    pub(crate) take_snapshot: Option<TakeSnapshot>,
    pub(crate) published: Arc<Published>,
    pins: Vec<Pin>,
    withheld: events::Withheld,
    /// The writes whose end markers have yet to be written, and to be deleted again.
    unsent: Vec<WriteId>,
    sent: Vec<WriteId>,
    has_ended_inherited: bool,
}

impl Drop for OldValues {
    fn drop(&mut self) {
        self.pins.iter().for_each(|pin| self.published.remove(pin.value.id));
    }
}

impl OldValues {
    #[inline]
    pub(super) fn has_pins(&self) -> bool {
        !self.pins.is_empty()
    }

    /// Whether a command of this cluster would still do what its write does: its keys are held, and
    /// nothing of them has expired.
    pub(super) fn is_current(&self, write: WriteId, now_ms: u64) -> bool {
        self.pins.iter().any(|pin| pin.value.id == write && now_ms < pin.expires_ms)
    }

    /// Whether writes to a key must wait, because a command that reads it has yet to take effect.
    pub(super) fn holds(&self, key: &Bytes) -> bool {
        self.pins.iter().any(|pin| pin.held.contains(key))
    }

    /// The old value that answers a read.
    pub(super) fn of(&self, read: &Command) -> Option<&OldValue> {
        self.pins.iter().map(|pin| &*pin.value).find(|value| value.answers(read))
    }

    /// Whether readers get a key's old value.
    pub(super) fn is_pinned(&self, key: &Bytes) -> bool {
        self.pins.iter().any(|pin| pin.value.keys.contains(key))
    }

    /// The guards that must not be installed yet.
    pub(super) fn guards(&self) -> Vec<WriteId> {
        self.pins.iter().flat_map(|pin| &pin.guards).map(|guard| guard.staged.id).collect()
    }
}

/// Whether a read of one of these keys may need a row. `heads` are their metadata rows.
fn is_read_with(heads: &[Bytes], row: &[u8]) -> bool {
    match row[0] {
        keys::PIECE | keys::LOSER | keys::WITHHELD => false,
        keys::CURSOR.. => true,
        _ => heads.iter().any(|head| row[1..].starts_with(&head[1..])),
    }
}

fn is_small(pending: &Batch) -> bool {
    pending.rows.len() + pending.range_deletes.len() <= PENDING_ROWS_MAX
        && pending.bytes() <= PENDING_BYTES_MAX
}

impl Leader {
    /// Evaluates on the old value that answers a read which has met a lock. `None` if there is none.
    /// Also returns whether it saw a key expire.
    #[cold]
    pub(super) fn on_old_value<T>(
        &self,
        at: EvalContext,
        read: &Command,
        evaluate: impl FnOnce(&mut Txn<'_>, &MeteredRows<'_>) -> io::Result<T>,
    ) -> io::Result<Option<(T, bool)>> {
        // Below level 6, a node may use a transaction to wait for the unlock.
        let may_read = !read.spec.is_write() && self.policy.allows(Feature::WaitingClaims);
        let Some(old) = self.large.old.of(read).filter(|_| may_read) else { return Ok(None) };
        let (snapshot, mut overlay) = (MeteredRows::new(&*old.snapshot), old.overlay());
        let txn = Txn::new(View::new(&snapshot, &mut overlay), at).with_policy(&self.policy);
        let mut txn = txn.with_marks(&self.marks);
        let result = evaluate(&mut txn, &snapshot)?;
        Ok((!txn.is_postponed()).then(|| (result, txn.needs_tick())))
    }

    /// As [`Leader::on_old_value`], for the read's reply.
    pub(super) fn read_old_value(
        &self,
        at: EvalContext,
        read: &Command,
    ) -> io::Result<Option<(Reply, bool)>> {
        self.on_old_value(at, read, |txn, rows| {
            let mut reply = flotilla_eval::command(txn, read)?;
            rows.detach(&mut reply);
            Ok(reply)
        })
    }

    /// The keys' present state, if they may be pinned.
    fn old_value(&self, id: WriteId, keys: Vec<Bytes>) -> io::Result<Option<OldValue>> {
        let OldValues { take_snapshot, pins, .. } = &self.large.old;
        // An older node answers a large command before the unlock if the leader changes.
        let may_pin = self.policy.allows(Feature::Claims) && pins.len() < PINS_MAX;
        let Some(take_snapshot) = take_snapshot.as_ref().filter(|_| may_pin) else {
            return Ok(None);
        };
        let heads: Vec<_> = keys.iter().map(|key| keys::head(self.policy.slot(key), key)).collect();
        let pending = self.run.overlay.pending(|row| is_read_with(&heads, row));
        if !is_small(&pending) {
            return Ok(None);
        }
        let (term, seq) = (self.run.term, self.run.open_seq());
        Ok(Some(OldValue { id, keys, snapshot: take_snapshot()?, pending, term, seq }))
    }

    /// Call it before a command is evaluated with the plan that it is to commit.
    #[cold]
    pub(super) fn before_commit(
        &self,
        command: &Command,
        plan: &Plan,
    ) -> io::Result<Option<OldValue>> {
        // The keys that a pattern names are no longer held after the commit.
        if plan.has_failed() || plan.has_patterns() {
            return Ok(None);
        }
        self.old_value(plan.id(), command.keys().cloned().collect())
    }

    /// Pins the keys that the command has changed, if it has committed.
    #[cold]
    pub(super) fn after_commit(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        command: &Command,
        mut before: OldValue,
    ) -> io::Result<()> {
        let view = View::new(rows, &mut self.run.overlay);
        let is_ours =
            |it: &io::Result<Install>| !it.as_ref().is_ok_and(|it| it.staged.id != before.id);
        let Some(install) = large_writes::installs(&view).find(is_ours).transpose()? else {
            return Ok(());
        };
        let mut changed = vec![install.key.clone()];
        if matches!(command.spec.id, Id::Rename | Id::RenameNx) {
            changed.extend(command.first_key().cloned());
        }
        let held = std::mem::replace(&mut before.keys, changed);
        let (at, mut overlay) = (self.next_context(rows, clock, false)?, before.overlay());
        let txn =
            Txn::new(View::new(&*before.snapshot, &mut overlay), at).with_policy(&self.policy);
        let mut expires_ms = u64::MAX;
        for key in &held {
            match flotilla_eval::end_of_key(&txn, key)? {
                0 => {}
                end => expires_ms = expires_ms.min(end),
            }
        }
        let is_announced = self.run.synced(&self.context, rows)?.is_on()
            && self.policy.allows(Feature::RemoteOldValues);
        let marker = (marker::row(install.staged.id), marker::value(&before.keys));
        if let Some(pin) = self.pin(rows, clock, install, before)? {
            (pin.held, pin.expires_ms, pin.is_announced) = (held, expires_ms, is_announced);
            if is_announced {
                View::new(rows, &mut self.run.overlay).put(marker.0, marker.1, Parts::REGISTER);
            }
        }
        Ok(())
    }

    /// Publishes an old value. The open entry must be that of the commit.
    fn pin(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        install: Install,
        value: OldValue,
    ) -> io::Result<Option<&mut Pin>> {
        let old = &self.large.old;
        if old.pins.len() >= PINS_MAX || value.keys.iter().any(|key| old.is_pinned(key)) {
            return Ok(None);
        }
        let mut guards = Vec::new();
        for source in &value.keys[1..] {
            let at = self.next_context(rows, clock, true)?;
            let mut txn =
                Txn::new(View::new(rows, &mut self.run.overlay), at).with_policy(&self.policy);
            guards.push(large_writes::guard(&mut txn, source, &install)?);
        }
        let since = self.watch_pinned(&value.keys, clock.now);
        let (old, value) = (&mut self.large.old, Arc::new(value));
        old.published.put(Arc::clone(&value), self.run.first_pending_seq());
        old.pins.push(Pin {
            value,
            install,
            guards,
            held: Vec::new(),
            expires_ms: 0,
            since,
            is_announced: false,
            held_back: None,
            pinned_at: clock.now,
            last_piece_due: None,
        });
        Ok(old.pins.last_mut())
    }

    fn watch_pinned(&mut self, keys: &[Bytes], now: Instant) -> u64 {
        let (watches, policy) = (&mut self.run.overlay.watches, &self.policy);
        keys.iter().map(|key| watches.watch(policy.slot(key), key, now)).max().unwrap_or(0)
    }

    /// Releases the pins that must end. Call it after any work, before its entries are proposed.
    #[inline]
    pub(super) fn review_pins(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<()> {
        match self.large.old.pins.is_empty() && self.large.old.unsent.is_empty() {
            true => Ok(()),
            false => self.review_each_pin(rows, clock),
        }
    }

    fn review_each_pin(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<()> {
        let at = self.next_context(rows, clock, false)?;
        let is_home = self.policy.has_home && !self.gate.is_closed();
        let is_full = self.large.old.withheld.is_full();
        for index in (0..self.large.old.pins.len()).rev() {
            let Pin { value, install, since, .. } = &self.large.old.pins[index];
            let (watches, policy) = (&self.run.overlay.watches, &self.policy);
            let is_unchanged =
                value.keys.iter().all(|key| watches.is_unchanged(policy.slot(key), key, *since));
            let is_foreign = value.id.began.cluster != self.context.origin.cluster;
            let txn = Txn::new(View::new(rows, &mut self.run.overlay), at).with_policy(policy);
            let must_end = is_full || !is_unchanged || (is_foreign && is_home);
            if must_end || !large_writes::is_locking(&txn, install)? {
                self.release(rows, clock, index)?;
            }
        }
        self.send_end_markers(rows, clock)
    }

    /// Releases all pins before a bulk deletion, which would pass over the source of a rename.
    #[inline]
    pub(super) fn release_before(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        command: &Command,
    ) -> io::Result<()> {
        while !self.large.old.pins.is_empty()
            && (command.spec.id == Id::FlushDb || command.is_clean())
        {
            self.release(rows, clock, 0)?;
        }
        Ok(())
    }

    fn release(&mut self, rows: &dyn Rows, clock: LeaderClock, index: usize) -> io::Result<()> {
        let Pin { value, guards, is_announced, .. } = self.large.old.pins.remove(index);
        self.large.old.published.remove(value.id);
        self.large.review_last_pieces();
        self.large.old.withheld.publish(rows, &mut self.run.overlay, &value.keys);
        for key in &value.keys {
            self.run.overlay.watches.touch_key(self.policy.slot(key), key);
        }
        let at = self.next_context(rows, clock, false)?;
        let mut txn =
            Txn::new(View::new(rows, &mut self.run.overlay), at).with_policy(&self.policy);
        for guard in guards {
            large_writes::release_guard(&mut txn, guard)?;
        }
        if is_announced && self.large.old.unsent.len() < UNSENT_MAX {
            self.large.old.unsent.push(value.id);
        }
        Ok(())
    }

    fn send_end_markers(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<()> {
        // A closed group ships nothing.
        if self.large.old.unsent.is_empty() || self.gate.is_closed() || self.split.is_closed() {
            return Ok(());
        }
        let at = self.next_context(rows, clock, true)?;
        let mut view = View::new(rows, &mut self.run.overlay);
        for id in std::mem::take(&mut self.large.old.unsent) {
            view.put(marker::row(id), marker::value(&[]), Parts::REGISTER);
            self.large.old.sent.push(id);
        }
        self.ship_entry(clock, at.stamp);
        self.large.expect_install();
        Ok(())
    }

    /// Deletes the end markers that were sent, and ends what a former leader has announced. Call it
    /// in a new entry.
    pub(super) fn tidy_markers(&mut self, rows: &dyn Rows) -> io::Result<()> {
        let (old, mut view) = (&mut self.large.old, View::new(rows, &mut self.run.overlay));
        old.sent.drain(..).for_each(|id| view.delete(marker::row(id)));
        if !std::mem::replace(&mut old.has_ended_inherited, true) {
            for install in large_writes::installs(&view) {
                let id = install?.staged.id;
                if old.pins.iter().all(|pin| pin.value.id != id)
                    && view.get(&marker::row(id))?.is_some()
                {
                    old.unsent.push(id);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests;
