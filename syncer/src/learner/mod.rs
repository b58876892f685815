//! Change capture: the state machine of a Raft learner that stores no data. It follows a group's
//! committed log and passes the entries that took effect to the shippers of the group's links.
//!
//! It applies the same sequence guard as the replicas, so an entry that was a no-op there ships
//! nothing. With each log id it tracks the highest local HLC timestamp and the watermark of every
//! other cluster, read from the cursor rows in the entries. Invariants:
//! * Every entry after the starting position reaches every shipper once, in order. Entries that
//!   ship nothing still advance the position.
//! * Only writes that originated in this cluster are shipped; forwarding received ones would echo.
//!   The group's home statement is its own, even in the entry of the batch that caused it.
//! * Once a snapshot has replaced entries, nothing more is passed on, since that would leave a gap.
//!
//! It never blocks. A leader that is faster than a link is throttled by `learner::backpressure`.

pub(crate) mod backpressure;
pub(crate) mod following;
pub(crate) mod learned;

use crate::learner::backpressure::BacklogCounter;
use crate::learner::learned::{Learned, Position};
use bytes::Bytes;
use flotilla_base::codec::Encoder;
use flotilla_base::flaws::{self, Flaw};
use flotilla_group::messages::recorded::ReplyAddress;
use flotilla_group::messages::sync::{AckedPosition, RemoteEffect, Vector};
use flotilla_group::sync::cursor::{self, Cursors};
use flotilla_group::sync::home::HomeRow;
use flotilla_group::sync::rollback_detection;
use flotilla_model::chunks::base_row;
use flotilla_model::entry::{Entry, RowOp, SequenceGuard};
use flotilla_model::{Effect, Parts, ShippedMessage, effect_of, keys};
use flotilla_raft::{
    Applied, Body, Committed, Membership, Outcome, SnapshotCut, SnapshotReceiver, SnapshotSink,
    SnapshotSource, StateMachine,
};
use flotilla_topology::ids::{GroupId, LogId, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Stamp;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc;

/// An event that the learner sends to the shippers of its group.
#[derive(Debug, Clone)]
pub enum LearnerEvent {
    /// Newly committed entries.
    Committed(Vec<Arc<Learned>>),
    /// A Raft snapshot replaced the entries up to this position, so they will never be delivered.
    Jumped(LogId),
}

/// The learner's output: one queue per peer, each with a backlog counter.
#[derive(Clone, Default)]
pub struct PeerQueues {
    queues: Arc<Mutex<Vec<PeerQueue>>>,
}

type PeerQueue = (mpsc::UnboundedSender<LearnerEvent>, BacklogCounter);

impl PeerQueues {
    /// Adds a peer. The channel is unbounded, but backpressure on `counter` limits its contents.
    pub fn add(&self, counter: BacklogCounter) -> mpsc::UnboundedReceiver<LearnerEvent> {
        let (queue, events) = mpsc::unbounded_channel();
        self.queues.lock().push((queue, counter));
        events
    }

    /// Sends the event to every peer's link.
    pub fn send(&self, event: &LearnerEvent) {
        let bytes = match event {
            LearnerEvent::Committed(entries) => entries.iter().map(|entry| entry.bytes).sum(),
            LearnerEvent::Jumped(_) => 0,
        };
        self.queues.lock().retain(|(queue, counter)| {
            counter.add(bytes);
            queue.send(event.clone()).is_ok()
        });
    }
}

/// The learner's state machine.
pub struct ChangeCapture {
    group: GroupId,
    /// This cluster. Only writes that originated here are shipped.
    own: Origin,
    slots: SlotRange,
    membership: Membership,
    at: Position,
    cursors: Cursors,
    /// Watermarks as of the seed, until later cursor rows say more. The entry of this cluster is
    /// the id of the group's history, once its row was seen.
    seeded: BTreeMap<flotilla_topology::ids::ClusterId, Stamp>,
    queues: PeerQueues,
    jumped: bool,
}

/// Where a learner starts, from what a peer has acknowledged; `None` is the log's start.
pub fn seed_position(acked: Option<&AckedPosition>) -> Position {
    acked.map_or_else(Position::default, |acked| Position {
        id: acked.position,
        fence: acked.fence,
        closed: acked.closed,
        vector: Arc::new(acked.vector.clone()),
    })
}

impl ChangeCapture {
    /// The state machine of a learner whose log starts after `seed`.
    pub fn new(
        group: GroupId,
        own: Origin,
        slots: SlotRange,
        seed: Position,
        out: PeerQueues,
    ) -> ChangeCapture {
        // In an acknowledged position, this cluster's own entry is no watermark: see
        // `full_sync::pin`.
        let others = seed.vector.iter().copied().filter(|(cluster, _)| *cluster != own.cluster);
        let seed = Position { vector: Arc::new(others.collect()), ..seed };
        ChangeCapture {
            group,
            own,
            slots,
            membership: Membership { log_id: LogId::default(), ..Membership::default() },
            seeded: seed.vector.iter().copied().collect(),
            at: seed,
            cursors: Cursors::new(),
            queues: out,
            jumped: false,
        }
    }

    fn learn(&mut self, entry: Committed) -> io::Result<(Learned, Outcome)> {
        let prev = self.at.id;
        let mut learned = Learned {
            prev,
            at: Position::default(),
            effects: Vec::new(),
            bytes: 0,
            evaluated_ms: 0,
            urgent: false,
        };
        let mut outcome = Outcome::TookEffect;
        match entry.body {
            Body::Blank => self.at.fence.blank(entry.log_id.term),
            Body::Membership(membership) => self.membership = membership,
            Body::Normal(bytes) => outcome = self.effective(entry.log_id, &bytes, &mut learned)?,
        }
        self.at.id = entry.log_id;
        learned.at = self.at.clone();
        Ok((learned, outcome))
    }

    fn effective(&mut self, id: LogId, bytes: &Bytes, to: &mut Learned) -> io::Result<Outcome> {
        let entry = Entry::decode(bytes).map_err(|error| self.unreadable(id, &error))?;
        let admitted = self.at.fence.admit(id.term, entry.header.evaluation);
        if !admitted && !flaws::has(Flaw::ShipsNoOps) {
            return Ok(Outcome::Fenced);
        }
        let own = entry.header.origin.cluster == self.own.cluster;
        if own {
            self.at.closed = self.at.closed.max(entry.header.last);
            to.evaluated_ms = entry.header.last.hlc.ms();
            // Peers wait for the timestamp of a tick, and marks for that of any write.
            to.urgent = entry.ops.is_empty() || entry.header.slots.is_some();
        }
        let mut moved = false;
        for op in &entry.ops {
            if let RowOp::Message(message) = op
                && own
                && message.ships
            {
                // A recorded reply goes with its write. Other messages have one fixed slot, so that
                // one receiving group gets all of this group's, in order.
                let slot = ReplyAddress::of(message).map_or(self.slots.first, |it| it.slot);
                let (published, message) = (entry.header.last.hlc, message.clone());
                let body = ShippedMessage { published, message }.encode();
                to.bytes += body.len() + 64;
                to.effects.push(RemoteEffect { index: id.index, slot: Some(slot), body });
            }
            // A rewind to a copy from before a split deletes the cursors of its children.
            if let RowOp::Delete { key } = op
                && key.first() == Some(&keys::CURSOR)
            {
                self.cursors.retain(|(origin, group), _| keys::cursor(*origin, *group) != *key);
                moved = true;
            }
            let RowOp::Put { key, value, parts } = op else { continue };
            if let Some(hlc) =
                rollback_detection::id_in_row(key, value).map_err(|e| self.unreadable(id, &e))?
            {
                // Receivers must learn of a new history no later than of its first timestamp.
                self.seeded.insert(self.own.cluster, Stamp { hlc, cluster: self.own.cluster });
                (moved, to.urgent) = (true, true);
            }
            let row = cursor::read_row(key, value).map_err(|error| self.unreadable(id, &error))?;
            if let Some((name, cursor)) = row {
                self.cursors.insert(name, cursor);
                moved = true;
            } else if key[..] == [keys::HOME] {
                let row = HomeRow::decode(value).map_err(|error| self.unreadable(id, &error))?;
                let body = row.statement.encode();
                to.bytes += body.len() + 64;
                to.evaluated_ms = entry.header.clock.ms();
                to.effects.push(RemoteEffect { index: id.index, slot: None, body });
            } else if key[..] == [keys::DEPENDENCY] {
                to.bytes += value.len() + 64;
                to.effects.push(RemoteEffect { index: id.index, slot: None, body: value.clone() });
            } else if key[..] == [keys::SPLIT] {
                to.urgent = true; // a split waits until the peers have the timestamp of its freeze
            } else if own {
                let effect = effect_of(entry.header.origin, key, value, Parts(*parts))
                    .map_err(|error| self.unreadable(id, &error))?;
                if let Some(effect) = effect.map(|effect| portable(id, &effect)) {
                    // The receiver writes the whole row, however little of it is sent: a batch of
                    // new expiries on large values must still fit into one entry there.
                    to.bytes += effect.body.len().max(base_row::merged_bytes(key, value)) + 64;
                    to.effects.push(effect);
                }
            }
        }
        if moved {
            self.at.vector = Arc::new(self.vector());
        }
        to.urgent |= !to.effects.is_empty();
        Ok(Outcome::TookEffect)
    }

    /// The group's version vector, which never falls below the seed's.
    fn vector(&self) -> Vector {
        let mut vector = self.seeded.clone();
        for (cluster, stamp) in cursor::version_vector(&self.cursors, self.slots) {
            let known = vector.entry(cluster).or_insert(stamp);
            *known = (*known).max(stamp);
        }
        vector.into_iter().collect()
    }

    /// Stops the learner with a reason, because skipping an unreadable entry would lose it for
    /// good.
    fn unreadable(&self, id: LogId, error: &dyn std::fmt::Display) -> io::Error {
        let group = self.group;
        tracing::error!(
            %group, entry = %id, %error,
            "cannot read a committed entry: stopping the link"
        );
        io::Error::other(format!("group {group}, entry {id}: {error}"))
    }

    fn applied_now(&self) -> Applied {
        Applied { log_id: self.at.id, membership: self.membership.clone() }
    }
}

fn portable(id: LogId, effect: &Effect) -> RemoteEffect {
    let mut body = Encoder::new();
    effect.to_wire(&mut body);
    RemoteEffect { index: id.index, slot: Some(effect.slot()), body: body.into_bytes() }
}

impl StateMachine for ChangeCapture {
    fn applied(&mut self) -> io::Result<Applied> {
        Ok(self.applied_now())
    }

    fn apply(&mut self, entries: Vec<Committed>) -> io::Result<Vec<Outcome>> {
        let mut outcomes = Vec::with_capacity(entries.len());
        let mut ranges: Vec<Arc<Learned>> = Vec::new();
        for entry in entries {
            let (learned, outcome) = self.learn(entry)?;
            outcomes.push(outcome);
            match ranges.last().and_then(|last| last.merged(&learned)) {
                Some(merged) => {
                    *ranges.last_mut().expect("the last entry was just read") = Arc::new(merged)
                }
                None => ranges.push(Arc::new(learned)),
            }
        }
        if !self.jumped && !ranges.is_empty() {
            self.queues.send(&LearnerEvent::Committed(ranges));
        }
        Ok(outcomes)
    }

    fn durable(&mut self) -> io::Result<Applied> {
        Ok(self.applied_now()) // nothing is persisted, so applied entries may be purged
    }

    fn snapshot(&mut self) -> io::Result<SnapshotCut> {
        Ok(SnapshotCut { applied: self.applied_now(), source: Box::new(Nothing) })
    }

    fn receiver(&self) -> Arc<dyn SnapshotReceiver> {
        Arc::new(Nothing)
    }

    fn install(&mut self, applied: Applied, sink: Box<dyn SnapshotSink>) -> io::Result<()> {
        sink.finish(&applied)?;
        let (group, from, to) = (self.group, self.at.id, applied.log_id);
        tracing::error!(%group, %from, %to, "the required log entries were purged: needs-merge");
        self.jumped = true;
        self.at =
            Position { id: applied.log_id, fence: SequenceGuard::default(), ..self.at.clone() };
        self.membership = applied.membership;
        self.queues.send(&LearnerEvent::Jumped(applied.log_id));
        Ok(())
    }
}

/// An empty snapshot source, and a sink that discards snapshots.
struct Nothing;

impl SnapshotSource for Nothing {
    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        Ok(None)
    }
}

impl SnapshotReceiver for Nothing {
    fn wants_data(&self) -> bool {
        false
    }

    fn open(&self, _applied: &Applied) -> io::Result<Box<dyn SnapshotSink>> {
        Ok(Box::new(Nothing))
    }
}

impl SnapshotSink for Nothing {
    fn write_chunk(&mut self, _chunk: Bytes) -> io::Result<()> {
        Ok(())
    }

    fn finish(self: Box<Self>, _applied: &Applied) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
