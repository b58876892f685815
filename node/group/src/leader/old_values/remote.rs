//! Pins the keys of other clusters' large commands, and keeps all pins current through merges.
//!
//! In a namespace with a home, a cluster that is slower than the origin delays no write, so its
//! readers wait for all of the difference. They also wait if the cluster lags by the whole command.
//! Only a full sync shows a key in parts, as it does for any large key.

use super::marker::Markers;
use super::{OldValue, OldValues, is_small};
use crate::leader::{Leader, LeaderClock};
use crate::messages::sync::RemoteBatch;
use crate::sync::cursor::Cursor;
use flotilla_eval::Txn;
use flotilla_model::staged::{Install, WriteId};
use flotilla_model::view::{Batch, Rows, View};
use flotilla_model::{Effect, Type, keys};
use flotilla_topology::ids::LogId;
use flotilla_topology::stamp::Stamp;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// For this long an end marker, and so all later writes of its group, wait for the installation in
/// this cluster. Readers wait for the rest. A sender takes 5 s without progress for a stall.
pub(super) const HOLD_BACK_MAX: Duration = Duration::from_secs(4);

/// A last piece waits for its end marker this long, and as long as the earlier pieces took. That
/// covers the origin's wait for a resend, and an origin that is half as fast. The key's writers in
/// this cluster wait no longer than that for a link that is cut.
pub(super) const MARKER_WAIT_MAX: Duration = Duration::from_secs(4);

impl OldValues {
    /// Until when the last piece of another cluster's write waits for its end marker.
    pub(in crate::leader) fn holds_last_piece(
        &mut self,
        write: WriteId,
        now: Instant,
    ) -> Option<Instant> {
        let pin = self.pins.iter_mut().find(|pin| pin.value.id == write)?;
        let due = now + MARKER_WAIT_MAX + now.saturating_duration_since(pin.pinned_at);
        let awaits_marker = pin.held.is_empty() && pin.held_back.is_none();
        awaits_marker.then(|| *pin.last_piece_due.get_or_insert(due))
    }
}

/// What a batch means for the pins.
pub(in crate::leader) enum Arrival {
    /// It must be sent again later, from this cursor.
    HeldBack(LogId),
    /// It is to be merged, and then passed to [`Leader::after_merge`].
    Due(Merging),
}

/// The state before a merge.
#[derive(Default)]
pub(in crate::leader) struct Merging {
    /// `None` if the batch concerns no pin.
    cursor: Option<LogId>,
    /// Its commits with their log indexes.
    commits: Vec<(u64, Install, OldValue)>,
}

impl Merging {
    /// Whether [`Leader::after_merge`] needs the batch's effects.
    pub(in crate::leader) fn concerns_pins(&self) -> bool {
        self.cursor.is_some()
    }
}

/// Whether a delete at `stamp` hides the change of an element.
fn precedes(effect: &Effect, stamp: Stamp) -> bool {
    let Effect::Element { element, .. } = effect else { return false };
    element.max_stamp() < stamp || element.sums.iter().any(|sum| sum.start < stamp)
}

impl Leader {
    fn cursor_of(&mut self, rows: &dyn Rows, batch: &RemoteBatch) -> io::Result<LogId> {
        let row = View::new(rows, &mut self.run.overlay)
            .get(&keys::cursor(batch.origin, batch.source_group))?;
        let cursor = row.map(|value| Cursor::decode(&value)).transpose();
        Ok(cursor.map_err(io::Error::other)?.map_or(LogId::default(), |cursor| cursor.position))
    }

    /// Call it before a batch is merged, and before the entry that precedes its own is closed.
    pub(in crate::leader) fn before_merge(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        batch: &RemoteBatch,
    ) -> io::Result<Arrival> {
        if self.large.old.pins.is_empty()
            && !batch.effects.iter().any(|it| Effect::is_staged(&it.body))
        {
            return Ok(Arrival::Due(Merging::default()));
        }
        let cursor = self.cursor_of(rows, batch)?;
        let Markers { begun, ended } = Markers::of(batch, cursor.index);
        let mut is_held_back = false;
        for pin in self.large.old.pins.iter_mut().filter(|pin| ended.contains(&pin.value.id)) {
            let since = *pin.held_back.get_or_insert(clock.now);
            is_held_back |= pin.last_piece_due.is_none() && clock.now < since + HOLD_BACK_MAX;
        }
        // A home's writers may wait for this cluster.
        if is_held_back && !self.policy.has_home {
            return Ok(Arrival::HeldBack(cursor));
        }
        while let Some(index) =
            self.large.old.pins.iter().position(|pin| ended.contains(&pin.value.id))
        {
            self.release(rows, clock, index)?;
        }
        let mut commits = Vec::new();
        for (index, install, keys) in
            begun.into_iter().filter(|(_, install, keys)| keys[0] == install.key)
        {
            commits.extend(self.old_value(install.staged.id, keys)?.map(|it| (index, install, it)));
        }
        let concerns_pins = !self.large.old.pins.is_empty() || !commits.is_empty();
        Ok(Arrival::Due(Merging { cursor: concerns_pins.then_some(cursor), commits }))
    }

    /// Call it after the merge, before its entry is closed.
    pub(in crate::leader) fn after_merge(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        batch: &RemoteBatch,
        effects: &[(u64, Effect)],
        merging: Merging,
    ) -> io::Result<()> {
        let Some(cursor) = merging.cursor else { return Ok(()) };
        if self.cursor_of(rows, batch)? == cursor {
            return Ok(());
        }
        let effects: Vec<_> = effects.iter().filter(|(index, _)| *index > cursor.index).collect();
        for index in (0..self.large.old.pins.len()).rev() {
            let old = Arc::clone(&self.large.old.pins[index].value);
            if !effects.iter().any(|(_, effect)| old.keys.contains(effect.key())) {
                continue;
            }
            let renamed = self.large.old.pins[index].install.stamp;
            let is_lost = |(_, effect): &&(u64, Effect)| {
                old.keys[1..].contains(effect.key()) && precedes(effect, renamed)
            };
            // Readers in the command's own cluster must not see a write that the rename has missed.
            let is_own = old.id.began.cluster == self.context.origin.cluster;
            let value = match is_own && effects.iter().any(is_lost) {
                true => None,
                false => self.joined(rows, clock, &old, effects.iter().map(|it| &it.1))?,
            };
            let Some(value) = value else {
                self.release(rows, clock, index)?;
                continue;
            };
            let since = self.watch_pinned(&value.keys, clock.now);
            let pin = &mut self.large.old.pins[index];
            (pin.value, pin.since) = (Arc::new(value), since);
            self.large.old.published.put(Arc::clone(&pin.value), self.run.first_pending_seq());
        }
        for (commit, install, before) in merging.commits {
            let others = effects.iter().filter(|(index, _)| *index != commit).map(|it| &it.1);
            if let Some(value) = self.joined(rows, clock, &before, others)? {
                self.pin(rows, clock, install, value)?;
            }
        }
        Ok(())
    }

    /// An old value with the effects on its keys, unless they are too many or belong to a large
    /// write or string.
    fn joined<'e>(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        old: &OldValue,
        effects: impl Iterator<Item = &'e Effect>,
    ) -> io::Result<Option<OldValue>> {
        let effects: Vec<_> = effects.filter(|effect| old.keys.contains(effect.key())).collect();
        let is_plain = |effect: &&Effect| match effect {
            Effect::Head { head, .. } => head.versions.is_empty(),
            Effect::Element { ty, .. } => *ty != Type::String,
        };
        if !effects.iter().all(is_plain) {
            return Ok(None);
        }
        let (at, mut overlay) = (self.next_context(rows, clock, false)?, old.overlay());
        let mut txn =
            Txn::new(View::new(&*old.snapshot, &mut overlay), at).with_policy(&self.policy);
        flotilla_eval::remote(&mut txn, effects)?;
        let pending = Batch { messages: Vec::new(), ..overlay.finish() };
        Ok(is_small(&pending).then(|| OldValue {
            pending,
            seq: self.run.open_seq(),
            ..old.clone()
        }))
    }
}
