//! Whether a cluster may rejoin without an operator, from its status and its peers'. No I/O.

use crate::clusters::{Snapshot, name_at};
use crate::rejoin::rewind;
use crate::room::lack_of_room;
use flotilla_topology::api::{HomeState, NamespaceInfo, PdRequest, Status};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::inheritance::model_copy;
use flotilla_topology::regions::Defect;
use std::collections::BTreeMap;

/// What the PD of a cluster does about its return.
#[derive(Debug, PartialEq, Eq)]
pub enum Decision {
    /// No automatic failover has fenced the cluster, or it is live again.
    NotExpected,
    /// Ask again later, for this reason.
    Wait(String),
    /// Only an operator may go on, for this reason.
    NeedsOperator(String),
    /// Rejoin now.
    Rejoin,
}

impl Decision {
    /// `snapshot` has the cluster and the peers that it counts.
    pub fn of(snapshot: &Snapshot, cluster: ClusterId) -> Decision {
        let own = &snapshot.statuses[&cluster];
        let peers = || snapshot.statuses.values().filter(|it| it.map.cluster != cluster);
        if let Some(reason) = peers().find_map(|peer| disagreement(own, peer)) {
            return Decision::NeedsOperator(reason);
        }
        if let Some((id, why)) = snapshot.silent.iter().next() {
            return Decision::Wait(format!("`{}` is unreachable: {why}", name_at(own, *id)));
        }
        if !peers().any(|peer| peer.facts.expected_returns.contains(&cluster))
            && !needs_refill(snapshot, cluster)
        {
            return Decision::NotExpected;
        }
        if let Some(reason) = rewind::incomplete_survivor(snapshot, cluster) {
            return Decision::NeedsOperator(reason);
        }
        if own.lacks_serving_leader() {
            return Decision::Wait("some groups here have no leader".to_owned());
        }
        // The survivors' groups record what was cut off when they adopt the new home.
        let is_moving = |at: &&Status| {
            at.homes().iter().any(|home| match home.state {
                HomeState::Closing => true,
                HomeState::Opening => at.has_fenced(cluster),
                _ => false,
            })
        };
        match snapshot.statuses.values().find(is_moving) {
            Some(at) => Decision::Wait(format!("`{}` has not finished the failover", at.map.name)),
            None => lack_of_room(snapshot, cluster).map_or(Decision::Rejoin, Decision::Wait),
        }
    }

    /// A wiped cluster that gets no users from its peers would serve their data to everybody.
    pub fn without_following_users(snapshot: &Snapshot, cluster: ClusterId) -> Decision {
        let has_users = |status: &&Status| status.map.users_version > 0;
        match snapshot.statuses.values().find(has_users) {
            Some(peer) if !has_users(&&snapshot.statuses[&cluster]) => Decision::NeedsOperator(
                format!("it has no users, unlike `{}`: create them first", peer.map.name),
            ),
            _ => Decision::Rejoin,
        }
    }
}

/// Whether a cluster is the incomplete standby of an automatic home, and has lost history too. Its
/// links have then stopped, so only a rejoin can refill it.
fn needs_refill(snapshot: &Snapshot, cluster: ClusterId) -> bool {
    let (regions, policies) = (snapshot.regions(), &snapshot.statuses[&cluster].facts.failover);
    policies.iter().filter(|(_, policy)| policy.automatic).any(|(namespace, _)| {
        let condition = regions.condition(cluster, namespace);
        condition.has(Defect::Incomplete)
            && condition.has(Defect::Standby)
            && (condition.has(Defect::LostState) || condition.has(Defect::Rewinding))
    })
}

/// Whether a cluster must lift its fence of a peer in order to rejoin it: automatic failovers have
/// made each fence the other, and the peer's came later. This never holds for both.
pub fn is_overtaken(snapshot: &Snapshot, cluster: ClusterId, peer: ClusterId) -> bool {
    let regions = snapshot.regions();
    let has_fenced = |at, id| {
        let status = snapshot.statuses.get(&at);
        status.is_some_and(|it| it.has_fenced(id) && it.facts.expected_returns.contains(&id))
    };
    let homes = || snapshot.statuses.values().flat_map(|it| it.homes());
    let is_cut_off = |id| homes().any(|home| regions.cut_off_ms(id, &home.namespace).is_some());
    has_fenced(cluster, peer)
        && has_fenced(peer, cluster)
        && is_cut_off(cluster)
        && !is_cut_off(peer)
}

/// The requests that create the namespaces with an automatic home that a cluster lacks, by name.
pub fn missing_namespaces(snapshot: &Snapshot, cluster: ClusterId) -> BTreeMap<String, PdRequest> {
    let own = &snapshot.statuses[&cluster].map;
    let maps = || snapshot.statuses.values().map(|it| &it.map);
    let mut requests = BTreeMap::new();
    for peer in snapshot.statuses.values().filter(|it| it.facts.expected_returns.contains(&cluster))
    {
        for (name, policy) in &peer.facts.failover {
            let (Some((_, model)), Some(home)) = (model_copy(maps(), name), snapshot.home(name))
            else {
                continue;
            };
            let exists = own.namespace_named(name).is_some();
            // An empty copy must not become the home.
            if exists || !policy.automatic || home.home.cluster == cluster {
                continue;
            }
            let (NamespaceInfo { spec, options, .. }, home) =
                (own.new_copy_of(model), home.name.clone());
            requests.insert(name.clone(), PdRequest::CreateHomeNamespace { spec, options, home });
        }
    }
    requests
}

/// A fence that only an operator may lift or adopt.
fn disagreement(own: &Status, peer: &Status) -> Option<String> {
    let (cluster, name) = (own.map.cluster, &peer.map.name);
    if peer.has_fenced(cluster) && !peer.facts.expected_returns.contains(&cluster) {
        return Some(format!("`{name}` has fenced it, and not for an automatic failover"));
    }
    let mut others = peer.map.peers.iter().filter(|third| third.id != cluster);
    let third = others
        .find(|third| own.map.peer(third.id).is_some_and(|ours| ours.counts() != third.counts()))?;
    Some(format!("only one of `{}` and `{name}` has fenced `{}`", own.map.name, third.name))
}
