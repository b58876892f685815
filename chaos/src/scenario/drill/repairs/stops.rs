//! Stops whatever `member ok-to-stop` approves, and checks that writes go on.

use crate::scenario::Member;
use crate::scenario::drill::Drill;
use crate::scenario::drill::check::ADVICE_WORKS;
use crate::scenario::drill::names::WITNESS;
use anyhow::{Context, Result, ensure};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use std::time::Duration;

/// Longer than a lease, on which a home writes for a while without its voters.
const STOP_EFFECT_TIME: Duration = Duration::from_secs(4);

impl Drill<'_> {
    /// Asks about each running member in random order. Those that it stops stay down.
    pub(super) async fn stop_approved(&self) -> Result<()> {
        let mut members = Vec::from_iter(self.plan.regions.iter().flat_map(|it| self.members(it)));
        if self.plan.has_witness() {
            members.extend(self.members(WITNESS));
        }
        members.retain(|it| !self.faults.borrow().dead.contains(&it.name));
        members.shuffle(&mut SmallRng::seed_from_u64(self.plan.seed));
        for Member { name, cluster, .. } in members {
            let question = match cluster.as_str() {
                WITNESS => format!("member ok-to-stop {name} --role witness"),
                _ => format!("member ok-to-stop {name} --cluster {cluster}"),
            };
            if self.undisturbed(&question).await? != 0 {
                continue;
            }
            self.log(format!("stop {name}"));
            self.terminate(&name).await?;
            tokio::time::sleep(STOP_EFFECT_TIME).await;
            let writes = self.await_writes().await;
            if !self.check(ADVICE_WORKS, writes.with_context(|| format!("`{question}` said yes"))) {
                break;
            }
        }
        ensure!(!self.faults.borrow().is_empty(), "all members run, but none may be stopped");
        Ok(())
    }
}
