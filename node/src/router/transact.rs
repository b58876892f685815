//! Routes a transaction to the single group that owns all its keys, and retries it as long as it
//! was definitely not applied.

use crate::router::commands::transfer::drop_own_database;
use crate::router::exec::{key_locked, moved_to, try_again};
use crate::router::leaders::{
    call_leader, forward_deadline, long_work_allowance, release_of, script_allowance,
};
use crate::router::replan::retired;
use crate::router::retry::may_wait_on;
use crate::router::scatter::{check_keyless, place};
use crate::router::{RETRY_DEADLINE, RETRY_PAUSE_MAX, RETRY_PAUSE_MIN, Router, Target};
use crate::server::{BatchLimits, ClientPort, Deadline, FOREIGN_GROUP, SessionView};
use bytes::Bytes;
use flotilla_base::backoff::Backoff;
use flotilla_group::messages::claim::Claimed;
use flotilla_group::messages::exec::{Outcome, decode_outcomes};
use flotilla_group::messages::recorded::{RecordedAsk, Recording};
use flotilla_group::messages::ticket::Ticket;
use flotilla_group::messages::transaction::{Ask, AskRequest, Transaction, Watch, watched};
use flotilla_group::replica::provisional::Release;
use flotilla_net::transport::{PAYLOAD_BYTES_MAX, RpcError, kinds};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, SplitRole};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, Role};
use flotilla_topology::slot::Slot;
use std::sync::Arc;
use std::time::Instant;

/// The replies that a caller accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replying {
    /// Only those that may be sent to the client.
    Final,
    /// Also those that still wait for their [`Release`].
    Provisional,
    /// As `Provisional`, and the leader records the reply. The request does not wait for a large
    /// write if that takes claims.
    Recorded(Recording),
}

impl Replying {
    fn recording(self) -> Option<Recording> {
        if let Replying::Recorded(recording) = self { Some(recording) } else { None }
    }

    fn is_for_command(self) -> bool {
        self.recording().is_some_and(|recording| recording.is_command)
    }
}

impl Router {
    /// Checks whether a command may be queued after MULTI, as far as is known now. The error is its
    /// reply.
    pub(super) fn may_queue(&self, session: SessionView, command: &Command) -> Result<(), Reply> {
        self.admit(session.namespace, command)?;
        let map = self.routes.map().ok_or_else(no_map)?;
        if command.first_key().is_none() {
            // The other commands decide the group.
            return check_keyless(&map, session.namespace, command);
        }
        let placed = place(&map, session, command.keys());
        let (group, slot) = placed.inspect_err(|_| self.count_refused(&map, session))?;
        match self.routes.leader(&map, group, None) {
            // As in Redis Cluster, redirect the client before it has sent the other commands.
            Target::Node(node) if self.routes.redirects(&map, session, group) => {
                match moved_to(&map, &node, &self.routes.datacenter) {
                    Some(to) => Err(moved(slot, &to)),
                    None => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// Watches keys of one group.
    pub(super) async fn watch_keys(
        self: Arc<Self>,
        session: SessionView,
        keys: Vec<Bytes>,
    ) -> Result<Vec<Watch>, Reply> {
        let map = self.routes.map().ok_or_else(no_map)?;
        keys.iter().try_for_each(|key| self.admit_key(key))?;
        let at =
            place(&map, session, keys.iter()).inspect_err(|_| self.count_refused(&map, session))?;
        self.count_mixed_keys(&map, session.namespace, "watch", &keys);
        let ask = Ask::Watch(keys.clone());
        let limits = BatchLimits::of_request(self.deadline(), None);
        let (group, reply, _) =
            self.ask_owner((Replying::Final, &limits), session, map, at, &ask).await?;
        if reply.is_error() {
            return Err(reply);
        }
        let unreadable = || Reply::error("ERR the leader's answer to WATCH cannot be read");
        watched(group, keys, &reply).ok_or_else(unreadable)
    }

    /// Executes a transaction whose keys are all in one group.
    pub(super) async fn execute_transaction(
        self: Arc<Self>,
        session: SessionView,
        mut transaction: Transaction,
        replying: Replying,
        limits: BatchLimits,
    ) -> Result<(Reply, Option<Release>), Reply> {
        let map = self.routes.map().ok_or_else(no_map)?;
        self.admit_transaction(&map, session, &mut transaction)?;
        let at = place_transaction(&map, session, &transaction)
            .inspect_err(|_| self.count_refused(&map, session))?;
        match &transaction.then[..] {
            [only] if replying.is_for_command() => self.count_mixed(&map, session, only),
            _ => self.count_mixed_transaction(&map, session.namespace, &transaction),
        }
        // Without a key, a cluster client cannot have chosen the node: forward instead of MOVED.
        let door =
            if transaction.keys().next().is_some() { session.door } else { ClientPort::Plain };
        let session = SessionView { door, ..session };
        let ask = Ask::Transact(transaction);
        let (_, reply, release) =
            self.ask_owner((replying, &limits), session, map, at, &ask).await?;
        Ok((reply, release))
    }

    /// Refuses a transaction that the namespace does not allow, and readies any other for its group.
    pub(super) fn admit_transaction(
        &self,
        map: &ClusterMap,
        session: SessionView,
        transaction: &mut Transaction,
    ) -> Result<(), Reply> {
        transaction.commands().try_for_each(|command| self.admit(session.namespace, command))?;
        transaction.check_level(self.routes.level())?;
        for command in transaction.then.iter_mut().chain(&mut transaction.otherwise) {
            if command.copies_to_database() {
                drop_own_database(map, session, command);
            }
        }
        transaction.conditions.iter().try_for_each(|condition| self.admit_key(&condition.key))
    }

    /// Sends a request to the group of its keys, and returns that group with its reply.
    pub(super) async fn ask_by_keys(
        self: &Arc<Self>,
        session: SessionView,
        ask: &Ask,
    ) -> Result<(GroupId, Reply), Reply> {
        let map = self.routes.map().ok_or_else(no_map)?;
        let at = place_request(&map, session, ask)?;
        let limits = BatchLimits::of_request(self.deadline(), None);
        let (group, reply, _) =
            self.ask_owner((Replying::Final, &limits), session, map, at, ask).await?;
        Ok((group, reply))
    }

    /// Asks the group `at`, or after a split the one that has the request's keys then.
    async fn ask_owner(
        self: &Arc<Self>,
        (replying, limits): (Replying, &BatchLimits),
        session: SessionView,
        mut map: Arc<ClusterMap>,
        mut at: (GroupId, Slot),
        ask: &Ask,
    ) -> Result<(GroupId, Reply, Option<Release>), Reply> {
        loop {
            let (reply, release) = self.ask_for(replying, session, &map, at, ask, limits).await;
            match self.routes.map_to_replan(&map, &reply) {
                Some(newer) => map = newer,
                None => return Ok((at.0, reply, release)),
            }
            at = place_request(&map, session, ask)?;
        }
    }

    /// Sends a request to a group's leader, and retries it while it was definitely not applied.
    pub(super) async fn ask(
        self: &Arc<Self>,
        session: SessionView,
        map: &ClusterMap,
        at: (GroupId, Slot),
        ask: Ask,
    ) -> Reply {
        let limits = BatchLimits::of_request(self.deadline(), None);
        self.ask_for(Replying::Final, session, map, at, &ask, &limits).await.0
    }

    async fn ask_for(
        self: &Arc<Self>,
        replying: Replying,
        session: SessionView,
        map: &ClusterMap,
        (group, slot): (GroupId, Slot),
        ask: &Ask,
        limits: &BatchLimits,
    ) -> (Reply, Option<Release>) {
        // Only a namespace with a home can wait for a peer.
        let replying = match replying {
            Replying::Provisional if map.home_of(session.namespace).is_none() => Replying::Final,
            other => other,
        };
        // A blocking command waits for no leader, because its client may disconnect meanwhile.
        let is_pop = replying.is_for_command()
            && matches!(ask, Ask::Transact(only) if only.commands().any(Command::may_block));
        let mut deadline = Instant::now() + RETRY_DEADLINE;
        let mut postponed_since = None;
        let mut backoff = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        let mut hint: Option<String> = None;
        let mut redirected = false;
        loop {
            let (outcome, release) = match self.routes.leader(map, group, hint.take().as_deref()) {
                Target::Unknown => (Outcome::NotApplied { leader: None }, None),
                Target::Local(leader) if replying != Replying::Final => {
                    leader.ask_recorded(ask.clone(), replying.recording()).await
                }
                Target::Local(leader) => (leader.ask(ask.clone()).await, None),
                Target::Node(node) if self.routes.redirects(map, session, group) => {
                    match moved_to(map, &node, &self.routes.datacenter) {
                        Some(to) => return (moved(slot, &to), None),
                        None => (Outcome::NotApplied { leader: None }, None),
                    }
                }
                Target::Node(node) => self.forward_ask(replying, group, &node, ask.clone()).await,
            };
            match outcome {
                Outcome::Done(reply) => return (reply, release),
                // Watching or reading twice does no harm.
                Outcome::Unknown if !ask.writes() => {}
                Outcome::Unknown => return (self.routes.unknown_in(session.namespace), None),
                Outcome::NotApplied { leader: None } if is_pop => return (try_again(), None),
                _ if outcome.is_postponed()
                    && self.routes.level().has(Feature::WaitingClaims)
                    && let Ask::Transact(transaction) = ask =>
                {
                    if replying.recording().is_some() {
                        return (key_locked(), None);
                    }
                    let request = Claimed::Transaction(transaction.clone());
                    let (Ok(reply) | Err(reply)) =
                        Box::pin(self.claim(session, group, request, limits)).await;
                    return (reply, None);
                }
                _ if outcome.is_postponed() => {
                    if replying.is_for_command()
                        || !may_wait_on(&mut postponed_since, Instant::now())
                    {
                        return (key_locked(), None);
                    }
                    deadline = Instant::now() + RETRY_DEADLINE;
                }
                Outcome::NotApplied { leader } => hint = leader,
            }
            if Instant::now() >= deadline || self.routes.outlasts_pause_wait(group, deadline) {
                return (self.routes.timed_out(group), None);
            }
            if let Some(refusal) = limits.deadline().and_then(Deadline::refusal) {
                return (refusal, None);
            }
            // The first hint is followed at once. Stale hints must not bounce the request between
            // two nodes at full speed.
            if hint.is_some() && !std::mem::replace(&mut redirected, true) {
                continue;
            }
            if hint.is_some() {
                tokio::time::sleep(RETRY_PAUSE_MIN).await;
            } else {
                tokio::time::sleep(backoff.next_pause()).await;
                hint = self.any_replica(session, group);
            }
            if self.routes.is_retired(map, group) {
                return (retired(), None);
            }
        }
    }

    async fn forward_ask(
        &self,
        replying: Replying,
        group: GroupId,
        node: &str,
        ask: Ask,
    ) -> (Outcome, Option<Release>) {
        if let Some(refusal) = too_large_to_forward(&ask) {
            return (Outcome::Done(refusal), None);
        }
        let not_applied = Outcome::NotApplied { leader: None };
        let Some(client) = self.routes.client(Role::Node, node) else { return (not_applied, None) };
        let allowance = match &ask {
            Ask::Transact(_) => long_work_allowance(&self.routes),
            _ => script_allowance(&self.routes, &[]),
        };
        let request = AskRequest { group, ask };
        let (kind, payload) = match replying {
            Replying::Recorded(recording) => {
                (kinds::ASK_RECORDED, RecordedAsk { recording, request }.encode())
            }
            Replying::Provisional if self.routes.level().has(Feature::StrictHomes) => {
                (kinds::ASK_PROVISIONALLY, request.encode())
            }
            _ => (kinds::ASK, request.encode()),
        };
        metrics::counter!("flotilla_forwarded_total").increment(1);
        let deadline = forward_deadline(payload.len()) + allowance;
        let answer = call_leader(&self.routes, (&client, group), (kind, payload), deadline).await;
        let (outcome, ticket) = match answer {
            Ok(answer) => Ticket::detach(&decode_outcomes(&answer).unwrap_or_default()),
            Err(RpcError::Unreachable(_) | RpcError::Refused(_)) => (not_applied, None),
            Err(_) => (Outcome::Unknown, None),
        };
        (outcome, ticket.map(|ticket| release_of(client, ticket)))
    }
}

/// The group of a request's keys, and the slot of the first. The error is the request's reply.
fn place_request(
    map: &ClusterMap,
    session: SessionView,
    ask: &Ask,
) -> Result<(GroupId, Slot), Reply> {
    match ask {
        Ask::Watch(keys) => place(map, session, keys.iter()),
        Ask::Transact(transaction) => place_transaction(map, session, transaction),
        Ask::WriteAndWatch(command) => place(map, session, command.keys()),
        Ask::Transfer(_, inner) => place_request(map, session, inner),
        _ => place(map, session, std::iter::empty()),
    }
}

/// The same for a transaction. A key counts as changed if its namespace was split since WATCH.
pub(super) fn place_transaction(
    map: &ClusterMap,
    session: SessionView,
    transaction: &Transaction,
) -> Result<(GroupId, Slot), Reply> {
    transaction.commands().try_for_each(|one| check_keyless(map, session.namespace, one))?;
    let has_ended = |watch: &Watch| match map.group(watch.group) {
        Some(group) => map.split_order(group.namespace).role == SplitRole::Retired,
        None => watch.group < map.next_group && map.namespace(session.namespace).is_some(),
    };
    let is_own = |watch: &Watch| watch.group != FOREIGN_GROUP;
    let watches = &transaction.watches;
    match place(map, session, transaction.keys()) {
        Ok(at) if watches.iter().all(|watch| watch.group == at.0) => Ok(at),
        _ if watches.iter().all(is_own) && watches.iter().any(has_ended) => Err(Reply::NullArray),
        Ok(_) => Err(Reply::error(
            "CROSSSLOT a watched key is in another namespace: UNWATCH, and SELECT before WATCH",
        )),
        Err(refusal) => Err(refusal),
    }
}

/// The calls of a script share its body in memory, but each carries a copy on the wire.
fn too_large_to_forward(ask: &Ask) -> Option<Reply> {
    let Ask::Transact(transaction) = ask else { return None };
    let args = transaction.commands().flat_map(|command| &command.args);
    (args.map(Bytes::len).sum::<usize>() > PAYLOAD_BYTES_MAX).then(|| {
        Reply::error(format!(
            "ERR a transaction may hold at most {PAYLOAD_BYTES_MAX} bytes, counting the body of \
             each script that it calls: use several"
        ))
    })
}

fn moved(slot: Slot, to: &str) -> Reply {
    Reply::error(format!("MOVED {slot} {to}"))
}

pub(super) fn no_map() -> Reply {
    Reply::error("TRYAGAIN this node has no partition map yet: is PD reachable?")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_copy_of_a_script_counts_towards_a_forwarded_transaction() {
        let mut call = flotilla_group::testing::command("EVAL body 0");
        call.args[1] = Bytes::from(vec![b' '; PAYLOAD_BYTES_MAX / 100]);
        for (calls, is_refused) in [(99, false), (101, true)] {
            let transaction =
                Transaction { then: vec![call.clone(); calls], ..Transaction::default() };
            assert_eq!(too_large_to_forward(&Ask::Transact(transaction)).is_some(), is_refused);
        }
    }
}
