//! Network accidents that leave every process reachable: a thin link and a partial partition.
//!
//! Over the thin link, a 10 MiB value and a small key must arrive intact and in order within 60 s.
//! In a partial partition, every group must take writes through every node within 30 s, and again
//! at the end.
//!
//! Nodes in one datacenter normally connect directly. For `partial-partition`, `accidents` and the
//! random mix, the first two nodes of each cluster get datacenter names of their own, such as
//! `east.n1` and `east.n2`, and reach each other through the relay without delay.

use super::recovery::retry;
use crate::checkers::Violation;
use crate::resp::{Client, Value};
use crate::scenario::crossing;
use crate::scenario::trial::Trial;
use crate::scenario::world::{Machines, Separable};
use crate::wan::Path;
use crate::workload::{Bulk, text, words};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use std::time::Instant;

const THIN_BITS_PER_SECOND: u64 = 10_000_000;
/// Compressed to three quarters, it takes over 6 s: longer than a link's stall timeout of 5 s.
const LARGE_VALUE_BYTES: usize = 10 << 20;

impl Trial<'_> {
    /// Limits both directions of a link. A large value must cross it, and then a small one in the
    /// same slot, which is queued behind it.
    pub(super) async fn thin_link(&mut self, rng: &mut SmallRng) {
        let mut clusters = self.clusters();
        let from = clusters.swap_remove(rng.random_range(0..clusters.len()));
        let Some(to) = clusters.choose(rng) else { return };
        let value = text(rng.random(), LARGE_VALUE_BYTES);
        let usual = [(&from, to), (to, &from)].map(|(a, b)| (a, b, self.world.path(a, b)));
        self.tell(format!("limit {from} <-> {to} to {} Mbit/s", THIN_BITS_PER_SECOND / 1_000_000));
        for (a, b, path) in usual {
            self.done(self.world.set_path(a, b, Path { rate: Some(THIN_BITS_PER_SECOND), ..path }));
        }
        let [large, small] = ["large", "small"].map(|name| format!("{{thin:{}}}{name}", self.mark));
        let sent = self.send_large(&from, to, [&large, &small], &value).await;
        if let Err(why) = sent {
            self.violated(why);
        }
        self.tell("lift the limit");
        for (a, b, path) in usual {
            self.done(self.world.set_path(a, b, path));
        }
        // It would slow down every later full sync and digest.
        let deleted = self.bulk(&from).write(0..1, |_| words(&["DEL", &large])).await;
        self.done(deleted.map_err(anyhow::Error::msg));
    }

    async fn send_large(
        &mut self,
        from: &str,
        to: &str,
        [large, small]: [&str; 2],
        value: &str,
    ) -> Result<(), String> {
        let writer = Bulk { clients: 1, ..self.bulk(from) };
        for (key, value) in [(large, value), (small, "1")] {
            writer.write(0..1, |_| words(&["SET", key, value])).await?;
        }
        let size = format!("{} MiB", value.len() >> 20);
        self.tell(format!("{from} has acknowledged {size}, and a small key in the same slot"));
        // The value shares the link with the load on the other groups.
        let (began, timeout) = (Instant::now(), 2 * self.settings.patience);
        let address = self.addresses[to][0].clone();
        let get = async |key: &str| {
            let reply =
                async { Client::connect(&address, timeout).await?.call(&["GET", key]).await };
            match reply.await.map_err(|error| error.to_string())? {
                Value::Error(error) => Err(String::from_utf8_lossy(&error).into_owned()),
                reply => Ok(reply.text()),
            }
        };
        let arrival = retry(timeout, async || get(small).await?.ok_or("it reads nil".to_owned()));
        arrival.await.map_err(|why| {
            format!("the small key behind {size} has not reached {to} after {timeout:?}: {why}")
        })?;
        let took = began.elapsed();
        let found = retry(self.settings.patience, async || get(large).await).await?;
        if found.as_deref() == Some(value) {
            self.tell(format!("both reached {to} after {took:.1?}"));
        } else {
            let bytes = found.map_or(0, |found| found.len());
            let what =
                format!("{to} has {small}, but not the earlier {large}: it reads {bytes} bytes");
            self.violation(Violation { invariant: "origin_order", what });
        }
        Ok(())
    }

    /// Cuts two parts of a cluster from each other. Leaders must move to where every node reaches
    /// them, and stay there. The cut outlasts the 10 s that `status_is_true` allows.
    pub(super) async fn partial_partition(&mut self, machines: &dyn Machines, rng: &mut SmallRng) {
        let Some(Separable { cluster, a, b }) = machines.separable().choose(rng).cloned() else {
            return;
        };
        self.tell(format!("cut {a} <-> {b}; both still reach the rest of {cluster} and its PD"));
        let began = Instant::now();
        self.done(self.world.cut(&a, &b));
        self.done(self.world.cut(&b, &a));
        if self.await_service(&cluster).await {
            self.tell(format!("every node writes to every group after {:.1?}", began.elapsed()));
            let left = self.settings.long_cut.saturating_sub(began.elapsed());
            self.hold_for(&self.clusters(), left).await;
            self.await_service(&cluster).await;
        }
        self.tell("heal");
        self.done(self.world.heal());
        self.more_writes(&self.clusters(), self.settings.writes).await;
    }

    /// Waits until every group has taken a write through every node of a cluster.
    async fn await_service(&mut self, cluster: &str) -> bool {
        let (nodes, prefix) = (self.nodes_of(cluster), format!("partial:{}", self.mark));
        let served = crossing::through_each(&nodes, &prefix, self.settings.patience).await;
        served.map_err(|why| self.violated(why)).is_ok()
    }
}
