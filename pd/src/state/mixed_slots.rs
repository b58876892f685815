//! Sums the nodes' counts of requests that mix slots, which show whether an application would
//! survive more partitions. Nothing is stored: every heartbeat repeats its node's counts.

use super::State;
use flotilla_topology::api::{MixedCount, MixedSlots, NamespaceInfo};
use flotilla_topology::ids::NamespaceId;
use std::cmp::Reverse;
use std::collections::BTreeMap;

impl State {
    /// Why a split of this namespace needs `--force`, if it does. At the format level of splits,
    /// every node that reports a load also reports its counts.
    pub(super) fn mixed_slots_refusal(&self, namespace: NamespaceId) -> Option<String> {
        let info = self.map.namespace(namespace)?;
        if let Some(found) = self.mixed_requests(info) {
            return Some(format!(
                "{found}; then wait {}, or split now with --force",
                format_seconds(MixedSlots::WINDOW.as_secs())
            ));
        }
        let node = self.live.shown.nodes.iter().find(|it| !self.live.loads.contains_key(*it))?;
        Some(format!(
            "node `{node}` has not reported yet whether requests mix slots in `{}`: try again in a \
             few seconds, or skip this check with --force",
            info.spec.name
        ))
    }

    /// What more partitions would mean for the clients of a namespace, as lines of a plan.
    pub(super) fn mixed_slots_lines(&self, info: &NamespaceInfo) -> Vec<String> {
        let name = &info.spec.name;
        let mut lines = Vec::from_iter(self.mixed_requests(info));
        let nodes = self.live.shown.nodes.iter();
        let shortest = nodes.map(|node| (self.observed_seconds(node), node)).min();
        lines.push(match shortest {
            Some((Some(seconds), _)) if lines.is_empty() => format!(
                "no request has mixed slots in `{name}` in the last {}",
                format_seconds(seconds)
            ),
            Some((Some(seconds), _)) => {
                format!("every live node has counted for at least {}", format_seconds(seconds))
            }
            Some((None, node)) => format!(
                "node `{node}` has not reported whether requests mix slots in `{name}`: try again \
                 in a few seconds, or upgrade it if it runs an earlier release"
            ),
            None => format!("no node is up to report whether requests mix slots in `{name}`"),
        });
        lines.push(
            "outside transactions and scripts, MGET, MSET, DEL, UNLINK, EXISTS and TOUCH keep \
             working with any keys on the plain port, but are atomic only within each partition"
                .to_owned(),
        );
        lines
    }

    /// Names the commands that have recently mixed slots, and the remedy. `None` if there are none.
    fn mixed_requests(&self, info: &NamespaceInfo) -> Option<String> {
        let reports = self.live.nodes.keys().filter_map(|node| self.mixed_slots_of(node));
        let (mut sums, mut total, mut seconds) = (BTreeMap::<&str, u64>::new(), 0u64, 0u64);
        let is_served =
            |it: &&MixedCount| it.namespace == info.id && it.command != MixedSlots::REFUSED;
        for report in reports {
            for count in report.counts.iter().filter(is_served) {
                let sum = sums.entry(count.command.as_str()).or_default();
                *sum = sum.saturating_add(count.requests);
                total = total.saturating_add(count.requests);
                seconds = seconds.max(report.observed_seconds);
            }
        }
        if total == 0 {
            return None;
        }
        let mut sums = Vec::from_iter(sums);
        sums.sort_by_key(|(_, sum)| Reverse(*sum));
        let named = sums.iter().map(|(command, sum)| format!("{} {sum}", command.to_uppercase()));
        Some(format!(
            "{total} {} mixed slots in `{}` within {} ({}), and more partitions would refuse such \
             requests: give keys that are used together one {}, declare a key for each script, \
             and keep commands on all keys out of transactions and scripts",
            if total == 1 { "request has" } else { "requests have" },
            info.spec.name,
            format_seconds(seconds),
            Vec::from_iter(named).join(", "),
            if info.options.routing.is_key() { "{hash tag}" } else { "routing prefix" }
        ))
    }

    /// By namespace, the recent requests that were refused only for lack of colocation.
    pub(super) fn refused_mixed_slots(&self) -> BTreeMap<String, u64> {
        let reports = self.live.nodes.keys().filter_map(|node| self.mixed_slots_of(node));
        let mut sums = BTreeMap::<String, u64>::new();
        for count in
            reports.flat_map(|it| &it.counts).filter(|it| it.command == MixedSlots::REFUSED)
        {
            if let Some(info) = self.map.namespace(count.namespace) {
                let sum = sums.entry(info.spec.name.clone()).or_default();
                *sum = sum.saturating_add(count.requests);
            }
        }
        sums
    }

    /// A node's last counts. They outlast the node by one window, because its clients move on to
    /// other nodes.
    fn mixed_slots_of(&self, node: &str) -> Option<&MixedSlots> {
        let silent_ms = self.live.now_ms.saturating_sub(self.live.nodes.get(node)?.heard_ms);
        let is_recent = u128::from(silent_ms) < MixedSlots::WINDOW.as_millis();
        self.live.loads.get(node)?.mixed_slots.as_ref().filter(|_| is_recent)
    }

    fn observed_seconds(&self, node: &str) -> Option<u64> {
        self.mixed_slots_of(node).map(|report| report.observed_seconds)
    }
}

fn format_seconds(seconds: u64) -> String {
    if seconds < 120 { format!("{seconds} s") } else { format!("{} min", seconds / 60) }
}
