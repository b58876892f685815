//! Sets the gauges that are derived from the whole state, off the driver's task.

use super::crises::CrisisGauges;
use super::safe_time::SafeTimeGauges;
use super::sizes::SizeGauges;
use crate::state::State;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

/// Locked while a measurement runs.
#[derive(Default)]
pub(super) struct Gauges(Arc<Mutex<All>>);

#[derive(Default)]
struct All {
    lags: LagGauges,
    safe_times: SafeTimeGauges,
    crises: CrisisGauges,
    sizes: SizeGauges,
}

impl Gauges {
    /// Starts a measurement, unless the last one still runs.
    pub(super) fn measure(&self, state: &Arc<State>) {
        let Ok(mut all) = Arc::clone(&self.0).try_lock_owned() else { return };
        let state = Arc::clone(state);
        spawn_blocking(move || {
            measure_troubles(state.troubles(), state.under_replicated());
            all.lags.set(state.link_lags());
            all.safe_times.set(state.named_safe_times());
            all.sizes.set(state.namespace_sizes());
            let is_linked = !state.map().peers.is_empty();
            all.crises.set(is_linked.then(|| state.status()).as_ref());
        });
    }

    /// For a PD that no longer leads.
    pub(super) async fn reset(&self) {
        let mut all = self.0.lock().await;
        measure_troubles((0, 0), 0);
        all.lags.set(BTreeMap::new());
        all.safe_times.set(Vec::new());
        all.crises.set(None);
        all.sizes.set(Vec::new());
    }
}

fn measure_troubles((leaderless, problems): (usize, usize), under_replicated: usize) {
    metrics::gauge!("flotilla_pd_groups_under_replicated").set(under_replicated as f64);
    metrics::gauge!("flotilla_pd_groups_leaderless").set(leaderless as f64);
    metrics::gauge!("flotilla_pd_problems").set(problems as f64);
}

/// The lag gauge of every peer that this process has reported, by name.
#[derive(Default)]
struct LagGauges(BTreeMap<String, metrics::Gauge>);

impl LagGauges {
    /// Sets the known lags. Every other gauge becomes NaN, so that none keeps an old value.
    fn set(&mut self, lags: BTreeMap<String, Option<f64>>) {
        for peer in lags.keys() {
            let gauge = || metrics::gauge!("flotilla_pd_link_lag_seconds", "peer" => peer.clone());
            self.0.entry(peer.clone()).or_insert_with(gauge);
        }
        for (peer, gauge) in &self.0 {
            gauge.set(lags.get(peer).copied().flatten().unwrap_or(f64::NAN));
        }
    }
}
