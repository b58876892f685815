//! Asks the peers' PDs for their databases, while this cluster has yet to create its own.

use super::Definitions;
use crate::state::{Input, NewCopyInput, PeerDatabases};
use flotilla_topology::api::{Standing, Status};
use flotilla_topology::database::database_number;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::inheritance::model_copy;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The time between two rounds. The creation of the databases waits for the first.
const INTERVAL: Duration = Duration::from_millis(250);

impl Definitions {
    /// Asks whenever this PD leads, and returns once the cluster has a namespace.
    pub(super) async fn watch_peer_databases(self: Arc<Self>) {
        let mut latest = BTreeMap::new();
        while !self.configured.is_empty() {
            if let Some(view) = self.driver.view() {
                if !view.map.namespaces.is_empty() {
                    return;
                }
                let asked = Vec::from_iter(view.map.peers.iter().map(|it| self.status_of(it)));
                let answers = join_all(asked).await.into_iter().flatten();
                latest.extend(answers.map(|status| (status.map.cluster, status)));
                let found = databases(&Vec::from_iter(latest.values()), view.map.cluster);
                self.driver.call(Input::NewCopy(NewCopyInput::Peers(found))).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

fn databases(peers: &[&Status], own: ClusterId) -> PeerDatabases {
    let maps = || peers.iter().map(|it| &it.map);
    let names = maps().flat_map(|map| &map.namespaces).map(|info| &info.spec.name);
    let names = names.filter(|name| database_number(name).is_some());
    let models = names.filter_map(|name| Some((name.clone(), model_copy(maps(), name)?.1.clone())));
    // This cluster has no group yet, so any safe time is from before a wipe.
    let knew = |peer: &&Status| {
        peer.safe_times(own).any(|it| it.received_ms.or(it.delivered_ms).is_some())
            || peer.map.peer(own).is_some_and(|it| it.standing != Standing::Live)
    };
    PeerDatabases { models: models.collect(), knew_cluster: peers.iter().any(knew) }
}
