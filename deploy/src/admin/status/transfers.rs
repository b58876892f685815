//! Collects the progress of snapshots and full syncs for `flotilla status`, from the `/health` of
//! the nodes and syncers that may be sending any. A healthy cluster causes no request.
//!
//! The JSON has them under `transfers`. A receiver that the writes outrun is a warning, which
//! leaves the exit code alone, and has a `cause` under `outrun`. `disk` and `memory` mean that the
//! leader had no room to hold the log, so the transfer starts over. `rate` means that the receiver
//! reads the log, but lacks more entries than 30 s before.

use flotilla_net::http_client;
use flotilla_topology::api::{ClusterStatus, GroupInfo, LinkState, Outrun, Transfer};
use futures::future::join_all;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// Progress is optional, so a member that is slow or unreachable delays the status only this long.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// The part of a member's `/health` that is about transfers, or the sum of a cluster's members.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Transfers {
    #[serde(rename = "transfers")]
    pub running: Vec<Transfer>,
    pub outrun: Vec<Outrun>,
}

impl Transfers {
    /// The running transfers that no problem or notice prints already.
    pub fn unlisted(&self, status: &ClusterStatus) -> Vec<&Transfer> {
        let notices = status.health.iter().flat_map(|health| &health.notices);
        let lines: Vec<&String> = status.problems.iter().chain(notices).collect();
        let is_listed = |label: String| lines.iter().any(|line| line.contains(&label));
        self.running.iter().filter(|it| !is_listed(it.label())).collect()
    }
}

/// The running transfers of a cluster, as far as their senders answer.
pub async fn of(status: &ClusterStatus) -> Transfers {
    let ask = async |address: &str| {
        let answer = http_client::get(address, "/health", ANSWER_MAX).await.ok()?;
        serde_json::from_slice::<Transfers>(&answer.body).ok()
    };
    let answers = join_all(senders(status).into_iter().map(ask)).await;
    let mut all = Transfers::default();
    for Transfers { running, outrun } in answers.into_iter().flatten() {
        all.running.extend(running);
        all.outrun.extend(outrun);
    }
    all
}

/// The HTTP addresses of the leaders of groups with an unready replica or a lagging peer, and of
/// all syncers while any runs a full sync.
fn senders(status: &ClusterStatus) -> Vec<&str> {
    let unready: BTreeSet<_> = status.health.iter().flat_map(|it| &it.unready_replicas).collect();
    let leaders: BTreeSet<_> =
        status.replicas.iter().filter(|it| it.leads).map(|it| it.replica).collect();
    let lagging = status.links.iter().filter(|link| {
        matches!(link.state, LinkState::CatchingUp | LinkState::NeedsMerge | LinkState::Merging)
    });
    let lagging: BTreeSet<_> = lagging.map(|link| link.group).collect();
    let waits = |group: &&GroupInfo| {
        lagging.contains(&group.id) || group.replicas.iter().any(|it| unready.contains(&it.id))
    };
    let groups = status.map.groups.iter().filter(waits);
    let replicas = groups.flat_map(|group| group.replicas.iter().chain(&group.former));
    let names: BTreeSet<_> =
        replicas.filter(|it| leaders.contains(&it.id)).map(|it| &it.node).collect();
    let nodes = status.map.nodes.iter().filter(|node| names.contains(&node.name));
    let syncing = status.links.iter().any(|link| link.merge_done.is_some());
    let syncers = status.map.syncers.iter().filter(|syncer| syncing && syncer.alive);
    let nodes = nodes.map(|node| node.addresses.http.as_str());
    nodes.chain(syncers.map(|syncer| syncer.http.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{ClusterMap, TransferKind};
    use flotilla_topology::ids::{ClusterId, GroupId};

    #[test]
    fn a_snapshot_in_a_problem_gets_no_second_line() {
        let to = |node: &str| Transfer::new(TransferKind::Snapshot, GroupId(1), node.into());
        let problems = vec![format!("node `n10` is receiving group 1: {}", to("n10"))];
        let map = ClusterMap::new(ClusterId(1), "east");
        let status = ClusterStatus { map, replicas: vec![], links: vec![], problems, health: None };
        let later = to("n10").at(5 << 20, None, Duration::ZERO);
        let transfers = Transfers { running: vec![to("n1"), later], outrun: vec![] };
        assert_eq!(transfers.unlisted(&status), [&to("n1")]);
    }
}
