//! Blocking commands: long-polls the leader of the keys until one is ready, then retries the
//! command.
//!
//! Rules:
//! * Only the command itself pops, and it is started only while the client is still connected.
//! * A poll has no side effects, so one that is lost or reaches a former leader is resent. A
//!   blocked client does not notice a leader failure.
//! * Each poll uses the newest map, so a client follows a split unless that separates its keys.
//! * The command is retried on the ready key alone, as if it named no other.
//! * XREAD polls only once its `$` is resolved, which its first attempt normally does.
//! * XREADGROUP with CLAIM looks for idle entries after each poll that times out.
//! * While a returning cluster writes at the home, a pop is retried there in place of each poll.
//! * Polls use separate connections between nodes, so they do not crowd out other calls.

use crate::router::exec::{key_locked, moved_to};
use crate::router::scatter::owner;
use crate::router::{RETRY_PAUSE_MIN, Router, Target, cross_slot};
use crate::server::{BlockedClient, SessionView};
use bytes::Bytes;
use flotilla_base::backoff::Backoff;
use flotilla_eval::{Awaited, ClaimCheck, StreamWait};
use flotilla_group::leader::blocking::{
    WAIT_KEYS_MAX, WAIT_MAX, WAIT_QUEUE_BYTES_MAX, WAITERS_MAX, Wait, WaitRequest, WaitResult,
};
use flotilla_model::Type;
use flotilla_net::transport::{Class, IN_FLIGHT_CALLS_MAX, kinds};
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::Role;
use flotilla_topology::slot::Slot;
use futures::FutureExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

/// How late a poll's response may be before the poll is resent, to the same or another leader.
const POLL_GRACE: Duration = Duration::from_secs(1);
/// The longest backoff between polls while a group has no leader. Thousands of clients may be
/// polling.
const POLL_PAUSE_MAX: Duration = Duration::from_millis(200);
/// Polls that this node may have in flight to other nodes: the call limit of one connection.
pub const POLLS_FORWARDED_MAX: usize = IN_FLIGHT_CALLS_MAX;

/// Where a woken client's command is executed. It always waits in its own cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Popping {
    /// In this cluster, so the wait ends with an error if the home leaves.
    Here,
    /// In the home, wherever that is.
    AtHome,
}

enum PollResult {
    /// The command should be retried on this key.
    Ready(Bytes),
    /// The poll timed out.
    Nothing,
    /// No leader accepted the poll. Holds the leader hint, if there was one.
    NoLeader(Option<String>),
    /// A limit on blocked clients was reached. Holds the error.
    Full(Reply),
    /// The command's final reply.
    Answer(Reply),
}

/// The state of a blocked command.
struct Waiting {
    command: Command,
    awaited: Awaited,
    claims: Option<ClaimCheck>,
    began: Instant,
    /// A poll was accepted before, so a full wait queue no longer fails the command.
    admitted: bool,
    has_polled: bool,
    hint: Option<String>,
    backoff: Backoff,
}

impl Waiting {
    /// The remaining timeout; `None` once it has elapsed.
    fn left(&self) -> Option<Duration> {
        let timeout = self.awaited.timeout.unwrap_or(Duration::MAX);
        timeout.checked_sub(self.began.elapsed()).filter(|left| !left.is_zero())
    }

    /// The next poll. Its duration is rounded up, to avoid busy polling in the last millisecond.
    fn poll(&mut self, left: Duration) -> Wait {
        let max = left.saturating_add(Duration::from_micros(999)).min(WAIT_MAX);
        let max = self.claims.as_ref().map_or(max, |claims| claims.period.min(max));
        let Awaited { keys, ty, .. } = &self.awaited;
        let conditions = Awaited::stream_waits(&self.command);
        let keys = keys.iter().cloned().chain(conditions.iter().map(StreamWait::encode)).collect();
        // First polls keep their order of arrival, even if the leader takes several at once.
        let is_repeated = std::mem::replace(&mut self.has_polled, true);
        let waited = if is_repeated { self.began.elapsed() } else { Duration::ZERO };
        Wait { keys, ty: *ty, waited, max }
    }

    /// Records the leader hint of a rejected poll, and returns the pause before the next one.
    fn pause(&mut self, leader: Option<String>) -> Duration {
        self.hint = leader;
        if self.hint.is_some() {
            return RETRY_PAUSE_MIN; // stale hints must not cause a busy loop between two nodes
        }
        self.backoff.next_pause()
    }
}

impl Router {
    /// Blocks until a key of `command` is ready, and executes it. `None` if the client disconnects.
    pub(super) async fn wait_for(
        self: Arc<Self>,
        session: SessionView,
        command: Command,
        mut blocked: BlockedClient,
        popping: Popping,
    ) -> Option<Reply> {
        let awaited = match Awaited::of(&command) {
            Ok(awaited) if awaited.keys.len() > WAIT_KEYS_MAX => return Some(too_many_keys()),
            Ok(awaited) => awaited,
            Err(reply) => return Some(reply),
        };
        let (began, backoff) = (Instant::now(), Backoff::new(RETRY_PAUSE_MIN, POLL_PAUSE_MAX));
        let (claims, mut claimable) = (ClaimCheck::of(&command), Vec::new().into_iter());
        let mut waiting = Waiting {
            command,
            awaited,
            claims,
            began,
            admitted: false,
            has_polled: false,
            hint: None,
            backoff,
        };
        let mut counted = began;
        while let Some(left) = waiting.left() {
            self.recount_mixed(session, &waiting.command, &mut counted);
            if let Some(resolving) = StreamWait::resolving(&waiting.command) {
                // The first attempt found no leader. This one is a read, so it can be abandoned.
                let attempt = tokio::time::timeout(left, self.once(session, resolving));
                let reply = tokio::select! {
                    biased;
                    ended = blocked.ended() => return ended.reply(),
                    reply = attempt => reply.unwrap_or(Reply::NullArray),
                };
                match StreamWait::resolve(&mut waiting.command, reply) {
                    Reply::NullArray => {}
                    reply if reply.is_try_again() => tokio::time::sleep(waiting.pause(None)).await,
                    reply => return Some(reply),
                }
                continue;
            }
            if popping == Popping::AtHome
                && claimable.len() == 0
                && Box::pin(self.pops_unheld(session.namespace)).await
            {
                tokio::select! {
                    biased;
                    ended = blocked.ended() => return ended.reply(),
                    () = tokio::time::sleep(left.min(POLL_PAUSE_MAX)) => {}
                }
                claimable = waiting.awaited.keys.clone().into_iter();
                continue;
            }
            let hint = waiting.hint.take();
            let wait = waiting.poll(left);
            let poll_timeout = left.min(wait.max + POLL_GRACE);
            let ready = claimable.next();
            // The poll enters a local leader's queue before `ended` counts the client as blocked,
            // so it precedes the writes of whoever has seen that count.
            let poll = unconstrained(async {
                match ready {
                    Some(key) => PollResult::Ready(key),
                    None => self.poll(session, &waiting.awaited.keys, wait, hint, popping).await,
                }
            });
            let polled = tokio::select! {
                biased;
                polled = tokio::time::timeout(poll_timeout, poll) => polled,
                ended = blocked.ended() => return ended.reply(),
            };
            if let Some(ended) = unconstrained(blocked.ended()).now_or_never() {
                return ended.reply();
            }
            let pause = match polled.unwrap_or(PollResult::NoLeader(None)) {
                PollResult::Answer(reply) => return Some(reply),
                PollResult::Full(reply) if !waiting.admitted => return Some(reply),
                PollResult::Full(_) => POLL_PAUSE_MAX,
                PollResult::NoLeader(leader) => waiting.pause(leader),
                PollResult::Nothing => {
                    waiting.admitted = true;
                    waiting.backoff.reset();
                    if let Some((claims, left)) = waiting.claims.as_ref().zip(waiting.left()) {
                        let check = self.claimable(session, claims, &waiting.awaited.keys);
                        claimable = tokio::select! {
                            biased;
                            ended = blocked.ended() => return ended.reply(),
                            keys = tokio::time::timeout(left, check) => {
                                keys.unwrap_or_default().into_iter()
                            }
                        };
                    }
                    continue;
                }
                PollResult::Ready(key) => {
                    waiting.admitted = true;
                    waiting.backoff.reset();
                    match self.try_key(session, &waiting.command, &key, popping).await {
                        None => continue,
                        Some(reply) if popping == Popping::Here && reply == key_locked() => {
                            tokio::select! {
                                biased;
                                ended = blocked.ended() => return ended.reply(),
                                () = self.await_pop(session, &waiting, &key) => continue,
                            }
                        }
                        // Definitely not applied: poll the next leader.
                        Some(reply) if reply.is_try_again() => waiting.pause(None),
                        reply => return reply,
                    }
                }
            };
            let pause = pause.min(waiting.left().unwrap_or(Duration::ZERO));
            tokio::select! {
                biased;
                ended = blocked.ended() => return ended.reply(),
                () = tokio::time::sleep(pause) => {}
            }
        }
        Some(Reply::NullArray)
    }

    /// Waits until no large command keeps a pop from its ready key, within the pop's timeout. Its
    /// other keys may become ready meanwhile, so a pop of several waits for one poll.
    async fn await_pop(&self, session: SessionView, waiting: &Waiting, key: &Bytes) {
        let pop = Awaited::narrowed(&waiting.command, key);
        let group = self.routes.map().and_then(|map| self.sole_group(&map, session, &pop));
        let (Some(group), Some(mut left)) = (group, waiting.left()) else { return };
        if waiting.awaited.keys.len() > 1 {
            left = left.min(WAIT_MAX);
        }
        let until = std::time::Instant::now().checked_add(left);
        Box::pin(self.await_keys(group, &[pop], until)).await;
    }

    /// The streams that have an idle pending entry. Errors are left to the next poll.
    async fn claimable(
        self: &Arc<Self>,
        session: SessionView,
        claims: &ClaimCheck,
        keys: &[Bytes],
    ) -> Vec<Bytes> {
        let reads: Vec<Command> = keys.iter().map(|key| claims.command(key)).collect();
        let replies = self.clone().run_uncharged(session, reads).await;
        let has_idle = |reply: &Reply| matches!(reply, Reply::Array(idle) if !idle.is_empty());
        let found = keys.iter().zip(replies).filter(|(_, reply)| has_idle(reply));
        found.map(|(key, _)| key.clone()).collect()
    }

    /// Polls the leader of the keys' group.
    async fn poll(
        &self,
        session: SessionView,
        keys: &[Bytes],
        wait: Wait,
        hint: Option<String>,
        popping: Popping,
    ) -> PollResult {
        let Some(map) = self.routes.map() else { return PollResult::NoLeader(None) };
        let routing = map.routing(session.namespace);
        let slot = keys.first().map_or(Slot(0), |key| routing.slot(key));
        let group = match owner(&map, session.namespace, slot) {
            Ok(group) if keys.iter().skip(1).all(|key| group.slots.contains(routing.slot(key))) => {
                group.id
            }
            Ok(_) => return PollResult::Answer(cross_slot(session.door)),
            Err(reply) => return PollResult::Answer(reply),
        };
        let result = match self.routes.leader(&map, group, hint.as_deref()) {
            Target::Unknown => return PollResult::NoLeader(None),
            Target::Local(leader) if popping == Popping::Here => leader.wait(wait).await,
            Target::Local(leader) => leader.wait_anywhere(wait).await,
            Target::Node(node) if self.routes.redirects(&map, session, group) => {
                return match moved_to(&map, &node, &self.routes.datacenter) {
                    Some(to) => PollResult::Answer(Reply::error(format!("MOVED {slot} {to}"))),
                    None => PollResult::NoLeader(None),
                };
            }
            Target::Node(node) => {
                let kind =
                    if popping == Popping::Here { kinds::WAIT } else { kinds::WAIT_ANYWHERE };
                let (max, payload) = (wait.max, WaitRequest { group, wait }.encode());
                let Some(result) = self.forward_poll(&node, (kind, payload), max).await else {
                    return PollResult::Full(Reply::error(format!(
                        "ERR {POLLS_FORWARDED_MAX} clients of this node are already blocked on \
                         keys that other nodes lead: connect to another node, or use a \
                         non-blocking command"
                    )));
                };
                result
            }
        };
        match result {
            WaitResult::Ready(key) => PollResult::Ready(key),
            WaitResult::Nothing => PollResult::Nothing,
            WaitResult::NotLeader { leader } => PollResult::NoLeader(leader),
            WaitResult::Full => PollResult::Full(Reply::error(format!(
                "ERR this group is at its limit of {WAITERS_MAX} blocked clients or \
                 {WAIT_QUEUE_BYTES_MAX} bytes of awaited keys: try again later, or use a non-blocking \
                 command"
            ))),
        }
    }

    /// Sends a poll with the timeout `max` to another node. `None` if too many are in flight.
    pub(super) async fn forward_poll(
        &self,
        node: &str,
        (kind, payload): (u16, Bytes),
        max: Duration,
    ) -> Option<WaitResult> {
        let _permit = PollPermit::take(&self.polls_forwarded)?;
        let elsewhere = WaitResult::NotLeader { leader: None };
        let Some(client) = self.routes.client(Role::Node, node) else { return Some(elsewhere) };
        let answer = client.call(Class::Wait, kind, payload, max + POLL_GRACE).await;
        Some(answer.ok().and_then(|answer| WaitResult::decode(&answer).ok()).unwrap_or(elsewhere))
    }

    /// Retries a command on the key that became ready. `None` if it must keep waiting.
    async fn try_key(
        self: &Arc<Self>,
        session: SessionView,
        command: &Command,
        key: &Bytes,
        popping: Popping,
    ) -> Option<Reply> {
        let narrowed = Awaited::narrowed(command, key);
        let reply = match popping {
            Popping::Here => self.once(session, narrowed).await,
            Popping::AtHome => self.pop_at_home(session, narrowed).await,
        };
        match &reply {
            Reply::Null | Reply::NullArray => None, // another client took the element
            Reply::Error(line)
                if command.spec.id == Id::XreadGroup
                    && (line.starts_with(b"NOGROUP ") || line.starts_with(b"WRONGTYPE ")) =>
            {
                Some(Reply::error(match self.holds(session, key, Type::Stream).await {
                    true => {
                        "NOGROUP the consumer group this client was blocked on no longer exists"
                    }
                    false => "UNBLOCKED the stream key no longer exists",
                }))
            }
            // If the awaited key is still a list, the error is about the destination of a move.
            Reply::Error(line) if line.starts_with(b"WRONGTYPE ") => {
                let moves = Awaited::has_target(command);
                (moves && self.holds(session, key, Type::List).await).then_some(reply)
            }
            _ => Some(reply),
        }
    }

    /// Whether a key has this type now.
    async fn holds(self: &Arc<Self>, session: SessionView, key: &Bytes, ty: Type) -> bool {
        let Ok(ask) = Command::parse(vec![Bytes::from_static(b"TYPE"), key.clone()]) else {
            return false;
        };
        self.once(session, ask).await == Reply::status(ty.name())
    }

    /// Executes one command whose keys are in one slot.
    pub(super) async fn once(self: &Arc<Self>, session: SessionView, command: Command) -> Reply {
        let mut replies = self.clone().run_uncharged(session, vec![command]).await;
        replies.pop().unwrap_or_else(|| Reply::error("ERR the group returned no reply"))
    }
}

/// Counts one poll towards [`POLLS_FORWARDED_MAX`] until it is dropped.
struct PollPermit<'c>(&'c AtomicUsize);

impl PollPermit<'_> {
    fn take(count: &AtomicUsize) -> Option<PollPermit<'_>> {
        let place = PollPermit(count);
        (count.fetch_add(1, Ordering::Relaxed) < POLLS_FORWARDED_MAX).then_some(place)
    }
}

impl Drop for PollPermit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn too_many_keys() -> Reply {
    let line = format!("ERR a command may wait for at most {WAIT_KEYS_MAX} keys: name fewer");
    Reply::error(line)
}
