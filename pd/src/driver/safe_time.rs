//! The gauges of the safe times.

use flotilla_topology::api::SafeTime;
use std::collections::BTreeSet;

/// The peers and namespaces whose gauges were set last.
#[derive(Default)]
pub(super) struct SafeTimeGauges(BTreeSet<[String; 2]>);

impl SafeTimeGauges {
    /// Sets the known times. Every other gauge becomes NaN, so that none keeps an old value.
    pub fn set(&mut self, times: Vec<([String; 2], SafeTime)>) {
        let mut stale = std::mem::take(&mut self.0);
        for (names, time) in times {
            set(&names, time.received_ms, time.delivered_ms);
            stale.remove(&names);
            self.0.insert(names);
        }
        stale.iter().for_each(|names| set(names, None, None));
    }
}

fn set([peer, namespace]: &[String; 2], received_ms: Option<u64>, delivered_ms: Option<u64>) {
    for (direction, ms) in [("received", received_ms), ("delivered", delivered_ms)] {
        let labels = [
            ("peer", peer.clone()),
            ("namespace", namespace.clone()),
            ("direction", direction.to_owned()),
        ];
        let seconds = ms.map_or(f64::NAN, |ms| ms as f64 / 1000.0);
        metrics::gauge!("flotilla_pd_safe_timestamp_seconds", &labels).set(seconds);
    }
}
