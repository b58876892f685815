//! Executes the writes of a forwarding port in the home of their namespace, wherever that is.
//!
//! ```text
//! this loop -> send -> frames -> own syncer == QUIC ==> home's syncer -> serve -> execute
//!          \-> execute, if this cluster is the home
//! ```
//!
//! Invariants:
//! * A step is attempted again only if it was certainly not applied, and its client is still
//!   connected. It then overtakes no later step of its group (`order`). A write that a takeover has
//!   cut off counts as not applied (`resolve`).
//! * A reply from another cluster is held until this one has all that the home had acknowledged by
//!   then (`hold`), or until every node reads at the home (`detour`). No connection needs state to
//!   read its writes.
//! * A home starts no write that would arrive too late for that (`backlog`, `patience`).
//! * A home never passes a request on, so no request circles while the home moves.
//! * A transaction fails unless it is executed under the assignment of its watches.
//!
//! The answer names the last write of every group that has changed, like a token, and the client's
//! node waits for those. With fewer groups, the next holder of a lock could miss a write to another
//! key.
//!
//! Under `--wait-regions`, a write's log entry also ships its reply, which the client's cluster
//! keeps in memory for 30 s (`resolve`).

mod assignment;
mod backlog;
mod detour;
mod execute;
mod frames;
mod handover;
mod hold;
mod order;
mod patience;
mod resolve;
mod scope;
mod send;
mod serve;
mod source;
pub(crate) mod stats;

pub(crate) use source::filled_answer;

use crate::router::commands::transfer;
use crate::router::transact::no_map;
use crate::router::{RETRY_PAUSE_MAX, RETRY_PAUSE_MIN, Router};
use crate::server::discovery::Writability;
use crate::server::forwarding::{Forwarder, HomeReplies, HomeRequest, ReadSource};
use crate::server::{BatchLimits, BlockedClient, SessionView};
use flotilla_base::backoff::Backoff;
use flotilla_eval::Awaited;
use flotilla_group::messages::forwarding::{Step, StepOutcome};
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, Home};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, NamespaceId};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use patience::{LOCAL_ATTEMPT, Patience, REMOTE_ATTEMPT};
use send::Sending;
use source::OwnCopy;
use stats::Counts;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long steps that were not applied wait for a home: longer than an automatic takeover.
const HOME_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long requests wait here for this cluster to open, where a disconnect still cancels them.
/// They then ask the leaders, since a lagging replica can make an open home look closed.
const OPENING_WAIT_MAX: Duration = Duration::from_secs(1);

const NO_HOME: &str = "this cluster knows no home of the namespace, and has forwarding_needs_home";

/// The node's settings that begin with `forwarding_`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ForwardingOptions {
    pub(crate) needs_home: bool,
    pub(crate) wait: Option<Duration>,
    pub(crate) while_returning: bool,
}

/// A node's state of forwarding.
#[derive(Default)]
pub(crate) struct Forwarding {
    pub(crate) stats: stats::Stats,
    /// The namespaces whose homes have `--wait-regions`. Each has its home if the voters see that
    /// hold its lease.
    pub(crate) waiting_homes: Mutex<BTreeMap<NamespaceId, Option<ClusterId>>>,
    /// A version of the mesh, and the fenced peers that may then return without an operator.
    pub(crate) expected: Mutex<(u64, Vec<ClusterId>)>,
    pub(crate) detours: detour::Detours,
    assignments: assignment::Assignments,
    /// Set before the port opens.
    pub(crate) options: OnceLock<ForwardingOptions>,
    in_flight: frames::InFlight,
    outages: patience::Outages,
    filled: source::Filled,
}

impl Forwarding {
    fn options(&self) -> ForwardingOptions {
        self.options.get().copied().unwrap_or_default()
    }

    /// Notes the result of an attempt. Returns whether an outage has outlasted `forwarding_wait`.
    fn is_out_of_time(&self, request: &HomeRequest, began: Instant, has_failed: bool) -> bool {
        // A blocking pop that finds nothing succeeds without the home.
        let Some(wait) = self.options().wait.filter(|_| !request.is_blocking) else { return false };
        let service = (request.session.namespace, request.is_read);
        if !has_failed {
            self.outages.end(service);
        }
        has_failed && self.outages.extend(service, began, Instant::now()) >= wait
    }
}

/// Why an attempt executed nothing.
enum Obstacle {
    /// A later attempt may succeed. Holds the cause.
    Passing(String),
    /// This is the reply to every step.
    Lasting(Reply),
    /// It did not start, because its client may be about to resend the request.
    Untimely,
}

/// The progress of a request. The request itself keeps only the steps that have no reply yet.
struct Progress {
    /// For a step that is left, the reply that it gets if the attempts end now.
    replies: Vec<Reply>,
    /// The positions of the steps that are left.
    left: Vec<usize>,
    counts: Counts,
    home: Option<Home>,
    /// An attempt has found that this cluster is not the home.
    is_forwarded: bool,
    /// No attempt has ended yet.
    is_first: bool,
}

impl Progress {
    fn new(steps: usize) -> Progress {
        Progress {
            replies: vec![Reply::Null; steps],
            left: (0..steps).collect(),
            counts: Counts::default(),
            home: None,
            is_forwarded: false,
            is_first: true,
        }
    }

    /// Takes one outcome for each step that is left. Returns whether any of them has finished.
    fn record(&mut self, request: &mut HomeRequest, outcomes: Vec<StepOutcome>) -> bool {
        let (steps, left) = (std::mem::take(&mut request.steps), std::mem::take(&mut self.left));
        let before = left.len();
        for ((step, position), outcome) in steps.into_iter().zip(left).zip(outcomes) {
            self.replies[position] = match outcome {
                StepOutcome::Final(reply) | StepOutcome::Unconfirmed(reply) => {
                    let reply = request.limits.admit(reply, step.writes());
                    let count = match &reply {
                        error @ Reply::Error(_) if error.may_have_written() => {
                            &mut self.counts.unknown
                        }
                        _ => &mut self.counts.done,
                    };
                    *count += u64::from(step.writes());
                    reply
                }
                StepOutcome::Resend(reply) => {
                    request.steps.push(step);
                    self.left.push(position);
                    reply
                }
            };
        }
        self.left.len() < before
    }

    fn refuse_rest(&mut self, reply: &Reply) {
        for position in &self.left {
            self.replies[*position] = reply.clone();
        }
    }
}

impl Forwarder for Router {
    fn execute_at_home(self: Arc<Self>, request: HomeRequest) -> BoxFuture<'static, HomeReplies> {
        Box::pin(self.follow_home(request))
    }

    fn reads_locally(&self, namespace: NamespaceId) -> bool {
        self.has_whole_copy(namespace)
    }

    fn read_source(&self, namespace: NamespaceId) -> BoxFuture<'_, ReadSource> {
        Box::pin(self.find_source(namespace))
    }

    fn may_read_at_home(&self, namespace: NamespaceId) -> bool {
        self.can_read_home(namespace)
    }

    fn wait_for_home(
        self: Arc<Self>,
        session: SessionView,
        command: Command,
        blocked: BlockedClient,
    ) -> BoxFuture<'static, Option<Reply>> {
        Box::pin(self.wait_for(session, command, blocked, super::wait::Popping::AtHome))
    }
}

impl Router {
    /// Makes one attempt at a blocking command whose key is ready in this cluster.
    pub(super) async fn pop_at_home(self: &Arc<Self>, session: SessionView, pop: Command) -> Reply {
        let request = HomeRequest {
            session,
            steps: vec![Step::Command(pop)],
            limits: BatchLimits::of_writes(session.reply_bytes_max, None),
            deadline: self.deadline(),
            is_blocking: true,
            is_read: false,
            needs_home_clock: false,
            watched_home: None,
            deleter: None,
            stop: None,
        };
        let reply = self.clone().execute_at_home(request).await.replies.swap_remove(0);
        if reply.is_try_again() {
            sleep(RETRY_PAUSE_MAX).await; // the key stays ready, so the caller comes back at once
        }
        reply
    }

    /// Whether this cluster has none of the keys of a blocking pop. An idle worker then sends
    /// nothing, and so gets no unknown outcome when the home dies. Only a leader checks options, so
    /// a command that has any is always sent.
    async fn has_nothing_to_pop(self: &Arc<Self>, map: &ClusterMap, request: &HomeRequest) -> bool {
        let [Step::Command(pop)] = &request.steps[..] else { return false };
        let has_options = !matches!(
            pop.spec.id,
            Id::BlPop | Id::BrPop | Id::BrpopLpush | Id::BzPopMin | Id::BzPopMax
        );
        if has_options || self.sole_group(map, request.session, pop).is_none() {
            return false;
        }
        let Ok(awaited) = Awaited::of(pop) else { return false };
        let exists = transfer::command(Id::Exists, awaited.keys);
        self.once(request.session, exists).await == Reply::Int(0)
    }

    async fn follow_home(self: Arc<Self>, mut request: HomeRequest) -> HomeReplies {
        let (began, namespace) = (Instant::now(), request.session.namespace);
        let stats = &self.routes.forwarding.stats;
        let mut progress = Progress::new(request.steps.len());
        let mut backoff = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        let mut until = began + HOME_WAIT_MAX;
        let patience = Patience { began, deadline: request.deadline };
        loop {
            let mut has_failed = true;
            match self.attempt(&request, patience, &mut progress).await {
                Ok(outcomes) => {
                    let unknown = progress.counts.unknown;
                    if progress.record(&mut request, outcomes) {
                        has_failed = progress.counts.unknown > unknown;
                        until = Instant::now() + HOME_WAIT_MAX;
                        backoff.reset();
                    }
                }
                Err(Obstacle::Passing(cause)) => {
                    stats.note_obstacle(namespace, &cause);
                    progress.refuse_rest(&not_applied(&cause));
                }
                Err(Obstacle::Lasting(reply)) => break progress.refuse_rest(&reply),
                Err(Obstacle::Untimely) => {}
            }
            progress.is_first = false;
            let is_out_of_time = self.routes.forwarding.is_out_of_time(&request, began, has_failed);
            if request.steps.is_empty() || request.is_blocking || is_out_of_time {
                break;
            }
            if let Some(refusal) = request.limits.refusal() {
                break progress.refuse_rest(&refusal);
            }
            request.limits.presence.iter().for_each(|presence| presence.ask());
            sleep(backoff.next_pause()).await;
            if Instant::now() >= until || is_abandoned(&request) {
                break;
            }
        }
        let Progress { replies, left, mut counts, home, is_forwarded, .. } = progress;
        // A blocked client goes on waiting, so its attempt has not failed yet.
        if is_forwarded && !request.is_read && (request.steps.is_empty() || !request.is_blocking) {
            counts.not_applied = request.steps.iter().filter(|step| step.writes()).count() as u64;
            stats.record(namespace, counts, began.elapsed());
        }
        HomeReplies { replies, home, is_forwarded, unapplied: left }
    }

    /// Tries the steps that are left, wherever the home is now.
    async fn attempt(
        self: &Arc<Self>,
        request: &HomeRequest,
        patience: Patience,
        progress: &mut Progress,
    ) -> Result<Vec<StepOutcome>, Obstacle> {
        let HomeRequest { session, steps, .. } = request;
        let refused = |line: &'static str| Obstacle::Lasting(Reply::error(line));
        let map = self.routes.map().ok_or_else(|| Obstacle::Lasting(no_map()))?;
        let info = map.namespace(session.namespace);
        let info = info.ok_or_else(|| refused("ERR the namespace was dropped"))?;
        if let Err(missing) = map.level.require(Feature::Forwarding) {
            let line = format!("ERR writes on the forwarding port need {missing:#}");
            return Err(Obstacle::Lasting(Reply::error(line)));
        }
        if request.deadline.is_some_and(|it| Instant::now() >= it.last_attempt) {
            return Err(refused("TRYAGAIN not applied: not started within reply_deadline_ms"));
        }
        scope::namespaces(&map, info.id, steps).map_err(Obstacle::Lasting)?;
        let known = self.routes.home_and_writability(&map, info);
        progress.home = known.map(|(home, _)| home);
        if let [Step::Transaction(only)] = &steps[..]
            && !only.watches.is_empty()
            && request.watched_home != progress.home
        {
            return Ok(vec![StepOutcome::Final(Reply::NullArray)]);
        }
        let copy = match known {
            Some((_, Writability::Here)) | None => OwnCopy::Usable,
            Some(_) if self.has_whole_copy(info.id) => OwnCopy::Usable,
            Some((_, writability)) => Box::pin(self.copy_in(&map, info.id, writability)).await,
        };
        let is_detour = match copy {
            OwnCopy::Usable => false,
            _ if !request.is_read => self.writes_unheld(info.id),
            OwnCopy::Stale => progress.is_first || request.needs_home_clock,
            OwnCopy::Lacking => true,
        };
        let is_elsewhere = |(home, writability): (Home, Writability)| match request.is_read {
            true => home.cluster != map.cluster && (is_detour || request.needs_home_clock),
            false => matches!(writability, Writability::Elsewhere(_)),
        };
        let needed = if known.is_some_and(is_elsewhere) { REMOTE_ATTEMPT } else { LOCAL_ATTEMPT };
        let is_first = progress.is_first;
        if !is_first && !request.is_read && patience.ends_within(needed, Instant::now()) {
            return Err(Obstacle::Untimely);
        }
        match known {
            None if self.routes.forwarding.options().needs_home => {
                progress.is_forwarded = true;
                return Err(Obstacle::Passing(NO_HOME.into()));
            }
            None if info.spec.synced && !map.homes.is_empty() => {
                self.routes.forwarding.stats.note_homeless(info.id);
            }
            Some(found @ (home, _)) if is_elsewhere(found) => {
                if request.is_blocking
                    && !is_detour
                    && Box::pin(self.has_nothing_to_pop(&map, request)).await
                {
                    return Ok(vec![StepOutcome::Final(Reply::NullArray)]);
                }
                progress.is_forwarded = true;
                let (map, namespace) = (&*map, info);
                let (detour, may_share) = (is_detour.then_some(copy), is_first && !is_detour);
                let sending =
                    Sending { map, namespace, home, request, patience, may_share, detour };
                return Box::pin(self.send_to_home(sending)).await;
            }
            Some(_) if request.is_read && copy == OwnCopy::Lacking => {
                let cause = "this cluster has no whole copy, and knows no other home";
                return Err(Obstacle::Passing(cause.into()));
            }
            Some(_) if request.is_read => {}
            Some((_, Writability::Unknown)) => {
                progress.is_forwarded = true;
                let cause = "this cluster is no longer the open home, and knows no other";
                return Err(Obstacle::Passing(cause.into()));
            }
            Some((home, Writability::Opening)) if !request.is_blocking => {
                let assignment = self.routes.forwarding.assignments.get(&map, info.id, home);
                let since = assignment.opening_since.get_or_init(Instant::now);
                if since.elapsed() < OPENING_WAIT_MAX {
                    let refusal = not_applied("this cluster is the new home, but not open yet");
                    return Ok(vec![StepOutcome::Resend(refusal); steps.len()]);
                }
            }
            _ => {}
        }
        let is_quick = known.is_some() && !request.is_read && frames::are_quick(steps);
        let own_deadline = patience.before_resend(Instant::now()).filter(|_| is_quick);
        let (deadline, presence) =
            (own_deadline.or(request.deadline), request.limits.presence.clone());
        let client = execute::Client { session: *session, deadline, presence, is_shared: false };
        let mut outcomes = self.execute_steps(&map, &client, steps).await;
        if own_deadline.is_some() {
            outcomes.iter_mut().for_each(execute::explain_own_deadline);
        }
        Ok(outcomes)
    }
}

/// Whether nobody waits for another attempt. A client that has timed out may send the same write
/// again on a new connection.
fn is_abandoned(request: &HomeRequest) -> bool {
    let sender = request.limits.presence.as_ref().and_then(|presence| presence.sender());
    sender.is_some_and(|sender| sender.is_gone)
        || request.stop.as_ref().is_some_and(|stop| stop.is_cancelled())
        || request.deadline.is_some_and(|it| Instant::now() >= it.last_attempt)
}

fn loading(cause: &str) -> Reply {
    Reply::error(format!("LOADING {cause} (see flotilla status)"))
}

fn not_applied(cause: &str) -> Reply {
    Reply::error(format!("TRYAGAIN not applied: {cause} (see flotilla status)"))
}
