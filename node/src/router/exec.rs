//! Executes one group's commands: locally, at the leader, or on the local replica. Retries those
//! that were definitely not applied, as `retry` decides.
//!
//! Every batch allocates and copies this future, so the paths that wait for a timer or for another
//! node are boxed.
//!
//! A single quick read of one key in a group that was just written is forwarded to the leader. At a
//! follower it would need a barrier, a commit-index update and an apply of its own. This happens at
//! most once per entry, only within one datacenter, and not if several reads followed the previous
//! entry.

use crate::router::barrier::BARRIER_DEADLINE;
use crate::router::claims::is_claimable;
use crate::router::replan::retired;
use crate::router::retry::{Decision, Retry};
use crate::router::scatter::Part;
use crate::router::{RETRY_PAUSE_MAX, Router, RoutingTable, Target};
use crate::server::{
    BatchLimits, ClientPort, Deadline, SessionView, unconfirmed_write, unknown_outcome,
};
use bytes::Bytes;
use flotilla_eval::large_writes::KeyLocked;
use flotilla_group::messages::claim::Claimed;
use flotilla_group::messages::exec::{Barrier, Outcome};
use flotilla_group::messages::script::without_bodies;
use flotilla_group::messages::transaction::{Ask, Transaction};
use flotilla_group::replica::{Group, ReadError};
use flotilla_protocol::command::{Command, Family, Flags};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, NamespaceId};
use flotilla_topology::slot::Slot;
use std::sync::Arc;
use std::time::Instant;
use tokio::time::{sleep, timeout};

/// How many ticks (entries that advance the group's clock) one attempt at a read may request.
const TICKS_MAX: usize = 8;

/// Only the first attempt is batched with other clients' writes, so a command that was refused
/// because of theirs is not refused for that reason again.
enum Attempt {
    First,
    /// A retry, with the leader hint from the previous attempt.
    Retry(Option<String>),
}

enum AttemptResult {
    /// The outcomes of a prefix of the commands.
    Outcomes(Vec<Outcome>),
    /// On the cluster port: redirect every command to this address.
    Moved(String),
    /// Nothing was executed. Holds the leader hint, if there was one.
    NotApplied(Option<String>),
}

impl Router {
    /// Executes commands of one group in order, with one reply for each. Other groups may execute
    /// other commands within the same `limits` meanwhile.
    pub(super) async fn execute_in_group(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        group: GroupId,
        commands: &[Command],
        limits: &BatchLimits,
    ) -> Vec<Reply> {
        let mut replies = self.execute_parts(session, map, group, (commands, &[]), limits).await;
        replies.resize_with(commands.len(), retired);
        replies
    }

    /// Like `execute_in_group`, for commands that may be parts of split ones. `parts` has one entry
    /// per command, or is empty. If a split has retired the group, the commands that it did not
    /// apply get no reply.
    pub(super) async fn execute_parts(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        group: GroupId,
        (commands, parts): (&[Command], &[Part<()>]),
        limits: &BatchLimits,
    ) -> Vec<Reply> {
        let mut retry = Retry::new(commands, Instant::now());
        let mut next = Attempt::First;
        let mut replies = Vec::with_capacity(commands.len());
        let refusal = loop {
            if let Some(refusal) = limits.refusal() {
                break refusal;
            }
            let left = retry.left();
            let tried = match limits.deadline() {
                None => Some(self.try_in_group(session, map, group, (left, limits), next).await),
                Some(deadline) => {
                    let attempt = self.try_in_group(session, map, group, (left, limits), next);
                    Box::pin(deadline.limit(attempt)).await
                }
            };
            match tried {
                None => {
                    replies.extend(left.iter().map(|one| Deadline::missed(one.spec.is_write())));
                    return replies;
                }
                Some(AttemptResult::Moved(to)) => {
                    replies.extend(left.iter().map(|command| moved(command, &to)));
                    return replies;
                }
                Some(AttemptResult::NotApplied(leader)) => retry.record_rejection(leader),
                Some(AttemptResult::Outcomes(outcomes)) => {
                    let (first, was_postponed) = (replies.len(), retry.was_postponed());
                    let unknown_write = || self.routes.unknown_in(session.namespace);
                    take(outcomes, &mut retry, (parts, limits), unknown_write, &mut replies);
                    if was_postponed
                        && replies.get(first).is_some_and(|reply| !reply.is_error())
                        && is_claimable(&left[0])
                        && !Box::pin(self.await_unlock(session, map, group, &left[0], limits)).await
                    {
                        replies[first] = unknown();
                    }
                }
            }
            let Some(stopped) = retry.left().first() else { return replies };
            let is_postponed = retry.is_postponed();
            if is_postponed && limits.is_shared {
                break not_reached();
            }
            next = match retry.decide(self.may_claim(stopped), Instant::now()) {
                Decision::Resend { pause, hint } => {
                    if let Some(pause) = pause {
                        Box::pin(sleep(pause)).await;
                    }
                    if is_postponed {
                        let until = limits.deadline().map(|deadline| deadline.last_attempt);
                        Box::pin(self.await_keys(group, retry.left(), until)).await;
                        retry.resume(Instant::now());
                    }
                    if self.routes.is_retired(map, group) {
                        return replies;
                    } else if self.routes.outlasts_pause_wait(group, retry.deadline()) {
                        break self.routes.timed_out(group);
                    }
                    Attempt::Retry(hint.or_else(|| self.any_replica(session, group)))
                }
                Decision::Claim => {
                    let request = Claimed::Command(stopped.clone());
                    let reply = match Box::pin(self.claim(session, group, request, limits)).await {
                        Ok(reply) => reply,
                        Err(_) if self.routes.is_retired(map, group) => return replies,
                        Err(refusal) => break refusal,
                    };
                    take(
                        vec![Outcome::Done(reply)],
                        &mut retry,
                        (parts, limits),
                        || self.routes.unknown_in(session.namespace),
                        &mut replies,
                    );
                    if retry.left().is_empty() {
                        return replies;
                    }
                    retry.restart(Instant::now());
                    Attempt::Retry(None)
                }
                Decision::KeyLocked => {
                    // A blocked client comes back at once, so this paces its attempts.
                    Box::pin(sleep(RETRY_PAUSE_MAX)).await;
                    break key_locked();
                }
                Decision::Block | Decision::TimedOut if self.routes.is_retired(map, group) => {
                    return replies;
                }
                Decision::Block => break try_again(),
                Decision::TimedOut => break self.routes.timed_out(group),
            };
        };
        replies.resize(commands.len(), refusal);
        replies
    }

    fn may_claim(&self, command: &Command) -> bool {
        match self.routes.level() {
            level if command.spec.family == Family::Scripting => level.has(Feature::WaitingClaims),
            level => is_claimable(command) && level.has(Feature::Claims),
        }
    }

    /// Waits until the keys of a write that was postponed and not claimed are unlocked. False if
    /// that could not be confirmed. At the levels without claims, a transaction meets the lock.
    async fn await_unlock(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        group: GroupId,
        write: &Command,
        limits: &BatchLimits,
    ) -> bool {
        let mut args = vec![Bytes::from_static(b"EXISTS")];
        args.extend(write.keys().cloned());
        let Ok(exists) = Command::parse(args) else { return true };
        let probe = Ask::Transact(Transaction { then: vec![exists], ..Transaction::default() });
        let session = SessionView { door: ClientPort::Plain, ..session };
        let asked = self.ask(session, map, (group, Slot(0)), probe);
        let reply = match limits.deadline() {
            Some(deadline) => deadline.limit(asked).await,
            None => Some(asked.await),
        };
        reply.is_some_and(|reply| !reply.is_error())
    }

    /// A node to retry at when this one has no replica of the group, and no answer has named its
    /// leader. The map's leader may be dead or have moved, and PD may be down; any replica knows
    /// better. The cluster port would redirect its client there, so it keeps to the map.
    pub(super) fn any_replica(&self, session: SessionView, group: GroupId) -> Option<String> {
        if session.door == ClientPort::Cluster || self.routes.group(group).is_some() {
            return None;
        }
        let map = self.routes.map()?;
        let info = map.group(group)?;
        let all = info.replicas.iter().chain(&info.former);
        let others: Vec<_> = all.filter(|replica| replica.node != self.routes.node).collect();
        let chosen = others.get(rand::random_range(0..others.len().max(1)))?;
        Some(chosen.node.clone())
    }

    async fn try_in_group(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        group: GroupId,
        (commands, limits): (&[Command], &BatchLimits),
        which: Attempt,
    ) -> AttemptResult {
        let reads = commands.iter().all(|command| !command.spec.is_write());
        let local = self.routes.group(group);
        if reads
            && session.readonly
            && session.door == ClientPort::Cluster
            && let Some(local) = &local
            && local.may_read_stale()
        {
            return match local.read_stale(commands) {
                Ok(replies) => done(replies),
                Err(error) if error.is_postponed() => match local.leader() {
                    Some(leader) => self.forward(group, &leader, commands).await,
                    None => failed(commands, error),
                },
                Err(_) => AttemptResult::NotApplied(None),
            };
        }
        let (first, hint) = match which {
            Attempt::First => (true, None),
            Attempt::Retry(hint) => (false, hint),
        };
        let leader = self.routes.leader(map, group, hint.as_deref());
        // A leader has usually compiled a script before. If not, the retry carries the body.
        let is_forwarded = first && !reads && matches!(leader, Target::Node(_));
        let shortened = if is_forwarded { without_bodies(commands) } else { None };
        let commands = shortened.as_deref().unwrap_or(commands);
        let is_batched = first && !reads && self.batcher.accepts(commands);
        match leader {
            Target::Unknown => AttemptResult::NotApplied(None),
            Target::Node(node)
                if self.routes.redirects(map, session, group) && !are_keyless_scripts(commands) =>
            {
                self.moved_to(map, &node)
            }
            _ if !reads
                && let Some(releases) = self.releases_for(map, session, &leader, limits) =>
            {
                let attempt = self.exec_provisionally(map, (group, &leader), commands, releases);
                AttemptResult::Outcomes(Box::pin(attempt).await)
            }
            _ if is_batched => AttemptResult::Outcomes(self.batcher.join(group, commands).await),
            Target::Local(leader) if reads => self.read_at_leader(&leader, commands).await,
            Target::Local(leader) => {
                AttemptResult::Outcomes(Box::pin(leader.exec(commands.to_vec())).await)
            }
            Target::Node(node) => match local {
                Some(local) if reads && first && self.is_for_leader(&local, commands) => {
                    // An unresponsive leader delays the read no longer than it would a barrier.
                    let forward = self.forward(group, &node, commands);
                    Box::pin(timeout(BARRIER_DEADLINE, forward))
                        .await
                        .unwrap_or(AttemptResult::NotApplied(None))
                }
                Some(local) if reads => self.read_at_replica(&local, &node, commands).await,
                _ => self.forward(group, &node, commands).await,
            },
        }
    }

    /// Whether to forward reads although there is a `local` replica. That is cheaper for one fast
    /// single-key read that [shares its barrier with no other](Group::is_lone_read), unless the
    /// reply might cross a WAN.
    fn is_for_leader(&self, local: &Group, commands: &[Command]) -> bool {
        let is_quick = |one: &Command| one.spec.flags.has(Flags::FAST) && one.keys().count() == 1;
        self.is_near && local.is_lone_read() && matches!(commands, [one] if is_quick(one))
    }

    async fn read_at_leader(&self, leader: &Group, commands: &[Command]) -> AttemptResult {
        let mut barrier = match leader.barrier().await {
            Ok(barrier) => barrier,
            Err(hint) => return AttemptResult::NotApplied(hint),
        };
        for _ in 0..TICKS_MAX {
            match leader.read(commands, barrier).await {
                Ok(replies) => return done(replies),
                Err(ReadError::NeedsTick(at_ms)) => match Box::pin(leader.tick(at_ms)).await {
                    Ok(after_tick) => barrier = after_tick,
                    Err(hint) => return AttemptResult::NotApplied(hint),
                },
                Err(error) => return failed(commands, error),
            }
        }
        AttemptResult::NotApplied(None)
    }

    async fn read_at_replica(
        &self,
        local: &Group,
        leader: &str,
        commands: &[Command],
    ) -> AttemptResult {
        match self.barriers.read_leased(local, commands) {
            Some(replies) => done(replies),
            None => Box::pin(self.read_after_barrier(local, leader, commands)).await,
        }
    }

    async fn read_after_barrier(
        &self,
        local: &Group,
        leader: &str,
        commands: &[Command],
    ) -> AttemptResult {
        let group = local.context.group;
        let mut barrier: Barrier = match self.barriers.from(group, leader).await {
            Ok(barrier) => barrier,
            Err(hint) => return AttemptResult::NotApplied(hint),
        };
        if !local.catches_up(barrier.log_id.index).await {
            return self.forward(group, leader, commands).await; // this replica lags
        }
        for _ in 0..TICKS_MAX {
            match local.read(commands, barrier).await {
                Ok(replies) => return done(replies),
                Err(ReadError::NeedsTick(at_ms)) => {
                    match self.barriers.tick(group, leader, at_ms).await {
                        Ok(after_tick) => barrier = after_tick,
                        Err(hint) => return AttemptResult::NotApplied(hint),
                    }
                }
                Err(ReadError::Behind) => return self.forward(group, leader, commands).await,
                // Only the leader has the old values of a large command's keys.
                Err(error) if error.is_postponed() => {
                    return self.forward(group, leader, commands).await;
                }
                Err(error) => return failed(commands, error),
            }
        }
        AttemptResult::NotApplied(None)
    }

    async fn forward(&self, group: GroupId, node: &str, commands: &[Command]) -> AttemptResult {
        AttemptResult::Outcomes(Box::pin(self.leaders.forward(group, node, commands)).await)
    }

    fn moved_to(&self, map: &ClusterMap, node: &str) -> AttemptResult {
        match moved_to(map, node, &self.routes.datacenter) {
            Some(to) => AttemptResult::Moved(to),
            None => AttemptResult::NotApplied(None),
        }
    }
}

/// Cluster clients send such commands to any node, and need not expect a redirection.
fn are_keyless_scripts(commands: &[Command]) -> bool {
    commands.iter().all(|one| one.spec.family == Family::Scripting && one.first_key().is_none())
}

/// Appends the replies up to the first command that was not applied.
fn take(
    outcomes: Vec<Outcome>,
    retry: &mut Retry,
    (parts, limits): (&[Part<()>], &BatchLimits),
    unknown_write: impl Fn() -> Reply,
    replies: &mut Vec<Reply>,
) {
    retry.record(outcomes, |command, reply| {
        let Some(mut reply) = reply else { return replies.push(lost(command, &unknown_write)) };
        if let Some(part) = parts.get(replies.len()) {
            reply = part.within_reply_limit(reply);
        }
        replies.push(limits.admit(reply, command.spec.is_write()));
    });
}

/// The address of a node's cluster port, as seen from `datacenter`.
pub(super) fn moved_to(map: &ClusterMap, node: &str, datacenter: &str) -> Option<String> {
    let info = map.node(node)?;
    // Clients split the address at its last colon, and expect an IPv6 host without brackets.
    Some(info.addresses_from(datacenter).cluster_resp.replace(['[', ']'], ""))
}

fn done(replies: Vec<Reply>) -> AttemptResult {
    AttemptResult::Outcomes(replies.into_iter().map(Outcome::Done).collect())
}

fn failed(commands: &[Command], error: ReadError) -> AttemptResult {
    match error {
        _ if error.is_postponed() => AttemptResult::Outcomes(vec![Outcome::postponed()]),
        // The node is about to stop its replicas, and the retry then goes to another node.
        ReadError::Io(error) if flotilla_engine::rocks::is_damage(&error.to_string()) => {
            AttemptResult::NotApplied(None)
        }
        ReadError::Io(error) => {
            tracing::error!(%error, "a read failed");
            let reply = Reply::error(format!("ERR this node cannot read its data: {error}"));
            AttemptResult::Outcomes(vec![Outcome::Done(reply); commands.len()])
        }
        ReadError::Behind | ReadError::NeedsTick(_) => AttemptResult::NotApplied(None),
    }
}

/// The cluster port serves only namespaces that are routed by key.
fn moved(command: &Command, to: &str) -> Reply {
    let slot = command.keys().next().map_or(Slot(0), |key| Slot::of(key));
    Reply::error(format!("MOVED {slot} {to}"))
}

/// The reply to a command whose leader stopped responding.
pub(super) fn lost(command: &Command, unknown_write: impl Fn() -> Reply) -> Reply {
    match command.spec.is_write() {
        true => unknown_write(),
        // The read was batched with writes. A retry could see the writes that followed it.
        false => Reply::error("TRYAGAIN not read: the leader stopped responding; try again"),
    }
}

pub(super) fn unknown() -> Reply {
    crate::server::failures::count();
    unknown_outcome(
        "UNKNOWN outcome: the leader stopped responding; this command may have been applied or \
         may yet be: read before you retry it; with --wait-regions, \
         trust that read only if WAITDC 1 1000 then returns 1 or more",
    )
}

impl RoutingTable {
    /// The reply to a write with [`Outcome::Unknown`]. Under `--wait-regions`, that is also what a
    /// working leader reports for a write that no peer has confirmed.
    pub(super) fn unknown_in(&self, namespace: NamespaceId) -> Reply {
        if !self.forwarding.waiting_homes.lock().contains_key(&namespace) {
            return unknown();
        }
        unconfirmed_write()
    }
}

pub(super) fn try_again() -> Reply {
    Reply::error(
        "TRYAGAIN not applied: no leader accepted it within 5 seconds; a majority of this group's \
         replicas may be down, its leader's clock runs ahead (see flotilla_clock_ahead_seconds), \
         writes arrive faster than its store can absorb them (see flotilla_storage_pressure), or \
         the namespace's new home is not open yet (see flotilla status)",
    )
}

pub(super) fn not_reached() -> Reply {
    Reply::error("TRYAGAIN not applied: the home did not get this far in the pipeline")
}

pub(super) fn key_locked() -> Reply {
    Reply::error(KeyLocked.to_string())
}
