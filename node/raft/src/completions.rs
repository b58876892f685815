//! The queue through which a group reports the outcome of each proposal, in log order.

use crate::config::C;
use crate::convert;
use crate::types::{Completion, Verdict};
use flotilla_topology::ids::ReplicaId;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use tokio::sync::mpsc;

/// The ends of a group's proposals, in the order of the log. It holds at most as many as there are
/// proposals in flight, which the proposer bounds.
pub struct Completions {
    pub(crate) queue: mpsc::UnboundedReceiver<(u64, Option<ClientWriteResult<C>>)>,
}

impl Completions {
    /// The next one; `None` when the group has stopped and nothing is in flight any more.
    pub async fn recv(&mut self) -> Option<Completion> {
        self.queue.recv().await.map(completion)
    }

    /// The next one, if it is there.
    pub fn try_recv(&mut self) -> Option<Completion> {
        self.queue.try_recv().ok().map(completion)
    }
}

fn completion((tag, result): (u64, Option<ClientWriteResult<C>>)) -> Completion {
    let verdict = match result {
        Some(Ok(response)) => {
            Verdict::Applied(convert::log_id(Some(&response.log_id)), response.data)
        }
        Some(Err(ClientWriteError::ForwardToLeader(to))) => {
            Verdict::Refused { leader: to.leader_id.map(ReplicaId) }
        }
        // Only changes of members meet these, and they are answered elsewhere; both are refusals.
        Some(Err(
            ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_),
        )) => Verdict::Refused { leader: None },
        Some(Err(ClientWriteError::LogEntryDiscarded(_))) | None => Verdict::Unknown,
    };
    Completion { tag, verdict }
}
