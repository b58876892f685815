//! Whether the bytes of one outgoing stream move while it waits for an answer.
//!
//! On a slow path one frame can take minutes, and reopening the stream would only send it again.
//! The receiver therefore reports each second in which a part of a frame arrives. A saturated path
//! counts as well, because quinn serves streams in turn: for a while with any receiver, since a
//! stream's turn may not have come yet, and without a limit with a release that sends no reports.
//!
//! A link stays `stalled` until bytes move again, even if its stream was reopened.

use super::dial::Link;
use super::stream::Wire;
use crate::wire::HISTORY_VERSION;

/// Bytes that the connection may deliver between two reports on one stream: a packet for each of a
/// thousand groups, and their retransmissions.
const TURN_BYTES: u64 = 2 << 20;

/// The counters at the last check.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    /// Bytes read from the stream, reports included.
    read: u64,
    /// Bytes that the connection delivered while it was saturated.
    saturated: u64,
    /// `saturated` when the stream last showed progress of its own.
    turn_began: u64,
}

impl Progress {
    /// Starts to watch a stream.
    pub fn start(link: &Link, wire: &Wire) -> Progress {
        let saturated = link.meter.saturated();
        Progress { read: wire.bytes_read(), saturated, turn_began: saturated }
    }

    /// Whether the stream has moved since the last call, or only waits for the bandwidth cap.
    pub fn moved(&mut self, link: &Link, wire: &Wire) -> bool {
        let (before, now) = (*self, Progress::start(link, wire));
        if now.read != before.read || wire.is_throttled() {
            *self = now;
            return true;
        }
        self.saturated = now.saturated;
        let waits_its_turn =
            link.version < HISTORY_VERSION || now.saturated - before.turn_began < TURN_BYTES;
        now.saturated != before.saturated && waits_its_turn
    }
}
