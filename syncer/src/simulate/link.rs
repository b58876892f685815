//! Simulated links: the real learner state machine, shipper and receiver, over streams that break,
//! lose in-flight data, and deliver duplicates.

use crate::inbound::receiver::{self, Receiver};
use crate::learner::backpressure::BacklogCounter;
use crate::learner::{ChangeCapture, LearnerEvent, PeerQueues, seed_position};
use crate::outbound::shipper::{self, OutgoingBatch, Shipper};
use crate::wire::Batch;
use flotilla_base::flaws::{self, Flaw};
use flotilla_group::messages::sync::{AckedPosition, RemoteAnswer, RemoteBatch};
use flotilla_group::replica::export;
use flotilla_group::sync::enable;
use flotilla_group::sync::succession::Succession;
use flotilla_model::Synced;
use flotilla_raft::StateMachine;
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::{GroupId, LogId, Origin};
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

impl PeerLink {
    /// Whether it is live, and neither end has anything to send or to wait for.
    pub fn is_idle(&self) -> bool {
        let is_empty = |it: &Stream| {
            it.up.is_empty() && it.down.is_empty() && it.receiver.deadline().is_none()
        };
        self.shipper.state().0 == LinkState::Live
            && self.shipper.deadline().is_none()
            && self.stream.as_ref().is_some_and(is_empty)
    }
}

/// The position after a group's last entry.
fn end_of_log(group: &SimGroup) -> Position {
    let end = export::snapshot_meta(&group.context, &group.state.meta, &group.state.rows);
    let end = end.expect("rows in memory can be read");
    Position {
        id: end.position,
        fence: end.fence,
        closed: end.closed,
        vector: Arc::new(end.vector),
    }
}

/// One syncer's learner in one group.
pub struct Assignment {
    capture: ChangeCapture,
    learned: usize,
    /// By the peer's cluster index.
    pub links: BTreeMap<usize, PeerLink>,
}

impl Assignment {
    /// Starts at the lowest acknowledged position that the log can serve, or else at its end.
    pub fn begin(
        group: &SimGroup,
        floors: Vec<AckedPosition>,
        peers: &[(usize, u8)],
        now: Instant,
    ) -> Assignment {
        let (rows, readable) = (&group.state.rows, "rows in memory can be read");
        let seed = enable::seed_of(rows, floors, LogId::default(), Synced::Always).expect(readable);
        let succession = Succession::read(rows).expect(readable);
        let of = |peer: u8| seed.floors.iter().find(|acked| acked.peer.0 == peer);
        let positions = peers.iter().map(|(_, id)| seed_position(of(*id)));
        let served = positions.filter(|at| at.id.index >= seed.start.index);
        let base = served.min_by_key(|at| at.id.index).unwrap_or_else(|| end_of_log(group));
        let queues = PeerQueues::default();
        let links = peers.iter().map(|(place, id)| {
            let had = of(*id).map(|acked| acked.position);
            let succession =
                succession.filter(|it| it.origin == group.context.origin && Some(it.start) == had);
            let events = queues.add(BacklogCounter::default());
            let shipper = Shipper::new(base.clone(), now).with_succession(succession);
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
