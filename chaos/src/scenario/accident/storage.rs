//! Accidents to the directory of one node: a damaged file, or a restored older copy.
//!
//! The node may exit and is restarted. Clients get no allowance: the other two replicas are intact.
//!
//! A Raft log is damaged after `kill -9`, and an SST file after a clean shutdown. Status must
//! become healthy, and every replica's rows must be readable. Then another node is killed, and
//! every group must still take writes.
//!
//! The seed determines the victim, but the damaged offset also depends on the sizes of its files.
//! The event log names the file, byte and bit.

use super::recovery::{Supervisor, retry};
use crate::damage::{self, Damage, FileKind, Harm};
use crate::scenario::crossing;
use crate::scenario::trial::Trial;
use crate::scenario::world::{self, Machines};
use anyhow::{Context, Result};
use flotilla_topology::ids::Role;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

/// The node that has the accident.
struct Victim {
    name: String,
    cluster: String,
    dir: PathBuf,
    /// Another node of its cluster, which fails once the victim has recovered.
    neighbour: String,
    supervisor: Supervisor,
}

impl Trial<'_> {
    /// Stops a node, damages one of its files, and starts it again.
    pub(super) async fn damage_file(
        &mut self,
        machines: &dyn Machines,
        kind: FileKind,
        harm: Harm,
        rng: &mut SmallRng,
    ) {
        let Some(mut victim) = self.choose_victim(machines, rng) else { return };
        // A clean shutdown flushes, so even a young node has an SST file.
        self.stop_node(&victim.name, kind == FileKind::Sst).await;
        let (dir, marker) = (victim.dir.clone(), self.mark.clone());
        let mut rng = SmallRng::seed_from_u64(rng.random());
        let inflict = move || damage::inflict(&dir, kind, harm, marker.as_bytes(), &mut rng);
        let damage = self.file_operation("cannot damage a file", inflict).await;
        if let Some(damage) = &damage {
            self.tell(damage.to_string());
        }
        self.hold(&self.clusters()).await;
        if self.recover(machines, &mut victim).await
            && let Some(damage) = damage
            && self.remove_latent(machines, &mut victim, damage).await
        {
            self.lose_neighbour(&victim).await;
        }
    }

    /// Copies the directory of a stopped node, lets the node acknowledge more entries, and puts the
    /// copy back. Its restart moves leaders, so its votes go back as well as its log.
    pub(super) async fn restore_node(&mut self, machines: &dyn Machines, rng: &mut SmallRng) {
        let Some(mut victim) = self.choose_victim(machines, rng) else { return };
        let (dir, copy) = (victim.dir.clone(), victim.dir.with_extension("copy"));
        // A copy after a clean shutdown is a backup; one after a kill is a disk snapshot.
        self.stop_node(&victim.name, rng.random_bool(0.5)).await;
        self.tell(format!("copy {}", dir.display()));
        let (from, to) = (dir.clone(), copy.clone());
        let save = move || {
            // An interrupted run in the same directory may have left one.
            let _ = std::fs::remove_dir_all(&to);
            damage::copy_dir(&from, &to)
        };
        let saved = self.file_operation("cannot copy the directory", save).await;
        self.restart(&victim.name).await;
        if saved.is_none() || !self.await_healthy(machines, &mut Supervisor::of(vec![])).await {
            return;
        }
        self.more_writes(&self.clusters(), self.settings.writes).await;
        self.stop_node(&victim.name, false).await;
        self.tell(format!("replace {} with the copy", dir.display()));
        let restore = move || {
            std::fs::remove_dir_all(&dir)?;
            std::fs::rename(&copy, &dir)
        };
        self.file_operation("cannot restore the directory", restore).await;
        if self.recover(machines, &mut victim).await {
            self.lose_neighbour(&victim).await;
        }
    }

    fn choose_victim(&mut self, machines: &dyn Machines, rng: &mut SmallRng) -> Option<Victim> {
        let members = self.world.members();
        let cluster = world::clusters_with_quorum(&members).choose(rng)?.clone();
        let mut nodes = world::of_role(&members, Role::Node, std::slice::from_ref(&cluster));
        let name = nodes.swap_remove(rng.random_range(0..nodes.len()));
        let neighbour = nodes.choose(rng)?.clone();
        let (dir, supervisor) = (machines.data_dir(&name), Supervisor::of(vec![name.clone()]));
        Some(Victim { name, cluster, dir, neighbour, supervisor })
    }

    async fn stop_node(&mut self, name: &str, cleanly: bool) {
        self.tell(format!("{} {name}", if cleanly { "stop" } else { "kill -9" }));
        let stop = if cleanly { self.world.terminate(name) } else { self.world.kill(name) };
        self.done(stop.await);
    }

    /// Runs on a blocking thread, because the WAN relay shares this runtime.
    async fn file_operation<T: Send + 'static>(
        &mut self,
        failure: &'static str,
        operation: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let result = tokio::task::spawn_blocking(operation).await;
        let result: Result<T> = result.expect("file operations do not panic").context(failure);
        result.map_err(|error| self.violated(format!("{error:#}"))).ok()
    }

    /// Starts the victim and waits until all its rows are readable and status is healthy.
    async fn recover(&mut self, machines: &dyn Machines, victim: &mut Victim) -> bool {
        self.restart(&victim.name).await;
        let (world, timeout) = (self.world, self.settings.settle);
        // RocksDB finds damage only in blocks that it reads, and a digest reads every row.
        let scan = retry(timeout, async || {
            let digests = world.replica_digests(&BTreeSet::new()).await;
            digests.map(drop).map_err(|error| {
                format!("a replica is still unreadable after {timeout:?}: {error:#}")
            })
        });
        self.await_healthy(machines, &mut victim.supervisor).await
            && self.supervised(machines, &mut victim.supervisor, scan).await
            && self.await_healthy(machines, &mut victim.supervisor).await
    }

    /// A bit that nothing has read, such as one in an applied log entry, could be found during a
    /// later accident and be the second damaged replica of its group. It is flipped back.
    async fn remove_latent(
        &mut self,
        machines: &dyn Machines,
        victim: &mut Victim,
        damage: Damage,
    ) -> bool {
        if !damage.is_latent() {
            return true;
        }
        self.tell("the flipped bit is still in its file, unread: flip it back");
        self.stop_node(&victim.name, false).await;
        self.file_operation("cannot flip the bit back", move || damage.undo()).await;
        self.restart(&victim.name).await;
        self.await_healthy(machines, &mut victim.supervisor).await
    }

    /// Status claims that the victim has recovered, so every group must have a quorum with it.
    async fn lose_neighbour(&mut self, victim: &Victim) {
        let Victim { name, cluster, neighbour, .. } = victim;
        self.stop_node(neighbour, false).await;
        let mut nodes = self.nodes_of(cluster);
        nodes.retain(|(node, _)| node != neighbour);
        let prefix = format!("quorum:{}", self.mark);
        match crossing::through_each(&nodes, &prefix, self.settings.patience).await {
            Ok(()) => self.hold(&self.clusters()).await,
            Err(why) => self.violated(format!(
                "status was healthy, but {name} cannot replace {neighbour} in a quorum: {why}"
            )),
        }
        self.restart(neighbour).await;
    }
}
