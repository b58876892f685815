//! The standby's side of one attempt: makes a request of the steps, and judges what becomes of it.

use super::detour::STALE_READ_MAX;
use super::frames::{Route, Sent, are_quick, late, may_share};
use super::patience::Patience;
use super::source::OwnCopy;
use super::{Obstacle, loading, not_applied, scope};
use crate::router::Router;
use crate::server::forwarding::HomeRequest;
use crate::server::unknown_outcome;
use bytes::Bytes;
use flotilla_group::messages::forward_frame::{DetourNotice, Framing, OnDetour};
use flotilla_group::messages::forwarding::{ForwardAnswer, ForwardRequest, Step, StepOutcome};
use flotilla_group::messages::script::long_body;
use flotilla_protocol::command::{Family, Id};
use flotilla_protocol::resp::{Protocol, Reply};
use flotilla_topology::api::{ClusterMap, Home, NamespaceInfo};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use futures::future::try_join_all;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// One attempt to execute a request in another cluster.
#[derive(Clone, Copy)]
pub(super) struct Sending<'a> {
    pub(super) map: &'a ClusterMap,
    pub(super) namespace: &'a NamespaceInfo,
    pub(super) home: Home,
    pub(super) request: &'a HomeRequest,
    pub(super) patience: Patience,
    /// Only a first attempt shares a frame, because a later one may wait for a large command.
    pub(super) may_share: bool,
    /// The state of this cluster's copy, if that is bypassed. The replies are then not held.
    pub(super) detour: Option<OwnCopy>,
}

impl Sending<'_> {
    fn is_unheld_write(&self) -> bool {
        self.detour.is_some() && !self.request.is_read
    }

    /// For how long the home's answer is awaited, if less than the deadline allows.
    fn answer_time_max(&self) -> Option<Duration> {
        match self.request.is_read {
            true => (self.detour == Some(OwnCopy::Stale)).then_some(STALE_READ_MAX),
            false => self
                .patience
                .until_resend(Instant::now())
                .filter(|_| are_quick(&self.request.steps)),
        }
    }

    /// The obstacle when the home refuses until an operator acts.
    fn refused(&self, cause: String) -> Obstacle {
        match self.detour {
            None => Obstacle::Lasting(Reply::error(format!("ERR {cause}"))),
            // The next attempt reads the stale copy.
            Some(OwnCopy::Stale) => Obstacle::Passing(cause),
            Some(_) if self.request.is_read => Obstacle::Lasting(loading(&cause)),
            Some(_) => Obstacle::Lasting(not_applied(&cause)),
        }
    }
}

/// Which long scripts a request carries. It carries none of them twice.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bodies {
    /// Those that the client has sent. The home has usually cached the others.
    OfEval,
    All,
}

/// What the home made of a request.
pub(super) enum Exchanged {
    /// One for each step.
    Outcomes(Vec<StepOutcome>),
    /// It executed nothing, because it cannot record the reply.
    Unrecordable,
}

impl Router {
    /// Executes the request's steps in another cluster.
    pub(super) async fn send_to_home(
        self: &Arc<Self>,
        mut sending: Sending<'_>,
    ) -> Result<Vec<StepOutcome>, Obstacle> {
        if sending.is_unheld_write() {
            self.send_notices(sending, true).await.map_err(Obstacle::Passing)?;
        } else if !sending.request.is_read {
            let checked = self.check_own_copy(sending.map, sending.namespace, sending.home).await;
            checked.map_err(|cause| Obstacle::Passing(cause.into()))?;
        }
        if sending.detour.is_none()
            && self.routes.forwarding.waiting_homes.lock().contains_key(&sending.namespace.id)
        {
            match self.send_recorded(sending).await? {
                Some(outcome) => return Ok(vec![outcome]),
                // The home then waits for a peer, and a shared frame would wait with it.
                None => sending.may_share = false,
            }
        }
        match self.exchange(sending, None).await? {
            Exchanged::Outcomes(outcomes) => Ok(outcomes),
            Exchanged::Unrecordable => Err(Obstacle::Passing("the home executed nothing".into())),
        }
    }

    /// Tells all nodes of a write without a hold, for each namespace that it may change.
    async fn send_notices(&self, sending: Sending<'_>, is_trial: bool) -> Result<(), String> {
        let Sending { map, namespace, request, .. } = sending;
        let all = scope::namespaces(map, namespace.id, &request.steps).unwrap_or_default();
        let each = all.into_iter().filter_map(|id| map.namespace(id)).map(|info| async move {
            let home = match self.routes.home_and_writability(map, info) {
                Some((home, _)) if info.id != namespace.id => home,
                _ => sending.home,
            };
            let assignment = self.routes.forwarding.assignments.get(map, info.id, home);
            let notice = DetourNotice { namespace: info.id, home, is_trial };
            assignment.notices.send(&self.routes, notice).await
        });
        try_join_all(Vec::from_iter(each)).await.map(drop)
    }

    /// Says why a write could not be read here afterwards.
    pub(super) async fn check_own_copy(
        &self,
        map: &ClusterMap,
        namespace: &NamespaceInfo,
        home: Home,
    ) -> Result<(), &'static str> {
        let assignment = self.routes.forwarding.assignments.get(map, namespace.id, home);
        if !assignment.is_followed_by(map.cluster, (&self.routes, map), namespace) {
            return Err(
                "the link from the home is paused or down, or this cluster has yet to catch up or \
                 rejoin",
            );
        }
        if assignment.arrivals.is_overdue() {
            return Err("the home's earlier writes have not arrived in this cluster");
        }
        if !self.routes.is_handed_over(map, namespace.id, home).await {
            return Err("this cluster still lacks the last writes of a former home");
        }
        Ok(())
    }

    fn route(
        &self,
        map: &ClusterMap,
        namespace: &NamespaceInfo,
        home: Home,
        is_detour: bool,
    ) -> Route {
        let has_frames = self.routes.policy(map, namespace.id).allows(Feature::ForwardFrames);
        Route {
            home: home.cluster,
            assignment: self.routes.forwarding.assignments.get(map, namespace.id, home),
            framing: if has_frames { Framing::Frames } else { Framing::Single },
            detour: is_detour.then_some(OnDetour { has_users: map.users_version > 0 }),
        }
    }

    /// Sends the steps once, and holds their replies.
    pub(super) async fn exchange(
        self: &Arc<Self>,
        sending: Sending<'_>,
        reply_id: Option<u64>,
    ) -> Result<Exchanged, Obstacle> {
        let Sending { map, namespace, home, request, patience, detour, .. } = sending;
        let route = self.route(map, namespace, home, detour.is_some());
        let is_held = !request.is_read && detour.is_none();
        let is_shared =
            sending.may_share && route.framing == Framing::Frames && may_share(&request.steps);
        let name = map.peer(home.cluster).map_or("?", |peer| &peer.name);
        let about = |reason: &str| format!("forwarding to the home `{name}` failed: {reason}");
        for bodies in [Bodies::OfEval, Bodies::All] {
            let message = ForwardRequest {
                is_resp3: request.session.protocol == Protocol::Resp3,
                deleter: request.deleter.clone(),
                steps: with_bodies(&request.steps, bodies),
                reply_id,
                ..empty_request(namespace, home)
            };
            let send = async {
                match is_shared {
                    true => self.send_shared(&route, message, patience).await,
                    false => self.send_alone(&route, message, (patience, is_held)).await,
                }
            };
            let sent = match sending.answer_time_max() {
                Some(left) => timeout(left, send).await.unwrap_or_else(|_| late()),
                None => send.await,
            };
            let (outcomes, mut missing) = match sent {
                Sent::Answered { answer: ForwardAnswer::NeedsBodies, .. } => continue,
                Sent::Answered { answer: ForwardAnswer::Unrecordable, .. } => {
                    return Ok(Exchanged::Unrecordable);
                }
                Sent::Answered {
                    answer: ForwardAnswer::Executed { outcomes, .. },
                    missing,
                    ..
                } => (outcomes, missing),
                Sent::Unavailable(reason) => return Err(Obstacle::Passing(about(&reason))),
                Sent::Unknown(reason) => return Ok(self.unanswered(request, &about(&reason))),
                Sent::Refused(reason) => {
                    self.note_obstacle(request, &about(&reason));
                    return Err(sending.refused(about(&reason)));
                }
            };
            if outcomes.len() != request.steps.len() {
                return Ok(self.unanswered(request, &about("its answer cannot be read")));
            }
            if sending.is_unheld_write() && !outcomes.iter().all(StepOutcome::is_resend) {
                missing = self.send_notices(sending, false).await.err();
            }
            let Some(cause) = missing.as_deref().map(about) else {
                return Ok(Exchanged::Outcomes(outcomes));
            };
            self.note_obstacle(request, &cause);
            let unread = |(step, outcome)| unreadable(request, step, outcome, &cause);
            return Ok(Exchanged::Outcomes(
                request.steps.iter().zip(outcomes).map(unread).collect(),
            ));
        }
        Err(Obstacle::Passing(about("it did not accept a script")))
    }

    /// Whether `cluster` answers as the home, and all that it has acknowledged then arrives here.
    pub(super) async fn catch_up_with(
        &self,
        namespace: &NamespaceInfo,
        cluster: ClusterId,
    ) -> bool {
        let Some(map) = self.routes.map() else { return false };
        let known = self.routes.home_and_writability(&map, namespace);
        let Some((home, _)) = known.filter(|(home, _)| home.cluster == cluster) else {
            return false;
        };
        let sent =
            self.send_nothing(&self.route(&map, namespace, home, false), namespace, home).await;
        matches!(sent, Sent::Answered { answer: ForwardAnswer::Executed { .. }, missing: None, .. })
    }

    /// Asks whether the home would serve a detour.
    pub(super) async fn probe_home(
        &self,
        map: &ClusterMap,
        namespace: &NamespaceInfo,
        home: Home,
    ) -> Sent {
        self.send_nothing(&self.route(map, namespace, home, true), namespace, home).await
    }

    async fn send_nothing(&self, route: &Route, namespace: &NamespaceInfo, home: Home) -> Sent {
        let patience = Patience { began: Instant::now(), deadline: None };
        let is_held = route.detour.is_none();
        self.send_alone(route, empty_request(namespace, home), (patience, is_held)).await
    }

    /// The outcomes of a request that the home may have executed.
    fn unanswered(&self, request: &HomeRequest, cause: &str) -> Exchanged {
        self.note_obstacle(request, cause);
        Exchanged::Outcomes(request.steps.iter().map(|step| lost(request, step, cause)).collect())
    }

    fn note_obstacle(&self, request: &HomeRequest, cause: &str) {
        self.routes.forwarding.stats.note_obstacle(request.session.namespace, cause);
    }
}

fn empty_request(namespace: &NamespaceInfo, home: Home) -> ForwardRequest {
    let (namespace, steps) = (namespace.spec.name.clone(), Vec::new());
    ForwardRequest { namespace, home, is_resp3: false, deleter: None, steps, reply_id: None }
}

fn with_bodies(steps: &[Step], bodies: Bodies) -> Vec<Step> {
    let (mut steps, mut carried) = (steps.to_vec(), HashSet::new());
    for command in steps.iter_mut().flat_map(Step::commands_mut) {
        let Some(digest) = long_body(command) else { continue };
        let is_wanted = bodies == Bodies::All || matches!(command.spec.id, Id::Eval | Id::EvalRo);
        if !(is_wanted && carried.insert(digest)) {
            command.args[1] = Bytes::new();
        }
    }
    steps
}

/// The outcome of a step whose result cannot be read in this cluster.
fn unreadable(
    request: &HomeRequest,
    step: &Step,
    at_home: StepOutcome,
    cause: &str,
) -> StepOutcome {
    let is_script = step.commands().any(|command| command.spec.family == Family::Scripting);
    match &at_home {
        StepOutcome::Resend(_) => at_home,
        _ if at_home.reply().is_error() && !is_script => at_home,
        _ if matches!((step, at_home.reply()), (Step::Transaction(_), Reply::NullArray)) => at_home,
        // The reply has the only copy of a popped element.
        StepOutcome::Final(_) if request.is_blocking => at_home,
        _ => lost(request, step, cause),
    }
}

/// The outcome of a step whose reply is lost.
fn lost(request: &HomeRequest, step: &Step, cause: &str) -> StepOutcome {
    if step.writes() {
        StepOutcome::Final(unknown_outcome(format!(
            "UNKNOWN outcome: {cause}; this command may have been applied or may yet be: WATCH and \
             read its key before you retry it"
        )))
    } else if request.steps.len() == 1 || request.is_read {
        StepOutcome::Resend(not_applied(cause))
    } else {
        // A second attempt could see the writes that followed it.
        StepOutcome::Final(Reply::error(format!("TRYAGAIN not read: {cause}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::tests::{command, session};
    use crate::server::BatchLimits;
    use flotilla_group::messages::script::{Caller, seal};
    use flotilla_script::Digest;

    #[test]
    fn a_long_body_is_sent_once_and_at_first_only_for_eval() {
        let body = Bytes::from(vec![b' '; 1000]);
        let call = |line| {
            let script = Some((Digest::of(&body), body.clone()));
            Step::Command(seal(command(line), script, Caller::default()))
        };
        let steps = ["EVALSHA s 0", "EVAL s 0", "EVAL s 0"].map(call);
        for (bodies, expected) in [(Bodies::OfEval, [0, 1000, 0]), (Bodies::All, [1000, 0, 0])] {
            let sent = with_bodies(&steps, bodies);
            let sizes = sent.iter().flat_map(Step::commands).map(|call| call.args[1].len());
            assert_eq!(Vec::from_iter(sizes), expected);
        }
    }

    #[test]
    fn a_write_that_has_not_arrived_is_unknown_unless_that_would_lose_a_popped_element() {
        let is_kept = |line, at_home: StepOutcome| {
            let request = HomeRequest {
                session: session(),
                steps: vec![Step::Command(command(line))],
                limits: BatchLimits::of_writes(usize::MAX, None),
                deadline: None,
                is_blocking: command(line).may_block(),
                is_read: false,
                needs_home_clock: false,
                watched_home: None,
                deleter: None,
                stop: None,
            };
            let outcome = unreadable(&request, &request.steps[0], at_home.clone(), "late");
            let is_unknown = outcome.reply().is_error() && outcome.reply().may_have_written();
            assert!(outcome == at_home || (is_unknown && !outcome.is_resend()));
            outcome == at_home
        };
        assert!(!is_kept("SET k v", StepOutcome::Final(Reply::Ok)));
        assert!(is_kept("INCR k", StepOutcome::Final(Reply::error("WRONGTYPE x"))));
        assert!(!is_kept("EVAL s 0", StepOutcome::Final(Reply::error("ERR x"))));
        assert!(is_kept("BLPOP q 0", StepOutcome::Final(Reply::bulks(["q", "job"]))));
        assert!(!is_kept("BLPOP q 0", StepOutcome::Unconfirmed(Reply::bulks(["q", "job"]))));
    }
}
