//! The random mix: rounds of every fault that applies, each round in a new random order.
//!
//! The run ends at the first failure. Its last lines count the trials of each fault, and name those
//! that it did not reach.

use super::{Accident, Report, Scenario, Settings, World};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// A fault of either family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Scenario(Scenario),
    Accident(Accident),
}

impl Fault {
    fn applicable(world: &dyn World) -> Vec<Fault> {
        let scenarios = Scenario::ALL.into_iter().filter(|one| one.applies(world));
        let accidents = Accident::ALL.iter().copied().filter(|one| one.applies(world));
        scenarios.map(Fault::Scenario).chain(accidents.map(Fault::Accident)).collect()
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Fault::Scenario(scenario) => scenario.name(),
            Fault::Accident(accident) => accident.name(),
        }
    }

    pub(super) async fn run(self, world: &dyn World, seed: u64, settings: &Settings) -> Report {
        match self {
            Fault::Scenario(scenario) => super::run(world, scenario, seed, settings).await,
            Fault::Accident(accident) => accident.run(world, seed, settings).await,
        }
    }
}

/// The names of the scenarios and accidents that [`hunt`](super::hunt) draws from in this world.
pub fn mix_names(world: &dyn World) -> Vec<&'static str> {
    Fault::applicable(world).into_iter().map(Fault::name).collect()
}

/// An endless sequence of faults, each with the seed of its trial.
pub(super) struct Mix {
    all: Vec<Fault>,
    /// What the current round has not drawn yet.
    left: Vec<Fault>,
    rng: SmallRng,
}

impl Mix {
    pub(super) fn new(world: &dyn World, seed: u64) -> Mix {
        Mix { all: Fault::applicable(world), left: vec![], rng: SmallRng::seed_from_u64(seed) }
    }
}

impl Iterator for Mix {
    type Item = (Fault, u64);

    fn next(&mut self) -> Option<(Fault, u64)> {
        if self.left.is_empty() {
            self.left.clone_from(&self.all);
        }
        let fault = *self.left.choose(&mut self.rng)?;
        self.left.retain(|other| *other != fault);
        Some((fault, self.rng.random()))
    }
}
