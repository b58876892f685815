//! Deterministic pseudo-random numbers. A command's draws are hashed from its key and from a seed
//! that the caller supplies. For a write, the seed is its HLC timestamp.

use crate::txn::Txn;
use crate::txn::mix::Mix;

/// The seed of the hash that generates the draws.
const SEED: u64 = 0x4472_6177;

/// The draws of one command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Draws(Mix);

impl Draws {
    /// Seeds the draws from the command's context and the key.
    pub(crate) fn new(txn: &Txn<'_>, key: &[u8]) -> Draws {
        let mut mix = Mix::new(SEED);
        mix.number(txn.context.chance);
        mix.bytes(key);
        Draws(mix)
    }

    /// The pseudo-random number with index `draw`.
    pub(crate) fn number(self, draw: u64) -> u64 {
        let mut mix = self.0;
        mix.number(draw);
        mix.finish()
    }

    /// That number reduced to `0..end`. `end` must not be 0.
    pub(crate) fn below(self, draw: u64, end: u64) -> u64 {
        ((u128::from(self.number(draw)) * u128::from(end)) >> 64) as u64
    }
}
