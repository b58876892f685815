//! The leader's part in `sync::home`: it follows the map's assignment, and lets client writes
//! through only while the group is open.
//!
//! Elsewhere than in the home, a write gets `-READONLY`. In a home that is not open yet it is left
//! not applied, so that the router retries it. Reads, messages, indexes and function libraries are
//! allowed everywhere, and so is a script up to its first write. An automatic home without its
//! lease is like one that is not open yet, and answers `-TRYAGAIN` once the lease counts as lost.
//! A script from a forwarding port counts as a write from its start.
//!
//! Under `--wait-regions`, a command that may write never succeeds because of an unconfirmed write,
//! even if it changes nothing. An open group holds its reply (`replica::lease`). A closed one does
//! not evaluate it while such a write may exist.

use super::admission::may_write_keys;
use super::blocking::WAIT_MAX;
use super::{Leader, LeaderClock, Work};
use crate::messages::transaction::Ask;
use crate::proposer::EntryOutcome;
use crate::sync::home::guard::{self, Guarded};
use crate::sync::home::notice::{Notice, NoticeRequest};
use crate::sync::home::{self, HomeRow, LocalRow, Moment, Statement};
use crate::sync::incomplete;
use flotilla_base::flaws::{self, Flaw};
use flotilla_eval::admission::{no_lease, no_region, read_only};
use flotilla_failover::timing::COLD_START_HOLD_MS;
use flotilla_model::view::{Rows, View};
use flotilla_model::{Parts, keys};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{Home, NamespaceHome};
use flotilla_topology::features::Feature;
use flotilla_topology::stamp::Hlc;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How long after a cold start an open home waits for its peers to confirm that it still is one.
const COLD_START_HOLD: Duration = Duration::from_secs(10);

/// A leader's copy of what the home row means for clients.
#[derive(Debug, Default)]
pub(super) struct WriteGate {
    /// The group has a home and is not open.
    closed: bool,
    /// The reply to a write, if another cluster is the home.
    refusal: Option<Reply>,
    home: Option<Home>,
    discarded_ms: u64,
    /// Set while only a cold start keeps the group closed.
    held_until: Option<Instant>,
    /// Set in an open home that needs a lease.
    guarded: Option<Arc<Guarded>>,
    lease: LeaseState,
    /// The policy has `--wait-regions`.
    waits: bool,
    /// No client's write is later. It is kept current only in an automatic home.
    last_write: Hlc,
    /// How far a peer has confirmed the group's writes, by the node's polls.
    delivered: Hlc,
}

/// Whether the node holds the lease that an automatic home needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LeaseState {
    /// It holds the lease, or needs none.
    #[default]
    Held,
    /// It may get the lease in a moment.
    Awaited,
    /// It has asked in vain for a while.
    Lost,
    /// It holds the lease, but the home is strict and no peer confirms its writes.
    Unconfirmed,
}

/// Whether a group's home lets clients write, or else why not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HomeAccess {
    /// The group is an open home, or has no home.
    Open,
    Elsewhere,
    Opening,
    AwaitedLease,
    LostLease,
    Unconfirmed,
}

/// Whether work may change keys, so that its reply is an acknowledgement.
pub(crate) fn may_write(work: &Work) -> bool {
    fn in_ask(ask: &Ask) -> bool {
        match ask {
            Ask::Transact(transaction) => transaction.commands().any(may_write_keys),
            // A step that only reads is part of a command that writes.
            Ask::Transfer(..) | Ask::WriteAndWatch(_) => true,
            Ask::Backup(step) => step.restores(),
            Ask::Watch(_) | Ask::Events(_) | Ask::Deletion(_) => false,
        }
    }
    match work {
        Work::Exec { commands, .. } => commands.iter().any(may_write_keys),
        Work::Ask { ask, .. } => in_ask(ask),
        _ => false,
    }
}

impl WriteGate {
    /// Whether writes are not evaluated now.
    pub(super) fn is_closed(&self) -> bool {
        self.closed || self.lease != LeaseState::Held
    }

    /// The assignment that the group has adopted.
    pub(super) fn home(&self) -> Option<Home> {
        self.home
    }

    /// A refusal comes before a reason to wait.
    #[inline]
    pub(super) fn access(&self) -> HomeAccess {
        match self.lease {
            _ if self.refusal.is_some() => HomeAccess::Elsewhere,
            LeaseState::Lost => HomeAccess::LostLease,
            LeaseState::Unconfirmed => HomeAccess::Unconfirmed,
            _ if self.closed => HomeAccess::Opening,
            LeaseState::Awaited => HomeAccess::AwaitedLease,
            LeaseState::Held => HomeAccess::Open,
        }
    }

    /// Holds the writes of an open home, which may have been replaced or restored while it was down.
    /// The voters of an automatic home find that sooner than its links.
    pub(super) fn hold(&mut self, clock: LeaderClock, cold_start: Hlc, asks_voters: bool) {
        let hold =
            if asks_voters { Duration::from_millis(COLD_START_HOLD_MS) } else { COLD_START_HOLD };
        let age = Duration::from_millis(clock.wall_ms.saturating_sub(cold_start.ms()));
        if self.home.is_some() && !self.closed && age < hold {
            (self.closed, self.held_until) = (true, Some(clock.now + (hold - age)));
        }
    }

    /// Whether the group is an open automatic home.
    pub(super) fn is_guarded(&self) -> bool {
        self.guarded.is_some()
    }

    /// Ends the hold once all peers have `confirmed` the cold start, or its time is up.
    pub(super) fn end_hold(&mut self, clock: LeaderClock, confirmed: bool) {
        if self.held_until.take_if(|until| confirmed || *until <= clock.now).is_some() {
            self.closed = false;
        }
    }

    /// Whether another cluster is the home.
    pub(super) fn is_elsewhere(&self) -> bool {
        self.refusal.is_some()
    }

    /// Counts a refusal, and returns its error.
    pub(super) fn refuse(&self) -> Reply {
        metrics::counter!("flotilla_home_refused_writes_total").increment(1);
        let of_lease = if self.lease == LeaseState::Unconfirmed { no_region } else { no_lease };
        self.refusal.clone().unwrap_or_else(of_lease)
    }

    /// Whether [`WriteGate::note_write`] must follow the evaluation of this work.
    pub(super) fn tracks(&self, work: &Work) -> bool {
        self.is_guarded() && !self.is_closed() && may_write(work)
    }

    /// Records the group's clock after work that may have written.
    pub(super) fn note_write(&mut self, clock: Hlc) {
        debug_assert!(clock >= self.last_write, "the clock of a proposer never goes back");
        self.last_write = clock;
    }
}

impl Leader {
    /// Reads the home row. Call it before a new leader evaluates anything, and after any change.
    pub fn load_home(&mut self, rows: &dyn Rows) -> io::Result<()> {
        let view = View::new(rows, &mut self.run.overlay);
        let Some(row) = HomeRow::read(&view)? else { return Ok(()) };
        let (own, home) = (self.context.origin, row.statement.home);
        let is_here = home.cluster == own.cluster;
        let opens_early = is_here && flaws::has(Flaw::HomeOpensEarly);
        let is_open = row.is_open(own.incarnation) || opens_early;
        let held_until = self.gate.held_until.filter(|_| is_open);
        let closed = !is_open || held_until.is_some();
        debug_assert!(
            is_here || closed,
            "a group is open only under an assignment to its own cluster"
        );
        debug_assert!(
            self.gate.home <= Some(home),
            "a group never returns to an earlier assignment"
        );
        if (self.gate.home, self.gate.closed) != (Some(home), closed) {
            let (group, name, epoch) = (self.context.group, &row.statement.name, home.epoch);
            tracing::info!(%group, home = %name, epoch, open = !closed, "following the home");
        }
        let refusal = (!is_here).then(|| read_only(&row.statement.name));
        let LocalRow { guard, closed_at, .. } = LocalRow::read(&view)?;
        // A new leader, or one that needed no lease, has not tracked the writes so far.
        let last_write = if self.gate.closed || self.gate.is_guarded() {
            self.gate.last_write
        } else if row.open_in.is_some() {
            self.run.clock_at(0)
        } else {
            closed_at
        };
        let (waits, guarded) = (guard.waits, Some(Guarded::of(&row, guard)));
        self.gate = WriteGate {
            waits,
            last_write,
            delivered: self.gate.delivered,
            guarded: guarded.filter(|it| is_open && it.guard.automatic).map(Arc::new),
            lease: LeaseState::Held,
            closed,
            refusal,
            home: Some(home),
            discarded_ms: row.discarded_ms,
            held_until,
        };
        self.policy.has_home = true;
        Ok(())
    }

    /// What the group needs a lease for, if it is an open automatic home.
    pub(crate) fn guarded(&self) -> Option<&Arc<Guarded>> {
        self.gate.guarded.as_ref()
    }

    /// Call it before each piece of work while the group is [`guarded`](Leader::guarded).
    pub(crate) fn set_lease(&mut self, lease: LeaseState) {
        assert!(self.gate.is_guarded(), "only an open automatic home has a lease");
        self.gate.lease = lease;
    }

    /// Whether the group needs a lease or the confirmations of its peers.
    pub(crate) fn needs_permission(&self) -> bool {
        self.gate.is_guarded() || self.gate.waits
    }

    /// Takes note of how far a peer has confirmed the group's writes.
    pub(crate) fn set_delivered(&mut self, delivered: Hlc) {
        self.gate.delivered = delivered;
    }

    /// Whether the group is closed, and may hold a client's write that a takeover would undo.
    pub(super) fn is_closed_unconfirmed(&mut self, rows: &dyn Rows) -> io::Result<bool> {
        let WriteGate { waits, last_write, delivered, .. } = self.gate;
        if !waits || !self.gate.is_closed() || last_write <= delivered {
            return Ok(false);
        }
        let view = View::new(rows, &mut self.run.overlay);
        Ok(last_write > home::unconfirmed::confirmed_until(&view, self.context.origin.cluster)?)
    }

    /// As [`Leader::load_home`], after a change that may have closed the group.
    pub(super) fn reload_home(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<()> {
        let before = self.gate.home;
        self.load_home(rows)?;
        if self.gate.home != before && self.gate.refusal.is_some() {
            // Ends every poll, so that blocked clients get their error without delay.
            self.rouse_due(rows, LeaderClock { now: clock.now + WAIT_MAX, ..clock })?;
        }
        Ok(())
    }

    /// Adopts the map's home assignment and any order to rewind, unless the group has already
    /// done so.
    pub fn follow_home(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        order: &NamespaceHome,
    ) -> io::Result<()> {
        let context = self.context.clone();
        let is_due = order.is_loading(context.origin.incarnation);
        let discard = order.discard.filter(|it| is_due && it.cut_off_ms > self.gate.discarded_ms);
        if (Some(order.home) <= self.gate.home && discard.is_none())
            || !self.policy.level.has(Feature::Homes)
            || self.run.is_stopped()
            || self.split.is_closed()
            || !self.run.synced(&context, rows)?.is_on()
        {
            return Ok(());
        }
        self.close();
        let statement = Statement { home: order.home, name: order.name.clone() };
        self.entry(clock, oneshot::channel().0, |proposer, stamp| {
            let moment = Moment::new(proposer, stamp.hlc);
            let mut view = View::new(rows, &mut proposer.overlay);
            home::settle(&mut view, &context, moment, Some(&statement))?;
            discard.map_or(Ok(()), |order| home::rewind::begin(&mut view, &context, moment, order))
        })?;
        self.close();
        self.reload_home(rows, clock)
    }

    /// Acts on a notice in an entry of its own.
    pub(super) fn take_notice(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        request: &NoticeRequest,
        answer: oneshot::Sender<EntryOutcome>,
    ) -> io::Result<()> {
        let context = self.context.clone();
        let feature = match request.notice {
            Notice::Differs | Notice::AcceptLoss => Feature::IncompleteCopies,
            Notice::Audit(_) => Feature::AuditCheckpoints,
            Notice::Guard(_) => Feature::AutomaticFailover,
            Notice::Dependency(_) => Feature::OrderedMoves,
            // `stay_open` checks its own, later level.
            Notice::Assignment(_) | Notice::RolledBack | Notice::CutOff | Notice::StayOpen(_) => {
                Feature::LostState
            }
        };
        if request.incarnation != context.origin.incarnation
            || !self.policy.level.has(feature)
            || !self.run.synced(&context, rows)?.is_on()
        {
            let _ = answer.send(EntryOutcome::NotApplied);
            return Ok(());
        }
        self.close();
        self.entry(clock, answer, |proposer, stamp| {
            let moment = Moment::new(proposer, stamp.hlc);
            let view = &mut View::new(rows, &mut proposer.overlay);
            match &request.notice {
                Notice::Assignment(seen) => home::settle(view, &context, moment, Some(seen)),
                Notice::RolledBack => home::rolled_back(view, moment),
                Notice::CutOff => home::cut_off(view, moment),
                Notice::StayOpen(until) => home::stay_open(view, &context, moment, *until),
                Notice::Guard(guard) => guard::adopt(view, guard),
                Notice::Differs => incomplete::differs(view, &context, moment),
                Notice::AcceptLoss => home::accept_loss(view, &context, moment),
                Notice::Audit(checkpoint) => {
                    checkpoint.store(view);
                    Ok(())
                }
                Notice::Dependency(dependency) => {
                    view.put(keys::single(keys::DEPENDENCY), dependency.encode(), Parts::NONE);
                    Ok(())
                }
            }
        })?;
        self.close();
        self.reload_home(rows, clock)
    }
}

#[cfg(test)]
mod tests;
