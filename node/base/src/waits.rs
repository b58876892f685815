//! Remembers when requests could have waited for a script, a disk or a thread, so that a slow one
//! can be explained afterwards. A request that is not slow costs nothing.

use crate::clock;
use flotilla_topology::api::{Cause, WaitSpan};
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::time::{Duration, Instant};

/// Shorter waits are ordinary.
pub const WAIT_MIN: Duration = Duration::from_millis(5);
/// At this many spans, the shorter half goes at once: on a slow disk, each commit adds one.
const SPANS_MAX: usize = 192;
/// A span that has ended this long ago goes too, whatever its length.
const AGE_MAX: Duration = Duration::from_secs(30);
/// Younger spans go last: the requests of the last second are still to be explained.
const RECENT: Duration = Duration::from_secs(2);

/// The recent waits of a group, a log or a node.
#[derive(Debug, Default)]
pub struct Waits(Mutex<Vec<(Cause, Instant, Instant)>>);

impl Waits {
    /// Notes a wait, unless it is short.
    #[inline]
    pub fn record(&self, cause: Cause, from: Instant, to: Instant) {
        if to.saturating_duration_since(from) >= WAIT_MIN {
            self.add(cause, from, to);
        }
    }

    #[cold]
    fn add(&self, cause: Cause, from: Instant, to: Instant) {
        let mut spans = self.0.lock();
        let last = spans.iter_mut().rfind(|span| span.0 == cause);
        if let Some(last) = last.filter(|last| from <= last.2) {
            return *last = (cause, last.1.min(from), last.2.max(to));
        }
        if spans.len() >= SPANS_MAX {
            spans.retain(|span| span.2 + AGE_MAX > to);
            spans.sort_by_cached_key(|span| Reverse((span.2 + RECENT > to, span.2 - span.1)));
            spans.truncate(SPANS_MAX / 2);
            spans.sort_unstable_by_key(|span| span.2);
        }
        spans.push((cause, from, to));
    }

    /// The spans by the wall clock, which other nodes share.
    pub fn spans(&self) -> Vec<WaitSpan> {
        let wall = WallClock::now();
        let span = |&(cause, from, to)| WaitSpan { cause, from: wall.at(from), to: wall.at(to) };
        self.0.lock().iter().map(span).collect()
    }
}

/// Converts instants into microseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub struct WallClock(Instant, u64);

impl WallClock {
    pub fn now() -> WallClock {
        WallClock(Instant::now(), clock::wall_ms() * 1000)
    }

    pub fn at(self, time: Instant) -> u64 {
        let micros = |from, to: Instant| to.saturating_duration_since(from).as_micros() as u64;
        (self.1 + micros(self.0, time)).saturating_sub(micros(time, self.0))
    }
}

/// Divides the time between `from` and `to` among the spans. Where several hold, it goes to the
/// first cause. Returns the microseconds of each span, in their order.
pub fn divide(from: u64, to: u64, spans: &[WaitSpan]) -> Vec<u64> {
    let ends = spans.iter().flat_map(|span| [span.from, span.to]);
    let mut times = Vec::from_iter(ends.filter(|time| (from..to).contains(time)).chain([from, to]));
    times.sort_unstable();
    let mut parts = vec![0; spans.len()];
    for pair in times.windows(2) {
        let covers = |at: &usize| spans[*at].from <= pair[0] && pair[1] <= spans[*at].to;
        if let Some(first) = (0..spans.len()).filter(covers).min_by_key(|at| spans[*at].cause) {
            parts[first] += pair[1] - pair[0];
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_in_which_several_causes_hold_counts_once() {
        let spans = [(Cause::Commit, 0, 90), (Cause::Script, 20, 50), (Cause::LogSync, 40, 60)];
        let spans = spans.map(|(cause, from, to)| WaitSpan { cause, from, to });
        assert_eq!(divide(10, 100, &spans), [40, 30, 10]);
        assert_eq!(divide(95, 100, &spans), [0, 0, 0]);
    }

    #[test]
    fn a_long_wait_outlasts_many_short_ones_but_not_its_age() {
        let (waits, start) = (Waits::default(), Instant::now());
        let record = |cause, from, ms| {
            let from = start + Duration::from_millis(from);
            waits.record(cause, from, from + Duration::from_millis(ms));
        };
        let scripts = || {
            let spans = waits.spans().into_iter().filter(|span| span.cause == Cause::Script);
            Vec::from_iter(spans.map(|span| (span.to - span.from + 500) / 1000))
        };
        for (from, ms) in [(0, 600), (500, 400), (1_000, 1)] {
            record(Cause::Script, from, ms);
        }
        (20..600).for_each(|n| record(Cause::Commit, n * 50, 10));
        assert_eq!(scripts(), [900]);
        assert!(waits.spans().len() <= SPANS_MAX);
        (600..900).for_each(|n| record(Cause::Commit, n * 50, 10));
        assert!(scripts().is_empty());
    }
}
