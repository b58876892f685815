//! The stream from one group to one peer, as polled by the outgoing loop.

use super::Outbound;
use crate::divergence::{self, Blocked};
use crate::link::LinkError;
use crate::link::dial::Link;
use crate::link::progress::Progress;
use crate::link::stream::Wire;
use crate::local::leaders::Leaders;
use crate::outbound::shipper::{Event, OutgoingBatch};
use crate::route::Route;
use crate::wire::{Batch, HOMES_VERSION, Message, PACKED_VERSION};
use flotilla_base::clock;
use flotilla_group::sync::home::notice::Dependency;
use flotilla_group::sync::succession::Succession;
use flotilla_topology::features::Feature;
use futures::future::try_join;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The time limit for opening a stream and receiving its cursor. It allows for an election at the
/// receiver, which takes about a second.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// A stream that is being opened, with the receiver's first message.
pub(super) type Opening = JoinHandle<Result<(Wire, Message), Blocked>>;

/// Opens the stream of a group. With `leaders`, the histories are compared meanwhile.
pub(super) async fn open(
    link: Arc<Link>,
    route: Route,
    leaders: Option<Leaders>,
) -> Result<(Wire, Message), Blocked> {
    route.check_shape(&link).map_err(Blocked::Refused)?;
    let opened = async {
        timeout(OPEN_TIMEOUT, ask_for_cursor(&link, &route)).await.unwrap_or_else(|_| {
            link.served.timed_out();
            Err(Blocked::Failed(format!("the receiver sent no cursor within {OPEN_TIMEOUT:?}")))
        })
    };
    let Some(leaders) = leaders else { return opened.await };
    let ((), opened) = try_join(divergence::check(&link, &route, &leaders), opened).await?;
    if let Message::Cursor { cursor, .. } = opened.1 {
        divergence::check_cursor(&route, &leaders, cursor).await?;
    }
    Ok(opened)
}

async fn ask_for_cursor(link: &Link, route: &Route) -> Result<(Wire, Message), Blocked> {
    let lost = |error: quinn::ConnectionError| Blocked::Failed(error.to_string());
    let stream = link.connection.open_bi().await.map_err(lost)?;
    let bytes =
        metrics::counter!("flotilla_link_sent_bytes_total", "peer" => route.peer_name.clone());
    let packs = link.version >= PACKED_VERSION;
    let mut wire = Wire::for_batches(stream, move |sent| bytes.increment(sent as u64), packs);
    wire.limit(link.limiter.clone());
    let Route { namespace, group, slots, shape, .. } = route.clone();
    wire.send(Message::Open { namespace, group, slots, shape });
    let first = wire.next().await?;
    Ok((wire, first))
}

/// Waits for a stream that is being opened, if one is.
pub(super) async fn opened(opening: &mut Option<Opening>) -> Result<(Wire, Message), Blocked> {
    match opening {
        Some(task) => task.await.unwrap_or_else(|error| Err(Blocked::Failed(error.to_string()))),
        None => std::future::pending().await,
    }
}

/// Waits for the next message of a stream, if there is one.
pub(super) async fn next(wire: &mut Option<Wire>) -> Result<Message, LinkError> {
    match wire {
        Some(wire) => wire.next().await,
        None => std::future::pending().await,
    }
}

impl Outbound {
    /// Tells the shipper if the batches in flight have moved since the last call.
    pub(super) fn check_progress(&mut self) {
        let (Some(link), Some(wire)) = (&self.up, &self.wire) else { return };
        let Some(progress) = self.progress.as_mut().filter(|_| self.shipper.has_flights()) else {
            self.progress = Some(Progress::start(link, wire));
            return;
        };
        if progress.moved(link, wire) {
            self.step(Event::Moved);
        }
    }

    /// The message for a dependency, unless the peer cannot follow it or its group was dropped.
    fn after(&self, Dependency(mark): Dependency) -> Option<Message> {
        let link = self.up.as_ref().filter(|link| link.version >= HOMES_VERSION)?;
        let map = self
            .leaders
            .as_ref()?
            .map()
            .filter(|_| link.level.lock().has(Feature::OrderedMoves))?;
        let group = map.group(mark.group)?;
        let info = map.owner_of(group)?;
        Some(Message::After { namespace: info.spec.name.clone(), mark })
    }

    pub(super) fn send(&mut self, mut outgoing: OutgoingBatch) {
        let (Some(link), Some(wire)) = (&self.up, &self.wire) else { return };
        let (level, bodies) = (link.known_level(), outgoing.effects.iter().map(|it| &it.body));
        if let Err(reason) = self.route.check_effects(level, bodies) {
            self.follow_level(level);
            self.upgrade.blocked_by = level.map(|_| reason.clone());
            return self.lost(reason);
        }
        if let Some(Ok(dependency)) =
            outgoing.effects.first().map(|it| Dependency::decode(&it.body))
        {
            outgoing.effects.remove(0);
            self.after(dependency).into_iter().for_each(|message| wire.send(message));
        }
        if outgoing.evaluated_ms > 0 {
            stage("learn", clock::wall_ms().saturating_sub(outgoing.evaluated_ms));
            if let Some(queued_ms) = self.queued_ms.take() {
                stage("to_syncer", queued_ms.saturating_sub(outgoing.evaluated_ms));
                stage("queue", clock::wall_ms().saturating_sub(queued_ms));
            }
        }
        let peer = || self.route.peer_name.clone();
        let raw: usize = outgoing.effects.iter().map(|effect| effect.body.len()).sum();
        metrics::counter!("flotilla_link_sent_batches_total", "peer" => peer()).increment(1);
        metrics::counter!("flotilla_link_sent_effects_total", "peer" => peer())
            .increment(outgoing.effects.len() as u64);
        metrics::counter!("flotilla_link_sent_raw_bytes_total", "peer" => peer())
            .increment(raw as u64);
        let OutgoingBatch { from, to, evaluated_ms, effects } = outgoing;
        let (index, sent_ms) = (to.id.index, clock::wall_ms());
        let sent = super::traffic::Sent {
            index,
            effects: effects.len(),
            bytes: raw,
            evaluated_ms,
            sent_ms,
        };
        // A succession has no evaluation time, and would distort the latencies.
        if effects.first().is_none_or(|it| !Succession::is_one(&it.body)) {
            self.traffic.sent(from.index, sent);
        }
        wire.send(Message::Batch(Batch {
            origin: self.route.origin,
            group: self.route.group,
            slots: self.route.slots,
            from,
            to: to.id,
            closed: to.closed,
            fence: to.fence,
            vector: to.vector.to_vec(),
            sent_ms,
            evaluated_ms,
            effects,
        }));
    }
}

/// Records the latency of one stage of replication.
pub(super) fn stage(name: &'static str, ms: u64) {
    metrics::histogram!("flotilla_link_stage_seconds", "stage" => name).record(ms as f64 / 1000.0);
}
