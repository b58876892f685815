//! Congestion control of a link: quinn's BBR, with a cap on its window.
//!
//! BBR's window grows with every acknowledged byte until it leaves startup, which it never does
//! while the application sends less than the path carries. A trickle thus builds up a window many
//! times the size of the path, and the next burst loses most of its packets. The cap is twice the
//! most that the path has delivered within one round trip, so the window can still double in each.
//!
//! While more than 2 % is lost, the cap is 1.2 times the delivered bytes instead of twice.
//!
//! A connection that has carried only a trickle has a small congestion window, which at most
//! doubles per round trip. Its first burst therefore needs at least 9 round trips to get from 32
//! KiB to 16 MiB. The cap then stays until the path is saturated for about 4 round trips and
//! delivers less.

use quinn::congestion::{BbrConfig, Controller, ControllerFactory};
use quinn_proto::RttEstimator;
use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The lowest cap, and the first one. A path of 256 kbit/s drains it within the ping timeout.
const CAP_MIN: u64 = 32 << 10;
/// Added to the round trip, for delayed acknowledgements and scheduling.
const ACK_ALLOWANCE: Duration = Duration::from_millis(10);
/// The path is judged again after this long, or after [`EPOCH_ROUND_TRIPS`] if that is longer.
const EPOCH: Duration = Duration::from_secs(2);
const EPOCH_ROUND_TRIPS: u32 = 8;
/// A burst that saturates the path for fewer round trips does not show how much it holds.
const SATURATED_ROUND_TRIPS: u64 = 4;
/// Points of the delivery curve that are kept per round trip.
const POINTS_PER_ROUND_TRIP: u32 = 16;
/// Losing more than one byte in so many is congestion rather than a noisy path.
const LOSS_RATIO: u64 = 50;
/// Fewer lost bytes in an epoch prove nothing.
const LOSS_BYTES_MIN: u64 = 16 << 10;

/// Counts the bytes of one connection that the peer has acknowledged.
#[derive(Debug, Default)]
pub struct Meter {
    all: AtomicU64,
    saturated: AtomicU64,
}

impl Meter {
    /// All acknowledged bytes.
    pub fn acknowledged(&self) -> u64 {
        self.all.load(Ordering::Relaxed)
    }

    /// The bytes that were acknowledged while more data was waiting for the path.
    pub fn saturated(&self) -> u64 {
        self.saturated.load(Ordering::Relaxed)
    }
}

/// Builds the controllers of a connection, which report to this meter.
pub struct CappedBbr(pub Arc<Meter>);

impl ControllerFactory for CappedBbr {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let bbr = Arc::new(BbrConfig::default()).build(now, current_mtu);
        Box::new(Capped { bbr, cap: Cap::new(now), meter: Arc::clone(&self.0) })
    }
}

struct Capped {
    bbr: Box<dyn Controller>,
    cap: Cap,
    meter: Arc<Meter>,
}

impl Controller for Capped {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.bbr.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, idle: bool, rtt: &RttEstimator) {
        self.bbr.on_ack(now, sent, bytes, idle, rtt);
        self.cap.acknowledged(now, sent, bytes, idle);
        self.meter.all.fetch_add(bytes, Ordering::Relaxed);
        if !idle {
            self.meter.saturated.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, idle: bool, largest: Option<u64>) {
        self.bbr.on_end_acks(now, in_flight, idle, largest);
        self.cap.update(now);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, lost: u64) {
        self.bbr.on_congestion_event(now, sent, persistent, lost);
        self.cap.epoch.lost += lost;
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.bbr.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.bbr.window().min(self.cap.bytes())
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        let (bbr, meter) = (self.bbr.clone_box(), Arc::clone(&self.meter));
        Box::new(Capped { bbr, cap: self.cap.clone(), meter })
    }

    fn initial_window(&self) -> u64 {
        CAP_MIN
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// Estimates the path's bandwidth-delay product, without I/O.
#[derive(Debug, Clone)]
struct Cap {
    /// The round trip without queueing.
    base_rtt: Option<Duration>,
    delivered: u64,
    /// `delivered` over the last round trip, oldest first.
    points: VecDeque<(Instant, u64)>,
    /// The most bytes that were delivered within a round trip.
    peak: u64,
    /// The last epoch overflowed a queue on the path.
    congested: bool,
    /// The last epoch had more delay than our own queue explains.
    delayed: bool,
    epoch_began: Instant,
    epoch: Epoch,
}

#[derive(Debug, Clone, Default)]
struct Epoch {
    /// The shortest round trip of the packets that were sent in this epoch.
    min_rtt: Option<Duration>,
    peak: u64,
    delivered: u64,
    /// Delivered while the window, not the application, was the limit.
    saturated: u64,
    lost: u64,
}

impl Epoch {
    fn is_congested(&self) -> bool {
        self.lost >= LOSS_BYTES_MIN && self.lost * LOSS_RATIO > self.delivered
    }
}

impl Cap {
    fn new(now: Instant) -> Cap {
        Cap {
            base_rtt: None,
            delivered: 0,
            points: VecDeque::from([(now, 0)]),
            peak: 0,
            congested: false,
            delayed: false,
            epoch_began: now,
            epoch: Epoch::default(),
        }
    }

    fn bytes(&self) -> u64 {
        let congested = self.congested || self.epoch.is_congested();
        let headroom = if congested { self.peak / 5 } else { self.peak };
        (self.peak + headroom).max(CAP_MIN)
    }

    fn acknowledged(&mut self, now: Instant, sent: Instant, bytes: u64, idle: bool) {
        let rtt = now.saturating_duration_since(sent);
        let lower = |least: Option<Duration>| Some(least.map_or(rtt, |least| least.min(rtt)));
        self.base_rtt = lower(self.base_rtt);
        if sent >= self.epoch_began {
            self.epoch.min_rtt = lower(self.epoch.min_rtt);
        }
        self.delivered += bytes;
        self.epoch.delivered += bytes;
        self.epoch.saturated += if idle { 0 } else { bytes };
    }

    /// Called after each batch of acknowledgements.
    fn update(&mut self, now: Instant) {
        let Some(base_rtt) = self.base_rtt else { return };
        let span = base_rtt + ACK_ALLOWANCE;
        let age = |point: &(Instant, u64)| now.saturating_duration_since(point.0);
        // Keeps the newest point that is at least a round trip old.
        while self.points.get(1).is_some_and(|point| age(point) >= span) {
            self.points.pop_front();
        }
        let volume = self.points.front().map_or(0, |(_, before)| self.delivered - before);
        self.peak = self.peak.max(volume);
        self.epoch.peak = self.epoch.peak.max(volume);
        let step = span / POINTS_PER_ROUND_TRIP;
        match self.points.back_mut() {
            Some(last) if age(last) < step => last.1 = self.delivered,
            _ => self.points.push_back((now, self.delivered)),
        }
        if now.saturating_duration_since(self.epoch_began) >= EPOCH.max(span * EPOCH_ROUND_TRIPS) {
            self.end_epoch(now, span);
        }
    }

    fn end_epoch(&mut self, now: Instant, span: Duration) {
        let window = self.bytes();
        let epoch = std::mem::take(&mut self.epoch);
        let saturated = epoch.saturated * 2 > epoch.delivered && epoch.delivered >= CAP_MIN;
        // The path may have become longer. That shows while we queue nothing on it, or in a delay
        // well above the time that a whole window takes to drain. One such epoch may be the queue
        // that a larger window has left behind.
        let drain = span.mul_f64(window as f64 / epoch.peak.max(1) as f64);
        let delayed = epoch.min_rtt.is_some_and(|rtt| rtt > drain + drain / 4);
        let longer = std::mem::replace(&mut self.delayed, delayed) && delayed;
        if !saturated || window == CAP_MIN || longer {
            self.base_rtt = epoch.min_rtt.or(self.base_rtt);
        }
        // Only a saturated path shows that its bandwidth has dropped.
        if saturated && epoch.saturated >= SATURATED_ROUND_TRIPS * epoch.peak {
            self.peak = epoch.peak;
        }
        (self.congested, self.epoch_began) = (epoch.is_congested(), now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A bottleneck with an unlimited queue, in steps of a millisecond.
    struct Path {
        cap: Cap,
        now: Instant,
        /// When each piece was sent and is acknowledged, and its size.
        flying: VecDeque<(Instant, Instant, u64)>,
        free_at: Instant,
    }

    impl Path {
        fn new() -> Path {
            let now = Instant::now();
            Path { cap: Cap::new(now), now, flying: VecDeque::new(), free_at: now }
        }

        /// Offers some bytes per millisecond; returns the bytes delivered in the last second.
        fn run(&mut self, seconds: u64, offered: u64, (per_ms, rtt_ms): (u64, u64)) -> u64 {
            let mut delivered = 0;
            for ms in 0..seconds * 1000 {
                self.now += Duration::from_millis(1);
                delivered = if ms % 1000 == 0 { 0 } else { delivered };
                let flying: u64 = self.flying.iter().map(|piece| piece.2).sum();
                let available = self.cap.bytes().saturating_sub(flying);
                let mut left = offered.min(available);
                while left > 0 {
                    let bytes = left.min(per_ms);
                    let takes = Duration::from_micros(bytes * 1000 / per_ms);
                    self.free_at = self.free_at.max(self.now) + takes;
                    let back = self.free_at + Duration::from_millis(rtt_ms);
                    self.flying.push_back((self.now, back, bytes));
                    left -= bytes;
                }
                while let Some((sent, _, bytes)) = self.flying.pop_front_if(|p| p.1 <= self.now) {
                    self.cap.acknowledged(self.now, sent, bytes, offered < available);
                    self.cap.update(self.now);
                    delivered += bytes;
                }
            }
            delivered
        }
    }

    #[test]
    fn a_trickle_builds_up_no_window_and_a_burst_still_fills_the_path() {
        let mut path = Path::new();
        path.run(10, 300, (2500, 60));
        assert!(path.cap.bytes() < 50_000, "{}", path.cap.bytes());
        assert!(path.run(2, u64::MAX, (2500, 60)) > 2_400_000);
        path.run(20, u64::MAX, (2500, 60));
        assert!(path.cap.bytes() < 400_000, "the path holds 150 kB: {}", path.cap.bytes());
        assert!(path.cap.points.len() <= POINTS_PER_ROUND_TRIP as usize + 2);
    }

    #[test]
    fn a_short_burst_does_not_lower_the_cap() {
        let (now, span) = (Instant::now(), Duration::from_millis(100));
        let mut cap = Cap { peak: 5_000_000, ..Cap::new(now) };
        for (bytes, expected) in [(200_000, 10_000_000), (2_000_000, 200_000)] {
            cap.epoch =
                Epoch { peak: 100_000, delivered: bytes, saturated: bytes, ..Epoch::default() };
            cap.end_epoch(now, span);
            assert_eq!(cap.bytes(), expected);
        }
    }

    #[test]
    fn the_cap_follows_a_path_that_becomes_thinner_or_longer() {
        let mut path = Path::new();
        assert!(path.run(2, u64::MAX, (100_000, 20)) > 95_000_000);
        path.run(15, u64::MAX, (2500, 20));
        assert!(path.cap.bytes() < 200_000, "{}", path.cap.bytes());
        assert!(path.run(20, u64::MAX, (2500, 200)) > 2_400_000);
    }
}
