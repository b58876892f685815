//! Virtual time, and the paths between sites. A site is a cluster or a witness.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

/// Which connections a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Traffic {
    Votes,
    Data,
}

/// One direction between two sites.
pub(super) type Path = (usize, usize, Traffic);

pub(super) struct Network<E> {
    pub now_ms: u64,
    pub rng: SmallRng,
    pub cut: BTreeSet<Path>,
    /// Paths on which messages take up to this much longer, and overtake each other.
    pub slow: BTreeMap<Path, u64>,
    events: BTreeMap<(u64, u64), E>,
    sent: u64,
}

impl<E> Network<E> {
    pub(super) fn new(seed: u64) -> Network<E> {
        let (cut, slow, events) = Default::default();
        Network { now_ms: 0, rng: SmallRng::seed_from_u64(seed), cut, slow, events, sent: 0 }
    }

    pub(super) fn after(&mut self, delay_ms: u64, event: E) {
        self.sent += 1;
        self.events.insert((self.now_ms + delay_ms, self.sent), event);
    }

    pub(super) fn send(&mut self, path: Path, event: E) {
        if !self.cut.contains(&path) {
            let extra_ms = self.slow.get(&path).map_or(0, |max| self.rng.random_range(0..=*max));
            self.after(if path.0 == path.1 { 1 } else { 30 + extra_ms }, event);
        }
    }

    /// Advances the time to the next event, unless that is after `until_ms`.
    pub(super) fn next(&mut self, until_ms: u64) -> Option<E> {
        let first = self.events.first_entry().filter(|first| first.key().0 <= until_ms);
        let Some(((at_ms, _), event)) = first.map(|first| first.remove_entry()) else {
            self.now_ms = until_ms;
            return None;
        };
        self.now_ms = at_ms;
        Some(event)
    }
}
