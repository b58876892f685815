//! The notices about a home that stays alone because its link is at a bandwidth cap.

use flotilla_failover::timing::ALONE_AFTER_MS;
use flotilla_topology::api::{ClusterStatus, Facts};
use std::collections::BTreeSet;

/// One notice for each capped link and each namespace or set that is alone in this cluster.
pub(crate) fn notices(status: &ClusterStatus, facts: &Facts) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for peer in &status.map.peers {
        // Slower writers do not shorten a full sync.
        if status.links.iter().any(|it| it.peer == peer.id && it.state.is_served()) {
            lines.extend(of_link(facts, &status.map.name, &peer.name));
        }
    }
    lines
}

fn of_link(facts: &Facts, home: &str, peer: &str) -> Vec<String> {
    let Some(bytes) = facts.reached_caps.get(peer) else { return Vec::new() };
    let line = |namespace: &String| {
        let policy = facts.failover.get(namespace).filter(|it| !it.strict)?;
        let name = policy.set.as_ref().unwrap_or(namespace);
        let remedy = match policy.alone_after_ms {
            Some(_) => "--alone-after slows its writers until the link has caught up".to_owned(),
            None => format!(
                "if the lag does not fall, raise the syncers' `bandwidth`, or slow the writers \
                 with `flotilla namespace home {} {home} --auto --alone-after {}s`",
                // Naming a split set would move the homes of its other databases.
                if is_split(facts, name) { namespace } else { name },
                ALONE_AFTER_MS / 1000
            ),
        };
        Some(format!(
            "the home of `{name}` is alone, and the link to `{peer}` is at its bandwidth cap of \
             {}mbit: {remedy}",
            (*bytes as f64 * 8.0 / 1e5).round() / 10.0
        ))
    };
    facts.alone.iter().filter(|it| facts.leased.contains(it)).filter_map(line).collect()
}

/// Whether some database of a set has no working home in this cluster.
fn is_split(facts: &Facts, set: &str) -> bool {
    let mut members = facts.failover.iter().filter(|(_, it)| it.set.as_deref() == Some(set));
    members.any(|(name, _)| !facts.leased.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_home_that_is_alone_at_a_cap_is_told_the_cap_and_the_option() {
        let mut facts = Facts::default();
        let text = |facts: &Facts| of_link(facts, "east", "west").concat();
        for name in ["1", "2"] {
            facts.failover.entry(name.into()).or_default().set = Some("1-2".into());
            facts.leased.push(name.into());
        }
        facts.reached_caps.insert("west".into(), 1_000_000);
        assert_eq!(text(&facts), "", "it is protected");
        facts.alone.push("1".into());
        assert!(of_link(&facts, "east", "north").is_empty());
        assert!(text(&facts).contains("bandwidth cap of 8mbit"));
        assert!(text(&facts).ends_with("home 1-2 east --auto --alone-after 2s`"));
        facts.leased.pop();
        assert!(text(&facts).ends_with("home 1 east --auto --alone-after 2s`"));
        facts.failover.entry("1".into()).or_default().alone_after_ms = Some(2_000);
        assert!(text(&facts).ends_with("until the link has caught up"));
        facts.leased.clear();
        assert_eq!(text(&facts), "", "the home is elsewhere");
    }
}
