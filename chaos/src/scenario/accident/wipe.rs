//! A linked cluster loses its directories, starts with the same configuration, and rejoins.
//!
//! A wipe breaks two promises by definition: unshipped writes are lost, and the cluster's clients
//! see an empty store. So the cluster's recorded clients are held back from a moment at which all
//! their writes have been shipped until it has rejoined, and every checker applies to their whole
//! history. The writes in between use keys of their own: those that were not shipped only have to
//! converge, and those made after the wipe must survive.
//!
//! Status must report the cluster's links as `refused`. After `flotilla link rejoin`, every cluster
//! must have what was shipped before the wipe, and no deleted key may be back.

use super::recovery::{Keys, Supervisor, problems, retry};
use crate::checkers::status_is_true;
use crate::scenario::crossing;
use crate::scenario::equals_model::Modelled;
use crate::scenario::trial::Trial;
use crate::scenario::world::{self, LinkView, Machines};
use crate::workload::Gate;
use flotilla_topology::api::LinkState;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

/// Keys of each kind.
const KEYS: u64 = 50;

struct Wipe {
    cluster: String,
    /// A cluster that keeps its data.
    peer: String,
    processes: Vec<String>,
    shipped: Keys,
    deleted_before: Keys,
    deleted_at_peer: Keys,
    overwritten_after: Keys,
    written_after: Keys,
}

impl Trial<'_> {
    pub(super) async fn wipe_cluster(&mut self, machines: &dyn Machines, rng: &mut SmallRng) {
        let mut others = self.clusters();
        let cluster = others.swap_remove(rng.random_range(0..others.len()));
        let Some(peer) = others.choose(rng).cloned() else { return };
        let wipe = Wipe {
            processes: world::names_of(&self.world.members(), &cluster),
            cluster,
            peer,
            shipped: self.keys("shipped-before-wipe", KEYS),
            deleted_before: self.keys("deleted-before-wipe", KEYS),
            deleted_at_peer: self.keys("deleted-at-peer-after-wipe", KEYS),
            overwritten_after: self.keys("overwritten-after-wipe", KEYS),
            written_after: self.keys("written-after-wipe", KEYS),
        };
        let model = self.begin_model().await;
        let gate = self.gates[&wipe.cluster].clone();
        let shut = gate.shut().await;
        self.tell(format!("hold back the recorded clients of {}", wipe.cluster));
        self.write_before_wipe(&wipe).await;
        if !self.is_sound() {
            return;
        }
        self.erase(machines, &wipe).await;
        model.note_wipe(&wipe.cluster);
        if !self.serve_and_rejoin(machines, &wipe, &model).await {
            return self.abandon_load(&format!("{} has not rejoined", wipe.cluster));
        }
        self.expect_keys(&wipe.shipped, Some("old")).await;
        self.expect_keys(&wipe.deleted_before, None).await;
        self.expect_keys(&wipe.deleted_at_peer, None).await;
        self.expect_keys(&wipe.overwritten_after, Some("new")).await;
        self.expect_keys(&wipe.written_after, Some("new")).await;
        self.check_model(model).await;
        self.tell(format!("release the recorded clients of {}", wipe.cluster));
        drop(shut);
        self.more_writes(&self.clusters(), self.settings.writes).await;
    }

    async fn write_before_wipe(&mut self, wipe: &Wipe) {
        let Wipe { shipped, deleted_before, deleted_at_peer, overwritten_after, .. } = wipe;
        for keys in [shipped, deleted_before, deleted_at_peer, overwritten_after] {
            self.write_keys(&wipe.cluster, "SET", keys, &["old"]).await;
        }
        self.write_keys(&wipe.cluster, "DEL", deleted_before, &[]).await;
        self.drain(&wipe.cluster, &format!("wipe:{}", self.mark)).await;
    }

    /// Kills and empties the cluster while one peer lacks its last writes, and starts it again.
    async fn erase(&mut self, machines: &dyn Machines, wipe: &Wipe) {
        let Wipe { cluster, peer, processes, .. } = wipe;
        self.tell(format!("cut {cluster} -> {peer}, and write {KEYS} keys that {peer} will lack"));
        self.done(self.world.cut(cluster, peer));
        self.write_keys(cluster, "SET", &self.keys("unshipped", KEYS), &["v"]).await;
        self.tell(format!("kill -9 {}, and delete their directories", processes.join(" ")));
        for name in processes {
            self.done(self.world.kill(name).await);
        }
        self.done(machines.wipe(cluster));
        self.tell(format!("heal, and restart {cluster} with the same configuration"));
        self.done(self.world.heal());
        for name in processes {
            self.done(self.world.restart(name).await);
        }
    }

    /// Writes to the empty cluster, waits for status to report the divergence, and repairs it.
    async fn serve_and_rejoin(
        &mut self,
        machines: &dyn Machines,
        wipe: &Wipe,
        model: &Modelled,
    ) -> bool {
        let Wipe { cluster, peer, .. } = wipe;
        let (nodes, prefix) = (self.nodes_of(cluster), format!("empty:{}", self.mark));
        if let Err(why) = crossing::through_each(&nodes, &prefix, self.settings.patience).await {
            self.violated(format!("{cluster} does not serve after the wipe: {why}"));
            return false;
        }
        // The trial's own probe is held back with the clients.
        let probe = self.start_status_probe("status-after-wipe", |_| Gate::default()).await;
        self.write_keys(cluster, "SET", &wipe.overwritten_after, &["new"]).await;
        self.write_keys(cluster, "SET", &wipe.written_after, &["new"]).await;
        self.write_keys(peer, "DEL", &wipe.deleted_at_peer, &[]).await;
        self.change_model(model, &self.clusters()).await;
        self.tell(format!("{cluster} has acknowledged writes after the wipe"));
        let rejoined = self.await_refusal(cluster).await && self.rejoin(machines, wipe).await;
        if let Some(probe) = probe {
            for violation in status_is_true::check(&probe.stop().await).violations {
                self.violation(violation);
            }
        }
        rejoined
    }

    async fn await_refusal(&mut self, cluster: &str) -> bool {
        let (world, timeout) = (self.world, self.settings.patience);
        // Links to it are also refused while it is merely starting, so they prove nothing.
        let is_refused =
            |link: &LinkView| link.from == cluster && link.states.contains(&LinkState::Refused);
        let refusal = retry(timeout, async || {
            let (links, problems) = (world.links().await, problems(world).await);
            if links.iter().any(is_refused) && !problems.is_empty() {
                return Ok(());
            }
            Err(format!(
                "{timeout:?} after the wipe, status reports no refused link from {cluster}; \
                 problems: {problems:?}; links: {links:?}"
            ))
        });
        refusal.await.map_err(|why| self.violated(why)).is_ok()
    }

    async fn rejoin(&mut self, machines: &dyn Machines, wipe: &Wipe) -> bool {
        let (cluster, timeout) = (&wipe.cluster, self.settings.settle);
        let supervisor = &mut Supervisor::of(wipe.processes.clone());
        self.tell(format!("flotilla link rejoin {cluster}"));
        let command = async {
            match tokio::time::timeout(timeout, machines.rejoin(cluster)).await {
                Ok(result) => result.map_err(|error| format!("{error:#}")),
                Err(_) => Err(format!("`link rejoin` has not finished after {timeout:?}")),
            }
        };
        if !self.supervised(machines, supervisor, command).await {
            return false;
        }
        self.tell("`link rejoin` has finished");
        if !self.await_healthy(machines, supervisor).await {
            return false;
        }
        // Links are live, so each delivers in order: what is written now arrives last.
        let violations = self.report.violations.len();
        self.await_crossing(&self.clusters(), self.settings.patience).await;
        self.report.violations.len() == violations
    }
}
