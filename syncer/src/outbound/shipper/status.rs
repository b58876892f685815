//! Read-only views of a shipper's state, for status and metrics.

use super::Shipper;
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::LogId;

/// The entries that are buffered for a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Backlog {
    /// Entries with effects that the receiver has not acknowledged.
    pub entries: u64,
    /// Their bytes.
    pub bytes: usize,
}

impl Shipper {
    /// What the receiver has not acknowledged.
    pub fn backlog(&self) -> Backlog {
        self.backlog
    }

    /// The last committed position that the receiver reported.
    pub fn cursor(&self) -> LogId {
        self.cursor
    }

    /// The timestamp up to which the receiver has committed the group's writes, while it is
    /// connected and its cursor is in our log.
    pub fn delivered(&self) -> Option<flotilla_topology::stamp::Hlc> {
        let is_confirmed = self.up && self.succession.is_none();
        (is_confirmed && self.base.id.index <= self.cursor.index).then_some(self.base.closed.hlc)
    }

    /// Everything up to here has been learned.
    pub fn committed_at(&self) -> LogId {
        self.entries.back().map_or(self.base.id, |entry| entry.at.id)
    }

    /// Whether batches are waiting for their acknowledgement.
    pub fn has_flights(&self) -> bool {
        !self.flights.is_empty()
    }

    /// Whether the receiver's cursor names an entry that our log does not have.
    pub fn has_foreign_cursor(&self) -> bool {
        self.foreign.is_some()
    }

    /// The latest local timestamp that was learned or that the receiver has, in milliseconds.
    pub fn newest_ms(&self) -> u64 {
        let last = self.entries.back().map_or(&self.base, |entry| &entry.at);
        last.closed.hlc.ms().max(self.had_ms)
    }

    /// The latest local timestamp that the receiver is known to have, in milliseconds; 0 if
    /// unknown.
    pub fn had_ms(&self) -> u64 {
        self.had_ms
    }

    /// Whether the peer is detached: the entries that it lacks are no longer buffered.
    pub fn is_detached(&self) -> bool {
        self.detached
    }

    /// Whether a stream is open and batches may be sent on it.
    pub fn is_up(&self) -> bool {
        self.up
    }

    /// The number of log entries that a detached peer lacks and that are not buffered; 0 if
    /// unknown.
    pub fn missed(&self) -> u64 {
        let known = Some(self.base.id.index).filter(|index| *index < u64::MAX);
        known.map_or(0, |index| index.saturating_sub(self.cursor.index))
    }

    /// Overrides the result of [`Shipper::state`] until the next state change.
    pub fn explain(&mut self, state: LinkState, detail: String) {
        (self.state, self.detail) = (state, detail);
    }

    /// The link state, and a one-line explanation.
    pub fn state(&self) -> (LinkState, &str) {
        let state = match self.state {
            LinkState::Live if self.stalled && self.has_flights() => {
                return (
                    LinkState::Stalled,
                    "the stream was reopened, but nothing has moved since",
                );
            }
            LinkState::Live if self.unsent().any(|entry| entry.urgent) => LinkState::CatchingUp,
            state => state,
        };
        (state, &self.detail)
    }
}
