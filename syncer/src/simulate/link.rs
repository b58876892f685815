//! Simulated links: the real learner state machine, shipper and receiver, over streams that break,
//! lose in-flight data, and deliver duplicates.

use crate::inbound::receiver::{self, Receiver};
use crate::learner::backpressure::BacklogCounter;
use crate::learner::{ChangeCapture, LearnerEvent, PeerQueues, seed_position};
use crate::outbound::shipper::{self, OutgoingBatch, Shipper};
use crate::wire::Batch;
use flotilla_base::flaws::{self, Flaw};
use flotilla_group::messages::sync::{AckedPosition, RemoteAnswer, RemoteBatch};
use flotilla_raft::StateMachine;
use flotilla_topology::ids::{GroupId, Origin};
use flotilla_topology::slot::SlotRange;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{mpsc, oneshot};

use super::group::SimGroup;
use crate::learner::learned::Position;

/// Which stream: sending cluster and group, which of two syncers, receiving cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The index of the sending cluster.
    pub from: usize,
    /// The index of the sending group.
    pub group: usize,
    /// The index of the group's syncer.
    pub syncer: usize,
    /// The index of the receiving cluster.
    pub to: usize,
}

/// The in-flight messages of a stream, in order, in both directions.
pub struct Stream {
    /// Never used twice.
    pub id: u64,
    /// To the receiver.
    pub up: VecDeque<Batch>,
    /// To the sender.
    pub down: VecDeque<receiver::Action>,
    pub receiver: Receiver,
}

/// The link of an assignment to one peer.
pub struct PeerLink {
    pub shipper: Shipper,
    /// The open stream, if any.
    pub stream: Option<Stream>,
    /// The last position that the receiver has committed.
    pub acked: Option<Position>,
    events: mpsc::UnboundedReceiver<LearnerEvent>,
}

/// One syncer's learner in one group.
pub struct Assignment {
    capture: ChangeCapture,
    learned: usize,
    /// By the peer's cluster index.
    pub links: BTreeMap<usize, PeerLink>,
}

impl Assignment {
    /// Starts at the lowest acknowledged position that the group has recorded.
    pub fn begin(
        group: &SimGroup,
        floors: &[AckedPosition],
        peers: &[(usize, u8)],
        now: Instant,
    ) -> Assignment {
        let of = |peer: u8| floors.iter().find(|acked| acked.peer.0 == peer);
        let all: Option<Vec<&AckedPosition>> = peers.iter().map(|(_, id)| of(*id)).collect();
        let lowest = all.and_then(|all| all.into_iter().min_by_key(|acked| acked.position.index));
        let base = seed_position(lowest);
        let queues = PeerQueues::default();
        let links = peers.iter().map(|(place, _)| {
            let events = queues.add(BacklogCounter::default());
            let shipper = Shipper::new(base.clone(), now);
            (*place, PeerLink { shipper, stream: None, acked: None, events })
        });
        let links = links.collect();
        let context = &group.context;
        let learned = base.id.index as usize;
        let capture =
            ChangeCapture::new(context.group, context.origin, context.slots, base, queues);
        Assignment { capture, learned, links }
    }

    /// Learns up to `most` further entries, and returns the resulting events for each peer's
    /// shipper.
    pub fn learn(&mut self, group: &SimGroup, most: usize) -> Vec<(usize, Vec<shipper::Event>)> {
        let until = group.log.len().min(self.learned.saturating_add(most));
        if until > self.learned {
            let entries = group.log[self.learned..until].to_vec();
            self.learned = until;
            self.capture.apply(entries).expect("entries of the simulation are readable");
        }
        let by_peer = self.links.iter_mut().map(|(place, ship)| {
            let mut events = Vec::new();
            while let Ok(event) = ship.events.try_recv() {
                events.push(match event {
                    LearnerEvent::Committed(entries) => shipper::Event::Committed(entries),
                    LearnerEvent::Jumped(to) => shipper::Event::Jumped(to),
                });
            }
            (*place, events)
        });
        by_peer.collect()
    }
}

/// A sub-batch on its way to a leader.
pub struct Call {
    /// The route that gets the reply, if the stream is still open.
    pub route: Route,
    /// The stream's id.
    pub stream: u64,
    /// Attempt of the lane.
    pub round: u64,
    pub batch: Arc<RemoteBatch>,
}

/// A leader's answer that is awaited.
pub struct Pending {
    /// The route that gets the reply.
    pub route: Route,
    /// The stream's id.
    pub stream: u64,
    /// Attempt of the lane.
    pub round: u64,
    pub target: GroupId,
    pub answer: oneshot::Receiver<RemoteAnswer>,
    /// Whether the reply will be lost.
    pub lost: bool,
}

/// Converts a shipper's batch to its wire form.
pub fn batch_of(
    outgoing: OutgoingBatch,
    group: &SimGroup,
    origin: Origin,
    slots: SlotRange,
) -> Batch {
    let mut batch = Batch {
        origin,
        group: group.context.group,
        slots,
        from: outgoing.from,
        to: outgoing.to.id,
        closed: outgoing.to.closed,
        fence: outgoing.to.fence,
        vector: outgoing.to.vector.to_vec(),
        sent_ms: 0,
        evaluated_ms: outgoing.evaluated_ms,
        effects: outgoing.effects,
    };
    if flaws::has(Flaw::VectorNow) || flaws::has(Flaw::Overtaking) {
        let cursors = flotilla_group::sync::cursor::read_all(&group.state.rows);
        let cursors = cursors.expect("rows in memory can be read");
        batch.vector = flotilla_group::sync::cursor::version_vector(&cursors, slots);
    }
    if flaws::has(Flaw::Overtaking) {
        batch.closed = batch.closed.max(group.state.meta.own);
    }
    batch
}
