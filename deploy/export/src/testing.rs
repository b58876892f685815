//! Shared by this crate's tests.

use proptest::test_runner::{Config, RngSeed};

/// Property tests draw the same cases in every run.
pub(crate) fn seeded() -> Config {
    Config { rng_seed: RngSeed::Fixed(1), ..Config::default() }
}
