//! Sends one request to a group's leader, without retries.

use crate::router::write_batching::BatchSender;
use crate::router::{Places, Target};
use flotilla_group::messages::exec::{ExecRequest, Outcome, decode_outcomes};
use flotilla_group::replica::{WORKING_WAIT_MAX, WRITE_WAIT_MAX};
use flotilla_net::transport::{Class, RpcError, kinds};
use flotilla_protocol::command::{Command, Family, Id};
use flotilla_script::TimeLimit;
use flotilla_topology::ids::{GroupId, Role};
use std::sync::Arc;
use std::time::Duration;

/// Timeout of a forwarded request. It exceeds the leader's own deadline, at which the leader
/// reports an unknown outcome itself.
pub const FORWARD_DEADLINE: Duration = Duration::from_secs(8);

// A leader answers a forwarded write before the forwarding node stops waiting for it.
const _: () = assert!(WRITE_WAIT_MAX.as_millis() < FORWARD_DEADLINE.as_millis());

/// A request of this size can keep a healthy leader busy for longer than [`FORWARD_DEADLINE`].
const LARGE_REQUEST_BYTES: usize = 256 << 10;

/// Timeout of a forwarded `DBSIZE`, for which the leader visits every key of the group.
const KEY_COUNT_DEADLINE: Duration = Duration::from_secs(600);

/// How long a leader on another node may take to answer a request of this size. Waiting longer does
/// not hide a dead node: the transport drops a connection that has been silent for 5 s.
pub(super) fn forward_deadline(request_bytes: usize) -> Duration {
    match request_bytes {
        ..LARGE_REQUEST_BYTES => FORWARD_DEADLINE,
        _ => FORWARD_DEADLINE + WORKING_WAIT_MAX,
    }
}

/// What scripts add to [`forward_deadline`]. Their limit counts CPU time, of which a busy leader
/// gets little. Other commands may wait behind a script, which matters once its limit is raised.
pub(super) fn script_allowance(places: &Places, commands: &[Command]) -> Duration {
    let limit = places.script_time_limit.duration();
    match commands.iter().any(|one| one.spec.family == Family::Scripting) {
        true => long_work_allowance(places),
        false => limit.saturating_sub(TimeLimit::DEFAULT),
    }
}

/// What a request adds to [`forward_deadline`] if it may use the whole time limit itself.
pub(super) fn long_work_allowance(places: &Places) -> Duration {
    places.script_time_limit.duration() + WORKING_WAIT_MAX
}

/// Sends commands to group leaders.
#[derive(Clone)]
pub struct Leaders {
    places: Arc<Places>,
    /// Counts the commands forwarded to other nodes.
    forwarded: metrics::Counter,
}

impl Leaders {
    /// Looks up leaders in `places`.
    pub fn new(places: Arc<Places>) -> Leaders {
        Leaders { places, forwarded: metrics::counter!("flotilla_forwarded_total") }
    }

    /// Executes commands on another node, and returns one outcome for each.
    pub async fn forward(&self, group: GroupId, node: &str, commands: &[Command]) -> Vec<Outcome> {
        let Some(client) = self.places.client(Role::Node, node) else {
            return not_applied(commands);
        };
        let payload = ExecRequest::encode_of(group, commands);
        self.forwarded.increment(commands.len() as u64);
        let deadline = match commands {
            [one] if one.spec.id == Id::DbSize => KEY_COUNT_DEADLINE,
            _ => forward_deadline(payload.len()) + script_allowance(&self.places, commands),
        };
        let only_reads = || commands.iter().all(|one| !one.spec.is_write());
        match client.call(Class::Forward, kinds::EXEC, payload, deadline).await {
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
        match self.places.map().map(|map| self.places.leader(&map, group, None)) {
            Some(Target::Local(leader)) => leader.exec(commands).await,
            Some(Target::Node(node)) => self.forward(group, &node, &commands).await,
            Some(Target::Unknown) | None => not_applied(&commands),
        }
    }
}

fn not_applied(commands: &[Command]) -> Vec<Outcome> {
    vec![Outcome::NotApplied { leader: None }; commands.len()]
}
