//! The end of a trial: stops the load, waits for the clusters to settle, and runs the checkers.

use super::probes::Probes;
use super::report::Report;
use super::trial::Trial;
use crate::checkers::{Finals, acked_survives, converge, linearizable, replicas_equal};
use crate::history::History;
use crate::workload::{Counts, Ran};
use converge::Verified;
use std::time::{Duration, Instant};

/// The polling interval while waiting for the clusters to settle.
const SETTLE_PERIOD: Duration = Duration::from_millis(200);

impl Trial<'_> {
    /// Stops the load and checks everything.
    pub async fn finish(mut self) -> Report {
        self.let_probes_see().await;
        self.check_status().await;
        if !self.is_sound() {
            // The verdict is known, and broken clusters would use up every timeout below.
            self.settings.settle = self.settings.settle.min(self.settings.patience);
        }
        self.tell("stop the load");
        let mut ran: Vec<(String, Ran, Ran)> = Vec::new();
        for (cluster, (own, shared)) in std::mem::take(&mut self.loads) {
            let (own, shared) = tokio::join!(own.stop(), shared.stop());
            ran.push((cluster, own, shared));
        }
        let probes = match self.probes.take() {
            Some(probes) => Some(probes.stop().await),
            None => None,
        };
        let seen = probes.as_ref().map(super::probes::Stopped::violations);
        self.report.violations.extend(seen.unwrap_or_default());
        self.settle().await;
        self.check_clients(&ran).await;
        self.check_convergence(&ran).await;
        if let Some(probes) = probes {
            self.check_probes(probes).await;
        }
        let world = self.world;
        let sample = |met| async move {
            world.replica_digests(&met).await.map_err(|error| format!("{error:#}"))
        };
        let level = replicas_equal::check_until_level(sample, self.settings.settle).await;
        self.report.violations.extend(level);
        for death in self.world.unexpected_deaths() {
            self.violated(death);
        }
        self.report.took = self.began.elapsed();
        self.report.clone()
    }

    /// Extends the trial until every probe has enough observations. A short or mostly partitioned
    /// trial would otherwise pass vacuously.
    async fn let_probes_see(&mut self) {
        let until = Instant::now() + self.settings.settle;
        while self.is_sound()
            && let Some(too_few) = self.probes.as_ref().and_then(Probes::too_few)
        {
            if Instant::now() > until {
                return self.violation(too_few);
            }
            tokio::time::sleep(SETTLE_PERIOD).await;
        }
    }

    /// What the clients of each cluster saw must be linearizable and must have survived.
    async fn check_clients(&mut self, ran: &[(String, Ran, Ran)]) {
        for (cluster, own, shared) in ran {
            self.check_history(cluster, own).await;
            if self.addresses.len() < 2 {
                // Nobody else writes these keys.
                self.check_history(cluster, shared).await;
            } else {
                for error in &shared.unexpected {
                    self.violated(format!("{cluster} answered: {error}"));
                }
            }
            let Counts { unexpected, .. } = shared.counts;
            let counts = Counts { unexpected: own.counts.unexpected + unexpected, ..own.counts };
            self.report.counts.push((cluster.clone(), counts, own.longest_silence));
        }
    }

    /// What some clients of a cluster saw must be linearizable, and must have survived.
    pub(super) async fn check_history(&mut self, cluster: &str, ran: &Ran) {
        let addresses = self.addresses[cluster].clone();
        match ran.read_finals(&addresses, self.settings.patience).await {
            Ok(finals) => {
                let lost = acked_survives::check(&ran.history(), &finals);
                self.report.violations.extend(lost);
            }
            Err(why) => self.violated(format!("{cluster}: {why}")),
        }
        // Seconds of work, at worst: the relay may live on this runtime and must not wait.
        let history = ran.history();
        let found = tokio::task::spawn_blocking(move || linearizable::check(&history)).await;
        let found = found.expect("the checker does not panic");
        self.tell(format!(
            "{cluster}: {} operations on {} keys, {} indeterminate",
            found.operations, found.keys, found.open
        ));
        self.report.violations.extend(found.violations);
        self.report.undecided.extend(found.undecided);
        for error in &ran.unexpected {
            self.violated(format!("{cluster} answered: {error}"));
        }
    }

    /// All clusters must converge, according to both `flotilla verify` and client reads.
    async fn check_convergence(&mut self, ran: &[(String, Ran, Ran)]) {
        if self.addresses.len() < 2 {
            return;
        }
        let stopped = Instant::now();
        let verified = loop {
            let verified = match self.world.verify().await {
                Ok(verified) => verified,
                Err(error) => Verified::Moving(format!("{error:#}")),
            };
            if verified == Verified::Equal || stopped.elapsed() > self.settings.settle {
                break verified;
            }
            tokio::time::sleep(SETTLE_PERIOD).await;
        };
        self.tell(format!("verify reports {verified:?} after {:.1?}", stopped.elapsed()));
        self.report.violations.extend(converge::check_verified(&verified));
        let mut merged = Finals::new();
        let loads = ran.iter().flat_map(|(_, own, shared)| [(own, false), (shared, true)]);
        for (load, is_shared) in loads {
            let mut read = Vec::new();
            for (cluster, addresses) in &self.addresses.clone() {
                match load.read_elsewhere(addresses, self.settings.patience).await {
                    Ok(finals) => read.push((cluster.clone(), finals)),
                    Err(why) => self.violated(format!("{cluster}: {why}")),
                }
            }
            self.report.violations.extend(converge::check(&read));
            merged.extend(read.into_iter().next().filter(|_| is_shared).unwrap_or_default().1);
        }
        // A fenced cluster loses some of its writes; see docs/concepts/guarantees.md.
        if !self.fenced {
            let histories: Vec<History> =
                ran.iter().map(|(_, _, shared)| shared.history()).collect();
            let lost = acked_survives::check_merged(&histories, &merged);
            self.tell(format!(
                "acked_survives: checked {} keys or fields written by several clusters against \
                 the merge rules",
                merged.len().saturating_sub(lost.len())
            ));
            self.report.violations.extend(lost);
        }
    }

    /// Runs the probes' final checks.
    async fn check_probes(&mut self, probes: super::probes::Stopped) {
        let checked = probes.check(&self.addresses, &self.settings).await;
        for line in checked.story {
            self.tell(line);
        }
        self.report.violations.extend(checked.violations);
        for why in checked.unread {
            self.violated(why);
        }
    }
}
