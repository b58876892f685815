//! Accidents: faults that damage stored state or that a plain restart does not repair.
//!
//! Each accident starts and ends with a healthy status in every cluster, so at most one replica of
//! a group is ever damaged. No checker is relaxed for any of them; `wipe` explains how that is
//! possible for a cluster that loses its data.

mod clock;
mod network;
mod recovery;
mod storage;
mod wipe;

#[cfg(test)]
pub(super) mod tests;

use super::report::Report;
use super::trial::{Settings, Trial};
use super::world::{self, Machines, Member, World};
use crate::damage::{FileKind, Harm};
use flotilla_topology::ids::Role;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use recovery::Supervisor;
pub(super) use recovery::retry;

/// The accident to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Accident {
    /// One bit flips in the Raft log of one node.
    LogFlip,
    /// The Raft log of one node loses its end.
    LogTruncate,
    /// One bit flips in an SST file of one node.
    SstFlip,
    /// An SST file of one node loses its end.
    SstTruncate,
    /// The directory of one node is replaced by an older copy.
    RestoreNode,
    /// A linked cluster loses all its directories and starts with the same configuration.
    WipeCluster,
    /// A large value must cross a link of 10 Mbit/s.
    ThinLink,
    /// Two nodes or datacenters cannot reach each other, while both reach the rest and PD.
    PartialPartition,
    /// Clocks jump an hour ahead and return after 3 s.
    ClockSpike,
}

impl Accident {
    /// Every variant.
    pub const ALL: &[Accident] = &[
        Accident::LogFlip,
        Accident::LogTruncate,
        Accident::SstFlip,
        Accident::SstTruncate,
        Accident::RestoreNode,
        Accident::WipeCluster,
        Accident::ThinLink,
        Accident::PartialPartition,
        Accident::ClockSpike,
    ];

    /// Its name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Accident::LogFlip => "log-flip",
            Accident::LogTruncate => "log-truncate",
            Accident::SstFlip => "sst-flip",
            Accident::SstTruncate => "sst-truncate",
            Accident::RestoreNode => "restore-node",
            Accident::WipeCluster => "wipe-cluster",
            Accident::ThinLink => "thin-link",
            Accident::PartialPartition => "partial-partition",
            Accident::ClockSpike => "clock-spike",
        }
    }

    /// The accident with this name.
    pub fn named(name: &str) -> Option<Accident> {
        Accident::ALL.iter().copied().find(|accident| accident.name() == name)
    }

    /// Whether it can be injected into this world.
    pub fn applies(self, world: &dyn World) -> bool {
        let fits =
            |machines: &dyn Machines| self.fits(&world.members(), !machines.separable().is_empty());
        world.machines().is_some_and(fits)
    }

    /// Whether it can be injected into these processes. `separable`: whether the network has a
    /// pair of places for a partial partition.
    pub fn fits(self, members: &[Member], separable: bool) -> bool {
        match self {
            Accident::LogFlip
            | Accident::LogTruncate
            | Accident::SstFlip
            | Accident::SstTruncate
            | Accident::RestoreNode => !world::clusters_with_quorum(members).is_empty(),
            Accident::WipeCluster | Accident::ThinLink => world::clusters(members).len() > 1,
            Accident::PartialPartition => separable,
            Accident::ClockSpike => members.iter().any(|member| member.role == Role::Node),
        }
    }

    /// What a world must have for it, in words.
    pub fn needs(self) -> &'static str {
        match self {
            Accident::LogFlip
            | Accident::LogTruncate
            | Accident::SstFlip
            | Accident::SstTruncate
            | Accident::RestoreNode => "a cluster of at least three nodes",
            Accident::WipeCluster | Accident::ThinLink => "at least two linked clusters",
            Accident::PartialPartition => {
                "a cluster of three nodes in one datacenter, or one that spans at least three"
            }
            Accident::ClockSpike => "a node",
        }
    }

    /// Runs one trial with this accident.
    pub async fn run(self, world: &dyn World, seed: u64, settings: &Settings) -> Report {
        let mut trial = Trial::begin(world, self.name(), seed, settings).await;
        match world.machines().filter(|_| self.applies(world)) {
            Some(machines) => {
                if trial.await_healthy(machines, &mut Supervisor::of(vec![])).await {
                    self.inject(&mut trial, machines, &mut SmallRng::seed_from_u64(seed)).await;
                }
                if trial.is_sound() {
                    trial.await_healthy(machines, &mut Supervisor::of(vec![])).await;
                }
            }
            None => trial.violated(format!(
                "{} does not apply to this topology: it needs {}",
                self.name(),
                self.needs()
            )),
        }
        trial.finish().await
    }

    async fn inject(self, trial: &mut Trial<'_>, machines: &dyn Machines, rng: &mut SmallRng) {
        use FileKind::{Log, Sst};
        match self {
            Accident::LogFlip => trial.damage_file(machines, Log, Harm::Flip, rng).await,
            Accident::LogTruncate => trial.damage_file(machines, Log, Harm::Truncate, rng).await,
            Accident::SstFlip => trial.damage_file(machines, Sst, Harm::Flip, rng).await,
            Accident::SstTruncate => trial.damage_file(machines, Sst, Harm::Truncate, rng).await,
            Accident::RestoreNode => trial.restore_node(machines, rng).await,
            Accident::WipeCluster => trial.wipe_cluster(machines, rng).await,
            Accident::ThinLink => trial.thin_link(rng).await,
            Accident::PartialPartition => trial.partial_partition(machines, rng).await,
            Accident::ClockSpike => trial.spike_clocks(rng).await,
        }
    }
}
