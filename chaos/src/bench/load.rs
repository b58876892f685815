//! Describes a load for the generator, and its result.

use super::case::Case;
use super::keys::Keys;
use super::open::Schedule;
use super::steps::Steps;
use super::timeline::{LATENCY_MAX_US, Timeline};
use anyhow::Result;
use hdrhistogram::Histogram;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The protocol used with a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Door {
    /// RESP.
    Resp,
    /// RESP after READONLY.
    Readonly,
    /// RESP, with `WAITAOF` at the end of each batch.
    WaitAof,
    /// etcd's gRPC.
    Etcd,
}

/// Where to send, and which keys; all when `None`.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) door: Door,
    pub(super) address: String,
    pub(super) keys: Option<Arc<[u32]>>,
}

/// What to send.
#[derive(Debug, Clone)]
pub(super) struct Load {
    pub(super) case: Case,
    /// Keys for targets that have none of their own.
    pub(super) keys: Keys,
    pub(super) value_bytes: usize,
    /// Records latencies by each request's scheduled time. Open loop only.
    pub(super) timeline: Option<Timeline>,
}

/// When to send, and when to stop.
#[derive(Debug, Clone, Copy)]
pub(super) enum Pace {
    /// Send each batch when the previous one is answered, for this long.
    Closed(Duration),
    /// Each request when it is due.
    Open(Schedule),
    /// All keys that a connection was given, once.
    Once,
}

/// The keys of a load whose values are wholly random. Loads with different seeds are independent.
#[derive(Debug, Clone)]
pub(super) enum Bulk {
    /// Each of these once, in random order. Ascending keys would spare some stores all compaction.
    Each(Range<u32>),
    /// `count` uniformly random ones below `keys`.
    Random { keys: u32, count: u32, seed: u64 },
    /// A closed loop in which the share `writes` of the requests are SETs.
    Mix { keys: Keys, writes: f64, duration: Duration, seed: u64 },
    /// Commands of any kind in the place of the case's.
    Steps(Steps),
}

impl Bulk {
    /// The seed of one of the connections.
    pub(super) fn seed(&self, number: usize) -> u64 {
        let seed = match self {
            Bulk::Each(keys) => !u64::from(keys.start),
            Bulk::Random { seed, .. } | Bulk::Mix { seed, .. } => *seed,
            Bulk::Steps(steps) => steps.seed,
        };
        (seed << 16) + number as u64
    }

    /// The keys of one of the connections, last first; `None` if it chooses them as it goes.
    pub(super) fn share(&self, number: usize, connections: usize) -> Option<Vec<u32>> {
        let mine = |all: Range<u32>| all.skip(number).step_by(connections);
        let mut rng = SmallRng::seed_from_u64(self.seed(number));
        match self {
            Bulk::Each(keys) => {
                let mut keys: Vec<u32> = mine(keys.clone()).collect();
                keys.shuffle(&mut rng);
                Some(keys)
            }
            Bulk::Steps(steps) => Some(mine(0..steps.count).rev().collect()),
            Bulk::Random { keys, count, .. } => {
                Some(mine(0..*count).map(|_| rng.random_range(0..*keys)).collect())
            }
            Bulk::Mix { .. } => None,
        }
    }
}

/// What one run showed.
pub(super) struct Measured {
    pub(super) operations: u64,
    /// Requests that were due and not sent, since the server was too far behind.
    pub(super) unsent: u64,
    /// Bytes of keys, fields, members and values in what was sent.
    pub(super) user_bytes: u64,
    pub(super) errors: u64,
    /// Replies, or parts of them, that were empty.
    pub(super) nothing: u64,
    /// Strings and integers in all replies, and how many of them were the integer 0.
    pub(super) values: u64,
    pub(super) zeros: u64,
    pub(super) first_error: Option<String>,
    pub(super) took: Duration,
    /// Microseconds per batch.
    pub(super) latency: Histogram<u64>,
    pub(super) generator_cpu: f64,
}

impl Measured {
    pub(super) fn nothing() -> Result<Measured> {
        Ok(Measured {
            operations: 0,
            unsent: 0,
            user_bytes: 0,
            errors: 0,
            nothing: 0,
            values: 0,
            zeros: 0,
            first_error: None,
            took: Duration::ZERO,
            latency: Histogram::new_with_bounds(1, LATENCY_MAX_US, 3)?,
            generator_cpu: 0.0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys_of(bulk: &Bulk) -> Vec<u32> {
        let mut keys: Vec<u32> = (0..50).flat_map(|one| bulk.share(one, 50).unwrap()).collect();
        keys.sort_unstable();
        keys
    }

    #[test]
    fn a_bulk_load_has_exactly_its_keys_and_another_seed_chooses_others() {
        for range in [0..7, 100..1234] {
            assert!(keys_of(&Bulk::Each(range.clone())).into_iter().eq(range));
        }
        let fill = Bulk::Each(0..5000).share(0, 50).unwrap();
        assert!(!fill.is_sorted() && !fill.iter().rev().is_sorted());
        let [writes, reads] =
            [1, 2].map(|seed| keys_of(&Bulk::Random { keys: 1_000_000, count: 1001, seed }));
        assert_eq!((writes.len(), reads.len()), (1001, 1001));
        assert!(reads.iter().filter(|key| writes.contains(key)).count() < 10);
    }
}
