//! Graceful leadership transfer, with no proposals in flight.
//!
//! During a transfer the leader accepts no proposals: new ones are rejected and retried elsewhere,
//! and one still in flight when the next term begins may have an unknown outcome. So the evaluator
//! stops taking work, drains what is in flight, and only then notifies the target replica. Work
//! that arrives in the meantime stays queued until the next leader is known.
//!
//! The whole transfer has these steps:
//!
//! 1. The leader sends the target its commit index, and waits up to 100 ms until the target has
//!    applied it. Writes continue.
//! 2. It holds new work, and waits up to 40 ms until its entries in flight have finished and the
//!    target has them. Writes pause from here on.
//! 3. It drops its lease and sends the transfer request, again if that could not be sent.
//! 4. The target syncs its own vote and asks for votes. Another voter syncs its vote and answers.
//! 5. The new leader sends the term's blank entry, and serves once a majority has synced it. That
//!    the vote was won is stored without waiting for a sync.
//! 6. That message tells the former leader its successor. It returns the work that it holds with
//!    that name, and the router retries there without a pause. A stopping node keeps its internal
//!    port open until then, for 500 ms at most.
//!
//! Writes pause for two and a half round trips and three syncs in sequence, plus their retry at the
//! successor. A new leader needs one more round trip for a member that lacks some of its entries.

use crate::messages::exec::BARRIERS_MAX;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, decode_payload, encode_payload, wire};
use flotilla_raft::{ChangeError, RaftStatus};
use flotilla_topology::ids::ReplicaId;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How long to wait for the entries in flight to complete and reach the target. After that, the
/// transfer is attempted anyway.
const PAUSE_MAX: Duration = Duration::from_millis(40);
/// A target is refused if its log or its applied state lags by more entries than this. Even a
/// healthy target lags a little in applying, because commit-index updates are batched.
const NEAR_ENTRIES: u64 = 128;
const APPLIED_VERSION: u8 = 1;
/// How long to wait for the evaluator, which may be executing a slow command. After a timeout the
/// evaluator may still perform the transfer.
pub(crate) const ANSWER_MAX: Duration = Duration::from_millis(500);
/// The interval between checks of whether the target has caught up.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_millis(1);

/// A request to transfer leadership to another replica.
pub(crate) struct LeaderTransfer {
    pub(crate) to: ReplicaId,
    until: Instant,
    answer: oneshot::Sender<Result<(), ChangeError>>,
}

impl LeaderTransfer {
    /// A request that starts now, and the receiver of its result.
    pub(crate) fn new(
        to: ReplicaId,
    ) -> (LeaderTransfer, oneshot::Receiver<Result<(), ChangeError>>) {
        let (answer, result) = oneshot::channel();
        (LeaderTransfer { to, until: Instant::now() + PAUSE_MAX, answer }, result)
    }

    /// Refuses a target that lags too far to be waited for. Its `applied` index counts as well as
    /// its log, because a new leader serves only after it has applied its log.
    pub(crate) fn check(
        status: &RaftStatus,
        to: ReplicaId,
        applied: u64,
    ) -> Result<(), ChangeError> {
        let logged = ("has", status.matched(to), status.last_index);
        let applied = ("has applied", applied, status.applied.index);
        for (verb, has, last) in [logged, applied] {
            if has + NEAR_ENTRIES < last {
                let behind = format!(
                    "replica {to} {verb} {has} of {last} entries: transfer leadership when it has \
                     caught up"
                );
                return Err(ChangeError::Refused(behind));
            }
        }
        Ok(())
    }

    /// Whether the transfer may still be delayed.
    pub(crate) fn can_wait(&self) -> bool {
        Instant::now() < self.until
    }

    /// Reports the result.
    pub(crate) fn end(self, result: Result<(), ChangeError>) {
        let _ = self.answer.send(result); // the requester may have timed out
    }
}

/// Encodes the answer to RPC kind 40, whose request has the format of kind 25: the applied index of
/// each requested group, in order, or 0 if the node has no replica of it.
pub fn encode_applied(indexes: &[u64]) -> Bytes {
    encode_payload(APPLIED_VERSION, 4 + 8 * indexes.len(), |out| put_indexes(out, indexes))
}

pub fn decode_applied(payload: &Bytes) -> Result<Vec<u64>, DecodeError> {
    decode_payload(APPLIED_VERSION, Decoder::shared(payload), take_indexes)
}

wire! { fn put_indexes(&[u64]), take_indexes -> Vec<u64> = list(BARRIERS_MAX, 1, varint) }

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_raft::{Membership, RaftRole};
    use flotilla_topology::ids::LogId;
    use std::sync::Arc;

    #[test]
    fn a_transfer_to_a_lagging_replica_is_refused() {
        let (near, far) = (ReplicaId(2), ReplicaId(3));
        let at = |index| LogId { term: 1, index };
        let status = RaftStatus {
            role: RaftRole::Leader,
            term: 1,
            leader: None,
            last_index: 1000,
            committed: at(1000),
            applied: at(1000),
            own_blank_applied: true,
            replication: [(near, at(1000 - NEAR_ENTRIES)), (far, at(999 - NEAR_ENTRIES))].into(),
            last_quorum_ack: None,
            membership: Arc::new(Membership::default()),
            purged: LogId::default(),
        };
        let check = |to, applied| LeaderTransfer::check(&status, to, applied);
        assert_eq!(check(near, 1000 - NEAR_ENTRIES), Ok(()));
        let refused = |to, applied| matches!(check(to, applied), Err(ChangeError::Refused(_)));
        assert!(refused(near, 999 - NEAR_ENTRIES), "it would have to apply first");
        assert!(refused(far, 1000));
        assert!(refused(ReplicaId(9), 1000), "an unknown replica has no log");
    }
}
