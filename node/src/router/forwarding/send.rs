//! The standby's side of one attempt: sends steps through a syncer, and holds their replies.

use super::{Obstacle, not_applied};
use crate::router::Router;
use crate::server::forwarding::HomeRequest;
use crate::server::unknown_outcome;
use bytes::Bytes;
use flotilla_group::messages::forwarding::{ForwardAnswer, ForwardRequest, Step, StepOutcome};
use flotilla_group::messages::relay::{RELAY_TIME_MAX, RELAYED_BYTES_MAX, RelayRequest, Relayed};
use flotilla_group::messages::script::long_body;
use flotilla_net::transport::{Class, RpcError, kinds};
use flotilla_protocol::command::{Family, Id};
use flotilla_protocol::resp::{Protocol, Reply};
use flotilla_topology::api::{ClusterMap, Home, NamespaceInfo};
use flotilla_topology::ids::{ClusterId, Role};
use rand::seq::SliceRandom;
use std::collections::HashSet;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The bytes of requests that a node has in flight to its syncers. A larger request goes alone.
const IN_FLIGHT_BYTES_MAX: usize = 24 << 20;
/// What a request counts at least. This also keeps their number below the limit of a connection.
const REQUEST_BYTES_MIN: usize = 8 << 10;
/// How long one attempt waits for its turn.
const TURN_WAIT_MAX: Duration = Duration::from_secs(1);

/// One permit for each byte that may be in flight.
pub(super) struct InFlight(Semaphore);

impl Default for InFlight {
    fn default() -> InFlight {
        InFlight(Semaphore::new(IN_FLIGHT_BYTES_MAX))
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
        &self,
        map: &ClusterMap,
        namespace: &NamespaceInfo,
        home: Home,
        request: &HomeRequest,
    ) -> Result<Vec<StepOutcome>, Obstacle> {
        let checked = self.check_own_copy(map, namespace, home).await;
        checked.map_err(|cause| Obstacle::Passing(cause.into()))?;
        if let Some(outcome) = self.send_recorded(map, namespace, home, request).await? {
            return Ok(vec![outcome]);
        }
        match self.exchange(map, namespace, home, request, None).await? {
            Exchanged::Outcomes(outcomes) => Ok(outcomes),
            Exchanged::Unrecordable => Err(Obstacle::Passing("the home executed nothing".into())),
        }
    }

    /// Says why a write could not be read here afterwards.
    async fn check_own_copy(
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

    /// Sends the steps once, and holds their replies.
    pub(super) async fn exchange(
        &self,
        map: &ClusterMap,
        namespace: &NamespaceInfo,
        home: Home,
        request: &HomeRequest,
        reply_id: Option<u64>,
    ) -> Result<Exchanged, Obstacle> {
        let assignment = self.routes.forwarding.assignments.get(map, namespace.id, home);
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
            let relay = self.relay(map, home.cluster, message.encode());
            let late = |_| Relayed::Unknown("it did not answer in time".into());
            let answer = match timeout(time_left(request), relay).await.unwrap_or_else(late) {
                Relayed::Answered(answer) => answer,
                Relayed::Unavailable(reason) => return Err(Obstacle::Passing(about(&reason))),
                Relayed::Unknown(reason) => return Ok(self.unanswered(request, &about(&reason))),
                Relayed::Refused(reason) => {
                    self.note_obstacle(request, &about(&reason));
                    return Err(Obstacle::Lasting(Reply::error(format!("ERR {}", about(&reason)))));
                }
            };
            let (outcomes, token) = match ForwardAnswer::decode(&answer) {
                Ok(ForwardAnswer::NeedsBodies) => continue,
                Ok(ForwardAnswer::Unrecordable) => return Ok(Exchanged::Unrecordable),
                Ok(ForwardAnswer::Executed { outcomes, token })
                    if outcomes.len() == request.steps.len() =>
                {
                    (outcomes, token)
                }
                _ => return Ok(self.unanswered(request, &about("its answer cannot be read"))),
            };
            let memory = self.routes.reply_memory();
            memory.iter().for_each(|memory| _ = memory.cover_reads(answer.len()));
            let cause = about(if let Some(token) = token {
                if assignment.arrivals.wait(&self.routes, &token, time_left(request)).await {
                    return Ok(Exchanged::Outcomes(outcomes));
                }
                "its writes did not arrive in this cluster in time"
            } else {
                "one of its groups is closed or has no leader"
            });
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
        let relayed = self.relay(&map, home.cluster, empty_request(namespace, home).encode()).await;
        let Relayed::Answered(answer) = relayed else { return false };
        let Ok(ForwardAnswer::Executed { token: Some(token), .. }) = ForwardAnswer::decode(&answer)
        else {
            return false;
        };
        let assignment = self.routes.forwarding.assignments.get(&map, namespace.id, home);
        assignment.arrivals.wait(&self.routes, &token, RELAY_TIME_MAX).await
    }

    /// Asks the syncers in turn, the live ones first, until one has sent the request.
    async fn relay(&self, map: &ClusterMap, peer: ClusterId, body: Bytes) -> Relayed {
        if body.len() > RELAYED_BYTES_MAX {
            return Relayed::Refused(format!("a request may have {RELAYED_BYTES_MAX} bytes"));
        }
        let bytes = body.len().clamp(REQUEST_BYTES_MIN, IN_FLIGHT_BYTES_MAX) as u32;
        let turn = self.routes.forwarding.in_flight.0.acquire_many(bytes);
        let Ok(_permits) = timeout(TURN_WAIT_MAX, turn).await else {
            return Relayed::Unavailable("this node has too many requests in flight".into());
        };
        let payload = RelayRequest { peer, body }.encode();
        let mut syncers = Vec::from_iter(&map.syncers);
        syncers.shuffle(&mut rand::rng());
        syncers.sort_by_key(|syncer| !syncer.alive);
        let mut failure = None;
        for syncer in syncers {
            let Some(client) = self.routes.client(Role::Syncer, &syncer.name) else { continue };
            let call = client.call(Class::Forward, kinds::RELAY, payload.clone(), RELAY_TIME_MAX);
            match call.await.map(|answer| Relayed::decode(&answer)) {
                Ok(Ok(Relayed::Unavailable(reason))) => failure = failure.or(Some(reason)),
                Ok(Ok(relayed)) => return relayed,
                Err(RpcError::Unreachable(_) | RpcError::Refused(_)) => {}
                _ => return Relayed::Unknown(format!("syncer {} did not answer", syncer.name)),
            }
        }
        Relayed::Unavailable(failure.unwrap_or_else(|| "no syncer of this cluster answers".into()))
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

fn time_left(request: &HomeRequest) -> Duration {
    request.deadline.map_or(RELAY_TIME_MAX, |it| it.end.saturating_duration_since(Instant::now()))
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
    } else if request.steps.len() == 1 {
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
