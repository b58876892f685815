//! Measures forwarded writes for the metrics and the node's heartbeats, and finds the namespaces
//! whose writes keep failing or waiting. Readiness ignores them, because local reads still work.

use flotilla_topology::api::{ForwardingFault, ForwardingReport};
use flotilla_topology::ids::NamespaceId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// An outage that lasts this long is reported. A switchover or an election is over sooner, and the
/// status still shows an outage within 10 s.
const PERSISTENT: Duration = Duration::from_secs(6);
/// An outage ends after this long without a failed attempt. That is longer than a reply is held,
/// so a single client keeps an outage going.
const QUIET: Duration = Duration::from_secs(7);
/// A success ends an outage, unless another write has failed within this time.
const RECOVERED_AFTER: Duration = Duration::from_secs(2);
/// The port counts as in use for this long after a request.
const IN_USE: Duration = Duration::from_secs(300);
/// A sample takes its percentiles from at most this many of the latest requests. They are exact,
/// because a histogram's bucket at a WAN round trip is as wide as what forwarding adds to it.
const LATENCIES_MAX: usize = 4096;
/// Limits on the size of a heartbeat.
const FAULTS_MAX: usize = 32;
const REASON_CHARS_MAX: usize = 300;
/// The reason of an outage in which no obstacle was noted.
const UNEXPLAINED: &str = "the home did not confirm them";

/// The writes of one request, by outcome.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts {
    pub done: u64,
    pub unknown: u64,
    pub not_applied: u64,
}

/// The statistics of a node's forwarding port.
#[derive(Default)]
pub(crate) struct Stats(Mutex<Observed>);

impl Stats {
    /// Counts a finished client request whose home was another cluster, or unknown.
    pub(crate) fn record(&self, namespace: NamespaceId, counts: Counts, took: Duration) {
        let Counts { done, unknown, not_applied } = counts;
        // Also by 0, so that Prometheus sees the first failure as an increase.
        for (outcome, writes) in
            [("done", done), ("unknown", unknown), ("not_applied", not_applied)]
        {
            metrics::counter!("flotilla_forwarding_writes_total", "outcome" => outcome)
                .increment(writes);
        }
        metrics::histogram!("flotilla_forwarding_seconds").record(took.as_secs_f64());
        self.0.lock().record(namespace, counts, took, Instant::now());
    }

    /// Notes the cause of a failed attempt, whether or not the request is retried.
    pub(crate) fn note_obstacle(&self, namespace: NamespaceId, reason: &str) {
        self.0.lock().note_obstacle(namespace, reason, Instant::now());
    }

    /// Notes that the port has written a synced namespace locally, although others have a home.
    pub(crate) fn note_homeless(&self, namespace: NamespaceId) {
        let (mut observed, now) = (self.0.lock(), Instant::now());
        observed.last_used = Some(now);
        observed.homeless.insert(namespace, now);
    }

    /// Notes the namespaces that the port now reads at their homes.
    pub(crate) fn note_detours(&self, namespaces: impl ExactSizeIterator<Item = NamespaceId>) {
        let mut observed = self.0.lock();
        if namespaces.len() > 0 {
            observed.last_used = Some(Instant::now());
        }
        observed.detours = namespaces.take(FAULTS_MAX).collect();
    }

    /// Counts writes that another cluster has forwarded to this node.
    pub(crate) fn accept(&self, writes: u64) {
        metrics::counter!("flotilla_forwarding_accepted_total").increment(writes);
    }

    /// The figures since the last sample, taken `elapsed` ago; `None` if the port is not in use.
    pub(crate) fn sample(&self, elapsed: Duration, now: Instant) -> Option<ForwardingReport> {
        self.0.lock().sample(elapsed, now)
    }
}

#[derive(Default)]
struct Observed {
    last_used: Option<Instant>,
    interval: Interval,
    outages: BTreeMap<NamespaceId, Outage>,
    /// When each namespace without a home was last written.
    homeless: BTreeMap<NamespaceId, Instant>,
    detours: Vec<NamespaceId>,
}

/// The requests since the last sample.
#[derive(Default)]
struct Interval {
    done: u64,
    failed: u64,
    latency_micros: VecDeque<u64>,
}

/// A series of failed attempts in one namespace.
struct Outage {
    first: Instant,
    last: Instant,
    /// When a client last got an error, as opposed to being kept waiting.
    last_error: Option<Instant>,
    reason: String,
}

impl Observed {
    fn record(&mut self, namespace: NamespaceId, counts: Counts, took: Duration, now: Instant) {
        let failed = counts.unknown + counts.not_applied;
        self.last_used = Some(now);
        self.interval.done += counts.done;
        self.interval.failed += failed;
        self.interval.latency_micros.truncate(LATENCIES_MAX - 1);
        self.interval.latency_micros.push_front(took.as_micros() as u64);
        if failed > 0 {
            let outage = self.extend_outage(namespace, now);
            outage.first = outage.first.min(now.checked_sub(took).unwrap_or(now));
            outage.last_error = Some(now);
        } else if counts.done > 0
            && let Some(outage) = self.outages.get(&namespace)
            && outage.last_error.is_none_or(|at| now >= at + RECOVERED_AFTER)
        {
            self.outages.remove(&namespace);
        }
    }

    fn note_obstacle(&mut self, namespace: NamespaceId, reason: &str, now: Instant) {
        self.last_used = Some(now);
        // The text may come from another cluster, and becomes part of one line of the status.
        let printable = reason.chars().map(|it| if it.is_control() { ' ' } else { it });
        self.extend_outage(namespace, now).reason = printable.take(REASON_CHARS_MAX).collect();
    }

    fn extend_outage(&mut self, namespace: NamespaceId, now: Instant) -> &mut Outage {
        let new = || Outage { first: now, last: now, last_error: None, reason: UNEXPLAINED.into() };
        let outage = self.outages.entry(namespace).or_insert_with(new);
        outage.last = now;
        outage
    }

    fn sample(&mut self, elapsed: Duration, now: Instant) -> Option<ForwardingReport> {
        let Interval { done, failed, mut latency_micros } = std::mem::take(&mut self.interval);
        self.outages.retain(|_, outage| now <= outage.last + QUIET);
        self.homeless.retain(|_, at| now <= *at + IN_USE);
        if self.last_used.is_none_or(|at| now > at + IN_USE) {
            return None;
        }
        latency_micros.make_contiguous().sort_unstable();
        let percentile = |percent: usize| {
            let rank = (latency_micros.len() * percent).div_ceil(100);
            latency_micros.get(rank.saturating_sub(1)).copied()
        };
        let rate = |writes: u64| (writes as f64 / elapsed.as_secs_f64().max(0.5)).round() as u64;
        let lasting = self.outages.iter().filter(|(_, it)| it.last >= it.first + PERSISTENT);
        let faults = lasting.map(|(id, it)| ForwardingFault::new(*id, it.reason.clone()));
        let mut report = ForwardingReport::default();
        (report.done_per_second, report.failed_per_second) = (rate(done), rate(failed));
        (report.p50_micros, report.p99_micros) = (percentile(50), percentile(99));
        report.faults = faults.take(FAULTS_MAX).collect();
        report.homeless = self.homeless.keys().copied().take(FAULTS_MAX).collect();
        report.detours.clone_from(&self.detours);
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOBS: NamespaceId = NamespaceId(1);
    const SECOND: Duration = Duration::from_secs(1);
    const DONE: Counts = Counts { done: 1, unknown: 0, not_applied: 0 };
    const FAILED: Counts = Counts { done: 0, unknown: 1, not_applied: 1 };

    /// The seconds in which a fault is reported. A letter is one second's event: a write waits, is
    /// done, fails at once or times out, or one is done in another namespace.
    fn reported(events: &str) -> Vec<u32> {
        let (start, mut observed, mut seconds) = (Instant::now(), Observed::default(), Vec::new());
        for (second, event) in (0_u32..).zip(events.chars()) {
            let now = start + SECOND * second;
            match event {
                'w' => observed.note_obstacle(JOBS, "no link", now),
                'd' => observed.record(JOBS, DONE, Duration::ZERO, now),
                'f' => observed.record(JOBS, FAILED, Duration::ZERO, now),
                't' => observed.record(JOBS, FAILED, SECOND * 5, now),
                'o' => observed.record(NamespaceId(2), DONE, Duration::ZERO, now),
                _ => {}
            }
            if observed.sample(SECOND, now).is_some_and(|it| !it.faults.is_empty()) {
                seconds.push(second);
            }
        }
        seconds
    }

    #[test]
    fn switchovers_and_single_failures_are_no_fault() {
        for events in ["wwwwdwwwwd", "ww.........ww", "fdddddfddd", ".....t........"] {
            assert!(reported(events).is_empty(), "{events}");
        }
    }

    #[test]
    fn a_lasting_outage_is_a_fault_until_writes_succeed_or_stop() {
        assert_eq!(reported("wwwwwwwod."), [6, 7]);
        assert_eq!(reported("fdfdfdfddd"), [6, 7], "only some writes fail");
        assert_eq!(reported(".....tw"), [6], "the wait before a timeout counts");
        assert_eq!(reported("fffffff........."), Vec::from_iter(6..=13_u32));
    }

    #[test]
    fn a_report_is_bounded_and_has_the_last_reason_on_one_line() {
        let (start, mut observed) = (Instant::now(), Observed::default());
        for id in (0..100).map(NamespaceId) {
            observed.note_obstacle(id, "earlier", start);
            observed.note_obstacle(id, &"é\n".repeat(REASON_CHARS_MAX), start + PERSISTENT);
        }
        let faults = observed.sample(SECOND, start + PERSISTENT).unwrap().faults;
        assert_eq!(faults.len(), FAULTS_MAX);
        assert_eq!(faults[0].reason, "é ".repeat(REASON_CHARS_MAX / 2));
    }

    #[test]
    fn a_sample_has_the_requests_since_the_last_one_while_the_port_is_in_use() {
        let (now, mut observed) = (Instant::now(), Observed::default());
        assert_eq!(observed.sample(SECOND, now), None);
        for micros in 1..=100 {
            let counts = if micros > 90 { FAILED } else { DONE };
            observed.record(JOBS, counts, Duration::from_micros(micros), now);
        }
        let report = observed.sample(SECOND * 2, now).unwrap();
        assert_eq!((report.done_per_second, report.failed_per_second), (45, 10));
        assert_eq!((report.p50_micros, report.p99_micros), (Some(50), Some(99)));
        assert_eq!(observed.sample(SECOND, now + IN_USE), Some(ForwardingReport::default()));
        assert_eq!(observed.sample(SECOND, now + IN_USE + SECOND), None);
    }
}
