//! The gauges of the namespaces' sizes and size limits.

use flotilla_topology::api::NamespaceSize;
use std::collections::BTreeSet;

/// The namespaces whose gauges were set last.
#[derive(Default)]
pub(super) struct SizeGauges(BTreeSet<String>);

impl SizeGauges {
    /// Sets the gauges of these namespaces, and resets all others, so that none keeps an old value.
    pub fn set(&mut self, sizes: Vec<NamespaceSize>) {
        let mut stale = std::mem::take(&mut self.0);
        for size in sizes {
            let bytes = (size.unreported_groups == 0).then_some(size.bytes);
            set(&size.namespace, bytes, size.max_bytes, size.exceeded);
            stale.remove(&size.namespace);
            self.0.insert(size.namespace);
        }
        stale.iter().for_each(|namespace| set(namespace, None, None, false));
    }
}

fn set(namespace: &str, bytes: Option<u64>, max_bytes: Option<u64>, exceeded: bool) {
    let labels = [("namespace", namespace.to_owned())];
    let value = |bytes: Option<u64>| bytes.map_or(f64::NAN, |bytes| bytes as f64);
    metrics::gauge!("flotilla_pd_namespace_bytes", &labels).set(value(bytes));
    metrics::gauge!("flotilla_pd_namespace_max_bytes", &labels).set(value(max_bytes));
    metrics::gauge!("flotilla_pd_namespace_over_limit", &labels).set(u8::from(exceeded));
}
