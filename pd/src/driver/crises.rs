//! The gauges of crises and open homes, as far as this cluster's own status shows them.

use flotilla_topology::api::Status;
use flotilla_topology::regions::{CrisisKind, Regions};
use std::collections::BTreeSet;

/// The namespaces whose home was open here at the last measurement.
#[derive(Default)]
pub(super) struct CrisisGauges(BTreeSet<String>);

impl CrisisGauges {
    /// Sets the gauges. Without a status, as in a standby PD, all become 0.
    pub fn set(&mut self, status: Option<&Status>) {
        let regions = Regions::of(status);
        let crises = regions.crises();
        let kinds =
            [(CrisisKind::WritesStopped, "writes-stopped"), (CrisisKind::OneCopy, "one-copy")];
        for (kind, label) in kinds {
            let of_kind = crises.iter().filter(|crisis| crisis.kind == kind);
            let count: usize = of_kind.map(|crisis| crisis.namespaces.len()).sum();
            metrics::gauge!("flotilla_pd_crisis_namespaces", "kind" => label).set(count as f64);
        }
        let homes = status.into_iter().flat_map(|it| it.homes());
        let open =
            homes.filter(|home| status.is_some_and(|at| regions.is_open(at, &home.namespace)));
        let before = std::mem::replace(&mut self.0, open.map(|it| it.namespace.clone()).collect());
        for namespace in before.union(&self.0) {
            metrics::gauge!("flotilla_pd_home_open", "namespace" => namespace.clone())
                .set(u8::from(self.0.contains(namespace)));
        }
    }
}
