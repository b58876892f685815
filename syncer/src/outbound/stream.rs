//! The stream from one group to one peer, as polled by the outgoing loop.

use super::Outbound;
use crate::link::LinkError;
use crate::link::dial::Link;
use crate::link::stream::Wire;
use crate::outbound::shipper::Parcel;
use crate::route::Route;
use crate::wire::{Batch, Message};
use flotilla_base::clock;

/// Opens the stream of a group, and hears where the receiver is.
pub(super) async fn open(link: &Link, route: &Route) -> Result<(Wire, Message), LinkError> {
    let lost = |error: quinn::ConnectionError| LinkError::Lost(error.to_string());
    let (send, receive) = link.connection.open_bi().await.map_err(lost)?;
    let bytes =
        metrics::counter!("flotilla_link_sent_bytes_total", "peer" => route.peer_name.clone());
    let mut wire = Wire::start(send, receive, move |sent| bytes.increment(sent as u64));
    let Route { namespace, group, slots, .. } = route.clone();
    wire.send(Message::Open { namespace, group, slots });
    let first = wire.next().await?;
    Ok((wire, first))
}

/// Waits for a stream that is being opened, if one is.
pub(super) async fn opened(
    opening: &mut Option<tokio::task::JoinHandle<Result<(Wire, Message), LinkError>>>,
) -> Result<(Wire, Message), LinkError> {
    match opening {
        Some(task) => task.await.unwrap_or_else(|error| Err(LinkError::Lost(error.to_string()))),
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
    pub(super) fn send(&self, parcel: Parcel) {
        let Some(wire) = &self.wire else { return };
        if parcel.born_ms > 0 {
            stage("learn", clock::wall_ms().saturating_sub(parcel.born_ms));
        }
        let peer = || self.route.peer_name.clone();
        let raw: usize = parcel.effects.iter().map(|effect| effect.body.len()).sum();
        metrics::counter!("flotilla_link_sent_batches_total", "peer" => peer()).increment(1);
        metrics::counter!("flotilla_link_sent_effects_total", "peer" => peer())
            .increment(parcel.effects.len() as u64);
        metrics::counter!("flotilla_link_sent_raw_bytes_total", "peer" => peer())
            .increment(raw as u64);
        let Parcel { from, to, born_ms, effects } = parcel;
        wire.send(Message::Batch(Batch {
            origin: self.route.origin,
            group: self.route.group,
            slots: self.route.slots,
            from,
            to: to.id,
            closed: to.closed,
            fence: to.fence,
            vector: to.vector.to_vec(),
            sent_ms: clock::wall_ms(),
            born_ms,
            effects,
        }));
    }
}

/// Notes how long a part of the way took.
pub(super) fn stage(name: &'static str, ms: u64) {
    metrics::histogram!("flotilla_link_stage_seconds", "stage" => name).record(ms as f64 / 1000.0);
}
