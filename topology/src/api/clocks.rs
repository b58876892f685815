//! What a process reports about its wall clock.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A jump ahead that a process is ignoring. It is displayed as a predicate for "the clock".
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClockJump {
    /// How far the system's clock is ahead of the time that the process uses.
    pub ahead_ms: u64,
    /// When the process will follow it, even if no peer confirms it.
    pub left_ms: u64,
}

impl ClockJump {
    /// A jump with these figures.
    pub fn new(ahead_ms: u64, left_ms: u64) -> ClockJump {
        ClockJump { ahead_ms, left_ms }
    }
}

impl fmt::Display for ClockJump {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "jumped {} s ahead, which is ignored for another {} s unless a peer confirms it: if \
             the new time is right, restart that process; if not, correct the clock, and restart \
             nothing before that",
            self.ahead_ms.saturating_add(500) / 1000,
            self.left_ms.div_ceil(1000)
        )
    }
}
