//! Backpressure on the writers of a group that is alone under `--alone-after`.
//!
//! Writers that no longer wait for a peer can outrun the link, and the group would stay alone. So
//! while the link moves, the leader acknowledges one byte of its log for every two that a peer
//! confirms. The backlog then shrinks at half the link's speed. Pacing only delays replies that
//! rule 5 has released, so safety does not depend on it.

use flotilla_topology::stamp::Hlc;
use std::collections::VecDeque;

/// A link counts as moving for the time of `--alone-after` since its last confirmation, within
/// these limits. A thin link confirms a batch only every few seconds.
const MOVING_MS: (u64, u64) = (10_000, 60_000);
/// How many times as fast as the writers the link shall be.
const SPEEDUP: u64 = 2;
/// The most points that describe a backlog. At the limit every second one is dropped.
const POINTS_MAX: usize = 1_024;

/// A position in a group's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogPoint {
    /// The timestamp of the last write.
    pub written: Hlc,
    /// The bytes that the replica has applied.
    pub bytes: u64,
}

/// The state of one leader, for as long as it is alone.
#[derive(Debug)]
pub struct Pacer {
    /// How far a peer has confirmed the log. It starts where the leader went on alone.
    confirmed: LogPoint,
    /// Later points, oldest first, which translate confirmed timestamps into bytes.
    points: VecDeque<LogPoint>,
    /// A new point must be more than this many bytes after the last.
    stride: u64,
    delivered: Hlc,
    movement: Option<Movement>,
}

/// A period in which the link moves.
#[derive(Debug)]
struct Movement {
    began_ms: u64,
    /// The first confirmation.
    first: Hlc,
    /// The time of the last one.
    last_ms: u64,
    /// The result of [`Pacer::step`].
    allowed: u64,
}

impl Pacer {
    /// The state of a leader that goes on alone with its log at `end`.
    pub fn new(end: LogPoint, delivered: Hlc) -> Pacer {
        Pacer { confirmed: end, points: VecDeque::new(), stride: 0, delivered, movement: None }
    }

    /// Up to which [`LogPoint::bytes`] replies are sent without delay; `None` if all are.
    pub fn step(
        &mut self,
        end: LogPoint,
        delivered: Hlc,
        alone_after_ms: u64,
        now_ms: u64,
    ) -> Option<u64> {
        self.record(end);
        let moving_ms = alone_after_ms.clamp(MOVING_MS.0, MOVING_MS.1);
        self.movement.take_if(|it| now_ms >= it.last_ms + moving_ms);
        if delivered > self.delivered {
            let credit = self.confirm(delivered, end) / SPEEDUP;
            let movement = self.movement.get_or_insert(Movement {
                began_ms: now_ms,
                first: delivered,
                last_ms: now_ms,
                allowed: end.bytes,
            });
            movement.last_ms = now_ms;
            movement.allowed = (movement.allowed + credit).max(self.confirmed.bytes);
        }
        let movement = self.movement.as_mut()?;
        // An earlier leader's backlog has no known size, so its timestamps show the link's speed.
        let gained_ms = self.delivered.ms() - movement.first.ms();
        let is_fast = gained_ms >= SPEEDUP * (now_ms - movement.began_ms);
        if self.delivered < self.confirmed.written && is_fast {
            movement.allowed = end.bytes;
            return None;
        }
        Some(movement.allowed)
    }

    fn record(&mut self, end: LogPoint) {
        let last = self.points.back().unwrap_or(&self.confirmed);
        if end.written <= last.written || end.bytes <= last.bytes + self.stride {
            return;
        }
        if self.points.len() >= POINTS_MAX {
            self.points = self.points.iter().copied().step_by(2).collect();
            self.stride = (end.bytes - self.confirmed.bytes) / self.points.len() as u64;
        }
        self.points.push_back(end);
    }

    /// Returns the bytes that a confirmation adds, interpolated between two points.
    fn confirm(&mut self, delivered: Hlc, end: LogPoint) -> u64 {
        let before = self.confirmed.bytes;
        self.delivered = delivered;
        let passed = self.points.partition_point(|it| it.written <= delivered);
        let from = self.points.drain(..passed).next_back().unwrap_or(self.confirmed);
        let to = self.points.front().copied().unwrap_or(end);
        self.confirmed = if delivered >= to.written {
            to
        } else if delivered > from.written {
            let since = |at: Hlc| (at.0 - from.written.0) as f64;
            let span = to.bytes.saturating_sub(from.bytes) as f64;
            let part = span * since(delivered) / since(to.written);
            LogPoint { written: delivered, bytes: from.bytes + part as u64 }
        } else {
            from
        };
        self.confirmed.bytes.saturating_sub(before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(ms: u64, bytes: u64) -> LogPoint {
        LogPoint { written: Hlc::from_ms(ms), bytes }
    }

    #[test]
    fn writers_that_outrun_the_link_get_half_its_speed_until_it_has_caught_up() {
        // A client could write every 25 ms. After 3 s the link confirms a write every 100 ms.
        let (mut log, mut confirmed) = (vec![point(0, 0)], 0usize);
        let mut pacer = Pacer::new(log[0], Hlc::ZERO);
        let caught_up_ms = (25..60_000u64).step_by(25).find(|&now_ms| {
            confirmed += usize::from(now_ms > 3_000 && now_ms.is_multiple_of(100));
            let end = log[log.len() - 1];
            let allowed = pacer.step(end, log[confirmed].written, 2_000, now_ms);
            assert_eq!(allowed.is_some(), confirmed > 0);
            if allowed.is_none_or(|bytes| end.bytes <= bytes) {
                log.push(point(now_ms, end.bytes + 100_000));
            }
            confirmed > 0 && log[confirmed] == end
        });
        // The backlog of 123 writes shrinks by 5 a second.
        assert!(matches!(caught_up_ms, Some(27_000..=28_500)), "{caught_up_ms:?}");
    }

    #[test]
    fn a_link_that_stands_still_slows_nobody() {
        let mut pacer = Pacer::new(point(0, 0), Hlc::ZERO);
        let (end, half) = (point(1_000, 800), Hlc::from_ms(500));
        assert_eq!(pacer.step(end, Hlc::ZERO, 2_000, 1_000), None);
        assert_eq!(pacer.step(end, half, 2_000, 2_000), Some(1_000));
        assert_eq!(pacer.step(end, half, 2_000, 11_900), Some(1_000));
        assert_eq!(pacer.step(end, half, 2_000, 12_000), None);
    }

    #[test]
    fn an_inherited_backlog_slows_writers_only_if_it_shrinks_slowly() {
        for (delivered_ms, allowed) in [(9_000, None), (1_500, Some(70))] {
            let mut pacer = Pacer::new(point(60_000, 0), Hlc::ZERO);
            pacer.step(point(61_000, 70), Hlc::from_ms(1_000), 2_000, 61_000);
            let delivered = Hlc::from_ms(delivered_ms);
            assert_eq!(pacer.step(point(62_000, 90), delivered, 2_000, 62_000), allowed);
        }
    }

    #[test]
    fn a_long_outage_takes_bounded_memory() {
        let mut pacer = Pacer::new(point(0, 0), Hlc::ZERO);
        for ms in 1..=100_000 {
            pacer.step(point(ms, 10 * ms), Hlc::ZERO, 2_000, ms);
            assert!(pacer.points.len() <= POINTS_MAX);
        }
        let allowed = pacer.step(point(100_000, 1_000_000), Hlc::from_ms(40_000), 2_000, 100_000);
        assert_eq!(allowed, Some(1_200_000));
    }
}
