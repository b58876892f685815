//! The lines of `flotilla status` on homes and on automatic failover.

use crate::admin::find::ClusterReport;
use flotilla_failover::client::VoterClient;
use flotilla_failover::messages::{Reply, Request};
use flotilla_failover::status::FailoverStatus;
use flotilla_procedures::clusters::{ANSWER_MAX, Pds};
use flotilla_topology::api::{ClusterMap, ClusterStatus};
use flotilla_topology::database::{database_number, join_names};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use std::collections::{BTreeMap, BTreeSet};

/// One line for each namespace with a home.
pub fn homes(status: &ClusterStatus) -> Vec<String> {
    let line = |home: &flotilla_topology::api::HomeStatus| {
        let (namespace, name, state) = (&home.namespace, &home.name, home.state.word());
        format!("home of {namespace}: {name} (epoch {}), {state} here", home.home.epoch)
    };
    status.homes().iter().map(line).collect()
}

/// The state of automatic failover in a cluster, if it has homes and a certificate is at hand. Its
/// problems are in the cluster's status either way.
pub async fn status_of(report: &ClusterReport) -> Option<FailoverStatus> {
    let map = &report.status.map;
    ask(map.cluster, report.known.rpc.as_ref().filter(|_| may_have_policies(map))?).await
}

/// Whether a cluster's PD is worth asking about automatic failover.
pub fn may_have_policies(map: &ClusterMap) -> bool {
    !map.homes.is_empty() && map.level.has(Feature::AutomaticFailover)
}

/// The state of automatic failover in a cluster, if its PD answers.
pub async fn ask(cluster: ClusterId, pds: &Pds) -> Option<FailoverStatus> {
    let client = VoterClient::new(cluster, &pds.addresses, &pds.tls().ok()?);
    match client.call(&Request::Status, ANSWER_MAX).await {
        Ok(Reply::Status(status)) => Some(status),
        _ => None,
    }
}

/// One line for all automatic namespaces in the same state, and a note for each split set.
pub fn automatic(status: &FailoverStatus, own: ClusterId) -> Vec<String> {
    let mut namespaces: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for status in status.automatic() {
        let voters = status.voters.iter().map(|voter| match (voter.reachable, voter.voting) {
            _ if voter.refusal.is_some() => format!("{} (CANNOT VOTE)", voter.name),
            (false, _) => format!("{} (DOWN)", voter.name),
            (true, false) => format!("{} (learning)", voter.name),
            (true, true) => voter.name.clone(),
        });
        let alone_after = status.alone_after_ms.map(|ms| ms.div_ceil(1000));
        let line = format!(
            "{}{}{}, {} {}, voters {}; {}",
            match status.wait_regions {
                0 => format!("max loss {} s", status.max_loss_ms.div_ceil(1000)),
                _ if status.refusing && status.strict => "strict, REFUSING writes".to_owned(),
                _ if status.refusing => "REFUSING writes".to_owned(),
                _ if status.strict => "strict, writes wait for another region".to_owned(),
                _ if status.alone => "NOT waiting for another region".to_owned(),
                _ => "writes wait for another region".to_owned(),
            },
            alone_after.map_or(String::new(), |seconds| format!(", alone after {seconds} s")),
            status.set.as_ref().map_or(String::new(), |set| format!(", {set} move together")),
            status.home,
            match status.leased {
                true => "holds the lease",
                false if status.has_voter(own) => "has NO lease",
                false => "is the home",
            },
            voters.collect::<Vec<_>>().join(", "),
            match &status.obstacle {
                None => "a failover could happen now".to_owned(),
                Some(_) if !status.has_voter(own) => "this cluster is NOT a voter".to_owned(),
                Some(obstacle) => format!("no failover now: {obstacle}"),
            },
        );
        namespaces.entry(line).or_default().push(&status.namespace);
    }
    for names in namespaces.values_mut() {
        names.sort_by_key(|name| database_number(name).unwrap_or(u8::MAX));
    }
    let line = |(line, names)| format!("automatic failover of {}: {line}", join_names(names));
    namespaces.into_iter().map(line).chain(split_sets(status)).collect()
}

/// An interrupted switchover can leave a set with several homes. That is only a note, because every
/// database accepts writes, and an operator may have moved one on purpose.
fn split_sets(status: &FailoverStatus) -> Vec<String> {
    let mut sets: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for status in status.automatic() {
        if let Some(set) = &status.set {
            sets.entry(set).or_default().insert(&status.home);
        }
    }
    let split = sets.into_iter().filter(|(_, homes)| homes.len() > 1);
    let notes = split.map(|(set, homes)| {
        let homes = Vec::from_iter(homes).join(" and ");
        format!("note: the set {set} is split between {homes}: repeat any interrupted switchover")
    });
    notes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn lines(homes: [(&str, &str); 3]) -> Vec<String> {
        let namespaces = homes.map(|(namespace, home)| {
            json!({
                "namespace": namespace, "home": home, "set": "0-15", "automatic": true,
                "version": 1, "max_loss_ms": 0, "wait_regions": 1, "adopted": true, "leased": true,
                "alone": false, "settled": true, "voters": [], "standbys": [],
            })
        });
        let status = serde_json::from_value(json!({ "namespaces": namespaces })).unwrap();
        automatic(&status, ClusterId(1))
    }

    #[test]
    fn a_set_gets_a_note_only_while_it_has_several_homes() {
        let whole = lines([("10", "east"), ("2", "east"), ("default", "east")]);
        assert_eq!(whole.len(), 1, "{whole:?}");
        assert!(whole[0].starts_with("automatic failover of default, 2, 10: "), "{whole:?}");
        let split = lines([("10", "west"), ("2", "east"), ("default", "east")]);
        assert!(split[2].contains("the set 0-15 is split between east and west"), "{split:?}");
    }
}
