//! Read-only views of a shipper's state, for status and metrics.

use super::Shipper;
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::LogId;

/// What waits for a peer.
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

    /// What the receiver has committed, as it said last.
    pub fn cursor(&self) -> LogId {
        self.cursor
    }

    /// The timestamp up to which the receiver has committed the group's writes, while it is
    /// connected and its cursor is in our log.
    pub fn delivered(&self) -> Option<flotilla_topology::stamp::Hlc> {
        (self.up && self.base.id.index <= self.cursor.index).then_some(self.base.closed.hlc)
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

    /// The newest own stamp that was learned or that the receiver had, in milliseconds.
    pub fn newest_ms(&self) -> u64 {
        let last = self.entries.back().map_or(&self.base, |entry| &entry.at);
        last.closed.hlc.ms().max(self.had_ms)
    }

    /// The highest own stamp that the receiver is known to have, in milliseconds; 0 if none is.
    pub fn had_ms(&self) -> u64 {
        self.had_ms
    }

    /// Whether what the receiver lacks was forgotten here.
    pub fn is_shed(&self) -> bool {
        self.shed
    }

    /// Whether the receiver takes what is learned.
    pub fn is_up(&self) -> bool {
        self.up
    }

    /// Log entries that a peer that was shed lacks and that are not kept here, as far as it is known.
    pub fn missed(&self) -> u64 {
        let known = Some(self.base.id.index).filter(|index| *index < u64::MAX);
        known.map_or(0, |index| index.saturating_sub(self.cursor.index))
    }

    /// Has [`Shipper::state`] give this as the reason, until something else happens.
    pub fn explain(&mut self, state: LinkState, detail: String) {
        (self.state, self.detail) = (state, detail);
    }

    /// Reason code, and one line about what was seen last.
    pub fn state(&self) -> (LinkState, &str) {
        let state = match self.state {
            LinkState::Live if self.stalled && self.has_flights() => {
                return (
                    LinkState::Stalled,
                    "the stream was reopened, but nothing has moved since",
                );
            }
            LinkState::Live if self.unsent().any(|entry| entry.news) => LinkState::CatchingUp,
            state => state,
        };
        (state, &self.detail)
    }
}
