//! Measures what one group delivers to one peer, and how long each stage takes.

use flotilla_topology::api::{LagStages, LinkTraffic};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The shortest time that rates are taken over: two status updates, with some jitter.
const WINDOW: Duration = Duration::from_millis(900);
/// Batches that are tracked while in flight. Above this the oldest go uncounted.
const BATCHES_MAX: usize = 4096;

/// A batch with effects that awaits its acknowledgement. Times are by this cluster's clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sent {
    /// The log index at which it ends.
    pub index: u64,
    pub effects: usize,
    pub bytes: usize,
    /// When its oldest write was evaluated.
    pub evaluated_ms: u64,
    pub sent_ms: u64,
}

#[derive(Debug, Default)]
struct Totals {
    batches: u64,
    effects: usize,
    bytes: usize,
    /// Sums of the local, network and remote stages.
    stages_ms: [f64; 3],
}

#[derive(Debug)]
pub(super) struct Traffic {
    in_flight: VecDeque<Sent>,
    since: Instant,
    totals: Totals,
    /// The progress of the running full sync at `since`.
    full_sync_bytes: u64,
    last: LinkTraffic,
}

impl Traffic {
    pub(super) fn new(now: Instant) -> Traffic {
        let (totals, last) = Default::default();
        Traffic { in_flight: VecDeque::new(), since: now, totals, full_sync_bytes: 0, last }
    }

    /// A new stream is open, so the batches of the previous one will not be acknowledged.
    pub(super) fn reopened(&mut self) {
        self.in_flight.clear();
    }

    /// Notes a batch that starts after log index `from`. It replaces those that it repeats.
    pub(super) fn sent(&mut self, from: u64, batch: Sent) {
        while self.in_flight.pop_back_if(|earlier| earlier.index > from).is_some() {}
        if batch.effects == 0 {
            return;
        }
        if self.in_flight.len() == BATCHES_MAX {
            self.in_flight.pop_front();
        }
        self.in_flight.push_back(batch);
    }

    /// The peer has committed up to `index`. Its clock, which gives the two times, is `offset_ms`
    /// ahead.
    pub(super) fn acked(
        &mut self,
        index: u64,
        received_ms: u64,
        committed_ms: u64,
        offset_ms: i64,
    ) {
        let arrived_ms = received_ms as f64 - offset_ms as f64;
        while let Some(batch) = self.in_flight.pop_front_if(|batch| batch.index <= index) {
            let totals = &mut self.totals;
            totals.batches += 1;
            totals.effects += batch.effects;
            totals.bytes += batch.bytes;
            totals.stages_ms[0] += batch.sent_ms.saturating_sub(batch.evaluated_ms) as f64;
            // The offset is an estimate, so a very short transit time can come out negative.
            totals.stages_ms[1] += (arrived_ms - batch.sent_ms as f64).max(0.0);
            if batch.index == index {
                // The acknowledgement has the arrival time of its last batch only.
                super::stage("link", (arrived_ms - batch.sent_ms as f64).max(0.0) as u64);
            }
            totals.stages_ms[2] += committed_ms.saturating_sub(received_ms) as f64;
        }
    }

    /// The figures of the last complete window. `full_sync_bytes` is what the running full sync has
    /// sent so far, or 0.
    pub(super) fn measure(&mut self, now: Instant, full_sync_bytes: u64) -> LinkTraffic {
        let elapsed = now.duration_since(self.since);
        if elapsed < WINDOW {
            return self.last;
        }
        let Totals { batches, effects, bytes, stages_ms } = std::mem::take(&mut self.totals);
        let bytes = bytes as u64 + full_sync_bytes.saturating_sub(self.full_sync_bytes);
        (self.since, self.full_sync_bytes) = (now, full_sync_bytes);
        let rate = |count: u64| (count as f64 / elapsed.as_secs_f64() * 10.0).round() / 10.0;
        let stages = (batches > 0).then(|| {
            let [local_seconds, network_seconds, remote_seconds] =
                stages_ms.map(|sum| (sum * 10.0 / batches as f64).round() / 1e4);
            LagStages { batches, local_seconds, network_seconds, remote_seconds }
        });
        let (writes_per_second, bytes_per_second) = (rate(effects as u64), rate(bytes));
        self.last = LinkTraffic { writes_per_second, bytes_per_second, stages };
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_acknowledged_batches_count_and_a_repeated_one_counts_once() {
        let start = Instant::now();
        let mut traffic = Traffic::new(start);
        let batch =
            |index, sent_ms| Sent { index, effects: 4, bytes: 100, evaluated_ms: 1000, sent_ms };
        traffic.sent(0, batch(5, 1002));
        traffic.sent(5, batch(9, 1003));
        traffic.sent(0, batch(5, 1010));
        traffic.sent(5, batch(9, 1011));
        traffic.acked(5, 6040, 6043, 5000);
        assert_eq!(traffic.measure(start + WINDOW / 2, 0), LinkTraffic::default());
        let stages = LagStages {
            batches: 1,
            local_seconds: 0.01,
            network_seconds: 0.03,
            remote_seconds: 0.003,
        };
        assert_eq!(
            traffic.measure(start + Duration::from_secs(2), 0),
            LinkTraffic { writes_per_second: 2.0, bytes_per_second: 50.0, stages: Some(stages) }
        );
        traffic.reopened();
        traffic.acked(9, 9000, 9000, 0);
        let full_sync = traffic.measure(start + Duration::from_secs(3), 700);
        assert_eq!(full_sync, LinkTraffic { bytes_per_second: 700.0, ..LinkTraffic::default() });
    }
}
