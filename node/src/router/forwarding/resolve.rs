//! Finds the outcome of a write that its home has not answered, from the
//! [recorded reply](flotilla_group::messages::recorded) that travels with the write.
//!
//! * If this cluster has the record, the client gets that reply.
//! * If the home has moved, and this cluster has all of the former home that will ever count, a
//!   write without a record was not applied. It is then sent to the new home.
//!
//! This is done only under `--wait-regions`. Without it operators apply the former home's cut-off
//! writes, which would repeat one that was sent again.

use super::execute::outcome_of;
use super::patience::{Patience, RESEND_AGES};
use super::send::{Exchanged, Sending};
use super::{HOME_WAIT_MAX, Obstacle, is_abandoned, not_applied};
use crate::router::scatter::place;
use crate::router::{RETRY_PAUSE_MAX, Router};
use crate::server::SessionView;
use crate::server::forwarding::{HomeRequest, is_message};
use flotilla_group::messages::forwarding::{Step, StepOutcome};
use flotilla_group::messages::recorded::{ReplyLookup, ReplyQuery};
use flotilla_protocol::command::Command;
use flotilla_topology::api::{ClusterMap, Home, NamespaceInfo};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::Slot;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// How long an answer may take before its record is looked for, and the pause between such lookups.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// How long one lookup may take. The leader's search reaches further back by as much.
const LOOKUP_MAX: Duration = Duration::from_secs(1);
/// How long an unanswered write waits if no takeover is in sight. After 5 s, redis-py would resend
/// it without telling its caller.
const SHORT_WAIT_MAX: Duration = Duration::from_secs(4);
/// The pause between two checks of whether a home that left a write unanswered serves again.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// An attempt whose reply the home records.
struct Attempt<'a> {
    request: &'a HomeRequest,
    patience: Patience,
    namespace: &'a NamespaceInfo,
    home: Home,
    /// This cluster's group of the keys.
    group: GroupId,
    id: u64,
    sent: Instant,
}

impl Attempt<'_> {
    /// Whether its reply must wait until the other groups are known to lack nothing (`hold`).
    fn needs_hold(&self) -> bool {
        !self.request.is_blocking && !self.namespace.options.colocated
    }
}

impl Router {
    /// The group and first slot of a request that can be recorded: one write, all of whose effects
    /// are in one group.
    pub(super) fn place_of_record(
        &self,
        map: &ClusterMap,
        session: SessionView,
        steps: &[Step],
    ) -> Option<(GroupId, Slot)> {
        let [step] = steps else { return None };
        let is_shipped =
            |it: &Command| is_message(it) || (it.first_key().is_some() && !it.spans_groups());
        let mut keys =
            step.commands().filter(|it| !is_message(it)).flat_map(Command::keys).peekable();
        let is_recordable = step.writes()
            && keys.peek().is_some()
            && step.commands().all(is_shipped)
            && self.routes.policy(map, session.namespace).allows(Feature::Forwarding);
        is_recordable.then(|| place(map, session, keys).ok()).flatten()
    }

    /// Sends a request whose reply the home records. `None` if it must be sent without a record.
    pub(super) async fn send_recorded(
        self: &Arc<Self>,
        sending: Sending<'_>,
    ) -> Result<Option<StepOutcome>, Obstacle> {
        let Sending { map, namespace, home, request, patience, .. } = sending;
        let Some((group, _)) = self.place_of_record(map, request.session, &request.steps) else {
            return Ok(None);
        };
        let (id, sent) = (rand::random(), Instant::now());
        let attempt = Attempt { request, patience, namespace, home, group, id, sent };
        // A takeover can be over before the link to a dead home has timed out.
        let mut resolved = Box::pin(self.resolve(&attempt));
        let exchanged = tokio::select! {
            biased;
            exchanged = self.exchange(sending, Some(id)) => exchanged?,
            outcome = &mut resolved => return Ok(Some(outcome)),
        };
        let Exchanged::Outcomes(mut outcomes) = exchanged else { return Ok(None) };
        let outcome = outcomes.swap_remove(0);
        if outcome.is_resend() || !outcome.reply().is_error() || !outcome.reply().may_have_written()
        {
            return Ok(Some(outcome));
        }
        Ok(Some(tokio::select! {
            found = resolved => found,
            found = Box::pin(self.resolve_at_same_home(&attempt)) => found.unwrap_or(outcome),
            () = self.give_up(&attempt) => outcome,
        }))
    }

    /// Returns only once the outcome is known.
    async fn resolve(&self, attempt: &Attempt<'_>) -> StepOutcome {
        sleep(LOOKUP_INTERVAL).await;
        let mut last_lookup = (attempt.sent, None);
        loop {
            let successor = self.successor(attempt).await;
            let is_due = last_lookup.1 != successor || last_lookup.0.elapsed() >= LOOKUP_INTERVAL;
            if is_due && (successor.is_some() || !attempt.needs_hold()) {
                if let Some(outcome) = self.look_up(attempt, successor).await {
                    return outcome;
                }
                last_lookup = (Instant::now(), successor);
            }
            sleep(RETRY_PAUSE_MAX).await;
        }
    }

    /// The assignment that has moved the home away, once this cluster has the writes before it.
    async fn successor(&self, attempt: &Attempt<'_>) -> Option<Home> {
        let (map, namespace) = (self.routes.map()?, attempt.namespace);
        let (home, _) = self.routes.home_and_writability(&map, namespace)?;
        let has_moved = home > attempt.home && home.cluster != attempt.home.cluster;
        (has_moved && self.routes.is_handed_over(&map, namespace.id, home).await).then_some(home)
    }

    /// Waits until the same home answers again, as after the loss of a syncer or a leader. A write
    /// without a record stays unknown, because that home may yet apply it.
    async fn resolve_at_same_home(&self, attempt: &Attempt<'_>) -> Option<StepOutcome> {
        while !self.catch_up_with(attempt.namespace, attempt.home.cluster).await {
            sleep(PROBE_INTERVAL).await;
        }
        self.look_up(attempt, None).await
    }

    async fn look_up(&self, attempt: &Attempt<'_>, successor: Option<Home>) -> Option<StepOutcome> {
        let Attempt { group, id, sent, .. } = *attempt;
        let age = sent.elapsed() + LOOKUP_MAX;
        let query = ReplyQuery { group, id, age_ms: age.as_millis() as u64 + 1, successor };
        let lookup = timeout(LOOKUP_MAX, self.routes.recorded_reply(query)).await.ok()?.ok()?;
        let (label, outcome) = match lookup {
            // After a pause of this process, a late answer can beat the timeout.
            ReplyLookup::Absent if sent.elapsed() <= age => {
                ("absent", StepOutcome::Resend(not_applied("the former home was lost")))
            }
            _ => ("applied", outcome_of(lookup.reply()?)),
        };
        metrics::counter!("flotilla_forwarding_resolved_total", "outcome" => label).increment(1);
        Some(outcome)
    }

    /// Returns when the client should be told that the outcome is unknown.
    async fn give_up(&self, attempt: &Attempt<'_>) {
        let Attempt { request, patience, sent, .. } = attempt;
        let is_short = || {
            sent.elapsed() < SHORT_WAIT_MAX
                && !patience.ends_within(RETRY_PAUSE_MAX, Instant::now())
        };
        while sent.elapsed() < HOME_WAIT_MAX
            && !is_abandoned(request)
            && (is_short() || self.is_worth_waiting(attempt))
        {
            request.limits.presence.iter().for_each(|presence| presence.ask());
            sleep(RETRY_PAUSE_MAX).await;
        }
    }

    /// Whether to risk the client's timeout: for a popped element, or for a takeover. That of
    /// several survivors takes too long to hold the reply to an applied write. A short
    /// `forwarding_wait` says that clients do not wait for any.
    fn is_worth_waiting(&self, attempt: &Attempt<'_>) -> bool {
        let leased =
            self.routes.forwarding.waiting_homes.lock().get(&attempt.namespace.id).copied();
        let is_lost = leased.flatten() != Some(attempt.home.cluster);
        let is_sole_survivor = self.routes.map().is_some_and(|map| map.peers.len() == 1);
        let is_patient =
            self.routes.forwarding.options().wait.is_none_or(|it| it >= RESEND_AGES.end);
        attempt.request.is_blocking
            || (is_lost && is_patient && (is_sole_survivor || !attempt.needs_hold()))
    }
}
