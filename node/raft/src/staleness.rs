//! Tracks the staleness of a follower's applied state, for bounded-staleness reads.
//!
//! A heartbeat carries the leader's commit index. Once that index is applied here, the state is no
//! older than the heartbeat. Appends with entries prove nothing, since they may have been queued
//! for long on a saturated link. A leader that has lost its majority does not know what others
//! commit. It notices within one lease and stops advertising a commit index (see `commit_notify`),
//! so any state may be up to one lease older than it appears.
//!
//! A replica answers `READONLY` reads while this bound is at most 5 s, or two of the longest
//! election timeouts if that is longer (from `raft.rtt_ms` 179 up).

use crate::status::Reader;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Tracks how stale this replica's applied state may be.
pub(crate) struct Freshness {
    reader: Arc<Reader>,
    /// A leader's lease.
    lease: Duration,
    heard: Mutex<Heard>,
}

#[derive(Default)]
struct Heard {
    /// The state is no older than this.
    as_of: Option<Instant>,
    /// The highest advertised commit index. A heartbeat with a lower one is outdated.
    most: u64,
    /// A commit index that is not applied yet, and when it was advertised.
    next: Option<(u64, Instant)>,
}

impl Heard {
    /// Records a heartbeat's commit index, which is 0 if the leader omitted it.
    fn hear(&mut self, committed: u64, applied: u64, now: Instant) {
        if committed == 0 || committed < self.most {
            return;
        }
        self.most = committed;
        self.reach(applied);
        if applied >= committed {
            self.as_of = Some(now);
        } else if self.next.is_none() {
            self.next = Some((committed, now));
        }
    }

    fn reach(&mut self, applied: u64) {
        if let Some((_, at)) = self.next.take_if(|(committed, _)| applied >= *committed) {
            self.as_of = Some(at);
        }
    }

    fn age(&mut self, applied: u64, now: Instant) -> Option<Duration> {
        self.reach(applied);
        self.as_of.map(|at| now.saturating_duration_since(at))
    }
}

impl Freshness {
    /// Starts with unknown staleness.
    pub(crate) fn new(reader: Arc<Reader>, lease: Duration) -> Freshness {
        Freshness { reader, lease, heard: Mutex::default() }
    }

    /// Records a heartbeat from the leader of `term` with this commit index.
    pub(crate) fn hear(&self, term: u64, committed: u64) {
        if term >= self.reader.term() {
            if committed > 0 {
                self.reader.note_leader();
            }
            self.heard.lock().hear(committed, self.reader.applied(), Instant::now());
        }
    }

    /// An upper bound on the staleness; `None` if no leader was heard since the start.
    pub(crate) fn age(&self) -> Option<Duration> {
        let age = self.heard.lock().age(self.reader.applied(), Instant::now())?;
        Some(age + self.lease)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_as_old_as_the_last_message_of_which_all_is_applied() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut heard = Heard::default();
        heard.hear(0, 0, at(0));
        assert_eq!(heard.age(7, at(0)), None);
        heard.hear(7, 7, at(1));
        assert_eq!(heard.age(7, at(3)), Some(Duration::from_secs(2)));
        // The replica lags: heartbeats do not reduce its staleness until it applies their entries.
        for second in 4..10 {
            heard.hear(7 + second, 8, at(second));
        }
        assert_eq!(heard.age(10, at(10)), Some(Duration::from_secs(9)));
        assert_eq!(heard.age(11, at(10)), Some(Duration::from_secs(6)));
        heard.hear(30, 16, at(11));
        assert_eq!(heard.age(30, at(11)), Some(Duration::ZERO));
    }

    #[test]
    fn an_outdated_heartbeat_is_ignored() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut heard = Heard::default();
        heard.hear(9, 9, at(0));
        heard.hear(12, 9, at(1));
        heard.hear(10, 10, at(8));
        assert_eq!(heard.age(10, at(8)), Some(Duration::from_secs(8)));
        assert_eq!(heard.age(12, at(8)), Some(Duration::from_secs(7)));
        heard.hear(11, 12, at(8));
        assert_eq!(heard.age(12, at(8)), Some(Duration::from_secs(7)));
    }
}
