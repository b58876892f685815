//! Links that lag at a bandwidth cap, and the homes that stay alone because of that.

use super::{Action, Regions};
use crate::api::{ClusterStatus, Facts, PeerLink};
use std::collections::BTreeSet;

/// A link reaches its cap in any burst, which matters only once it lags by this much.
const LAG_SECONDS_MIN: f64 = 2.0;

fn mbit(bytes_per_second: u64) -> f64 {
    (bytes_per_second as f64 * 8.0 / 1e5).round() / 10.0
}

/// One notice for each capped link and each namespace or set that is alone in this cluster. Without
/// such a home, one for each capped link that lags.
pub fn cap_notices(status: &ClusterStatus, facts: &Facts) -> BTreeSet<String> {
    if facts.reached_caps.is_empty() {
        return BTreeSet::new();
    }
    let regions = Regions::with(std::iter::once((status, facts.clone())));
    let homes = regions.capped_homes(status);
    if !homes.is_empty() {
        return homes.iter().map(|it| format!("the {}", it.text)).collect();
    }
    let lagging = status.map.peers.iter().filter_map(|peer| {
        let cap = mbit(*facts.reached_caps.get(&peer.name)?);
        (PeerLink::of(status, peer).lag.at_least >= LAG_SECONDS_MIN).then(|| {
            format!(
                "the link to `{}` lags at its bandwidth cap of {cap}mbit: if the lag does not fall, \
                 raise the syncers' `bandwidth`, or write less",
                peer.name
            )
        })
    });
    lagging.collect()
}

struct CappedHome {
    /// The state and its remedy, without the first article and the full stop.
    text: String,
    slows_writers: bool,
}

impl Regions<'_> {
    /// What to do if a home in this cluster is alone at a cap, and nothing slows its writers.
    pub(super) fn advice_at_cap(&self, at: &ClusterStatus) -> Option<String> {
        let home = self.capped_homes(at).into_iter().find(|it| !it.slows_writers)?;
        Some(format!("The {}.", home.text))
    }

    fn capped_homes(&self, at: &ClusterStatus) -> Vec<CappedHome> {
        let (home, mut found) = (at.map.cluster, Vec::new());
        let Some(facts) = self.facts.get(&home) else { return found };
        for peer in &at.map.peers {
            // Slower writers do not shorten a full sync.
            let is_served = at.links.iter().any(|it| it.peer == peer.id && it.state.is_served());
            let Some(bytes) = facts.reached_caps.get(&peer.name).filter(|_| is_served) else {
                continue;
            };
            let alone = facts.alone.iter().filter(|it| facts.leased.contains(it));
            found.extend(alone.filter_map(|namespace| {
                let policy = self.policy_at(home, namespace).filter(|it| !it.strict)?;
                let name = self.policy_name(home, namespace);
                let slows_writers = policy.alone_after_ms.is_some();
                let remedy = match slows_writers {
                    true => "--alone-after slows its writers until the link has caught up".into(),
                    false => format!(
                        "if the lag does not fall, raise the syncers' `bandwidth`, or slow the \
                         writers with {}",
                        Action::SlowWriters(name.clone(), self.name(home))
                    ),
                };
                let text = format!(
                    "home of `{name}` is alone, and the link to `{}` is at its bandwidth cap of \
                     {}mbit: {remedy}",
                    peer.name,
                    mbit(*bytes)
                );
                Some(CappedHome { text, slows_writers })
            }));
        }
        found
    }
}
