//! Connects the `status_is_true` checker to a trial: starts its probe and reports its findings.
//!
//! It runs in every scenario except `collect` and `large`, which inject no faults and count keys
//! exactly. The event log gives the longest time for which a healthy status hid a symptom, which
//! shows how close a passing trial came to the limit.

use super::trial::Trial;
use crate::checkers::status_is_true::{self, Findings, Health, Sample, Timelines};
use crate::workload::{Gate, ProbedCluster, StatusProbe};
use std::time::Duration;

/// Status changes of one cluster in the event log; the last ones are kept.
const CHANGES_MAX: usize = 30;

impl Trial<'_> {
    /// Starts a probe on new keys in every cluster under load; `None` if the world has no status.
    pub(super) async fn start_status_probe(
        &mut self,
        purpose: &str,
        gate: impl Fn(&str) -> Gate,
    ) -> Option<StatusProbe> {
        let source = self.world.status_source()?;
        let mut clusters = Vec::new();
        for name in self.clusters() {
            let groups = match self.world.groups(&name).await {
                Ok(groups) => groups.into_iter().map(|group| (group.name, group.slots)).collect(),
                Err(error) => {
                    self.violated(format!("cannot list the groups of {name}: {error:#}"));
                    return None;
                }
            };
            let (nodes, gate) = (self.nodes_of(&name), gate(&name));
            clusters.push(ProbedCluster { name, nodes, groups, gate });
        }
        let prefix = format!("{purpose}:{}", self.mark);
        Some(StatusProbe::start(&clusters, &source, &prefix, self.began))
    }

    /// Stops the trial's probe, adds the changes of status to the event log, and checks them.
    pub(super) async fn check_status(&mut self) {
        let Some(probe) = self.status_probe.take() else { return };
        let timelines = probe.stop().await;
        self.report.story.extend(changes(&timelines));
        self.report.story.sort_by_key(|(at, _)| *at);
        let Findings { violations, failed, missing, hidden } = status_is_true::check(&timelines);
        let samples: usize = timelines.status.values().map(Vec::len).sum();
        self.tell(format!(
            "status_is_true: {samples} samples; writes failed for at most {failed:.1?} and were \
             missing at a peer for at most {missing:.1?}, under a healthy status for at most \
             {hidden:.1?}"
        ));
        self.report.violations.extend(violations);
    }
}

/// An event for each sample that differs from the one before it in more than its numbers.
fn changes(timelines: &Timelines) -> Vec<(Duration, String)> {
    let text = |sample: &Sample| match &sample.health {
        Health::Healthy => "healthy".to_owned(),
        Health::Problem(problem) => format!("{problem:.400}"),
    };
    let shape = |sample: &Sample| text(sample).replace(|c: char| !c.is_alphabetic(), "");
    let mut events = Vec::new();
    for (cluster, samples) in &timelines.status {
        let firsts = samples.chunk_by(|a, b| shape(a) == shape(b)).filter_map(<[_]>::first);
        let last = firsts.rev().take(CHANGES_MAX);
        events.extend(last.map(|one| (one.span.to, format!("status of {cluster}: {}", text(one)))));
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::status_is_true::Span;

    #[test]
    fn a_problem_whose_numbers_change_is_logged_once() {
        let sample = |(second, problem): (u64, &str)| Sample {
            span: Span { from: Duration::from_secs(second), to: Duration::from_secs(second) },
            health: if problem.is_empty() {
                Health::Healthy
            } else {
                Health::Problem(problem.into())
            },
        };
        let samples = (0..).zip(["", "", "silent for 9 s", "silent for 10 s", ""]).map(sample);
        let status = [("east".to_owned(), samples.collect())].into();
        let mut events = changes(&Timelines { status, ..Timelines::default() });
        events.sort();
        let events: Vec<_> = events.iter().map(|(at, what)| (at.as_secs(), &what[16..])).collect();
        assert_eq!(events, [(0, "healthy"), (2, "silent for 9 s"), (4, "healthy")]);
    }
}
