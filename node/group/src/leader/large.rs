//! Schedules the steps of commands that are too large for one entry (see
//! `flotilla_eval::large_writes`).
//!
//! No job waits for these steps. A large command is answered as not applied, and its router waits
//! while the leader stages its changes. The first attempt after that commits them, and is
//! an ordinary write to the home's gate, to WATCH and to the client. Other writes to the command's
//! keys are postponed meanwhile. A new leader stages again, but continues what is committed. From
//! format level 5 those attempts are `claims`. From level 6 the router is woken for them (see
//! `lock_polls`), and below that it repeats them every 50 ms.
//!
//! A transaction or script that meets a held key waits as a whole. A blocking command waits within
//! its own timeout, but `XREADGROUP` of a consumer's history waits as it does without `BLOCK`.
//!
//! A switchover before the commit ends the command with `-READONLY`. If a failover cuts the commit
//! off, the failback saves the whole command among the cut-off writes. That saving waits while a
//! command is applied, and delays the group's next large commands.
//!
//! Writes are also postponed if they go to keys that match a `BY` or `GET` pattern of a `SORT`. The
//! leader drops a plan if:
//!
//! * a source expires, is flushed or gets a remote write that it cannot revise, after which the
//!   command starts again;
//! * the disk is too full for the next piece;
//! * the group closes, as when its home moves;
//! * no attempt or poll has come for 5 s, not counting up to 2 minutes that the leader spends in
//!   scripts and long transactions.
//!
//! After each step the leader pauses for 0.2 ms per command or remote effect that has arrived since
//! the step before, but at most for half of the step's time. Large writes take turns, and a step
//! holds one piece of each phase in memory. A plan that sorts also holds its input in a B-tree,
//! which it fills and drains in steps. An error that a step finds is the reply to the command's
//! next attempt.
//!
//! A postponed command is answered with an empty leader name.

use super::backup::staged;
use super::old_values::OldValues;
use super::{Leader, LeaderClock, Work};
use crate::proposer::jobs::EntryJob;
use crate::sync::batch::record_losers;
use crate::sync::incarnation;
use bytes::Bytes;
use flotilla_eval::large_writes::{self, Plan, StepLimits};
use flotilla_eval::{Losers, MeteredRows, Txn};
use flotilla_model::staged::{Install, Staged, WriteId};
use flotilla_model::view::{Rows, View};
use flotilla_model::{Effect, keys};
use flotilla_protocol::command::{Command, Id};
use flotilla_topology::stamp::Stamp;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The most commands that a group stages at once. Further ones wait.
const STAGING_MAX: usize = 8;
/// A command that has not been sent again for this long is dropped, which frees its keys.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);
/// The most time in scripts that is added to that, so that steady scripts hold no key for ever.
const SCRIPT_GRACE_MAX: Duration = Duration::from_secs(120);
/// Uncommitted pieces are deleted when their write has not grown between two sweeps.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
/// The most writes that one sweep examines.
const SWEPT_WRITES_MAX: usize = 256;

/// No command commits for this long after a refused sync snapshot, so that overlapping
/// installations cannot starve a full sync. A syncer asks again sooner.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(5);

/// An entry of this size takes no further piece.
const STAGED_AHEAD_BYTES_MAX: usize = 256 << 10;

/// The pause after a step for each command or effect that has arrived since the step before. It is
/// several times what one costs, so that waiting clients lengthen the next pause.
const PAUSE_PER_COMMAND: Duration = Duration::from_micros(200);

/// A time that a replica sets and its leader reads.
pub(crate) type SnapshotRefused = Arc<Mutex<Option<Instant>>>;

/// Counts a piece of a large command or of a restored key.
pub(super) fn count_piece(phase: &'static str) {
    metrics::counter!("flotilla_large_write_pieces_total", "phase" => phase).increment(1);
}

/// A command whose changes are being staged.
struct Staging {
    command: Command,
    keys: BTreeSet<Bytes>,
    plan: Box<Plan>,
    asked: Instant,
    /// The time that the leader has spent in scripts since then.
    script_time: Duration,
}

impl Staging {
    fn uses(&self, key: &Bytes) -> bool {
        self.keys.contains(key) || self.plan.matches(key)
    }

    fn abandoned_at(&self) -> Instant {
        self.asked + ABANDONED_AFTER + self.script_time.min(SCRIPT_GRACE_MAX)
    }
}

/// A leader's large commands.
#[derive(Default)]
pub(crate) struct LargeCommands {
    /// Set by an owner that calls [`Leader::large_step`]. Without it, commands must fit one entry.
    pub(crate) limits: Option<StepLimits>,
    /// When a sync snapshot was last refused because of an installation.
    pub(crate) snapshot_refused: SnapshotRefused,
    pub(crate) old: OldValues,
    staging: VecDeque<Staging>,
    /// Whether the group is known to have nothing to install.
    is_installed: bool,
    /// Set while the only pieces that are left must wait, at most until this time.
    resumes_at: Option<Instant>,
    turn: Bytes,
    paused_until: Option<Instant>,
    /// The commands and effects that have arrived since the last step.
    arrived: usize,
    swept_at: Option<Instant>,
    /// The last pieces of the uncommitted writes that the last sweep found.
    suspects: Vec<Bytes>,
}

impl LargeCommands {
    /// Whether a command must wait because it writes, and shares a key with one that has yet to take
    /// effect.
    #[inline]
    pub(super) fn holds(&self, command: &Command) -> bool {
        (self.has_plans() || self.old.has_pins())
            && command.spec.is_write()
            && command.keys().any(|key| self.holds_key(key))
    }

    pub(super) fn holds_key(&self, key: &Bytes) -> bool {
        self.staging.iter().any(|it| it.uses(key)) || self.old.holds(key)
    }

    /// Restarts the commands whose patterns may match a write that did not wait: a bulk deletion,
    /// or the commit of a large command that began earlier.
    #[inline]
    pub(super) fn note_write(&mut self, command: &Command) {
        for Staging { plan, .. } in self.staging.iter_mut().filter(|it| it.plan.has_patterns()) {
            let is_bulk = command.spec.id == Id::FlushDb || command.is_clean();
            if is_bulk || command.keys().any(|key| plan.matches(key)) {
                plan.outdate();
            }
        }
    }

    pub(super) fn has_plans(&self) -> bool {
        !self.staging.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.staging.len() >= STAGING_MAX
    }

    /// The write that is being staged for a command.
    pub(super) fn plan_of(&self, command: &Command) -> Option<WriteId> {
        self.staging.iter().find(|it| it.command == *command).map(|it| it.plan.id())
    }

    /// Whether a write has further pieces to stage.
    pub(super) fn is_unready(&self, plan: WriteId) -> bool {
        self.staging.iter().any(|it| it.plan.id() == plan && !it.plan.is_ready())
    }

    /// Notes that a node still waits for a write.
    pub(super) fn keep(&mut self, plan: WriteId, now: Instant) {
        for staging in self.staging.iter_mut().filter(|it| it.plan.id() == plan) {
            (staging.asked, staging.script_time) = (now, Duration::ZERO);
        }
    }

    /// Notes that a command was sent again. Returns its plan if that is ready to commit.
    #[cold]
    pub(super) fn resume(&mut self, command: &Command, now: Instant) -> Option<Box<Plan>> {
        let at = self.staging.iter().position(|it| it.command == *command)?;
        self.staging[at].asked = now;
        self.staging[at].script_time = Duration::ZERO;
        let yields = self.snapshot_refused.lock().is_some_and(|then| now < then + SNAPSHOT_WAIT);
        if yields || !self.staging[at].plan.is_ready() {
            return None;
        }
        self.expect_install();
        self.staging.remove(at).map(|it| it.plan)
    }

    /// Starts to stage a command, if there is room.
    #[cold]
    pub(super) fn begin(&mut self, command: &Command, plan: Box<Plan>, asked: Instant) {
        if !self.is_full() {
            let keys = command.keys().cloned().collect();
            self.staging.push_back(Staging {
                command: command.clone(),
                keys,
                plan,
                asked,
                script_time: Duration::ZERO,
            });
        }
    }

    /// Notes the time of a script or a long transaction, during which no command was received.
    pub(super) fn add_script_time(&mut self, time: Duration) {
        for staging in &mut self.staging {
            staging.script_time += time;
        }
    }

    /// Counts work for the pause after the next step.
    #[inline]
    pub(super) fn note_arrival(&mut self, work: &Work) {
        self.arrived = self.arrived.saturating_add(match work {
            Work::Exec { commands, .. } => commands.len(),
            Work::Remote { batch, .. } => batch.effects.len(),
            _ => 1,
        });
    }

    /// Up to half of a step's time, which leaves a third of the thread to others.
    fn take_pause(&mut self, step: Duration) -> Duration {
        let arrived = u32::try_from(std::mem::take(&mut self.arrived)).unwrap_or(u32::MAX);
        (PAUSE_PER_COMMAND * arrived).min(step / 2)
    }

    /// Makes the commands on a key start again, because a restore replaces it.
    pub(super) fn restart_on(&mut self, key: &Bytes) {
        self.staging.retain(|it| !it.uses(key));
    }

    /// Call it when a large write may have been committed.
    pub(super) fn expect_install(&mut self) {
        (self.is_installed, self.resumes_at) = (false, None);
    }

    /// Call it when a last piece may no longer have to wait.
    pub(super) fn review_last_pieces(&mut self) {
        self.resumes_at = None;
    }

    /// Lets the next step drop the plan of a command that nobody will send again.
    pub(super) fn abandon(&mut self, command: &Command, now: Instant) {
        for staging in self.staging.iter_mut().filter(|it| it.command == *command) {
            staging.asked = now.checked_sub(ABANDONED_AFTER).unwrap_or(now);
            staging.script_time = Duration::ZERO;
        }
    }
}

impl Leader {
    /// When [`Leader::large_step`] has work, if it has any. `past` is any time that has passed.
    pub(crate) fn large_step_due(&self, past: Instant) -> Option<Instant> {
        let LargeCommands { staging, is_installed, resumes_at, paused_until, .. } = &self.large;
        if (*is_installed || resumes_at.is_some()) && staging.iter().all(|it| it.plan.is_ready()) {
            return staging.iter().map(Staging::abandoned_at).chain(*resumes_at).min();
        }
        (!self.split.is_closed()).then_some(paused_until.unwrap_or(past))
    }

    /// Stages a piece in the open entry, which [`Leader::large_step`] must close. Staging takes less
    /// time than a commit, so pieces share entries. Returns false if it is that step's turn.
    pub(crate) fn stage_ahead(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<bool> {
        let LargeCommands { staging, is_installed, .. } = &self.large;
        let may = *is_installed
            && staging.iter().any(|it| !it.plan.is_ready())
            && self.run.can_take()
            && self.run.overlay.entry_bytes() < STAGED_AHEAD_BYTES_MAX;
        if may {
            self.stage_piece(rows, clock)?;
        }
        Ok(may)
    }

    /// Stages one piece and installs one. The pause after it grows with the other work.
    pub(crate) fn large_step(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<()> {
        if self.split.is_closed() {
            self.large.staging.clear();
            self.large.resumes_at = None;
            return self.review_lock_polls(rows, clock);
        }
        let began = self.run.now();
        if self.run.overlay.entry_bytes() >= STAGED_AHEAD_BYTES_MAX {
            self.close();
        }
        self.install_piece(rows, clock)?;
        self.stage_piece(rows, clock)?;
        self.close();
        let ended = self.run.now();
        self.large.paused_until = Some(ended + self.large.take_pause(ended - began));
        self.review_lock_polls(rows, clock)?;
        self.wake(rows, clock, false)
    }

    /// Installs a piece in a new entry, and returns whether one was due. Nothing of it is shipped,
    /// so the group need not be open. A last piece shows the command, so it may have to wait for a
    /// resend, here (see `resends`) or in the command's own cluster (see `old_values`).
    pub(super) fn install_piece(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
    ) -> io::Result<bool> {
        if self.large.is_installed {
            return Ok(false);
        }
        self.close();
        let at = self.next_context(rows, clock, false)?;
        self.tidy_markers(rows)?;
        let (mut skipped, mut resumes_at) = (self.large.old.guards(), None::<Instant>);
        for install in large_writes::installs(&View::new(rows, &mut self.run.overlay)) {
            let Install { staged: Staged { id, pieces, .. }, next, .. } = install?;
            if next + 1 < pieces {
                continue;
            }
            let own = self
                .resends
                .holds_last_piece(id, clock.now, |copy| self.lock_polls.wake_copy(copy));
            let end = own.or_else(|| self.large.old.holds_last_piece(id, clock.now));
            if let Some(end) = end.filter(|end| clock.now < *end) {
                skipped.push(id);
                resumes_at = Some(resumes_at.map_or(end, |known| known.min(end)));
            }
        }
        // For WATCH, the key has changed with the commit.
        self.run.overlay.watches.mute(true);
        let mut txn =
            Txn::new(View::new(rows, &mut self.run.overlay), at).with_policy(&self.policy);
        let mut losers = Losers::default();
        let stepped = large_writes::install_step_except(
            &mut txn,
            &mut self.large.turn,
            &mut losers,
            &skipped,
        );
        if txn.needs_tick() {
            self.run.observe(at.stamp);
        }
        self.run.overlay.watches.mute(false);
        let has_installed = stepped?;
        self.large.resumes_at = resumes_at.filter(|_| !has_installed);
        self.large.is_installed = !has_installed && resumes_at.is_none();
        if has_installed {
            count_piece("installed");
        }
        record_losers(&mut View::new(rows, &mut self.run.overlay), at.stamp.hlc, &losers)?;
        self.review_pins(rows, clock)?;
        Ok(has_installed)
    }

    fn stage_piece(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<()> {
        let Some(mut next) = self.large.staging.pop_front() else { return Ok(()) };
        // A closed group ships nothing.
        let is_wanted = clock.now < next.abandoned_at() && !self.gate.is_closed();
        let at = self.next_context(rows, clock, true)?;
        let metered = MeteredRows::new(rows);
        let mut txn =
            Txn::new(View::new(&metered, &mut self.run.overlay), at).with_policy(&self.policy);
        txn.allow_steps(self.large.limits, None);
        if !is_wanted || !next.plan.step(&mut txn)? {
            // A piece that was staged ahead is shipped first.
            if self.large.is_installed {
                self.close();
            }
            View::new(rows, &mut self.run.overlay).delete_range(next.plan.id().pieces());
            return Ok(());
        }
        if txn.wrote() {
            count_piece("staged");
            self.ship_entry(clock, at.stamp);
        }
        self.large.staging.push_back(next);
        Ok(())
    }

    /// Gives the open entry the timestamp of rows that are shipped, but that no client waits for.
    pub(super) fn ship_entry(&mut self, clock: LeaderClock, stamp: Stamp) {
        let job = self.run.begin_job(Box::new(EntryJob::new(oneshot::channel().0)), clock.now);
        self.run.add(job, 0, Some(stamp), true);
        self.run.end_job(job);
        self.maintenance.moved = true;
    }

    /// Shows the plans a batch that is about to be merged, so that no commit loses a write of it.
    pub(super) fn outdate_plans(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        effects: &[(u64, Effect)],
    ) -> io::Result<()> {
        if self.large.staging.is_empty() {
            return Ok(());
        }
        let at = self.next_context(rows, clock, false)?;
        let txn = Txn::new(View::new(rows, &mut self.run.overlay), at).with_policy(&self.policy);
        for (_, effect) in effects {
            for Staging { plan, .. } in &mut self.large.staging {
                plan.note(&txn, effect)?;
            }
        }
        Ok(())
    }

    /// Watches the sources of all plans, for [`Leader::outdate_changed`].
    pub(super) fn watch_sources(&mut self, now: Instant) -> u64 {
        let sources = self.large.staging.iter().flat_map(|it| it.plan.sources());
        let (watches, policy) = (&mut self.run.overlay.watches, &self.policy);
        sources.map(|key| watches.watch(policy.slot(key), key, now)).max().unwrap_or(0)
    }

    /// Restarts the commands whose sources a step of a full sync may have changed.
    pub(super) fn outdate_changed(&mut self, since: u64) {
        let (watches, policy) = (&self.run.overlay.watches, &self.policy);
        for Staging { plan, .. } in &mut self.large.staging {
            if plan.has_patterns()
                || !plan.sources().all(|key| watches.is_unchanged(policy.slot(key), key, since))
            {
                plan.outdate();
            }
        }
    }

    pub(super) fn is_installing(&mut self, rows: &dyn Rows) -> io::Result<bool> {
        Ok(!self.large.is_installed
            && large_writes::is_installing(&View::new(rows, &mut self.run.overlay))?)
    }

    /// Whether sync may be enabled now. The changes of an unsynced write have no timestamp.
    pub(super) fn may_enable_sync(&mut self, rows: &dyn Rows) -> io::Result<bool> {
        if self.run.synced(&self.context, rows)?.is_on() {
            return Ok(true);
        }
        self.large.staging.clear();
        Ok(!self.is_installing(rows)?)
    }

    /// Whether a full sync may be merged now. A plain merge commutes with an installation, but a
    /// rejoin removes rows, and must see all of them.
    pub(super) fn may_merge_state(&mut self, rows: &dyn Rows) -> io::Result<bool> {
        Ok(!self.is_installing(rows)?
            || incarnation::has_rejoined(&View::new(rows, &mut self.run.overlay))?)
    }

    /// Deletes the pieces that a former leader or another cluster has abandoned. If that cluster
    /// commits them after all, this group asks for a full sync.
    pub(super) fn sweep_pieces(&mut self, rows: &dyn Rows, now: Instant) -> io::Result<()> {
        if now < *self.large.swept_at.get_or_insert(now) + SWEEP_INTERVAL {
            return Ok(());
        }
        self.large.swept_at = Some(now);
        let mut view = View::new(rows, &mut self.run.overlay);
        let mut used: Vec<WriteId> = self.large.staging.iter().map(|it| it.plan.id()).collect();
        used.extend(staged::read(&view)?.map(|key| key.staged.id));
        for install in large_writes::installs(&view) {
            used.push(install?.staged.id);
        }
        let suspects = std::mem::take(&mut self.large.suspects);
        let mut rest = keys::of_kind(keys::PIECE);
        for _ in 0..SWEPT_WRITES_MAX {
            let Some((last, _)) = view.scan(rest.clone(), true).next().transpose()? else { break };
            let (id, _) = WriteId::of_piece(&last).map_err(io::Error::other)?;
            rest.end = id.piece(0);
            match (used.contains(&id), suspects.contains(&last)) {
                (true, _) => {}
                (false, true) => view.delete_range(id.pieces()),
                (false, false) => self.large.suspects.push(Bytes::copy_from_slice(&last)),
            }
        }
        self.close();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
