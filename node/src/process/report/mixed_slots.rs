//! Collects the counts of requests that mix slots from the router and the local groups. It raises
//! the metric, and keeps a sliding window for PD.

use crate::router::RoutingTable;
use flotilla_topology::api::{MixedCount, MixedSlots};
use flotilla_topology::ids::NamespaceId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The window slides in steps of this length.
const BUCKET: Duration = Duration::from_secs(60);
/// The commands of one namespace that a heartbeat names. It sums the rarer ones as `other`.
const NAMED_MAX: usize = 8;

/// The counts of one command, oldest first, each with the time at which its bucket ends.
type Buckets = VecDeque<(Duration, u64)>;

/// The counts of the last [`MixedSlots::WINDOW`]. Times are measured from the start of the node.
#[derive(Default)]
pub(super) struct Window(BTreeMap<NamespaceId, BTreeMap<&'static str, Buckets>>);

impl Window {
    /// Takes the new counts, and returns all recent ones.
    pub(super) fn sample(&mut self, routes: &RoutingTable, now: Duration) -> MixedSlots {
        let Some(map) = routes.map() else { return self.report(now) };
        let mut counts = routes.mixed_slots.take();
        for group in routes.groups() {
            for (command, requests) in group.mixed_scripts.take() {
                if let Some(info) = map.group(group.context.group).and_then(|it| map.owner_of(it)) {
                    *counts.entry((info.id, command)).or_default() += requests;
                }
            }
        }
        for ((namespace, command), requests) in counts {
            let Some(info) = map.namespace(namespace) else { continue };
            if command != MixedSlots::REFUSED {
                let name = info.spec.name.clone();
                metrics::counter!("flotilla_mixed_slots_total", "namespace" => name, "command" => command)
                    .increment(requests);
            }
            self.record(namespace, command, requests, now);
        }
        self.0.retain(|namespace, _| map.namespace(*namespace).is_some());
        self.report(now)
    }

    fn record(&mut self, namespace: NamespaceId, command: &'static str, count: u64, now: Duration) {
        let buckets = self.0.entry(namespace).or_default().entry(command).or_default();
        match buckets.back_mut() {
            Some((end, sum)) if now < *end => *sum += count,
            _ => buckets.push_back((now + BUCKET, count)),
        }
    }

    /// Drops the buckets that began before the window, and sums the others.
    fn report(&mut self, now: Duration) -> MixedSlots {
        let mut counts = Vec::new();
        for (&namespace, commands) in &mut self.0 {
            let mut sums: Vec<MixedCount> = Vec::new();
            for (&command, buckets) in commands {
                buckets.retain(|(end, _)| now + BUCKET < *end + MixedSlots::WINDOW);
                let sum: u64 = buckets.iter().map(|(_, count)| count).sum();
                if sum > 0 {
                    sums.push(MixedCount::new(namespace, command, sum));
                }
            }
            sums.sort_by_key(|it| (it.command != MixedSlots::REFUSED, Reverse(it.requests)));
            if sums.len() > NAMED_MAX {
                let rest = sums.drain(NAMED_MAX..).map(|it| it.requests).sum();
                sums.push(MixedCount::new(namespace, "other", rest));
            }
            counts.extend(sums);
        }
        MixedSlots::new(now.min(MixedSlots::WINDOW).as_secs(), counts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOBS: NamespaceId = NamespaceId(2);

    #[test]
    fn counts_leave_the_window_bucket_by_bucket() {
        let mut window = Window::default();
        for (second, count) in [(10, 1), (20, 2), (100, 4)] {
            window.record(JOBS, "exec", count, Duration::from_secs(second));
        }
        let mut at = |second| window.report(Duration::from_secs(second));
        let exec = |count| vec![MixedCount::new(JOBS, "exec", count)];
        assert_eq!(at(100), MixedSlots::new(100, exec(7)));
        assert_eq!(at(3_609), MixedSlots::new(3_600, exec(7)));
        assert_eq!(at(3_610).counts, exec(4));
        assert!(at(3_700).counts.is_empty());
    }

    #[test]
    fn the_rarest_commands_are_reported_as_one() {
        let mut window = Window::default();
        for (command, count) in "a b c d e f g h i j".split(' ').zip(1..) {
            window.record(JOBS, command, count, Duration::ZERO);
        }
        let counts = window.report(BUCKET).counts;
        assert_eq!(counts[0], MixedCount::new(JOBS, "j", 10));
        assert_eq!(counts[NAMED_MAX..], [MixedCount::new(JOBS, "other", 3)]);
    }
}
