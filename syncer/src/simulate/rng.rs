//! A seeded random number generator.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// The source of all random decisions in one history.
pub struct SimRng {
    rng: SmallRng,
}

impl SimRng {
    /// The same seed gives the same decisions.
    pub fn new(seed: u64) -> SimRng {
        SimRng { rng: SmallRng::seed_from_u64(seed) }
    }

    /// A number below `sides`.
    pub fn roll(&mut self, sides: usize) -> usize {
        self.rng.random_range(0..sides.max(1))
    }

    /// True with a probability of `percent` percent.
    pub fn chance(&mut self, percent: usize) -> bool {
        self.roll(100) < percent
    }

    /// A random element of `of`.
    pub fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.roll(of.len())]
    }
}
