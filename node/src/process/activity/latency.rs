//! Decides whether a node's latency is high, and which part of it is the largest. No I/O.

use super::largest_first;
use flotilla_topology::api::{Cause, ClusterMap, NodeUsage, SlowRequest, Slowness, Waited};
use std::collections::VecDeque;

/// A second is slow if the p99 of its reads or writes reaches this.
const SLOW_MICROS_MIN: u64 = 100_000;
/// The seconds that are judged together.
const WINDOW_SECONDS: usize = 10;
/// Latency is high if half of the seconds with commands were slow, and at least this many.
const SLOW_SECONDS_MIN: usize = 3;
/// Or fewer, if their latencies add up to this: a client that waits completes nothing meanwhile.
const SLOW_MICROS_SUM_MIN: u64 = 8_000_000;
/// A write may take this many round trips to the farthest region without being slow.
const ROUND_TRIPS_MAX: f64 = 2.0;

/// Whether a request was so slow that the next ones are worth the cost of frequent probes.
pub(super) fn is_suspect(micros: u64) -> bool {
    micros * 2 >= SLOW_MICROS_MIN
}

/// Of each of the last seconds, the p99 if it had commands, and the waits of its slowest request.
#[derive(Default)]
pub(super) struct Recent(VecDeque<(Option<u64>, Vec<Waited>)>);

impl Recent {
    pub(super) fn add(&mut self, usage: Option<&NodeUsage>, slowest: Option<&SlowRequest>) {
        let classes = usage.into_iter().flat_map(|it| it.reads.into_iter().chain(it.writes));
        let p99 = classes.map(|latency| (latency.p99_seconds * 1e6) as u64).max();
        self.0.push_front((p99, slowest.map(|it| it.waits.clone()).unwrap_or_default()));
        self.0.truncate(WINDOW_SECONDS);
    }

    pub(super) fn slowness(&self, map: Option<&ClusterMap>) -> Option<Slowness> {
        let waits = largest_first(self.0.iter().flat_map(|(_, waits)| waits).cloned());
        let Waited { cause, node, .. } = waits.into_iter().next()?;
        let peers = map.iter().flat_map(|map| &map.peers).filter(|_| cause == Cause::Region);
        let distance = peers.filter_map(|peer| peer.rtt_ms).fold(0.0, f64::max);
        let least = SLOW_MICROS_MIN + (distance * ROUND_TRIPS_MAX * 1e3) as u64;
        let busy = || self.0.iter().filter_map(|(p99, _)| *p99);
        let mut slow = Vec::from_iter(busy().filter(|p99| *p99 >= least));
        slow.sort_unstable();
        let lasts =
            slow.len() >= SLOW_SECONDS_MIN || slow.iter().sum::<u64>() >= SLOW_MICROS_SUM_MIN;
        let is_high = lasts && slow.len() * 2 >= busy().count();
        is_high.then(|| Slowness { p99_micros: slow[slow.len() / 2], cause, node })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{Latency, PeerCluster};
    use flotilla_topology::ids::ClusterId;

    /// The reported milliseconds after seconds with these latencies, of which 0 has no commands.
    fn judged(cause: Cause, seconds: &[u64]) -> Option<u64> {
        let (mut recent, mut map) = (Recent::default(), ClusterMap::new(ClusterId(1), "east"));
        map.peers.push(PeerCluster { rtt_ms: Some(150.0), ..PeerCluster::default() });
        for &ms in seconds {
            let latency = Latency { p50_seconds: 0.0, p99_seconds: ms as f64 / 1e3 };
            let usage = NodeUsage { writes: (ms > 0).then_some(latency), ..NodeUsage::default() };
            let waits = vec![Waited { cause, node: "n1".to_owned(), micros: ms * 1000 }];
            recent.add(Some(&usage), Some(&SlowRequest { waits, ..SlowRequest::default() }));
        }
        recent.slowness(Some(&map)).map(|slow| slow.p99_micros / 1000)
    }

    #[test]
    fn lasting_latency_is_high_but_a_spike_or_a_distant_region_is_not() {
        assert_eq!(judged(Cause::Cpu, &[2, 200, 900, 300]), Some(300));
        assert_eq!(judged(Cause::Script, &[0, 0, 0, 0, 4000, 0, 0, 0, 4000]), Some(4000));
        assert_eq!(judged(Cause::Cpu, &[2, 2, 900, 2, 900, 2, 2, 900]), None);
        assert_eq!(judged(Cause::Region, &[300; 10]), None);
        assert_eq!(judged(Cause::Region, &[500; 10]), Some(500));
        assert_eq!(judged(Cause::Cpu, &[[900; 10], [0; 10]].concat()), None);
    }
}
