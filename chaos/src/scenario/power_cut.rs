//! `power-cut`: all nodes of a cluster lose power at once, repeatedly and under load. Unsynced data
//! is lost on all of them, but acknowledged writes must survive.
//!
//! After kill -9, unsynced writes survive in the page cache. So each node has its own disk here
//! (`disk::SmallDisk`), which is shut down first to keep the kernel from flushing them.

use super::Report;
use super::trial::{Settings, Trial};
use super::world::{self, World};
use flotilla_topology::ids::Role;

/// Cuts the power `rounds` times. Everything is checked in the end.
pub async fn power_cut(world: &dyn World, seed: u64, rounds: usize, settings: &Settings) -> Report {
    let mut trial = Trial::begin(world, "power-cut", seed, settings).await;
    let Some(cluster) = trial.cluster_of_three() else { return trial.finish().await };
    let nodes = world::of_role(&world.members(), Role::Node, std::slice::from_ref(&cluster));
    for round in 1..=rounds {
        if !trial.is_sound() {
            break;
        }
        trial.tell(format!("round {round}: cut the power of {}", nodes.join(" ")));
        trial.cut_power(&nodes).await;
        trial.more_writes(std::slice::from_ref(&cluster), settings.writes).await;
    }
    trial.finish().await
}

impl Trial<'_> {
    /// Cuts the power of all these nodes at once, and restores it.
    async fn cut_power(&mut self, nodes: &[String]) {
        // Stopped, so that none sees the errors of its disk: a machine without power sees nothing.
        for node in nodes {
            self.done(self.world.pause(node));
        }
        for node in nodes {
            self.done(self.world.cut_power(node));
        }
        let kills = nodes.iter().map(|node| self.world.kill(node));
        for result in futures::future::join_all(kills).await {
            self.done(result);
        }
        for node in nodes {
            self.done(self.world.power_on(node));
        }
        for node in nodes {
            self.restart(node).await;
        }
    }
}
