//! The home's side: checks a frame of another cluster, executes it, and adds marks.
//!
//! The sender has checked its client's rights, and a script carries them. The home trusts that as
//! it trusts the sender's log.

use super::execute::Client;
use super::scope;
use crate::router::Router;
use crate::server::discovery::Writability;
use crate::server::samples::Sample;
use crate::server::{BatchLimits, ClientPort, SessionView, deletes_in_bulk, unknown_outcome};
use flotilla_group::messages::forward_frame::{Frame, FrameAnswer, Framing, HOLD_MAX, OnDetour};
use flotilla_group::messages::forwarding::{ForwardAnswer, ForwardRequest, Step, StepOutcome};
use flotilla_group::messages::marks::BacklogRequest;
use flotilla_group::messages::relay::{RELAYED_BYTES_MAX, RelayRequest, Relayed};
use flotilla_group::replica::provisional::Release;
use flotilla_protocol::resp::{Protocol, Reply};
use flotilla_topology::api::{ClusterMap, NamespaceInfo};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::DiskLevel;
use futures::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Once the replies to a batch take this much, its other commands are left for the next request.
const BATCH_REPLY_BYTES_MAX: usize = 32 << 20;
/// The replies in one answer. The rest is for the marks, and for errors in place of replies.
const ANSWER_BYTES_MAX: usize = RELAYED_BYTES_MAX - (2 << 20);

impl Router {
    /// Answers a frame that a syncer has delivered.
    pub(crate) async fn serve_forwarded(self: Arc<Self>, relayed: RelayRequest) -> Relayed {
        let framing = Framing::of(&relayed.body);
        let served = match framing.decode(&relayed.body) {
            Ok(frame) => self.execute_frame(relayed.peer, frame).await,
            Err(error) => Err(Relayed::Refused(format!("it cannot read the request: {error}"))),
        };
        served.map_or_else(|refusal| refusal, |it| Relayed::Answered(framing.encode_answer(it)))
    }

    async fn execute_frame(
        self: &Arc<Self>,
        peer: ClusterId,
        frame: Frame,
    ) -> Result<FrameAnswer, Relayed> {
        let routes = &*self.routes;
        let map = routes.map().ok_or_else(|| unavailable("its nodes are starting"))?;
        let first = checked_first(&frame)?;
        let has_fenced = self.admit_sender(&map, peer, frame.detour)?;
        let info = self.open_namespace(&map, first)?;
        let assignment = routes.forwarding.assignments.get(&map, info.id, first.home);
        let mut namespaces = BTreeSet::from([info.id]);
        for request in &frame.requests {
            let scope = scope::namespaces_for_peer(&map, info.id, &request.steps);
            namespaces.extend(scope.into_iter().flatten());
        }
        let namespaces = Vec::from_iter(namespaces);
        let hold = frame.hold_ms.map(|ms| Duration::from_millis(ms).min(HOLD_MAX));
        let marks = |within| assignment.rounds.marks(routes, (&namespaces, &frame.arrived), within);
        if hold.is_some() || frame.requests.iter().flat_map(|it| &it.steps).any(Step::writes) {
            self.check_disk(&map, info)?;
        }
        if let Some(hold) = hold {
            if !assignment.is_followed_by(peer, (routes, &map), info) {
                return Err(unavailable("its writes do not reach this cluster"));
            }
            if assignment.rounds.has_failed() {
                // The client may be gone after this wait, so the sender decides whether to go on.
                marks(hold).await;
                return Err(unavailable("one of its groups has no leader"));
            }
            let backlog = BacklogRequest { peer, namespace: info.id };
            let is_probe = first.steps.is_empty();
            if !is_probe && !assignment.backlogs.is_within(hold, (routes, &map), backlog).await {
                return Err(unavailable("its link to this cluster lags"));
            }
        }
        let is_shared = frame.requests.len() > 1;
        let execute = |request| self.execute_request(&map, info, (peer, is_shared), request);
        let each = Vec::from_iter(frame.requests.into_iter().map(execute));
        let (mut answers, releases): (Vec<_>, Vec<_>) = join_all(each).await.into_iter().unzip();
        let marks = match hold.filter(|_| answers.iter().any(needs_marks)) {
            Some(hold) => marks(hold).await,
            None => None,
        };
        for (answer, release) in answers.iter_mut().zip(releases) {
            let (ForwardAnswer::Executed { outcomes, .. }, Some(release)) = (answer, release)
            else {
                continue;
            };
            if marks.is_some() {
                // The leader keeps the outcome until it is asked for.
                routes.workers.spawn(async move { _ = release.await });
            } else if release.await {
                outcomes[0] = StepOutcome::Final(outcomes[0].reply().clone());
            }
        }
        Ok(FrameAnswer { answers, marks, has_fenced })
    }

    /// Refuses a sender that may not use this cluster. Returns whether it is fenced.
    fn admit_sender(
        &self,
        map: &ClusterMap,
        peer: ClusterId,
        detour: Option<OnDetour>,
    ) -> Result<bool, Relayed> {
        const FENCED: &str = "it has fenced this cluster";
        if !map.level.has(Feature::Forwarding) {
            return Err(Relayed::Refused("it is below format level 5: upgrade it".into()));
        }
        let is_fenced = !map.peer(peer).is_some_and(|peer| peer.counts());
        if is_fenced {
            let (mesh_version, expected) = &*self.routes.forwarding.expected.lock();
            if detour.is_none() || *mesh_version != map.mesh_version {
                return Err(unavailable(FENCED));
            } else if !expected.contains(&peer) {
                return Err(Relayed::Refused(FENCED.into()));
            }
        }
        if detour.is_some_and(|it| !it.has_users) && map.users_version > 0 {
            return Err(Relayed::Refused("it has users, and this cluster has none yet".into()));
        }
        Ok(is_fenced)
    }

    /// Refuses writes that this node could not make.
    fn check_disk(&self, map: &ClusterMap, info: &NamespaceInfo) -> Result<(), Relayed> {
        let routes = &*self.routes;
        // The syncer then asks another node. If the voters are full too, the client gets that error.
        if self.is_disk_full() && routes.policy(map, info.id).voters_disk < DiskLevel::BelowReserve
        {
            return Err(unavailable("the disk of one of its nodes is nearly full"));
        }
        Ok(())
    }

    /// Also returns the release of a write that is still unconfirmed.
    async fn execute_request(
        self: &Arc<Self>,
        map: &ClusterMap,
        info: &NamespaceInfo,
        sender: (ClusterId, bool),
        mut request: ForwardRequest,
    ) -> (ForwardAnswer, Option<Release>) {
        let commands = Vec::from_iter(request.steps.iter_mut().flat_map(Step::commands_mut));
        if !self.restore_bodies(commands).await {
            return (ForwardAnswer::NeedsBodies, None);
        }
        let (outcomes, release) = match scope::namespaces_for_peer(map, info.id, &request.steps) {
            Ok(_) => match self.execute_checked(map, info, sender, &request).await {
                Some(executed) => executed,
                None => return (ForwardAnswer::Unrecordable, None),
            },
            Err(refusal) => (vec![StepOutcome::Final(refusal); request.steps.len()], None),
        };
        let limits = BatchLimits::of_writes(usize::MAX, self.routes.reply_memory());
        let outcomes = fit(&request.steps, outcomes, &limits);
        let done = request.steps.iter().zip(&outcomes).filter(|(_, it)| !it.is_resend());
        self.routes.forwarding.stats.accept(done.filter(|(step, _)| step.writes()).count() as u64);
        (ForwardAnswer::Executed { outcomes, token: None }, release)
    }

    /// Counts the commands for `flotilla top`. Their clients and users are known only to the peer.
    fn sample_forwarded(&self, map: &ClusterMap, peer: ClusterId, request: &ForwardRequest) {
        let Some(samples) = self.routes.samples.get() else { return };
        for command in request.steps.iter().flat_map(Step::commands) {
            samples.offer(|| {
                let client = format!("(forwarded by {})", map.peer(peer).map_or("", |it| &it.name));
                let command = (command.spec.name, command.first_key().map(|key| &key[..]));
                Sample::new(command, &request.namespace, &client, (&client, b""))
            });
        }
    }

    /// The request's namespace, if this cluster is its open home.
    fn open_namespace<'m>(
        &self,
        map: &'m ClusterMap,
        request: &ForwardRequest,
    ) -> Result<&'m NamespaceInfo, Relayed> {
        let info = map.namespace_named(&request.namespace).filter(|info| !info.is_staging());
        let info = info.ok_or_else(|| unavailable("it lacks the namespace"))?;
        match self.routes.home_and_writability(map, info) {
            Some((home, Writability::Here)) if home == request.home => Ok(info),
            Some((home, _)) if home == request.home => Err(unavailable("it is not open")),
            _ => Err(unavailable("it knows another assignment of the home")),
        }
    }

    /// Also returns the release of a write that is still unconfirmed. `None` if it is unrecordable.
    async fn execute_checked(
        self: &Arc<Self>,
        map: &ClusterMap,
        namespace: &NamespaceInfo,
        (peer, is_shared): (ClusterId, bool),
        request: &ForwardRequest,
    ) -> Option<(Vec<StepOutcome>, Option<Release>)> {
        let session = SessionView {
            client: 0,
            namespace: namespace.id,
            door: ClientPort::Plain,
            readonly: false,
            protocol: if request.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 },
            reply_bytes_max: BATCH_REPLY_BYTES_MAX,
        };
        self.sample_forwarded(map, peer, request);
        if let Some(deleter) = &request.deleter {
            let bulk = request.steps.iter().flat_map(Step::commands).find(|it| deletes_in_bulk(it));
            if let Some(command) = bulk.cloned() {
                Box::pin(self.clone().send_deletion_notes(session, command, deleter.clone())).await;
            }
        }
        let client = Client { session, deadline: None, presence: None, is_shared };
        if request.reply_id.is_none() {
            return Some((self.execute_steps(map, &client, &request.steps).await, None));
        }
        let (outcome, release) = self.execute_recorded(map, &client, peer, request).await?;
        Some((vec![outcome], release))
    }
}

/// The first request of a frame that keeps the rules.
fn checked_first(frame: &Frame) -> Result<&ForwardRequest, Relayed> {
    let first = frame.requests.first().filter(|first| {
        frame.requests.iter().all(|it| {
            (&it.namespace, it.home) == (&first.namespace, first.home)
                && match frame.detour {
                    Some(_) => frame.hold_ms.is_none(),
                    None => frame.hold_ms.is_some() || !it.steps.iter().any(Step::writes),
                }
        })
    });
    first.ok_or_else(|| Relayed::Refused("it cannot accept these requests in one frame".into()))
}

fn needs_marks(answer: &ForwardAnswer) -> bool {
    let ForwardAnswer::Executed { outcomes, .. } = answer else { return false };
    outcomes.is_empty() || !outcomes.iter().all(StepOutcome::is_resend)
}

/// Replaces the replies for which the answer or the node's memory has no space.
fn fit(steps: &[Step], outcomes: Vec<StepOutcome>, memory: &BatchLimits) -> Vec<StepOutcome> {
    let mut space = ANSWER_BYTES_MAX;
    let fitted = steps.iter().zip(outcomes).map(|(step, outcome)| {
        let (reply, kind): (_, fn(Reply) -> StepOutcome) = match outcome {
            StepOutcome::Final(reply) => (reply, StepOutcome::Final),
            StepOutcome::Unconfirmed(reply) => (reply, StepOutcome::Unconfirmed),
            StepOutcome::Resend(_) => return outcome,
        };
        let cause = "the replies of this pipeline are too large to forward: send fewer at once";
        kind(match space.checked_sub(reply.size()) {
            Some(left) => {
                space = left;
                memory.admit(reply, step.writes())
            }
            None if step.writes() => unknown_outcome(format!("UNKNOWN outcome: {cause}")),
            None => Reply::error(format!("ERR {cause}")),
        })
    });
    fitted.collect()
}

fn unavailable(reason: &str) -> Relayed {
    Relayed::Unavailable(reason.to_owned())
}
