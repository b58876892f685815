//! Reports the part of the local replicas in splits. PD decides from this when the old groups may
//! be deleted, and whether its store has missed a swap.

use crate::router::RoutingTable;
use flotilla_group::messages::backup::LogHold;
use flotilla_group::messages::split::SplitGate;
use flotilla_topology::api::SplitReport;
use flotilla_topology::policy::SplitPhase;
use std::time::Duration;

/// The report for the next heartbeats. It reads rows, and so may block. A replica whose rows cannot
/// be read is reported as damaged elsewhere.
pub(super) fn report(routes: &RoutingTable, rtt: Duration) -> SplitReport {
    let mut report = SplitReport::default();
    let opened = routes.groups().into_iter().filter(|group| group.has_opened_as_child());
    report.opened.extend(opened.map(|group| group.context.group));
    let Some(map) = routes.map() else { return report };
    let local = |namespace| map.groups_of(namespace).filter_map(|info| routes.group(info.id));
    for (staging, split) in map.namespaces.iter().filter_map(|it| Some((it.id, it.options.split?)))
    {
        report.rtt_ms = u16::try_from(rtt.as_millis()).unwrap_or(u16::MAX);
        if split.phase != SplitPhase::Swapped {
            let both = local(staging).chain(local(split.target));
            let repaired = both.filter(|group| {
                group.has_spoiled_copy() || matches!(group.incomplete(), Ok(Some(_)))
            });
            report.repaired.extend(repaired.map(|group| group.context.group));
            continue;
        }
        report.swapped.insert(staging);
        for child in local(split.target).filter(|child| child.leads()) {
            if child.needs_refill() {
                report.unfilled.insert(child.context.group);
            }
            // In this order, because the child may open between the two reads.
            if child.split_gate() == SplitGate::Open && !child.has_opened_as_child() {
                report.emptied.insert(child.context.group);
            }
        }
        for parent in local(staging).filter(|parent| parent.leads()) {
            let Ok(mut holds) = LogHold::read(&parent.rows()) else { continue };
            holds.retain(|hold| !hold.is_of_split());
            if holds.is_empty() {
                report.released.insert(parent.context.group);
            }
            report.holds.extend(holds.iter().map(|it| (staging, format!("{:016x}", it.archive))));
        }
    }
    report
}
