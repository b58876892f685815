//! Enforces an automatic home's lease and `--wait-regions`: a write is admitted only under the
//! lease, and its reply is held until the lease and a peer's confirmation allow it.
//!
//! The node asks the voters and the syncer, and publishes what they say in the group's slot.

use super::AppliedState;
use super::provisional::send_ahead;
use crate::leader::home::{LeaseState, may_write};
use crate::leader::{Leader, Work};
use crate::messages::exec::Outcome;
use crate::sync::home::guard::Guarded;
use flotilla_failover::clock::boot_ms;
use flotilla_failover::confirmation::Released;
use flotilla_failover::lease::Lease;
use flotilla_failover::pacing::LogPoint;
use flotilla_topology::api::{Cause, Home};
use flotilla_topology::stamp::Hlc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};

/// The longest that a reply is held. It covers giving up on a peer, and leaves time for the reply
/// to reach a node that forwarded the write.
const HOLD_MAX: Duration = Duration::from_secs(6);
/// Pacing delays no reply beyond this age. It is then sent, however far behind the link is.
const PACED_MAX: Duration = Duration::from_secs(3);

/// What a group's replies wait for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Permission {
    /// The grants that the node holds.
    pub lease: Arc<Lease>,
    /// The node has been without the lease for a while, so nothing should wait for it.
    pub is_lost: bool,
    /// How far a peer has confirmed the group's writes.
    pub delivered: Option<Hlc>,
    /// The assignment under which a majority has recorded that the group is alone.
    pub alone: Option<Home>,
    /// No peer confirms the writes of a strict group.
    pub refuses: bool,
    /// While writers are paced: the [`LogPoint::bytes`] after which replies are delayed.
    pub paced_after: Option<u64>,
    /// A timestamp that a peer must confirm like a write, because a change of definitions waits.
    pub probed: Option<Hlc>,
    /// Rises whenever definitions may have been acknowledged that no peer has.
    pub definitions_released: u64,
    /// The value of that count up to which a peer has confirmed them.
    pub definitions_confirmed: u64,
}

impl Permission {
    /// Whether a change of definitions may be acknowledged without a peer. If so, it is counted.
    pub fn release_definitions(&mut self, guarded: &Guarded) -> bool {
        let is_released = self.is_alone(guarded) && self.state(guarded) == LeaseState::Held;
        self.definitions_released += u64::from(is_released);
        is_released
    }

    /// Whether a takeover could lose acknowledged definitions.
    pub fn has_unconfirmed_definitions(&self) -> bool {
        self.definitions_confirmed < self.definitions_released
    }

    fn is_alone(&self, guarded: &Guarded) -> bool {
        self.alone == Some(guarded.terms.home) && !guarded.guard.strict
    }

    fn state(&self, Guarded { guard, terms }: &Guarded) -> LeaseState {
        match self.lease.permits(guard, terms, boot_ms()) {
            true if guard.may_refuse() && self.refuses => LeaseState::Unconfirmed,
            true => LeaseState::Held,
            false if self.is_lost => LeaseState::Lost,
            false => LeaseState::Awaited,
        }
    }

    fn delays(&self, end: LogPoint) -> bool {
        self.paced_after.is_some_and(|bytes| end.bytes > bytes)
            && self.delivered < Some(end.written)
    }

    /// Whether a write may be acknowledged; `None` while that is undecided.
    fn decide(&self, guarded: &Guarded, written: Hlc) -> Option<bool> {
        let released = Released { delivered: self.delivered, alone: self.is_alone(guarded) };
        match self.state(guarded) {
            LeaseState::Held | LeaseState::Unconfirmed => {
                (!guarded.guard.waits || released.includes(written)).then_some(true)
            }
            LeaseState::Awaited => None,
            LeaseState::Lost => Some(false),
        }
    }
}

impl AppliedState {
    /// The end of the applied log.
    pub fn log_point(&self) -> LogPoint {
        LogPoint { written: self.own.hlc, bytes: self.bytes }
    }
}

/// Shared by a group's evaluator and its node.
#[derive(Debug, Default)]
pub struct LeaseSlot(watch::Sender<Permission>);

impl LeaseSlot {
    /// Changes the permission. No reply is released while `change` runs.
    pub fn update(&self, change: impl FnOnce(&mut Permission)) {
        self.0.send_if_modified(|permission| {
            let before = permission.clone();
            change(permission);
            *permission != before
        });
    }

    /// The current permission.
    pub fn get(&self) -> Permission {
        self.0.borrow().clone()
    }

    /// Tells the leader whether it holds the lease, and has the reply to a write held.
    pub(super) fn admit(
        &self,
        leader: &mut Leader,
        work: &mut Work,
        provisional: Option<oneshot::Sender<Vec<Outcome>>>,
        applied: &watch::Receiver<AppliedState>,
    ) {
        leader.set_delivered(self.0.borrow().delivered.unwrap_or(Hlc::ZERO));
        let Some(guarded) = leader.guarded().cloned() else { return };
        let state = self.0.borrow().state(&guarded);
        leader.set_lease(state);
        if state == LeaseState::Held
            && may_write(work)
            && let Work::Exec { answer, .. } | Work::Ask { answer, .. } = work
        {
            let (inner, outcomes) = oneshot::channel();
            let answer = std::mem::replace(answer, inner);
            let (permission, applied) = (self.0.subscribe(), applied.clone());
            let waits = leader.waits.clone();
            tokio::spawn(async move {
                // If the evaluator has dropped the work, so is its answer.
                let Ok(mut outcomes) = outcomes.await else { return };
                let end = applied.borrow().log_point();
                send_ahead(provisional.filter(|_| guarded.guard.waits), &mut outcomes);
                let began = std::time::Instant::now();
                let outcomes = release(outcomes, permission, &guarded, end).await;
                waits.record(Cause::Region, began, std::time::Instant::now());
                let _ = answer.send(outcomes);
            });
        }
    }
}

/// Waits until the outcomes may be sent. Those that may not become unknown.
async fn release(
    mut outcomes: Vec<Outcome>,
    mut permission: watch::Receiver<Permission>,
    guarded: &Guarded,
    end: LogPoint,
) -> Vec<Outcome> {
    let is_done = |outcome: &Outcome| matches!(outcome, Outcome::Done(_));
    let mut allowed = (!outcomes.iter().any(is_done)).then_some(true);
    let (began, may_pace) = (Instant::now(), allowed.is_none());
    let mut is_delayed = false;
    let decided = permission.wait_for(|now| {
        allowed = allowed.or_else(|| now.decide(guarded, end.written));
        is_delayed = may_pace && now.delays(end);
        allowed.is_some()
    });
    let _ = timeout_at(began + HOLD_MAX, decided).await;
    if is_delayed && allowed == Some(true) {
        allowed = Some(pace(&mut permission, guarded, end, began).await);
    }
    if allowed != Some(true) {
        metrics::counter!("flotilla_home_unconfirmed_replies_total").increment(1);
        outcomes.iter_mut().filter(|it| is_done(it)).for_each(|it| *it = Outcome::Unknown);
    }
    outcomes
}

/// Delays a reply that was released alone, and returns whether the lease still allows it. The
/// voters keep their mark until a peer has the write, so it needs no second release.
async fn pace(
    permission: &mut watch::Receiver<Permission>,
    guarded: &Guarded,
    end: LogPoint,
    began: Instant,
) -> bool {
    let _ = timeout_at(began + PACED_MAX, permission.wait_for(|now| !now.delays(end))).await;
    let mut state = LeaseState::Awaited;
    let known = permission.wait_for(|now| {
        state = now.state(guarded);
        state != LeaseState::Awaited
    });
    let _ = timeout_at(began + HOLD_MAX, known).await;
    matches!(state, LeaseState::Held | LeaseState::Unconfirmed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_failover::messages::Terms;
    use flotilla_failover::policy::{Clusters, Guard};
    use flotilla_protocol::resp::Reply;
    use flotilla_topology::ids::ClusterId;
    use futures::FutureExt;

    const HOME: Home = Home { epoch: 1, cluster: ClusterId(1) };
    const END: LogPoint = LogPoint { written: Hlc(5), bytes: 100 };

    /// A group that paces its writers. It has no lease, and needs none unless it is `automatic`.
    fn paced(automatic: bool) -> (LeaseSlot, Guarded) {
        let slot = LeaseSlot::default();
        slot.update(|it| (it.alone, it.paced_after, it.is_lost) = (Some(HOME), Some(99), true));
        let guard = Guard { automatic, waits: true, ..Guard::default() };
        (slot, Guarded { guard, terms: Terms { home: HOME, without: Clusters::new() } })
    }

    #[tokio::test]
    async fn a_paced_reply_is_sent_on_credit_on_confirmation_or_when_its_leader_steps_down() {
        let changes: [fn(&mut Permission); 3] = [
            |it| it.paced_after = Some(END.bytes),
            |it| it.delivered = Some(END.written),
            |it| (it.alone, it.paced_after) = (None, None),
        ];
        for change in changes {
            let ((slot, guarded), done) = (paced(false), vec![Outcome::Done(Reply::Ok)]);
            let mut reply = Box::pin(release(done.clone(), slot.0.subscribe(), &guarded, END));
            assert_eq!(reply.as_mut().now_or_never(), None);
            slot.update(change);
            assert_eq!(reply.now_or_never(), Some(done));
        }
    }

    #[tokio::test]
    async fn at_its_limit_a_paced_reply_is_sent_unless_the_lease_is_lost() {
        for needs_lease in [false, true] {
            let ((slot, guarded), began) = (paced(needs_lease), Instant::now() - PACED_MAX);
            assert_eq!(pace(&mut slot.0.subscribe(), &guarded, END, began).await, !needs_lease);
        }
    }
}
