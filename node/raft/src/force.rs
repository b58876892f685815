//! Forced recovery: lets one replica continue a group whose majority is lost for good.
//!
//! The stopped replica's log gets a membership of that replica alone, at a term that no other
//! member has reached. It then elects itself and commits all that it has. Entries that only the
//! lost replicas had are gone.
//!
//! Those replicas still have the old membership. If they heard the new term, they could win a later
//! one among themselves and overwrite the survivor's log. So the survivor exchanges no message with
//! them again. The term says who they are (`ForcedRecovery::term`), which makes that as durable as
//! the vote. Replicas that join later need no such rule: the old ones do not know their ids.

use crate::config::{C, Vote};
use crate::convert::{self, invalid};
use crate::log::{Log, Record, RecordKind};
use crate::storage;
use crate::types::{Member, Membership};
use flotilla_base::codec::Encoder;
use flotilla_topology::api::ForcedRecovery;
use flotilla_topology::ids::{LogId, ReplicaId};
use openraft::vote::{RaftLeaderId, RaftVote};
use std::io;
use tokio::sync::oneshot;

type LeaderId = <C as openraft::RaftTypeConfig>::LeaderId;

/// Whether a log ends in the history that a forced recovery began.
pub fn is_forced(log: &impl Log, order: &ForcedRecovery) -> bool {
    log.state().last.term >= order.term()
}

/// Makes a stopped replica, whose state has `applied`, the only voter of its group. Repeating it
/// changes nothing, and completes an attempt that a crash interrupted.
pub async fn force_sole_voter(
    log: &impl Log,
    applied: LogId,
    order: &ForcedRecovery,
    member: Member,
) -> io::Result<()> {
    storage::drop_replaced(log, applied).await?;
    if is_forced(log, order) {
        return Ok(());
    }
    let term = order.term().max(voted_term(log)? + 1);
    let vote = Vote::from_leader_id(LeaderId::new(term, order.replica.0), false);
    let (flushed, durable) = signal();
    log.save_vote(convert::encode_vote(&vote), flushed);
    durable.await.map_err(io::Error::other)?;

    let mut payload = Encoder::new();
    convert::put_members(&mut payload, &Membership::of_voters([(order.replica, member)].into()));
    let id = LogId { term, index: log.state().last.index + 1 };
    let record = Record { id, kind: RecordKind::Membership, payload: payload.into_bytes() };
    let (flushed, durable) = signal();
    log.append(vec![record], flushed).await;
    durable.await.map_err(io::Error::other)
}

fn signal() -> (crate::log::Flushed, oneshot::Receiver<()>) {
    let (sender, receiver) = oneshot::channel();
    (Box::new(move || sender.send(()).unwrap_or_default()), receiver)
}

fn voted_term(log: &impl Log) -> io::Result<u64> {
    let vote = log.vote().map(|bytes| convert::decode_vote(&bytes)).transpose().map_err(invalid)?;
    Ok(vote.map_or(0, |vote| vote.leader_id.term))
}

/// The replicas that a forced recovery has expelled, as its survivor sees them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Expelled {
    below: ReplicaId,
}

impl Expelled {
    pub(crate) fn of(log: &impl Log, me: ReplicaId) -> io::Result<Expelled> {
        let barrier = ForcedRecovery::barrier_of(voted_term(log)?);
        Ok(if me < barrier { Expelled { below: barrier } } else { Expelled::default() })
    }

    /// Whether `other` was expelled.
    pub(crate) fn contains(self, other: ReplicaId) -> bool {
        other < self.below
    }
}
