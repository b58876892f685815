//! Histories without a home whose clients use the commands of [`Workload`]: also renames, copies,
//! moves, pops and trims, and expiries that outlast a fence. The reference rules of `checker` know
//! only some of those, so the oracle alone judges these histories.

use super::commands::{self, KEYS};
use super::homes::workload::Workload;
use super::world::{Step, World};
use flotilla_group::leader::Work;
use flotilla_topology::slot::Slot;
use tokio::sync::oneshot;

/// The most writes during the last fence.
const LAST_WRITES_MAX: usize = 8;

/// Whether a seed has such a history, if it has fences: one in three does.
pub(super) fn is_used_by(seed: u64) -> bool {
    (seed / 3).is_multiple_of(3)
}

impl World {
    /// The clusters and faults of a seed, with these commands. `None` if it has no fences.
    pub(super) fn with_any_write(seed: u64, trace: bool) -> Option<World> {
        let mut world = World::new(seed, trace);
        world.any_write = Some(Workload::new(&mut world.rng));
        (world.profile.fences > 0).then_some(world)
    }

    /// Ends the history with a few writes during a fence, which no later write hides. The survivors
    /// collect their garbage before the return. Most fenced clusters have no clients.
    pub(super) fn write_during_last_fence(&mut self, workload: Workload) -> Step {
        if !self.end_moves()? {
            self.settle(1)?;
            let cluster = self.rng.pick(&self.mesh.live());
            self.begin_fence(cluster);
            self.end_moves()?;
        }
        let writers = match self.rng.chance(20) {
            true => (0..self.clusters.len()).collect(),
            false => self.mesh.live(),
        };
        for _ in 0..1 + self.rng.roll(LAST_WRITES_MAX) {
            let cluster = self.rng.pick(&writers);
            self.write_any(cluster, workload);
        }
        Ok(())
    }

    /// Runs a few random commands on the two keys of a slot.
    pub(super) fn write_any(&mut self, cluster: usize, workload: Workload) {
        let tag = KEYS[self.rng.roll(self.profile.keys)];
        let mut keys = [tag.to_owned(), format!("{{{tag}}}2")];
        keys.rotate_left(self.rng.roll(2));
        let at = (cluster, self.group_of(cluster, Slot::of(tag.as_bytes())));
        if !self.clusters[at.0][at.1].takes_commands() {
            return;
        }
        let seen = commands::inspect_key(&mut self.clusters[at.0][at.1], &keys[0], self.now_ms);
        let lines = workload.write(&mut self.rng, (&keys[0], &seen[0]), &keys[1], self.now_ms);
        let commands = lines.iter().map(|line| commands::parse(line)).collect();
        let (answer, _reply) = oneshot::channel();
        self.submit(at, Work::Exec { commands, answer });
        self.log(|| format!("{at:?}: {}", lines.join("; ")));
        self.maybe_commit(at);
    }
}
