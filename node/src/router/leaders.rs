//! Sends one request to a group's leader, without retries.

use crate::router::write_batching::BatchSender;
use crate::router::{RoutingTable, Target};
use bytes::Bytes;
use flotilla_group::messages::claim::{ClaimRequest, Claimed};
use flotilla_group::messages::exec::{
    ExecRequest, Outcome, decode_barrier, decode_outcomes, encode_barrier_request,
};
use flotilla_group::messages::ticket::Ticket;
use flotilla_group::replica::provisional::Release;
use flotilla_group::replica::{WORKING_WAIT_MAX, WRITE_WAIT_MAX};
use flotilla_net::transport::{Class, Client, RpcError, kinds};
use flotilla_protocol::command::{Command, Family, Id};
use flotilla_protocol::resp::Reply;
use flotilla_script::TimeLimit;
use flotilla_topology::ids::{GroupId, Role};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Timeout of a forwarded request, unless its leader confirms that it still leads. It exceeds the
/// leader's own deadline, at which the leader reports an unknown outcome itself.
pub const FORWARD_DEADLINE: Duration = Duration::from_secs(8);

// A leader answers a forwarded write before the forwarding node stops waiting for it.
const _: () = assert!(WRITE_WAIT_MAX.as_millis() < FORWARD_DEADLINE.as_millis());

/// A request of this size can keep a healthy leader busy for longer than [`FORWARD_DEADLINE`].
const LARGE_REQUEST_BYTES: usize = 256 << 10;

/// Timeout of a forwarded `DBSIZE`, for which the leader visits every key of the group.
const KEY_COUNT_DEADLINE: Duration = Duration::from_secs(600);

/// A leader is asked to confirm that it leads this long before a request to it would time out.
const CONFIRMATION_TIME: Duration = Duration::from_secs(FORWARD_DEADLINE.as_secs() / 2);
/// How often it is asked within that time, if it refuses at once.
const CONFIRMATION_ATTEMPTS: u32 = 8;
/// Confirmations prolong a request by at most this many time limits of a script.
const SCRIPT_SLOWDOWN_MAX: u32 = 60;

/// How long a leader on another node may take to answer a request of this size. Waiting longer does
/// not hide a dead node: the transport drops a connection that has been silent for 5 s.
pub(super) fn forward_deadline(request_bytes: usize) -> Duration {
    match request_bytes {
        ..LARGE_REQUEST_BYTES => FORWARD_DEADLINE,
        _ => FORWARD_DEADLINE + WORKING_WAIT_MAX,
    }
}

/// What scripts and transactions add to [`forward_deadline`]. Their limit counts CPU time, of which
/// a busy leader gets little. Other commands may wait behind them, which matters once it is raised.
pub(super) fn script_allowance(routes: &RoutingTable, commands: &[Command]) -> Duration {
    let limit = routes.script_time_limit.duration();
    match commands
        .iter()
        .any(|one| one.spec.family == Family::Scripting || one.spec.id == Id::Multi)
    {
        true => long_work_allowance(routes),
        false => limit.saturating_sub(TimeLimit::DEFAULT),
    }
}

/// What a request adds to [`forward_deadline`] if it may use the whole time limit itself.
pub(super) fn long_work_allowance(routes: &RoutingTable) -> Duration {
    routes.script_time_limit.duration() + WORKING_WAIT_MAX
}

/// Sends a request that waits in the queue of a group's leader. A script ahead of it is limited in
/// CPU time, so on a busy machine it can outlast any `deadline`. The request therefore waits on
/// while the leader confirms that it leads, has a majority and applies its log.
pub(super) async fn call_leader(
    routes: &RoutingTable,
    (client, group): (&Client, GroupId),
    (kind, payload): (u16, Bytes),
    deadline: Duration,
) -> Result<Bytes, RpcError> {
    let script_limit = routes.script_time_limit.duration().max(TimeLimit::DEFAULT);
    let longest = deadline + script_limit * SCRIPT_SLOWDOWN_MAX;
    let confirms = || async move {
        // The waiting requests may fill the connection of their own class.
        let request = encode_barrier_request(group, 0);
        let answer = client.call(Class::Wait, kinds::READ_INDEX, request, CONFIRMATION_TIME).await;
        answer.is_ok_and(|answer| matches!(decode_barrier(&answer), Ok(Ok(_))))
    };
    tokio::select! {
        biased;
        answer = client.call(Class::Forward, kind, payload, longest) => answer,
        () = until_unconfirmed(deadline, CONFIRMATION_TIME, confirms) => Err(RpcError::Timeout),
    }
}

/// Returns at the `deadline`, unless `confirms` succeeds in the `window` before it. Each success
/// sets the deadline two windows ahead.
async fn until_unconfirmed<F: Future<Output = bool>>(
    deadline: Duration,
    window: Duration,
    confirms: impl Fn() -> F,
) {
    sleep(deadline.saturating_sub(window)).await;
    loop {
        let confirmed = async {
            while !confirms().await {
                sleep(window / CONFIRMATION_ATTEMPTS).await;
            }
        };
        if Box::pin(timeout(window, confirmed)).await.is_err() {
            return;
        }
        sleep(window).await;
    }
}

/// Asks the node that has issued a ticket for its release.
pub(super) fn release_of(client: Client, ticket: Ticket) -> Release {
    // The time counts from now, so that the timeouts of a connection's releases do not add up.
    let until = Instant::now() + FORWARD_DEADLINE;
    Box::pin(async move {
        let left = until.saturating_duration_since(Instant::now());
        let answer = client.call(Class::Forward, kinds::RELEASE, ticket.encode(), left).await;
        let outcomes = answer.ok().and_then(|answer| decode_outcomes(&answer).ok());
        matches!(outcomes.as_deref(), Some([Outcome::Done(Reply::Ok)]))
    })
}

/// Sends commands to group leaders.
#[derive(Clone)]
pub struct Leaders {
    routes: Arc<RoutingTable>,
    /// Counts the commands forwarded to other nodes.
    forwarded: metrics::Counter,
}

impl Leaders {
    /// Looks up leaders in `routes`.
    pub fn new(routes: Arc<RoutingTable>) -> Leaders {
        Leaders { routes, forwarded: metrics::counter!("flotilla_forwarded_total") }
    }

    /// Sends a claim to another node.
    pub(super) async fn forward_claim(&self, node: &str, request: &ClaimRequest) -> Outcome {
        let refused = Outcome::NotApplied { leader: None };
        let Some(client) = self.routes.client(Role::Node, node) else { return refused };
        let payload = request.encode();
        self.forwarded.increment(1);
        let allowance = match &request.request {
            Claimed::Command(only) => script_allowance(&self.routes, std::slice::from_ref(only)),
            Claimed::Transaction(_) => long_work_allowance(&self.routes),
        };
        let deadline = forward_deadline(payload.len()) + allowance;
        let (to, call) = ((&client, request.group), (kinds::EXEC, payload));
        match call_leader(&self.routes, to, call, deadline).await {
            Ok(answer) => {
                decode_outcomes(&answer).unwrap_or_default().pop().unwrap_or(Outcome::Unknown)
            }
            Err(RpcError::Unreachable(_) | RpcError::Refused(_)) => refused,
            Err(_) => Outcome::Unknown,
        }
    }

    /// As [`Leaders::forward`] for commands with a write among them, without waiting for a peer
    /// cluster. Needs format level 6.
    pub(super) async fn forward_provisionally(
        &self,
        group: GroupId,
        node: &str,
        commands: &[Command],
    ) -> (Vec<Outcome>, Option<Release>) {
        let Some(client) = self.routes.client(Role::Node, node) else {
            return (not_applied(commands), None);
        };
        let payload = ExecRequest::encode_of(group, commands);
        self.forwarded.increment(commands.len() as u64);
        let deadline = forward_deadline(payload.len()) + script_allowance(&self.routes, commands);
        let call = (kinds::EXEC_PROVISIONALLY, payload);
        let answer = match call_leader(&self.routes, (&client, group), call, deadline).await {
            Ok(answer) => decode_outcomes(&answer).unwrap_or_default(),
            Err(RpcError::Unreachable(_) | RpcError::Refused(_)) => not_applied(commands),
            Err(_) => Vec::new(),
        };
        let (outcomes, ticket) = Ticket::detach_from_all(answer, commands.len());
        (outcomes, ticket.map(|ticket| release_of(client, ticket)))
    }

    /// Executes commands on another node, and returns one outcome for each.
    pub async fn forward(&self, group: GroupId, node: &str, commands: &[Command]) -> Vec<Outcome> {
        let Some(client) = self.routes.client(Role::Node, node) else {
            return not_applied(commands);
        };
        let payload = ExecRequest::encode_of(group, commands);
        self.forwarded.increment(commands.len() as u64);
        let deadline = match commands {
            [one] if one.spec.id == Id::DbSize => KEY_COUNT_DEADLINE,
            _ => forward_deadline(payload.len()) + script_allowance(&self.routes, commands),
        };
        let only_reads = || commands.iter().all(|one| !one.spec.is_write());
        match call_leader(&self.routes, (&client, group), (kinds::EXEC, payload), deadline).await {
            Ok(answer) => match decode_outcomes(&answer) {
                Ok(outcomes) if outcomes.len() == commands.len() => outcomes,
                // An older leader omits the reads that did not fit into its answer.
                Ok(mut outcomes) if only_reads() => {
                    outcomes.resize(commands.len(), Outcome::NotApplied { leader: None });
                    outcomes
                }
                _ => vec![Outcome::Unknown; commands.len()],
            },
            Err(RpcError::Unreachable(_) | RpcError::Refused(_)) => not_applied(commands),
            // Reads have no side effects, so they are safe to retry.
            Err(_) if only_reads() => not_applied(commands),
            Err(_) => vec![Outcome::Unknown; commands.len()],
        }
    }
}

impl BatchSender for Leaders {
    /// Looks up the leader now: it may have changed since the commands were queued.
    async fn send(&self, group: GroupId, commands: Vec<Command>) -> Vec<Outcome> {
        match self.routes.map().map(|map| self.routes.leader(&map, group, None)) {
            Some(Target::Local(leader)) => leader.exec(commands).await,
            Some(Target::Node(node)) => self.forward(group, &node, &commands).await,
            Some(Target::Unknown) | None => not_applied(&commands),
        }
    }
}

fn not_applied(commands: &[Command]) -> Vec<Outcome> {
    vec![Outcome::NotApplied { leader: None }; commands.len()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::future::{pending, ready};

    const WINDOW: Duration = Duration::from_millis(10);

    #[tokio::test]
    async fn a_request_waits_for_as_long_as_its_leader_confirms() {
        let (asked, began) = (Cell::new(0), Instant::now());
        until_unconfirmed(2 * WINDOW, WINDOW, || ready(asked.replace(asked.get() + 1) < 5)).await;
        assert!(asked.get() > 5 && began.elapsed() >= 7 * WINDOW);
    }

    #[tokio::test]
    async fn a_silent_leader_is_asked_once_and_not_waited_for() {
        let (asked, began) = (Cell::new(0), Instant::now());
        let silent = || {
            asked.set(asked.get() + 1);
            pending()
        };
        until_unconfirmed(3 * WINDOW, WINDOW, silent).await;
        assert!(asked.get() == 1 && began.elapsed() >= 3 * WINDOW);
    }
}
