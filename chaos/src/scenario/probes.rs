//! The workloads that run beside every trial's load, for the online checkers.
//!
//! A scenario continues until pairs were read 100 times in other clusters, and two deleted items of
//! each kind were seen to be gone. It fails if that takes longer than clusters may take to
//! converge.

use super::trial::Settings;
use super::world::World;
use crate::checkers::bounded::Peaks;
use crate::checkers::{Violation, no_resurrection, origin_order};
use crate::vitals::Watch;
use crate::workload::{Doorway, Graves, GravesRan, Pairs, PairsRan, Pipelines, PipelinesRan};
use std::collections::BTreeMap;

/// The fewest reads of replicated pairs for a verdict: a few tenths of a second's worth.
const LOOKS_MIN: u64 = 100;
/// The fewest subjects of each kind that must have been seen absent everywhere.
const BURIED_MIN: u64 = 2;

/// The running probes.
pub(super) struct Probes {
    clusters: usize,
    pairs: Pairs,
    graves: Graves,
    pipelines: Pipelines,
    watch: Watch,
}

/// The probes after they have stopped.
pub(super) struct Stopped {
    pairs: PairsRan,
    graves: GravesRan,
    pipelines: PipelinesRan,
    watch: Watch,
}

/// The probes' results.
#[derive(Default)]
pub(super) struct Checked {
    pub(super) story: Vec<String>,
    pub(super) violations: Vec<Violation>,
    /// What could not be read in the end, and errors that no server should give.
    pub(super) unread: Vec<String>,
}

impl Probes {
    pub(super) fn start(
        world: &dyn World,
        doors: &BTreeMap<String, Doorway>,
        mark: &str,
        seed: u64,
    ) -> Probes {
        let with_transactions = if world.has_all_commands() { doors } else { &BTreeMap::new() };
        Probes {
            clusters: doors.len(),
            pairs: Pairs::start(doors, format!("pair:{mark}"), seed),
            graves: Graves::start(doors, format!("grave:{mark}"), seed),
            pipelines: Pipelines::start(with_transactions, &format!("log:{mark}"), seed),
            watch: Watch::start(world.census()),
        }
    }

    /// Whether no violation has been seen so far.
    pub(super) fn is_sound(&self) -> bool {
        !self.pairs.is_broken()
            && !self.graves.is_broken()
            && self.pipelines.violations().is_empty()
    }

    /// The violations so far.
    pub(super) fn violations(&self) -> Vec<Violation> {
        [self.pairs.violations(), self.graves.violations(), self.pipelines.violations()].concat()
    }

    /// A violation if there are still too few observations for a verdict.
    pub(super) fn too_few(&self) -> Option<Violation> {
        let (looks, buried) = (self.pairs.looks(), self.graves.least_buried());
        // Pairs are read in other clusters than their own.
        if self.clusters > 1 && looks < LOOKS_MIN {
            let what = format!(
                "not checked: key pairs were read {looks} times, fewer than the required \
                 {LOOKS_MIN}"
            );
            return Some(Violation { invariant: origin_order::INVARIANT, what });
        }
        let what = format!(
            "not checked: for one kind of key only {buried} deletions were seen everywhere, fewer \
             than the required {BURIED_MIN}"
        );
        let invariant = no_resurrection::INVARIANT;
        (buried < BURIED_MIN).then_some(Violation { invariant, what })
    }

    /// Subjects that were seen gone everywhere so far.
    #[cfg(test)]
    pub(super) fn buried(&self) -> u64 {
        self.graves.buried()
    }

    /// Stops the load, but keeps sampling the processes.
    pub(super) async fn stop(self) -> Stopped {
        let (pairs, graves, pipelines) =
            tokio::join!(self.pairs.stop(), self.graves.stop(), self.pipelines.stop());
        Stopped { pairs, graves, pipelines, watch: self.watch }
    }
}

impl Stopped {
    /// The violations seen while the probes ran.
    pub(super) fn violations(&self) -> Vec<Violation> {
        [&self.pairs.violations[..], &self.graves.violations, &self.pipelines.violations].concat()
    }

    /// Runs the final checks. The clusters must have settled.
    pub(super) async fn check(
        &self,
        addresses: &BTreeMap<String, Vec<String>>,
        settings: &Settings,
    ) -> Checked {
        let mut checked = Checked::default();
        for (cluster, nodes) in addresses {
            let found = [
                self.pairs.check_finals(cluster, nodes, settings.patience).await,
                self.graves.check_finals(cluster, nodes, settings.patience).await,
                self.pipelines.check_finals(nodes, settings.patience).await,
            ];
            for found in found {
                match found {
                    Ok(violations) => checked.violations.extend(violations),
                    Err(why) => checked.unread.push(format!("{cluster}: {why}")),
                }
            }
        }
        let unexpected = self.pairs.unexpected.iter().chain(&self.graves.unexpected);
        let unexpected = unexpected.chain(&self.pipelines.unexpected);
        checked
            .unread
            .extend(unexpected.map(|error| format!("a probe got an unexpected reply: {error}")));
        let peaks: Peaks = self.watch.peaks();
        checked.violations.extend(peaks.check(&settings.limits));
        let PipelinesRan { acknowledged, refused, unknown, .. } = self.pipelines;
        checked.story = vec![
            format!("origin_order: {} writes, {} reads", self.pairs.writes, self.pairs.looks),
            format!("no_resurrection: {} deletions seen in every cluster", self.graves.buried),
            format!(
                "connection_order: {acknowledged} writes, {refused} refused, {unknown} unknown"
            ),
            format!("bounded: {}", peaks.told()),
        ];
        checked
    }
}
