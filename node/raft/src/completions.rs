//! The queue through which a group reports the outcome of each proposal, in log order.

use crate::config::C;
use crate::convert;
use crate::types::{Completion, Verdict};
use flotilla_topology::ids::ReplicaId;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use tokio::sync::mpsc;

/// The outcomes of a group's proposals, in log order. The queue holds at most one for each proposal
/// in flight, and the proposer limits those.
pub struct Completions {
    pub(crate) queue: mpsc::UnboundedReceiver<(u64, Option<ClientWriteResult<C>>)>,
}

impl Completions {
    /// Waits for the next outcome; `None` once the group has stopped and nothing is in flight.
    pub async fn recv(&mut self) -> Option<Completion> {
        self.queue.recv().await.map(completion)
    }

    /// The next outcome, if one is ready.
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
        // Only membership changes get these errors, and they do not use this queue. Both are
        // refusals.
        Some(Err(
            ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_),
        )) => Verdict::Refused { leader: None },
        Some(Err(ClientWriteError::LogEntryDiscarded(_))) | None => Verdict::Unknown,
    };
    Completion { tag, verdict }
}
