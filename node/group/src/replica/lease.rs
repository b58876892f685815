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
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::Home;
use flotilla_topology::stamp::Hlc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// The longest that a reply is held. It covers giving up on a peer, and leaves time for the reply
/// to reach a node that forwarded the write.
const HOLD_MAX: Duration = Duration::from_secs(6);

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
            true if guard.strict && self.refuses => LeaseState::Unconfirmed,
            true => LeaseState::Held,
            false if self.is_lost => LeaseState::Lost,
            false => LeaseState::Awaited,
        }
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
        provisional: Option<oneshot::Sender<Reply>>,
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
            tokio::spawn(async move {
                // If the evaluator has dropped the work, so is its answer.
                let Ok(mut outcomes) = outcomes.await else { return };
                let written = applied.borrow().own.hlc;
                send_ahead(provisional.filter(|_| guarded.guard.waits), &mut outcomes);
                let _ = answer.send(release(outcomes, permission, &guarded, written).await);
            });
        }
    }
}

/// Waits until the outcomes may be sent. Those that may not become unknown.
async fn release(
    mut outcomes: Vec<Outcome>,
    mut permission: watch::Receiver<Permission>,
    guarded: &Guarded,
    written: Hlc,
) -> Vec<Outcome> {
    let is_done = |outcome: &Outcome| matches!(outcome, Outcome::Done(_));
    let mut allowed = (!outcomes.iter().any(is_done)).then_some(true);
    let decided = permission.wait_for(|now| {
        allowed = allowed.or_else(|| now.decide(guarded, written));
        allowed.is_some()
    });
    let _ = tokio::time::timeout(HOLD_MAX, decided).await;
    if allowed != Some(true) {
        metrics::counter!("flotilla_home_unconfirmed_replies_total").increment(1);
        outcomes.iter_mut().filter(|it| is_done(it)).for_each(|it| *it = Outcome::Unknown);
    }
    outcomes
}
