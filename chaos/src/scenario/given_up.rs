//! Automatic fencing of a cluster after a long outage, and its return with its data.

use super::overrun::Away;
use super::trial::Trial;
use super::world;
use crate::checkers::Violation;
use flotilla_topology::api::{LinkOp, LinkState};
use std::time::{Duration, Instant};

/// The polling interval.
const PERIOD: Duration = Duration::from_secs(1);
/// One in this many deleted keys may still await garbage collection, as the load keeps deleting.
const LEFT_SHARE: u64 = 10;

impl Trial<'_> {
    /// Waits until all surviving clusters have fenced the absent one, and their garbage collection
    /// no longer waits for it.
    pub(super) async fn await_given_up(&mut self, away: &Away) {
        let began = Instant::now();
        while !self.is_given_up(away).await {
            if began.elapsed() > self.settings.settle || !self.is_sound() {
                let (victim, after) = (&away.victim, began.elapsed());
                return self.violated(format!(
                    "{victim} is not fenced by all other clusters after {after:.1?}"
                ));
            }
            tokio::time::sleep(PERIOD).await;
        }
        self.fenced = true;
        self.tell(format!(
            "{} is fenced by all other clusters after {:.1?}",
            away.victim,
            began.elapsed()
        ));
        let began = Instant::now();
        loop {
            let rows = self.scan().await;
            let living = rows.iter().filter(|rows| away.living.contains(&rows.cluster));
            let left = living.map(|rows| rows.garbage).max().unwrap_or_default();
            if left <= away.size.deletes / LEFT_SHARE {
                self.tell(format!(
                    "of {} deleted keys, at most {left} rows per node await garbage collection \
                     {:.1?} later",
                    away.size.deletes,
                    began.elapsed()
                ));
                return;
            }
            if began.elapsed() > self.settings.settle || !self.is_sound() {
                let what = format!(
                    "{left} rows are still not garbage-collected although {} is fenced",
                    away.victim
                );
                return self.violation(Violation { invariant: "collected", what });
            }
            tokio::time::sleep(PERIOD).await;
        }
    }

    async fn is_given_up(&self, away: &Away) -> bool {
        let links = self.world.links().await;
        let to = links.iter().filter(|link| link.to == away.victim);
        to.filter(|link| link.is_all(LinkState::Fenced)).count() == away.living.len()
    }

    /// The operator's steps: raise the cluster's incarnation, restart it with its data, and let it
    /// return at the other clusters.
    pub(super) async fn begin_another_life(&mut self, away: &Away) {
        let names = world::names_of(&self.world.members(), &away.victim);
        self.tell(format!("{} restarts with its data under a new incarnation", away.victim));
        for name in &names {
            self.done(self.world.kill(name).await);
        }
        self.done(self.world.begin_life(&away.victim, false));
        for other in &away.living {
            self.operate(other, &away.victim, LinkOp::Return).await;
        }
        for name in &names {
            self.done(self.world.restart(name).await);
        }
    }
}
