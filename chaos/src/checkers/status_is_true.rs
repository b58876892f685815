//! `status_is_true`: if writes fail, or do not arrive at a peer, status says so within 10 s.
//!
//! A pure function of timelines that share one clock. A *symptom* is a span of time in which every
//! write to one group through one node failed, or in which a peer lacked one acknowledged write. It
//! is *hidden* while every status sample says healthy: that of the cluster for a failing write,
//! those of both clusters for a missing one.
//!
//! Only what was observed counts. A gap in the samples or attempts ends a span, and a PD that does
//! not answer is not healthy.
//!
//! A gap counts from 3 s. The checker measures delay: a write that is skipped while later ones
//! arrive is left to `converge`.

#[cfg(test)]
mod tests;

use super::Violation;
use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) const INVARIANT: &str = "status_is_true";
/// A symptom that stays hidden for this long is a violation.
pub const HIDDEN_MAX: Duration = Duration::from_secs(10);
/// Two observations that are further apart say nothing about the time between them.
const GAP_MAX: Duration = Duration::from_secs(3);

/// What `flotilla status` says about one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// No problems.
    Healthy,
    /// The problems, or why there is no status.
    Problem(String),
}

/// A span of time, measured from the start of the trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// Its start.
    pub from: Duration,
    /// Its end.
    pub to: Duration,
}

/// One status request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// From request to reply.
    pub span: Span,
    /// The reply.
    pub health: Health,
}

/// One write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// From request to reply or timeout.
    pub span: Span,
    /// Why it was not acknowledged.
    pub error: Option<String>,
}

/// The writes to one group through one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Writes {
    /// The cluster of the node.
    pub cluster: String,
    /// The node that the client is connected to.
    pub node: String,
    /// The group that owns the key.
    pub group: String,
    /// In order of time.
    pub attempts: Vec<Attempt>,
}

/// A counter that one cluster increments and another reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Arrivals {
    /// The cluster that writes.
    pub from: String,
    /// The cluster that reads.
    pub to: String,
    /// The group that owns the key in the cluster that writes.
    pub group: String,
    /// When each increment was acknowledged, and the value that it returned.
    pub acks: Vec<(Duration, u64)>,
    /// When each successful read was sent, and the value that it returned; in order of time.
    pub reads: Vec<(Duration, u64)>,
}

/// Everything that a trial recorded for this checker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Timelines {
    /// The samples of each cluster, in order of time.
    pub status: BTreeMap<String, Vec<Sample>>,
    /// One entry per node and group.
    pub writes: Vec<Writes>,
    /// One entry per group and peer.
    pub arrivals: Vec<Arrivals>,
}

/// The result of [`check`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// At most one per entry of `writes` and `arrivals`.
    pub violations: Vec<Violation>,
    /// The longest time for which writes failed.
    pub failed: Duration,
    /// The longest time for which a peer lacked a write.
    pub missing: Duration,
    /// The longest time for which either was hidden.
    pub hidden: Duration,
}

/// Compares status with what clients saw.
pub fn check(timelines: &Timelines) -> Findings {
    let healthy = |cluster: &str| {
        timelines.status.get(cluster).map_or_else(Vec::new, |samples| healthy_spans(samples))
    };
    let mut findings = Findings::default();
    for Writes { cluster, node, group, attempts } in &timelines.writes {
        let healthy = healthy(cluster);
        let failures = failure_spans(attempts);
        findings.failed = findings.failed.max(longest(&failures));
        findings.judge(&failures, &healthy, |symptom, hidden| {
            let last = attempts.iter().rfind(|attempt| attempt.span.to == symptom.to);
            let error = last.and_then(|attempt| attempt.error.as_deref()).unwrap_or_default();
            format!(
                "every write to group {group} through {node} failed {symptom}, while the status \
                 of {cluster} was healthy {hidden}; last error: {error}"
            )
        });
    }
    for arrivals in &timelines.arrivals {
        let Arrivals { from, to, group, .. } = arrivals;
        let healthy = intersections(&healthy(from), &healthy(to));
        let missing = missing_spans(arrivals);
        findings.missing = findings.missing.max(longest(&missing));
        findings.judge(&missing, &healthy, |symptom, hidden| {
            format!(
                "{to} lacked a write that group {group} of {from} had acknowledged {symptom}, \
                 while the status of both was healthy {hidden}"
            )
        });
    }
    findings
}

impl Findings {
    /// Finds the symptom that was hidden longest, and reports it if that was too long.
    fn judge(&mut self, symptoms: &[Span], healthy: &[Span], say: impl Fn(Span, Span) -> String) {
        let hidden = symptoms.iter().flat_map(|symptom| {
            healthy.iter().filter_map(move |span| Some((*symptom, symptom.intersect(*span)?)))
        });
        let Some((symptom, hidden)) = hidden.max_by_key(|(_, hidden)| hidden.length()) else {
            return;
        };
        self.hidden = self.hidden.max(hidden.length());
        if hidden.length() >= HIDDEN_MAX {
            self.violations.push(Violation { invariant: INVARIANT, what: say(symptom, hidden) });
        }
    }
}

impl Span {
    fn length(self) -> Duration {
        self.to.saturating_sub(self.from)
    }

    fn intersect(self, other: Span) -> Option<Span> {
        let (from, to) = (self.from.max(other.from), self.to.min(other.to));
        (from < to).then_some(Span { from, to })
    }
}

impl std::fmt::Display for Span {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "from {:.1} s to {:.1} s", self.from.as_secs_f64(), self.to.as_secs_f64())
    }
}

fn longest(spans: &[Span]) -> Duration {
    spans.iter().map(|span| span.length()).max().unwrap_or_default()
}

fn intersections(a: &[Span], b: &[Span]) -> Vec<Span> {
    a.iter().flat_map(|a| b.iter().filter_map(move |b| a.intersect(*b))).collect()
}

/// A sample holds at an unknown moment between its request and its reply, so a series of healthy
/// ones covers the time from the first reply to the last request.
fn healthy_spans(samples: &[Sample]) -> Vec<Span> {
    let is_healthy = |sample: &Sample| sample.health == Health::Healthy;
    let series = samples.chunk_by(|a, b| {
        is_healthy(a) && is_healthy(b) && b.span.to.saturating_sub(a.span.from) <= GAP_MAX
    });
    let spans = series.filter_map(|series| match series {
        [first, .., last] => Some(Span { from: first.span.to, to: last.span.from }),
        _ => None,
    });
    spans.collect()
}

fn failure_spans(attempts: &[Attempt]) -> Vec<Span> {
    let failed = |attempt: &Attempt| attempt.error.is_some();
    let series = attempts.chunk_by(|a, b| {
        failed(a) && failed(b) && b.span.from.saturating_sub(a.span.to) <= GAP_MAX
    });
    let spans = series.filter_map(|series| {
        let (first, last) = (series.first()?, series.last()?);
        failed(first).then_some(Span { from: first.span.from, to: last.span.to })
    });
    spans.collect()
}

/// For each write, the time from its acknowledgement to the last read that did not include it.
fn missing_spans(arrivals: &Arrivals) -> Vec<Span> {
    // A write has arrived once it was seen. Losing it again is a matter for other checkers.
    let seen = arrivals.reads.iter().scan(0, |highest: &mut u64, &(at, value)| {
        *highest = value.max(*highest);
        Some((at, *highest))
    });
    let seen: Vec<(Duration, u64)> = seen.collect();
    let spans = arrivals.acks.iter().filter_map(|&(from, value)| {
        let &(to, _) = seen[..seen.partition_point(|&(_, highest)| highest < value)].last()?;
        (from < to).then_some(Span { from, to })
    });
    spans.collect()
}
