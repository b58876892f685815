//! The first batch of a split's child, which replaces its log up to [`Succession::start`].
//!
//! A receiver without a cursor counts as being at `start`, so the log is kept and re-read from
//! there. Nothing counts as delivered until it accepts the succession. No other batch is sent
//! meanwhile: one that reached a leader first could make it ask for a full sync.

use super::{Flight, OutgoingBatch, Shipper};
use flotilla_group::messages::sync::RemoteEffect;
use flotilla_group::sync::succession::Succession;
use flotilla_topology::ids::LogId;

impl Shipper {
    /// Offers the succession to a receiver without a cursor, if its acknowledged position is the
    /// succession's start. Call it after [`Shipper::with_acked`].
    pub fn with_succession(mut self, succession: Option<Succession>) -> Shipper {
        self.succession = succession.filter(|it| it.start == self.cursor);
        self
    }

    /// Whether a receiver without a cursor would be sent the succession.
    pub fn offers_succession(&self) -> bool {
        self.succession.is_some()
    }

    /// Leaves a receiver without a cursor to a full sync. What it has of the parent is unknown.
    pub fn abandon_succession(&mut self) {
        if self.succession.take().is_some() {
            self.had_ms = 0;
        }
    }

    pub(super) fn pack_succession(&mut self) -> Option<OutgoingBatch> {
        let succession = self.succession?;
        let Succession { start, frozen, .. } = succession;
        assert_eq!(self.base.id.index, start.index, "the log must follow the succession");
        let mut to = self.base.clone();
        to.closed.hlc = frozen;
        let effect = RemoteEffect { index: start.index, slot: None, body: succession.encode() };
        self.flights.push_back(Flight { to: start, bytes: 0 });
        Some(OutgoingBatch { from: LogId::default(), to, evaluated_ms: 0, effects: vec![effect] })
    }
}
