//! Names the replicas whose expired strings the store drops by itself, and counts those strings.

use flotilla_engine::rocks::Engine;
use flotilla_group::replica::Group;
use flotilla_topology::policy::Expiration;
use std::sync::Arc;

/// Call it about once a second, with all groups of the node.
pub(super) fn follow(engine: &Engine, groups: &[Arc<Group>]) {
    let is_local = |group: &&Arc<Group>| group.policy.get().options.expiration == Expiration::Local;
    let local: Vec<_> = groups.iter().filter(is_local).collect();
    let tablets: Vec<_> = local.iter().map(|group| group.applied().tablet).collect();
    for (group, expired) in local.into_iter().zip(engine.expire_locally(&tablets)) {
        // As under the other policy, only the leader counts, so that sums over nodes are right.
        if expired > 0 && group.leads() {
            flotilla_eval::counters::EXPIRED_KEYS.add(expired);
            metrics::counter!("flotilla_expired_keys_total").increment(expired);
        }
    }
}
