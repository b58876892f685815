//! Limits how many of a node's groups do background work at a time. Pure: times are arguments.
//!
//! A turn is booked ahead and ends by itself, so a group that stops leading has nothing to return.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// One turn runs at a time for this many command threads.
const THREADS_PER_LANE: usize = 4;

/// The schedule of a node's background work.
#[derive(Debug)]
pub struct Turns {
    /// When each lane's last booked turn ends.
    lanes: Mutex<Vec<Option<Instant>>>,
}

impl Turns {
    /// An empty schedule for a node with this many command threads.
    pub fn new(threads: usize) -> Turns {
        Turns { lanes: Mutex::new(vec![None; (threads / THREADS_PER_LANE).max(1)]) }
    }

    /// Books a turn after those that are booked, and returns when it begins.
    pub fn book(&self, earliest: Instant, length: Duration) -> Instant {
        let mut lanes = self.lanes.lock();
        let Some(lane) = lanes.iter_mut().min() else { return earliest };
        let begins = lane.map_or(earliest, |free_at| free_at.max(earliest));
        *lane = Some(begins + length);
        begins
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quarter_of_the_threads_take_turns_at_once() {
        let (now, length) = (Instant::now(), Duration::from_secs(1));
        for (threads, begins) in [(1, [0, 1, 2, 3]), (7, [0, 1, 2, 3]), (12, [0, 0, 0, 1])] {
            let turns = Turns::new(threads);
            assert_eq!(begins.map(|_| (turns.book(now, length) - now).as_secs()), begins);
            assert_eq!(turns.book(now + 9 * length, length), now + 9 * length);
        }
    }
}
