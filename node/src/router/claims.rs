//! Sees a postponed request through with [claims](flotilla_group::messages::claim): a large command,
//! or a command, transaction or script that waits for one.
//!
//! Rules:
//! * Only a claim executes the request, so it is not applied once the claims have ended without it.
//! * Between two claims, a poll waits until the leader has news or the client disconnects.
//! * The claims go on when the client disconnects.
//! * At the reply deadline, a request that has begun goes on in a task of its own, and its client
//!   gets an unknown outcome. Any other is refused. A client that has gone has no deadline.
//! * The reply of one execution reaches at most one client.

use crate::router::exec::{key_locked, unknown};
use crate::router::replan::{is_replaced, retired};
use crate::router::retry::POSTPONED_MAX;
use crate::router::{RETRY_DEADLINE, RETRY_PAUSE_MAX, RETRY_PAUSE_MIN, Router, Target};
use crate::server::{BatchLimits, ClientPort, Deadline, Presence, Sender, SessionView};
use flotilla_base::backoff::Backoff;
use flotilla_group::leader::blocking::WaitResult;
use flotilla_group::messages::claim::{
    CLIENT_TIMEOUT_MIN, Claim, ClaimRequest, Claimed, Client, Progress, SILENCE_MAX,
};
use flotilla_group::messages::exec::Outcome;
use flotilla_group::messages::lock_poll::{LockPoll, Waiter};
use flotilla_protocol::command::{Command, Family};
use flotilla_protocol::resp::Reply;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::GroupId;
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tokio::time::{sleep_until, timeout_at};

/// The most requests that a node goes on with after their reply deadline. Others are abandoned.
pub(super) const OVERDUE_MAX: usize = 1024;

/// Whether a command other than a script is claimed once it is postponed.
pub(super) fn is_claimable(command: &Command) -> bool {
    command.spec.is_write()
        && command.spec.family != Family::Scripting
        && !command.may_block()
        && command.first_key().is_some()
}

/// One copy of a request.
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
    /// Nothing is left of its connection, so no later request has to wait for it.
    is_last: bool,
    contact: Contact,
    /// When a leader last answered a claim or a poll.
    answered: Instant,
    /// The node to try next, if this one has no replica that knows the leader.
    hint: Option<String>,
}

/// Whether a leader may have taken the node of a committed copy for failed, and so have given its
/// reply to another client.
#[derive(Default)]
struct Contact {
    /// When the last claim or poll that a leader has answered since the commit was sent.
    last: Option<Instant>,
    was_lost: bool,
}

impl Contact {
    fn note_answer(&mut self, asked: Instant, now: Instant) {
        self.was_lost |= now - self.last.replace(asked).unwrap_or(asked) >= SILENCE_MAX;
    }
}

impl Router {
    /// Executes a postponed request. The error is the reply if it is not applied, and neither may the
    /// commands after it be.
    pub(super) async fn claim(
        self: &Arc<Self>,
        session: SessionView,
        group: GroupId,
        request: Claimed,
        limits: &BatchLimits,
    ) -> Result<Reply, Reply> {
        let writes = request.commands().any(|command| command.spec.is_write());
        let presence = limits.presence.clone().unwrap_or_default();
        // The connection names its client even if the deadline has passed by now.
        presence.ask();
        tokio::task::yield_now().await;
        let overdue = Arc::new(OnceLock::new());
        let mut claimant = Claimant {
            router: self.clone(),
            // A redirected client would send the command again.
            session: SessionView { door: ClientPort::Plain, ..session },
            request: ClaimRequest { group, request, claim: Claim::first(rand::random()) },
            presence: presence.clone(),
            sent: Instant::now(),
            deadline: limits.deadline(),
            overdue: overdue.clone(),
            is_last: false,
            contact: Contact::default(),
            answered: Instant::now(),
            hint: None,
        };
        claimant.update();
        let mut claiming = Box::pin(claimant.run(writes));
        let Some(deadline) = limits.deadline() else { return claiming.await };
        if let Some(result) = deadline.limit(&mut claiming).await {
            return result;
        }
        if presence.has_closed() {
            return claiming.await;
        }
        overdue.get_or_init(Instant::now);
        presence.renumber();
        if let Ok(permit) = self.overdue.clone().try_acquire_owned() {
            self.routes.workers.spawn(async move { drop((claiming.await, permit)) });
        }
        Ok(Deadline::missed(writes))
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
    async fn run(mut self, writes: bool) -> Result<Reply, Reply> {
        let mut backoff = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        let (mut asked, presence) = (Instant::now(), self.presence.clone());
        let given_up = asked + POSTPONED_MAX;
        loop {
            sleep_until((asked + backoff.next_pause()).into()).await;
            let changed = presence.changed();
            self.update();
            let was_decided = self.is_decided();
            asked = Instant::now();
            let outcome = self.router.send_claim(&self.request, self.hint.as_deref()).await;
            let is_answer = outcome.is_postponed() || matches!(outcome, Outcome::Done(_));
            if is_answer {
                self.note_answer(asked);
            }
            match outcome {
                Outcome::Done(reply) => match Progress::of(reply) {
                    Ok(progress) => {
                        if let Some(reply) = self.follow(progress, asked) {
                            return Ok(self.deliver(reply));
                        }
                    }
                    Err(_) if was_decided => return Ok(unknown()),
                    Err(refusal) => return Ok(refusal),
                },
                Outcome::Unknown if writes && !was_decided => {
                    return Ok(self.router.routes.unknown_in(self.session.namespace));
                }
                _ if is_answer => {}
                Outcome::NotApplied { leader } => self.note_refusal(leader),
                _ => self.note_refusal(None),
            }
            if is_answer {
                let until = self.deadline().map_or(given_up, |it| it.last_attempt.min(given_up));
                tokio::select! {
                    biased;
                    () = changed => {}
                    _ = timeout_at(until.into(), self.await_news()) => {}
                }
            } else if self.is_retired() {
                return self.after_split(asked);
            }
            let refusal = if !is_answer && self.answered.elapsed() >= RETRY_DEADLINE {
                Some(self.router.routes.timed_out(self.request.group))
            } else if Instant::now() >= given_up {
                Some(key_locked())
            } else {
                self.deadline().and_then(Deadline::refusal)
            };
            match refusal {
                None => {}
                Some(_) if self.is_decided() => return Ok(unknown()),
                Some(refusal) => {
                    self.send_last();
                    return Err(refusal);
                }
            }
        }
    }

    /// The reply deadline, if the request is to be refused at it.
    fn deadline(&self) -> Option<Deadline> {
        let goes_on = self.request.claim.has_begun || self.is_decided();
        self.deadline.filter(|_| !goes_on && !self.presence.has_closed())
    }

    /// Notes that a leader has answered what was sent at `asked`.
    fn note_answer(&mut self, asked: Instant) {
        self.answered = Instant::now();
        if self.request.claim.reply.is_some() {
            self.contact.note_answer(asked, self.answered);
        }
    }

    fn note_refusal(&mut self, leader: Option<String>) {
        self.hint = leader.or_else(|| self.router.any_replica(self.session, self.request.group));
    }

    fn is_retired(&self) -> bool {
        let map = self.router.routes.map();
        map.is_some_and(|map| is_replaced(&map, self.session.namespace, self.request.group))
    }

    /// The result once a split has retired the group. A group freezes only between large commands,
    /// so a committed one has ended. The resend of a client that has timed out runs in the child.
    fn after_split(&mut self, asked: Instant) -> Result<Reply, Reply> {
        self.contact.note_answer(asked, Instant::now());
        let Claim { client, reply, .. } = &mut self.request.claim;
        match (*client, reply.take()) {
            (Client::Waiting, Some(reply)) if !self.contact.was_lost => Ok(reply),
            (Client::Waiting | Client::Gone(_), None) if !client.has_timed_out() => Err(retired()),
            _ => Ok(unknown()),
        }
    }

    /// Whether no further claim can execute the request.
    fn is_decided(&self) -> bool {
        self.request.claim.reply.is_some() || self.request.claim.client == Client::Resent
    }

    /// Takes the answer to the claim that was sent at `asked`. Returns the reply if the copy has ended.
    fn follow(&mut self, progress: Progress, asked: Instant) -> Option<Reply> {
        let claim = &mut self.request.claim;
        match progress {
            Progress::Begun => claim.has_begun = true,
            Progress::Committed(reply, write) => {
                (claim.reply, claim.write) = (Some(reply), write);
                self.contact.note_answer(asked, Instant::now());
            }
            Progress::Replaced if self.is_last || self.overdue.get().is_some() => {
                return Some(resent());
            }
            // The connection's later commands still wait for this one.
            Progress::Replaced => claim.client = Client::Resent,
            Progress::Ended(_) if claim.client == Client::Resent => return Some(resent()),
            // Only the leader that has known the copy all along gives this reply again.
            Progress::Ended(_) if claim.client == Client::Waiting && self.contact.was_lost => {
                claim.client = Client::Gone(claim.age);
            }
            Progress::Ended(reply) => return Some(reply),
        }
        None
    }

    /// Polls until the copy is to be claimed again. Polls also find the next leader, because a claim
    /// that goes to a failed one has an unknown outcome.
    async fn await_news(&mut self) {
        let waiter = Waiter::Copy(self.request.claim.id);
        let poll = LockPoll { group: self.request.group, waiter };
        loop {
            let asked = Instant::now();
            match self.router.poll_lock(&poll, self.hint.as_deref()).await {
                WaitResult::Nothing => self.note_answer(asked),
                WaitResult::Ready(_) => return self.note_answer(asked),
                WaitResult::NotLeader { leader }
                    if self.answered.elapsed() < RETRY_DEADLINE && !self.is_retired() =>
                {
                    self.note_refusal(leader);
                    sleep_until((asked + RETRY_PAUSE_MAX).into()).await;
                }
                WaitResult::NotLeader { .. } | WaitResult::Full => return,
            }
        }
    }

    /// Puts the client's state into the next claim.
    fn update(&mut self) {
        let claim = &mut self.request.claim;
        if claim.client == Client::Waiting {
            if let Some(Sender { user, connection, sent, seen, is_gone, is_last }) =
                self.presence.sender()
            {
                self.is_last = is_last;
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

    /// Returns the client's reply. A leader of 0.5.0 keeps it for a resend if the client has timed
    /// out, and otherwise until it hears that the client has it.
    fn deliver(self, reply: Reply) -> Reply {
        if self.router.routes.level().has(Feature::WaitingClaims) {
            return reply;
        }
        if self.request.claim.client.has_timed_out() {
            return if reply.is_error() { reply } else { resent() };
        }
        self.send_last();
        reply
    }

    /// Tells the leader that no further claim follows.
    fn send_last(self) {
        let Claimant { router, mut request, hint, .. } = self;
        request.claim =
            Claim { client: Client::Answered, reply: None, write: None, ..request.claim };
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::tests::{command, leaderless, session};
    use std::time::Duration;

    fn claimant(client: Client) -> Claimant {
        let (request, claim) = (Claimed::Command(command("LTRIM q 1 -1")), Claim::first(1));
        Claimant {
            router: leaderless(),
            session: session(),
            request: ClaimRequest { group: GroupId(1), request, claim: Claim { client, ..claim } },
            presence: Arc::default(),
            sent: Instant::now(),
            deadline: None,
            overdue: Arc::default(),
            is_last: false,
            contact: Contact::default(),
            answered: Instant::now(),
            hint: None,
        }
    }

    #[tokio::test]
    async fn a_node_that_was_silent_since_the_commit_asks_again_whether_the_reply_is_its_own() {
        for silence in [Duration::ZERO, SILENCE_MAX] {
            let (mut claimant, asked) = (claimant(Client::Waiting), Instant::now());
            assert_eq!(claimant.follow(Progress::Committed(Reply::Ok, None), asked), None);
            claimant.contact.note_answer(asked + silence, asked + silence);
            if !silence.is_zero() {
                assert_eq!(claimant.follow(Progress::Ended(Reply::Ok), asked), None);
                assert!(matches!(claimant.request.claim.client, Client::Gone(_)));
            }
            assert_eq!(claimant.follow(Progress::Ended(Reply::Ok), asked), Some(Reply::Ok));
        }
    }

    #[tokio::test]
    async fn a_write_follows_a_split_unless_its_client_has_timed_out() {
        for (client, result) in [
            (Client::Waiting, Err(retired())),
            (Client::Gone(Duration::ZERO), Err(retired())),
            (Client::Gone(CLIENT_TIMEOUT_MIN), Ok(unknown())),
            (Client::Resent, Ok(unknown())),
        ] {
            assert_eq!(claimant(client).after_split(Instant::now()), result, "{client:?}");
        }
    }
}
