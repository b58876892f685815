//! The lag of one group and peer: the age of the oldest acknowledged client write that the peer
//! lacks. Entries without effects do not count, so an idle link has no lag even while it is cut.
//!
//! The wall clock is read once per write, for its age when it is learned. From then on it ages by
//! the monotonic clock, so neither a clock jump nor a timestamp in the future can hide it. The
//! checkpoints are independent of the shipper's entries and outlast a detached peer's backlog.

use super::LinkStart;
use crate::learner::learned::Learned;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Writes this close together share a checkpoint.
const RESOLUTION: Duration = Duration::from_millis(10);
/// Above this many checkpoints, neighbours are joined, which can only overstate the lag.
const CHECKPOINTS_MAX: usize = 4096;

/// The age of a write, as measured at one instant.
#[derive(Debug, Clone, Copy)]
struct Age {
    at: Instant,
    was: Duration,
}

impl Age {
    fn of(stamp_ms: u64, (at, wall_ms): (Instant, u64)) -> Age {
        Age { at, was: Duration::from_millis(wall_ms.saturating_sub(stamp_ms)) }
    }

    fn now(self, now: Instant) -> Duration {
        self.was + now.saturating_duration_since(self.at)
    }
}

/// The client writes that one peer lacks.
#[derive(Debug)]
pub(super) struct Unsent {
    /// The peer's cursor.
    has: u64,
    /// For each run of writes, the index of the last and the age of the first. Oldest first.
    checkpoints: VecDeque<(u64, Age)>,
    /// The checkpoints cover the log after this index.
    covered_from: u64,
    /// When the peer last had every write, if its cursor is before `covered_from` and the time is
    /// known.
    complete_until: Option<Age>,
}

impl Unsent {
    /// `clocks` are the monotonic and the wall clock.
    pub(super) fn new(begin: &LinkStart, clocks: (Instant, u64)) -> Unsent {
        let had = begin.had.as_ref();
        let had_ms = begin.lacks_since.or(had.map(|had| had.closed.hlc.ms()));
        // An unfinished full sync has recorded a position that the peer does not have.
        let has = had.filter(|_| begin.lacks_since.is_none()).map_or(0, |had| had.id.index);
        let covered_from = begin.base.id.index.max(had.map_or(0, |had| had.id.index));
        let complete_until = had_ms.filter(|ms| *ms > 0 && has < covered_from);
        let complete_until = complete_until.map(|ms| Age::of(ms, clocks));
        Unsent { has, checkpoints: VecDeque::new(), covered_from, complete_until }
    }

    pub(super) fn learned(&mut self, entry: &Learned, clocks: (Instant, u64)) {
        let (index, now) = (entry.at.id.index, clocks.0);
        if entry.effects.is_empty() || index <= self.covered_from {
            return;
        }
        let age = Age::of(entry.evaluated_ms, clocks);
        match self.checkpoints.back_mut() {
            Some((last, first)) if first.now(now) < age.was + RESOLUTION => *last = index,
            _ => self.checkpoints.push_back((index, age)),
        }
        if self.checkpoints.len() > CHECKPOINTS_MAX {
            let pairs = self.checkpoints.make_contiguous().chunks(2);
            self.checkpoints = pairs.map(|pair| (pair[pair.len() - 1].0, pair[0].1)).collect();
        }
    }

    /// The learner has skipped the entries up to `index`.
    pub(super) fn skipped(&mut self, index: u64) {
        if self.has >= self.covered_from {
            self.complete_until = self.checkpoints.front().map(|(_, age)| *age);
        }
        self.covered_from = self.covered_from.max(index);
    }

    /// The peer has reported its cursor.
    pub(super) fn reached(&mut self, index: u64) {
        if index < self.has || index >= self.covered_from {
            self.complete_until = None;
        }
        self.has = index;
        self.covered_from = self.covered_from.max(index);
        while self.checkpoints.pop_front_if(|(last, _)| *last <= index).is_some() {}
    }

    /// The lag, and whether it is only a lower bound. For a peer that lacks entries which the
    /// learner has not read, it is the time since the peer last had everything.
    pub(super) fn lag(&self, now: Instant) -> (Duration, bool) {
        let oldest = self.complete_until.or(self.checkpoints.front().map(|(_, age)| *age));
        let unknown = self.has < self.covered_from && self.complete_until.is_none();
        (oldest.map_or(Duration::ZERO, |age| age.now(now)), unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::learner::learned::Position;
    use flotilla_group::messages::sync::RemoteEffect;
    use flotilla_topology::ids::{ClusterId, LogId};
    use flotilla_topology::stamp::{Hlc, Stamp};

    fn at(index: u64, ms: u64) -> Position {
        let closed = Stamp { hlc: Hlc::from_ms(ms), cluster: ClusterId(1) };
        Position { id: LogId { term: 1, index }, closed, ..Position::default() }
    }

    fn entry(index: u64, evaluated_ms: u64, write: bool) -> Learned {
        let effect = RemoteEffect { index, slot: None, body: bytes::Bytes::new() };
        let effects = write.then_some(effect).into_iter().collect();
        let prev = LogId { term: 1, index: index - 1 };
        Learned { prev, at: at(index, evaluated_ms), effects, bytes: 0, evaluated_ms, urgent: true }
    }

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn only_client_writes_count() {
        let now = Instant::now();
        let mut unsent = Unsent::new(&LinkStart::default(), (now, 1000));
        unsent.learned(&entry(1, 1000, false), (now, 1000));
        assert_eq!(unsent.lag(now + seconds(40)), (seconds(0), false));
        unsent.learned(&entry(2, 40_000, true), (now + seconds(40), 41_000));
        unsent.learned(&entry(3, 43_000, true), (now + seconds(42), 43_000));
        assert_eq!(unsent.lag(now + seconds(45)).0, seconds(6));
        unsent.reached(2);
        assert_eq!(unsent.lag(now + seconds(45)).0, seconds(3));
        unsent.reached(3);
        assert_eq!(unsent.lag(now + seconds(45)), (seconds(0), false));
        unsent.reached(0);
        assert!(unsent.lag(now + seconds(45)).1, "a peer that fell back lacks unknown writes");
    }

    #[test]
    fn a_write_with_a_future_timestamp_ages_too() {
        let now = Instant::now();
        let mut unsent = Unsent::new(&LinkStart::default(), (now, 1000));
        unsent.learned(&entry(1, 3_601_000, true), (now, 1000));
        assert_eq!(unsent.lag(now + seconds(9)), (seconds(9), false));
    }

    #[test]
    fn a_peer_behind_the_learner_lags_since_it_last_had_everything() {
        let now = Instant::now();
        let lag = |had, lacks_since| {
            let begin =
                LinkStart { base: at(100, 90_000), had, lacks_since, ..LinkStart::default() };
            Unsent::new(&begin, (now, 91_000)).lag(now)
        };
        assert_eq!(lag(Some(at(100, 90_000)), None), (seconds(0), false));
        assert_eq!(lag(Some(at(70, 50_000)), None), (seconds(41), false));
        assert_eq!(lag(Some(at(100, 90_000)), Some(1000)), (seconds(90), false));
        assert_eq!(lag(None, None), (seconds(0), true), "a new peer");
    }

    #[test]
    fn checkpoints_are_bounded_and_never_understate_the_lag() {
        let now = Instant::now();
        let mut unsent = Unsent::new(&LinkStart::default(), (now, 0));
        for index in 1..=10_000 {
            unsent.learned(&entry(index, index * 1000, true), (now + seconds(index), index * 1000));
        }
        assert!(unsent.checkpoints.len() <= CHECKPOINTS_MAX);
        unsent.reached(9000);
        assert!((999..1010).contains(&unsent.lag(now + seconds(10_000)).0.as_secs()));
    }
}
