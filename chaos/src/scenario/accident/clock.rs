//! Wall clocks that jump far ahead and return.
//!
//! Afterwards writes must cross every link within 30 s, and keys with a TTL of 30 minutes must
//! still exist.

use crate::scenario::trial::Trial;
use crate::scenario::world;
use flotilla_topology::ids::Role;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use std::time::Duration;

const SPIKE_MS: i64 = 3_600_000;
const SPIKE_DURATION: Duration = Duration::from_secs(3);
/// Keys whose TTL is longer than the trial and shorter than the spike.
const EXPIRING_KEYS: u64 = 100;
const TTL_SECONDS: &str = "1800";

impl Trial<'_> {
    /// Sets the clock of one node an hour ahead for 3 s, and then those of its whole cluster, which
    /// leaves no peer to compare with. Afterwards links must move, and no key may have expired
    /// early. Those keys are not read during a spike, when the clock says that they have expired.
    pub(super) async fn spike_clocks(&mut self, rng: &mut SmallRng) {
        let (members, clusters) = (self.world.members(), self.clusters());
        let Some(cluster) = clusters.choose(rng) else { return };
        let nodes = world::of_role(&members, Role::Node, std::slice::from_ref(cluster));
        let Some(node) = nodes.choose(rng).cloned() else { return };
        let expiring = self.keys("expiring", EXPIRING_KEYS);
        self.write_keys(cluster, "SET", &expiring, &["v", "EX", TTL_SECONDS]).await;
        self.await_crossing(&clusters, self.settings.patience).await;
        for victims in [vec![node], world::names_of(&members, cluster)] {
            self.set_clock_offset(&victims, SPIKE_MS);
            tokio::time::sleep(SPIKE_DURATION).await;
            self.set_clock_offset(&victims, 0);
            self.hold(&clusters).await;
        }
        self.await_crossing(&clusters, self.settings.patience).await;
        self.expect_keys(&expiring, Some("v")).await;
    }
}
