//! Read-only views of a shipper's state, for status and metrics.

use super::Shipper;
use crate::learner::learned::Learned;
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::LogId;

/// A learner that has heard nothing born here for so long is behind: an idle group ticks every half
/// minute.
const SILENT_MS: u64 = 40_000;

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

    /// Everything up to here has been learned.
    pub fn committed_at(&self) -> LogId {
        self.entries.back().map_or(self.base.id, |entry| entry.at.id)
    }

    /// When the oldest news that the receiver lacks was evaluated, by its stamp.
    pub fn oldest_ms(&self) -> Option<u64> {
        self.missed_ms.or_else(|| self.entries.iter().find_map(|entry| news_ms(entry)))
    }

    /// How old the oldest news is that the receiver lacks, in milliseconds. What the learner has not read
    /// yet counts as well, as far as its silence tells: if it has heard nothing at all, since it began.
    pub fn age_ms(&self, now_ms: u64) -> u64 {
        let age = |at: u64| now_ms.saturating_sub(at);
        let heard = Some(self.newest_ms()).filter(|at| *at > 0).unwrap_or(self.began_ms);
        let silent = Some(heard).filter(|at| *at > 0 && age(*at) > SILENT_MS);
        self.oldest_ms().into_iter().chain(silent).map(age).max().unwrap_or(0)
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
            LinkState::Live if self.unsent().any(|entry| entry.news) => LinkState::CatchingUp,
            state => state,
        };
        (state, &self.detail)
    }
}

/// When news was evaluated here, if it is any.
pub(super) fn news_ms(entry: &Learned) -> Option<u64> {
    (entry.news && entry.born_ms > 0).then_some(entry.born_ms)
}
