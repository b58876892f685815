//! Reports high latency, with its largest part. It is a notice, which changes no exit code.

use crate::state::State;
use flotilla_topology::api::{Cause, Slowness, Vitals};
use std::collections::BTreeMap;

/// Says how slow the slowest node is and why, if any is slow.
pub(crate) fn latency_line(nodes: &BTreeMap<String, Vitals>) -> Option<String> {
    let slow = || nodes.iter().filter_map(|(name, it)| Some((name, it.slow.as_ref()?)));
    let (name, Slowness { p99_micros, cause, node }) = slow().max_by_key(|it| it.1.p99_micros)?;
    let others = match slow().count() - 1 {
        0 => String::new(),
        1 => " (1 more node is slow)".to_owned(),
        count => format!(" ({count} more nodes are slow)"),
    };
    let part = match cause {
        Cause::Other => "for no cause that is measured".to_owned(),
        Cause::Region => format!("mostly waiting for {}", cause.words()),
        Cause::Commit => format!("mostly waiting for the other {} of `{node}`", cause.words()),
        _ => format!("mostly waiting for {} on `{node}`", cause.words()),
    };
    Some(format!("the p99 of commands at `{name}` is {} ms{others}, {part}", p99_micros / 1000))
}

impl State {
    /// The value of `Facts::vitals`.
    pub(in crate::state) fn vitals(&self) -> BTreeMap<String, Vitals> {
        let loads = self.live_loads();
        loads.filter_map(|(node, it)| Some((node.clone(), it.vitals.as_deref()?.clone()))).collect()
    }

    pub(super) fn latency_notices(&self, lines: &mut Vec<String>) {
        lines.extend(latency_line(&self.vitals()).map(|line| {
            format!("{line}: see `flotilla top`, and \"Commands are slow\" in the manual")
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_node_is_named_with_the_node_at_which_it_waits() {
        let node = |name: &str, p99_ms: Option<u64>, cause| {
            let (mut vitals, node) = (Vitals::default(), "n3".to_owned());
            vitals.slow = p99_ms.map(|ms| Slowness { p99_micros: ms * 1000, cause, node });
            (name.to_owned(), vitals)
        };
        let mut nodes = BTreeMap::from([node("n3", None, Cause::Cpu)]);
        assert_eq!(latency_line(&nodes), None);
        nodes.extend([node("n1", Some(120), Cause::Cpu), node("n2", Some(900), Cause::LogSync)]);
        let line = "the p99 of commands at `n2` is 900 ms (1 more node is slow), mostly waiting \
                    for log sync on `n3`";
        assert_eq!(latency_line(&nodes).as_deref(), Some(line));
    }
}
