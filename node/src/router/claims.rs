//! Sees a postponed write through with [claims](flotilla_group::messages::claim): a large command,
//! or one that waits for a large one.
//!
//! Rules:
//! * Only a claim executes the command, so it is not applied once the claims have ended without it.
//! * The claims go on when the client disconnects.
//! * At the reply deadline, a command that has begun goes on in a task of its own, and its client
//!   gets an unknown outcome. Any other is refused.
//! * The reply of one execution reaches at most one client. The last claim tells the leader whether
//!   it has, after the connection has written it.

use crate::router::exec::{key_locked, unknown};
use crate::router::replan::{is_replaced, retired};
use crate::router::retry::may_wait_on;
use crate::router::{RETRY_DEADLINE, RETRY_PAUSE_MAX, RETRY_PAUSE_MIN, Router, Target};
use crate::server::{BatchLimits, ClientPort, Deadline, Presence, Sender, SessionView};
use flotilla_base::backoff::Backoff;
use flotilla_group::messages::claim::{CLIENT_TIMEOUT_MIN, Claim, ClaimRequest, Client, Progress};
use flotilla_group::messages::exec::Outcome;
use flotilla_protocol::command::{Command, Family};
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::GroupId;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The most commands that a node goes on with after their reply deadline. Others are abandoned.
pub(super) const OVERDUE_MAX: usize = 1024;
/// How often the leader hears of a reply that waits for the rest of its pipeline.
const RECEIVING_INTERVAL: Duration = Duration::from_millis(250);

/// Whether a command is claimed once it is postponed.
pub(super) fn is_claimable(command: &Command) -> bool {
    command.spec.is_write()
        && command.spec.family != Family::Scripting
        && !command.may_block()
        && command.first_key().is_some()
}

/// One copy of a command.
struct Claimant {
    router: Arc<Router>,
    session: SessionView,
    request: ClaimRequest,
    presence: Arc<Presence>,
    /// When the client sent the command.
    sent: Instant,
    deadline: Option<Deadline>,
    /// When the client got an unknown outcome, because of the deadline.
    overdue: Arc<OnceLock<Instant>>,
}

impl Router {
    /// Executes a postponed write. The error is the reply if it is not applied, and neither may the
    /// commands after it be.
    pub(super) async fn claim(
        self: &Arc<Self>,
        session: SessionView,
        group: GroupId,
        command: &Command,
        limits: &BatchLimits,
    ) -> Result<Reply, Reply> {
        let claim = Claim {
            id: rand::random(),
            connection: 0,
            user: Default::default(),
            age: Duration::ZERO,
            client: Client::Waiting,
            has_begun: false,
            reply: None,
        };
        let presence = limits.presence.clone().unwrap_or_default();
        // The connection names its client even if the deadline has passed by now.
        presence.ask();
        tokio::task::yield_now().await;
        let overdue = Arc::new(OnceLock::new());
        let mut claimant = Claimant {
            router: self.clone(),
            // A redirected client would send the command again.
            session: SessionView { door: ClientPort::Plain, ..session },
            request: ClaimRequest { group, command: command.clone(), claim },
            presence: presence.clone(),
            sent: Instant::now(),
            deadline: limits.deadline(),
            overdue: overdue.clone(),
        };
        claimant.update();
        let mut claiming = Box::pin(claimant.run());
        let Some(deadline) = limits.deadline() else { return claiming.await };
        if let Some(result) = deadline.limit(&mut claiming).await {
            return result;
        }
        overdue.get_or_init(Instant::now);
        presence.renumber();
        if let Ok(permit) = self.overdue.clone().try_acquire_owned() {
            self.routes.workers.spawn(async move { drop((claiming.await, permit)) });
        }
        Ok(Deadline::missed(true))
    }

    async fn send_claim(&self, request: &ClaimRequest, hint: Option<&str>) -> Outcome {
        match self.routes.map().map(|map| self.routes.leader(&map, request.group, hint)) {
            Some(Target::Local(leader)) => leader.claim(request.clone()).await,
            Some(Target::Node(node)) => self.leaders.forward_claim(&node, request).await,
            Some(Target::Unknown) | None => Outcome::NotApplied { leader: None },
        }
    }
}

impl Claimant {
    async fn run(mut self) -> Result<Reply, Reply> {
        let mut backoff = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        let (mut hint, mut postponed_since) = (None::<String>, None);
        let mut answered = Instant::now();
        loop {
            tokio::time::sleep(backoff.next_pause()).await;
            self.update();
            let claim = &self.request.claim;
            let is_decided = claim.reply.is_some() || claim.client == Client::Resent;
            let outcome = self.router.send_claim(&self.request, hint.as_deref()).await;
            let is_answer = outcome.is_postponed() || matches!(outcome, Outcome::Done(_));
            let claim = &mut self.request.claim;
            match outcome {
                Outcome::Done(reply) => match Progress::of(reply) {
                    Ok(Progress::Begun) => claim.has_begun = true,
                    Ok(Progress::Committed(reply)) => claim.reply = Some(reply),
                    Ok(Progress::Replaced) if self.overdue.get().is_some() => return Ok(resent()),
                    // The connection's later commands still wait for this one.
                    Ok(Progress::Replaced) => claim.client = Client::Resent,
                    Ok(Progress::Ended(_)) if claim.client == Client::Resent => return Ok(resent()),
                    Ok(Progress::Ended(reply)) => return Ok(self.deliver(reply, hint)),
                    Err(_) if is_decided => return Ok(unknown()),
                    Err(refusal) => return Ok(refusal),
                },
                Outcome::Unknown if !is_decided => return Ok(unknown()),
                _ if is_answer => {}
                Outcome::NotApplied { leader: Some(leader) } => hint = Some(leader),
                _ => hint = self.router.any_replica(self.session, self.request.group),
            }
            if is_answer {
                answered = Instant::now();
            } else if let Some(map) = self.router.routes.map()
                && is_replaced(&map, self.session.namespace, self.request.group)
            {
                // A group freezes only between large commands, so a committed one has ended. The
                // command of a client that is gone may have been executed for a resent copy.
                return match claim.client {
                    Client::Waiting => claim.reply.take().ok_or_else(retired),
                    _ => Ok(unknown()),
                };
            }
            let is_decided = claim.reply.is_some() || claim.client == Client::Resent;
            let refusal = if answered.elapsed() >= RETRY_DEADLINE {
                Some(self.router.routes.timed_out(self.request.group))
            } else if !may_wait_on(&mut postponed_since, Instant::now()) {
                Some(key_locked())
            } else {
                self.deadline
                    .filter(|_| !claim.has_begun && !is_decided)
                    .and_then(Deadline::refusal)
            };
            match refusal {
                None => {}
                Some(_) if is_decided => return Ok(unknown()),
                Some(refusal) => {
                    self.send_last(Client::Answered, hint);
                    return Err(refusal);
                }
            }
        }
    }

    /// Puts the client's state into the next claim.
    fn update(&mut self) {
        let claim = &mut self.request.claim;
        if claim.client == Client::Waiting {
            if let Some(Sender { user, connection, sent, seen, is_gone }) = self.presence.sender() {
                if claim.user.is_empty() {
                    (claim.user, claim.connection, self.sent) = (user, connection, sent);
                }
                if is_gone {
                    claim.client = Client::Gone(seen.saturating_duration_since(self.sent));
                }
            }
            if let Some(overdue) = self.overdue.get() {
                let after = overdue.saturating_duration_since(self.sent);
                claim.client = Client::Gone(after.max(CLIENT_TIMEOUT_MIN));
            }
        }
        claim.age = self.sent.elapsed();
    }

    /// Returns the client's reply, and sees to it that the leader learns whether that has arrived.
    /// An identical command waits for this news.
    fn deliver(mut self, reply: Reply, hint: Option<String>) -> Reply {
        let is_known = self.request.claim.client.has_timed_out();
        self.update();
        match self.request.claim.client {
            gone @ Client::Gone(after) if gone.has_timed_out() || self.overdue.get().is_some() => {
                if !is_known {
                    self.send_last(Client::Missed(after), hint);
                }
                if reply.is_error() { reply } else { resent() }
            }
            _ => {
                self.pass_on_receipt(hint);
                reply
            }
        }
    }

    fn pass_on_receipt(self, hint: Option<String>) {
        let (mut receipt, presence) = (self.presence.receipt(), Arc::downgrade(&self.presence));
        let Claimant { router, mut request, sent, .. } = self;
        (request.claim.client, request.claim.reply) = (Client::Receiving, None);
        router.clone().routes.workers.spawn(async move {
            request.claim.client = loop {
                match tokio::time::timeout(RECEIVING_INTERVAL, &mut receipt).await {
                    Ok(Ok(closed)) => break Client::Missed(closed.saturating_duration_since(sent)),
                    Ok(Err(_)) => break Client::Answered,
                    Err(_) => request.claim.age = sent.elapsed(),
                }
                // A close is dated by the last time at which the client was seen.
                drop(presence.upgrade().and_then(|presence| presence.sender()));
                // The leader answers if it keeps no reply for this copy.
                if let Outcome::Done(_) = router.send_claim(&request, hint.as_deref()).await {
                    return;
                }
            };
            router.send_claim(&request, hint.as_deref()).await;
        });
    }

    /// Tells the leader, so that the client's next command need not wait for news of this one.
    fn send_last(self, client: Client, hint: Option<String>) {
        let Claimant { router, mut request, .. } = self;
        (request.claim.client, request.claim.reply) = (client, None);
        router.clone().routes.workers.spawn(async move {
            router.send_claim(&request, hint.as_deref()).await;
        });
    }
}

/// The reply to a client that seemed to be gone. It may have closed only its sending side.
fn resent() -> Reply {
    Reply::error(
        "UNKNOWN outcome: this client seemed to have disconnected, so its reply goes to an \
         identical command of another connection",
    )
}
