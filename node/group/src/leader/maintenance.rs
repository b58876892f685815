//! Background maintenance on a leader: deleting expired keys, garbage collection, and ticks.
//!
//! A tick is an entry that holds only a timestamp. It advances this group's watermark in the other
//! clusters so that they can garbage-collect; safety never depends on it. A group ticks once a
//! second while garbage awaits collection, or when an entry with effects has advanced its
//! timestamps or version vector since the last tick. Ticks from other clusters do not count, or two
//! clusters would trigger each other forever. A home always ticks once a second, and any other idle
//! group every 30 seconds.
//!
//! Under the `local` expiration policy, a tick that follows the expiry of strings also carries the
//! horizon up to which replicas drop them. There is at most one a second, and none while nothing
//! expires.

use crate::context::{GroupContext, eval_context};
use crate::leader::LeaderClock;
use crate::leader::overdue::{Overdue, OverdueGauges};
use crate::leader::pacing::Pacing;
use crate::proposer::Proposer;
use crate::proposer::jobs::EntryJob;
use crate::sync::full::import;
use crate::sync::incomplete::Mark;
use crate::sync::live_set::{self, LiveSet};
use crate::sync::lost_histories::LostHistories;
use crate::sync::{cursor, incarnation, reconcile};
use flotilla_base::flaws::{self, Flaw};
use flotilla_base::ticks::until_full_second;
use flotilla_eval::{EarlierExpirySearch, EvalContext, GcCursor, GcRules, Txn, notify};
use flotilla_model::Synced;
use flotilla_model::view::{Rows, View};
use flotilla_topology::policy::Expiration;
use std::io;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Maximum number of expired keys that one step deletes, so that clients are not delayed for long.
pub(super) const EXPIRE_BATCH: usize = 256;
/// Approximate number of rows that one GC step scans, which takes a few milliseconds.
pub const GC_STEP_ROWS: usize = 512;
/// The interval between GC steps after the collector has run out of work.
pub const GC_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between ticks while garbage awaits collection or the group is being written.
pub const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between ticks otherwise.
pub const TICK_INTERVAL_IDLE: Duration = Duration::from_secs(30);

/// The state of a leader's background maintenance. Each new leader starts from the default.
#[derive(Debug, Default)]
pub struct Maintenance {
    /// An entry with effects was written since the last tick.
    pub moved: bool,
    /// This cluster is the home, so a failover needs a current safe time of it.
    pub(super) is_home: bool,
    has_garbage: bool,
    /// There are other live clusters.
    linked: bool,
    ticked: Option<Instant>,
    /// The second of the wall clock in which a home last ticked.
    ticked_second: u64,
    /// The previous step did nothing but tick, so this one must collect.
    ticked_alone: bool,
    collected_at: Option<Instant>,
    /// The garbage collector has not finished its scan.
    gc_unfinished: bool,
    /// There are more expired keys or more garbage than one step can handle, so the next step
    /// should follow soon.
    pub pressing: bool,
    /// Secondary indexes have work left, so the next step should follow soon too.
    pub(crate) indexing: bool,
    /// The time until the next key expires, if `expired` events are published.
    pub(crate) next_expiry: Option<Duration>,
    pub(crate) pacing: Pacing,
    pub(super) gauges: OverdueGauges,
    from: GcCursor,
    search: EarlierExpirySearch,
}

impl Maintenance {
    /// Whether the group is linked and has nothing to do but tick.
    pub(crate) fn only_ticks(&self) -> bool {
        self.linked && !(self.has_garbage || self.moved || self.indexing)
    }

    /// The time until a home ticks again. It does so at each full second, when its syncer records
    /// the peers' acknowledgements, so that an idle group wakes once for both.
    pub(crate) fn next_home_tick(&self) -> Option<Duration> {
        (self.is_home && self.linked).then(until_full_second)
    }

    /// Evaluates the maintenance that is due into the open entry, which must be empty.
    pub fn step(
        &mut self,
        context: &GroupContext,
        proposer: &mut Proposer,
        rows: &dyn Rows,
        clock: LeaderClock,
    ) -> io::Result<()> {
        self.work(context, proposer, rows, clock)?;
        if self.gauges.is_due(clock.now) {
            let policy = proposer.policy.options.expiration;
            let view = View::new(rows, &mut proposer.overlay);
            let overdue = match self.pressing || self.has_garbage {
                true => Overdue::read(&view, policy, clock.wall_ms)?,
                false => Overdue::default(),
            };
            self.gauges.set(context.group, overdue, clock.now);
        }
        Ok(())
    }

    fn work(
        &mut self,
        context: &GroupContext,
        proposer: &mut Proposer,
        rows: &dyn Rows,
        clock: LeaderClock,
    ) -> io::Result<()> {
        self.next_expiry = next_expiry(context, proposer, rows, clock)?;
        let waits = self.pacing.waits_for_turn(clock.now, proposer.rows_written);
        if !proposer.synced(context, rows)?.is_on() {
            if waits {
                return Ok(());
            }
            let keys = self.pacing.keys_to_expire(proposer.rows_written);
            self.pressing = expire_due(context, proposer, rows, clock, keys)?;
            if proposer.policy.options.expiration == Expiration::Local {
                self.advance_horizon(context, proposer, rows, clock)?;
            }
            return Ok(());
        }
        let due = |at: Option<Instant>, interval| at.is_none_or(|at| clock.now >= at + interval);
        let busy = self.has_garbage || self.moved || self.is_home;
        let interval = if busy { TICK_INTERVAL } else { TICK_INTERVAL_IDLE };
        let may_tick_alone = !std::mem::take(&mut self.ticked_alone);
        // Tick first, based on the previous GC step. A collector that always has work must not keep
        // peers from learning this group's watermark.
        let second = clock.wall_ms / 1000;
        let is_new_second = self.is_home && second != self.ticked_second;
        if self.linked && (is_new_second || due(self.ticked, interval)) {
            (self.ticked, self.ticked_second) = (Some(clock.now), second);
            self.moved = false;
            tick(proposer, clock);
            // With collected rows in its entry, a tick counts as a write that peers lack. After a
            // mass delete, clusters could then not be compared until the collection has ended.
            if may_tick_alone && self.gc_unfinished && self.pressing {
                self.ticked_alone = true;
                return Ok(());
            }
        }
        if waits {
            return Ok(());
        }
        // The collector removes the index rows by which expired keys are found.
        if report_expired(context, proposer, rows, clock)? {
            (self.pressing, self.gc_unfinished) = (true, true);
        } else if self.gc_unfinished || due(self.collected_at, GC_INTERVAL) {
            self.collected_at = Some(clock.now);
            self.collect_garbage(context, proposer, rows, clock)?;
        }
        Ok(())
    }

    /// Lets the replicas drop the strings that have expired.
    fn advance_horizon(
        &mut self,
        context: &GroupContext,
        proposer: &mut Proposer,
        rows: &dyn Rows,
        clock: LeaderClock,
    ) -> io::Result<()> {
        let is_due = self.ticked.is_none_or(|at| clock.now >= at + TICK_INTERVAL);
        if !is_due && !notify::reports_expiry(proposer.policy.events) {
            return Ok(());
        }
        self.ticked = Some(clock.now);
        let at = now(context, proposer, rows, clock)?;
        let mut txn =
            Txn::new(View::new(rows, &mut proposer.overlay), at).with_policy(&proposer.policy);
        self.pressing |= flotilla_eval::advance_horizon(&mut txn, EXPIRE_BATCH)?.more;
        if txn.wrote() {
            // A dropped string must have expired for every later leader too.
            proposer.observe(at.stamp);
        }
        Ok(())
    }

    fn collect_garbage(
        &mut self,
        context: &GroupContext,
        proposer: &mut Proposer,
        rows: &dyn Rows,
        clock: LeaderClock,
    ) -> io::Result<()> {
        let stamp = context.stamp(proposer.clock_at(clock.wall_ms));
        let synced = proposer.synced(context, rows)?;
        let at = eval_context(context, synced, stamp, stamp.hlc.ms(), stamp.hlc.ms());
        // Expired fields become tombstones even while collection is paused.
        let mut txn =
            Txn::new(View::new(rows, &mut proposer.overlay), at).with_policy(&proposer.policy);
        let more_fields = flotilla_eval::expire_fields(&mut txn, GC_STEP_ROWS)?.more;
        if !self.gc_unfinished {
            self.search.step(&mut txn, GC_STEP_ROWS)?;
        }
        if txn.wrote() {
            proposer.observe(stamp);
        }
        let mut txn =
            Txn::new(View::new(rows, &mut proposer.overlay), at).with_policy(&proposer.policy);
        self.has_garbage = flotilla_eval::garbage_waits(&txn)?;
        (self.gc_unfinished, self.pressing) = (more_fields, more_fields);
        let view = txn.view();
        let set = LiveSet::read(view)?;
        self.linked = set.as_ref().is_some_and(|set| !set.live.is_empty());
        let merging = import::any_open(view)? && !flaws::has(Flaw::GcWhileMerging);
        let frozen = merging || !incarnation::has_rejoined(view)?;
        let Some(set) = set.filter(|_| self.has_garbage && !frozen) else { return Ok(()) };
        let cursors = cursor::read_view(view)?;
        let counting = reconcile::counting(view, context.slots, &set)?;
        let stability =
            live_set::stability(context.origin.cluster, context.slots, &cursors, &counting);
        let lost = LostHistories::read(view)?;
        if lost.delays_collection(&stability) {
            return Ok(());
        }
        // Settled entries stay in the row until the next full sync or live set.
        let is_any_away = || set.is_any_away(&cursors, context.slots);
        let for_refill = Mark::read(view)?.and_then(|mark| mark.shared.end());
        self.from.keep_until(lost.garbage_kept_until.max(for_refill).filter(|_| is_any_away()));
        let merges = import::merges(view)?;
        let rules = GcRules { stability: &stability, merges, budget: GC_STEP_ROWS };
        let done = flotilla_eval::clean(&mut txn, &mut self.from, &rules)?;
        let wrote = txn.wrote();
        proposer.forget(rows, done.forgotten_ms)?;
        self.gc_unfinished |= done.more;
        self.pressing |= done.more && wrote;
        if wrote {
            // A key that was collected as expired must have expired for every later leader too.
            proposer.observe(stamp);
            metrics::counter!("flotilla_collected_total").increment(done.collected);
        }
        metrics::gauge!("flotilla_collect_waiting", "group" => context.group.to_string())
            .set(done.waiting as f64);
        Ok(())
    }
}

fn tick(proposer: &mut Proposer, clock: LeaderClock) {
    let (answer, _nobody_waits) = oneshot::channel();
    let job = proposer.begin_job(Box::new(EntryJob::new(answer)), clock.now);
    let stamp = proposer.next_stamp(clock.wall_ms);
    proposer.add(job, 0, Some(stamp), true);
    proposer.end_job(job);
}

/// Deletes expired keys in an unsynced namespace. Returns whether there may be more.
fn expire_due(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    clock: LeaderClock,
    keys_max: usize,
) -> io::Result<bool> {
    let stamp = context.stamp(proposer.clock_at(clock.wall_ms));
    let at = eval_context(context, Synced::No, stamp, stamp.hlc.ms(), stamp.hlc.ms());
    let mut txn =
        Txn::new(View::new(rows, &mut proposer.overlay), at).with_policy(&proposer.policy);
    let due = flotilla_eval::expire_due(&mut txn, keys_max)?;
    if txn.wrote() {
        proposer.observe(stamp);
        metrics::counter!("flotilla_expired_keys_total").increment(due.deleted as u64);
    }
    Ok(due.more)
}

/// Publishes `expired` events in a synced namespace. Returns whether there may be more.
fn report_expired(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    clock: LeaderClock,
) -> io::Result<bool> {
    if !notify::reports_expiry(proposer.policy.events) {
        return Ok(false);
    }
    let at = now(context, proposer, rows, clock)?;
    let mut txn =
        Txn::new(View::new(rows, &mut proposer.overlay), at).with_policy(&proposer.policy);
    let due = notify::report_expired(&mut txn, EXPIRE_BATCH)?;
    if txn.wrote() {
        // A key that was reported must have expired for every later leader too.
        proposer.observe(at.stamp);
    }
    Ok(due.more)
}

fn next_expiry(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    clock: LeaderClock,
) -> io::Result<Option<Duration>> {
    if !notify::reports_expiry(proposer.policy.events) {
        return Ok(None);
    }
    let at = now(context, proposer, rows, clock)?;
    let txn = Txn::new(View::new(rows, &mut proposer.overlay), at).with_policy(&proposer.policy);
    let next = notify::next_expiry_ms(&txn)?;
    Ok(next.map(|ms| Duration::from_millis(ms.saturating_sub(at.now_ms))))
}

/// The context for maintenance at the group's clock.
fn now(
    context: &GroupContext,
    proposer: &mut Proposer,
    rows: &dyn Rows,
    clock: LeaderClock,
) -> io::Result<EvalContext> {
    let stamp = context.stamp(proposer.clock_at(clock.wall_ms));
    let synced = proposer.synced(context, rows)?;
    Ok(eval_context(context, synced, stamp, stamp.hlc.ms(), stamp.hlc.ms()))
}
