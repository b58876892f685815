//! Caps the bytes per second that this syncer sends to one peer.
//!
//! Streams take turns. Each turn is worth the same number of bytes, which a stream may spend on a
//! part of one frame or on several frames. Its share therefore does not depend on their size.
//!
//! The cap counts log streams, full syncs and anti-entropy samples, after compression.
//! Acknowledgements, replies to a peer's full sync and control messages never wait, and are not
//! counted. The cap is an average: a burst can hold 50 ms of it, up to 64 KiB for each group, and a
//! whole sample. A link that waits for the cap is not stalled.
//!
//! Forwarded requests and their answers count too. All of them together take turns as one stream.

use crate::wire::Message;
use crate::wire::audit::AuditMessage;
use crate::wire::full_sync::FullSyncMessage::{KeyRows, Keys, Rows, States};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Unused bandwidth is saved for this long, which makes up for late timers.
const BURST: Duration = Duration::from_millis(50);
/// A turn is worth a millisecond of the bandwidth, within these limits.
const TURN_BYTES: (u64, u64) = (1 << 10, 64 << 10);
/// A cap counts as reached for this long after a stream has waited for it.
const REACHED_FOR: Duration = Duration::from_secs(3);

/// The cap of one peer, shared by all streams to it.
pub struct Limiter {
    bytes_per_second: u64,
    schedule: Mutex<Schedule>,
    throttled_ms: metrics::Counter,
    /// The bytes left of the last turn of forwarded requests and answers.
    relay_credit: tokio::sync::Mutex<usize>,
}

struct Schedule {
    /// When the last reserved turn is due.
    due: Instant,
    /// The time during which at least one stream waits, up to `due`.
    throttled: Duration,
    /// Until when the cap counts as reached.
    reached_until: Instant,
}

impl Limiter {
    /// `bytes_per_second` must not be zero.
    pub fn new(peer: &str, bytes_per_second: u64) -> Arc<Limiter> {
        let peer = peer.to_owned();
        let throttled_ms =
            metrics::counter!("flotilla_link_throttled_milliseconds_total", "peer" => peer);
        let due = Instant::now();
        let schedule = Mutex::new(Schedule { due, throttled: Duration::ZERO, reached_until: due });
        let relay_credit = tokio::sync::Mutex::new(0);
        Arc::new(Limiter { bytes_per_second, schedule, throttled_ms, relay_credit })
    }

    /// The cap in bytes per second, if a stream has lately waited for it.
    pub fn reached_cap(&self) -> Option<u64> {
        (Instant::now() < self.schedule.lock().reached_until).then_some(self.bytes_per_second)
    }

    /// Waits until a forwarded request or answer may send up to `wanted` bytes. Returns how many.
    pub(super) async fn take_for_relay(&self, wanted: usize) -> usize {
        let mut credit = self.relay_credit.lock().await;
        let bytes = wanted.min(self.turn_bytes());
        if *credit < bytes {
            if let Some(due) = self.reserve(self.turn_bytes()) {
                sleep_until(due).await;
            }
            *credit += self.turn_bytes();
        }
        *credit -= bytes;
        bytes
    }

    fn turn_bytes(&self) -> usize {
        (self.bytes_per_second / 1000).clamp(TURN_BYTES.0, TURN_BYTES.1) as usize
    }

    /// Reserves the next turn. Returns when it is due, unless that is now.
    fn reserve(&self, bytes: usize) -> Option<Instant> {
        let cost = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        let mut schedule = self.schedule.lock();
        let (now, before) = (Instant::now(), schedule.due);
        let due = before.max(now.checked_sub(BURST).unwrap_or(now)) + cost;
        schedule.due = due;
        schedule.throttled += due.saturating_duration_since(before.max(now));
        self.throttled_ms.absolute(schedule.throttled.as_millis() as u64);
        if due <= now {
            return None;
        }
        schedule.reached_until = due + REACHED_FOR;
        Some(due)
    }
}

/// One stream's use of a [`Limiter`].
pub(super) struct Share {
    limiter: Arc<Limiter>,
    is_waiting: AtomicBool,
}

impl Share {
    pub(super) fn new(limiter: Arc<Limiter>) -> Share {
        Share { limiter, is_waiting: AtomicBool::new(false) }
    }

    /// The bytes of a turn for a message whose frame has this length. `None` if it never waits.
    pub(super) fn turn_bytes(&self, message: &Message, len: usize) -> Option<usize> {
        match message {
            Message::Batch(_) | Message::FullSync(States(_) | Keys(_) | Rows(_) | KeyRows(_)) => {
                Some(self.limiter.turn_bytes())
            }
            // The peer awaits a sample with a deadline, which many turns would exceed.
            Message::Audit(AuditMessage::Sample { .. }) => Some(len),
            _ => None,
        }
    }

    /// Waits until the stream may send this many bytes.
    pub(super) async fn take_turn(&self, bytes: usize) {
        if let Some(due) = self.limiter.reserve(bytes) {
            self.is_waiting.store(true, Ordering::Relaxed);
            sleep_until(due).await;
            self.is_waiting.store(false, Ordering::Relaxed);
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::full_sync::FullSyncMessage::Merged;

    #[tokio::test(start_paused = true)]
    async fn streams_share_the_bandwidth_and_idle_time_is_not_saved() {
        let limiter = Limiter::new("west", 100_000);
        tokio::time::sleep(Duration::from_secs(60)).await;
        let began = Instant::now();
        let send = |turns: u32| {
            let share = Share::new(Arc::clone(&limiter));
            async move {
                for _ in 0..turns {
                    share.take_turn(1000).await;
                }
                assert!(!share.is_waiting());
                began.elapsed().as_millis()
            }
        };
        let (long, short) = tokio::join!(send(900), send(100));
        assert!((9940..9960).contains(&long) && (1850..2050).contains(&short), "{long} {short}");
        assert!((9000..9960).contains(&limiter.schedule.lock().throttled.as_millis()));
    }

    #[tokio::test(start_paused = true)]
    async fn all_forwarded_requests_together_get_the_share_of_one_stream() {
        let (limiter, began) = (Limiter::new("west", 102_400), Instant::now());
        let share = Share::new(Arc::clone(&limiter));
        let log = async {
            for _ in 0..50 {
                share.take_turn(1024).await;
            }
            began.elapsed().as_millis()
        };
        let requests = futures::future::join_all((0..1000).map(|_| limiter.take_for_relay(256)));
        let (log, _) = tokio::join!(log, requests);
        let all = began.elapsed().as_millis();
        assert!((900..1100).contains(&log) && (2900..3100).contains(&all), "{log} {all}");
    }

    #[test]
    fn only_data_takes_turns() {
        let share = Share::new(Limiter::new("west", 2_000_000));
        let messages = [
            Message::FullSync(Rows(Vec::new())),
            Message::Audit(AuditMessage::Sample { number: 1, parts: Vec::new() }),
            Message::FullSync(Merged),
            Message::Receiving,
        ];
        let turns = messages.map(|message| share.turn_bytes(&message, 9000));
        assert_eq!(turns, [Some(2000), Some(9000), None, None]);
    }
}
