//! The namespaces whose definitions wait for a standby. PD names them, and the node keeps them in a
//! file, so that it knows them after a restart while PD is down.

use super::HOLD_MAX;
use crate::router::RoutingTable;
use flotilla_base::files;
use flotilla_base::ticks::next_tick;
use flotilla_definitions::messages::{PdQuery, decode, encode};
use flotilla_group::replica::Group;
use flotilla_net::pd_client::PdClient;
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, NamespaceId};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How often PD is asked. Groups take longer to adopt a new policy and to report that.
const INTERVAL: Duration = Duration::from_millis(500);
/// How often the map is checked while no namespace has a home.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(in crate::router) struct Awaited {
    /// Weak, so that the client's watch ends when the node stops.
    pd: Mutex<Weak<PdClient>>,
    names: Mutex<BTreeSet<String>>,
}

impl Awaited {
    /// Asks all PDs at once. Only the leader answers.
    pub(super) async fn ask_pd<T: DeserializeOwned>(&self, query: &PdQuery) -> Result<T, String> {
        let pds = self.pd.lock().upgrade().map(|it| it.connections()).unwrap_or_default();
        let mut calls = FuturesUnordered::new();
        for pd in &pds {
            calls.push(pd.call(Class::Bulk, kinds::PD_DEFINITIONS, encode(query), HOLD_MAX));
        }
        let mut reason = "this node has no PD".to_owned();
        while let Some(answer) = calls.next().await {
            match answer {
                Ok(answer) => return decode(&answer),
                Err(error) => reason = format!("this region's PD is unavailable ({error})"),
            }
        }
        Err(reason)
    }
}

impl RoutingTable {
    /// Reads the file, and follows PD until `stop`. Without the file, nothing waits until PD answers.
    pub(crate) fn follow_awaited(
        self: &Arc<Self>,
        pd: PdClient,
        dir: &Path,
        stop: &CancellationToken,
    ) {
        let (pd, file) = (Arc::new(pd), dir.join("awaited.json"));
        let stored = std::fs::read(&file).ok().and_then(|json| decode(&json).ok());
        *self.awaited.names.lock() = stored.unwrap_or_default();
        *self.awaited.pd.lock() = Arc::downgrade(&pd);
        tokio::spawn(stop.clone().run_until_cancelled_owned(follow(self.clone(), pd, file)));
    }

    /// The name and the first group of a namespace, if its definitions wait here: in its home, and
    /// in a former home whose last changes no peer has confirmed.
    pub(in crate::router) fn awaited_home<'a>(
        &self,
        map: &'a ClusterMap,
        namespace: NamespaceId,
    ) -> Option<(&'a str, GroupId)> {
        let info = map.namespace(namespace)?;
        let (name, home) = (info.spec.name.as_str(), self.condition(map, info)?.0);
        let first = map.groups_of(namespace).next()?;
        let was_here = || match self.group(first.id) {
            Some(group) => group.may_have_unconfirmed_writes().unwrap_or(true),
            None => map.home_of(namespace).is_some_and(|it| {
                let was_replaced = it.failed_over_from == Some(map.cluster);
                it.home.cluster == map.cluster
                    || (was_replaced && self.unlinked(map, namespace).contains(&home))
            }),
        };
        let waits = self.awaited.names.lock().contains(name);
        (waits && (home == map.cluster || was_here())).then_some((name, first.id))
    }

    /// Whether this is the first group of a namespace whose definitions wait.
    pub(crate) fn awaits_definitions_of(&self, group: &Group) -> bool {
        let Some(map) = self.map().filter(|_| group.context.slots.first.0 == 0) else {
            return false;
        };
        let info = map.group(group.context.group).and_then(|it| map.namespace(it.namespace));
        info.is_some_and(|it| self.awaited.names.lock().contains(&it.spec.name))
    }
}

async fn follow(routes: Arc<RoutingTable>, pd: Arc<PdClient>, file: PathBuf) {
    loop {
        let asks = pd
            .map()
            .is_some_and(|it| it.level.has(Feature::AwaitedDefinitions) && !it.homes.is_empty());
        if asks
            && let Ok(names) = routes.awaited.ask_pd::<BTreeSet<String>>(&PdQuery::Awaited).await
        {
            let before = std::mem::replace(&mut *routes.awaited.names.lock(), names.clone());
            if before != names {
                let path = file.clone();
                let write = move || files::replace(&path, &encode(&names));
                if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
                    tracing::warn!(%error, "cannot write {}", file.display());
                }
            }
        }
        next_tick(if asks { INTERVAL } else { IDLE_INTERVAL }).await;
    }
}
