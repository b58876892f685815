//! Reports the writes that nodes forward to homes in other clusters.

use crate::state::State;
use crate::state::problems::Problems;
use flotilla_topology::api::ForwardingReport;
use flotilla_topology::database::join_names;
use flotilla_topology::ids::NamespaceId;
use std::collections::{BTreeMap, BTreeSet};

impl State {
    /// The reports of the live nodes whose forwarding port is in use, with their names.
    pub(in crate::state) fn forwarding_reports(&self) -> BTreeMap<String, ForwardingReport> {
        let loads = self.live_loads();
        loads
            .filter_map(|(node, it)| Some((node.clone(), it.forwarding.as_deref()?.clone())))
            .collect()
    }

    /// A line if forwarding ports bypass this cluster's copy, and one if they write without a home.
    pub(super) fn forwarding_notices(&self, lines: &mut Vec<String>) {
        let reports = self.forwarding_reports();
        let name = |id: &NamespaceId| Some(self.map.namespace(*id)?.spec.name.as_str());
        let names =
            BTreeSet::from_iter(reports.values().flat_map(|it| &it.detours).filter_map(name));
        if !names.is_empty() {
            lines.push(format!(
                "the forwarding port reads `{}` at the home until this cluster has rejoined",
                join_names(names)
            ));
        }
        let ids = reports.values().flat_map(|it| &it.homeless);
        let names =
            BTreeSet::from_iter(ids.filter(|id| self.map.home_of(**id).is_none()).filter_map(name));
        if !names.is_empty() {
            lines.push(format!(
                "the forwarding port writes `{}` locally, so locks there do not hold across \
                 regions: assign a home, or set `forwarding_needs_home`",
                join_names(names)
            ));
        }
    }

    /// One line for each namespace, with the cause that the first of its nodes reports.
    pub(in crate::state) fn forwarding_problems(&self, lines: &mut Problems) {
        let mut faults: BTreeMap<NamespaceId, (String, Vec<String>)> = BTreeMap::new();
        for (node, report) in self.forwarding_reports() {
            for fault in report.faults {
                let (_, nodes) =
                    faults.entry(fault.namespace).or_insert((fault.reason, Vec::new()));
                nodes.push(node.clone());
            }
        }
        for (id, (reason, nodes)) in faults {
            let Some(namespace) = self.map.namespace(id) else { continue };
            lines.push(format!(
                "forwarded writes to namespace `{}` keep failing or waiting at `{}`: {reason}; \
                 check the home and the link to it",
                namespace.spec.name,
                nodes.join("`, `")
            ));
        }
    }
}
