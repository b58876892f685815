//! The PDs of all clusters, as an operator or a PD reaches them, and what they report at one moment.

use crate::admin::link;
use crate::admin::nodes::load_tls;
use crate::admin::state::{ClientFiles, ClusterState, StateFile};
use crate::exit::{self, Exit};
use crate::progress::Progress;
use anyhow::bail;
use flotilla_net::tls::Tls;
use flotilla_pd::standby::Standby;
use flotilla_topology::api::{
    ClusterStatus, Home, HomeState, NamespaceHome, PdRequest, PdResponse,
};
use flotilla_topology::database::database_name;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::Regions;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How often a command asks while it waits. No write waits for this.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A PD that takes longer counts as unreachable.
const ANSWER_MAX: Duration = Duration::from_secs(4);

/// The clusters of the state file, or a PD's own cluster and its peers.
pub struct Clusters {
    pub listed: Vec<ClusterState>,
    /// The PD that asks in place of an operator. It has no state file.
    pd: Option<Standby>,
}

/// The status of every cluster that was asked and has answered.
#[derive(Debug, Default)]
pub struct Snapshot {
    pub statuses: BTreeMap<ClusterId, ClusterStatus>,
    /// Why the others have not.
    pub silent: BTreeMap<ClusterId, String>,
}

impl Clusters {
    pub fn load(state: Option<&PathBuf>) -> anyhow::Result<Clusters> {
        let none = || Exit::usage("no PD specified: pass --state FILE or set FLOTILLA_STATE");
        let file = StateFile::chosen(state).ok_or_else(none)?;
        Ok(Clusters { listed: StateFile::load(&file)?.clusters, pd: None })
    }

    pub fn of_pd(pd: Standby) -> Clusters {
        Clusters { listed: Vec::new(), pd: Some(pd) }
    }

    /// The cluster with this name or id.
    pub fn find(&self, name: &str) -> anyhow::Result<ClusterId> {
        let named = self.listed.iter().find(|one| one.name == name);
        let found = named.or_else(|| self.listed.iter().find(|one| one.id.to_string() == name));
        found.map(|one| one.id).ok_or_else(|| {
            let names: Vec<&str> = self.listed.iter().map(|one| one.name.as_str()).collect();
            let names = names.join(", ");
            Exit::usage(format!("no cluster `{name}` in the state file: one of {names}"))
        })
    }

    /// A cluster's name in the state file, or in the PD's map.
    pub fn name(&self, id: ClusterId) -> String {
        if let Some(map) = self.pd.as_ref().and_then(Standby::map) {
            let peer = map.peers.iter().find(|peer| peer.id == id);
            return peer.map_or(&map.name, |peer| &peer.name).clone();
        }
        let listed = self.listed.iter().find(|one| one.id == id);
        listed.map_or_else(|| id.to_string(), |one| one.name.clone())
    }

    /// The addresses of a cluster's PDs, and the certificate for its internal ports.
    pub fn access(&self, id: ClusterId) -> anyhow::Result<(Vec<String>, ClientFiles)> {
        let Some(cluster) = self.listed.iter().find(|one| one.id == id) else {
            return Err(Exit::usage(format!("add cluster {id} to the state file")));
        };
        let name = &cluster.name;
        let none = || Exit::usage(format!("the state file lists no client certificate for {name}"));
        let files = cluster.client.clone().ok_or_else(none)?;
        Ok((cluster.pd.iter().map(|pd| pd.rpc.clone()).collect(), files))
    }

    /// Fails if there is a state file, and it lacks what is needed to reach this cluster.
    pub fn check_listed(&self, id: ClusterId) -> anyhow::Result<()> {
        if self.pd.is_some() { Ok(()) } else { self.access(id).map(drop) }
    }

    /// The certificate for a cluster's nodes, unless they are reached through [`Clusters::relay`].
    pub fn tls(&self, id: ClusterId) -> anyhow::Result<Tls> {
        match &self.pd {
            Some(pd) => Ok(pd.tls().clone()),
            None => load_tls(&self.access(id)?.1),
        }
    }

    /// A PD reads the nodes of another cluster through that cluster's PD.
    pub fn relay(&self, id: ClusterId) -> Option<&Standby> {
        self.pd.as_ref().filter(|pd| pd.tls().identity().cluster != id)
    }

    /// Asks the leading PD of a cluster. A refusal is an error.
    pub async fn request(&self, id: ClusterId, request: PdRequest) -> anyhow::Result<PdResponse> {
        if let Some(pd) = &self.pd {
            return pd.call(id, request).await.map_err(anyhow::Error::msg);
        }
        let (addresses, files) = self.access(id)?;
        link::call(addresses, files, request).await
    }

    pub async fn call(&self, id: ClusterId, request: PdRequest) -> anyhow::Result<()> {
        self.request(id, request).await.map(drop)
    }

    pub async fn status(&self, id: ClusterId) -> anyhow::Result<ClusterStatus> {
        let asked = tokio::time::timeout(ANSWER_MAX, self.request(id, PdRequest::Status)).await;
        let status = link::status_in(asked.unwrap_or_else(|_| {
            let at = self.access(id).map_or_else(|_| self.name(id), |(pds, _)| pds.join(", "));
            Err(Exit::error(exit::CANNOT_CONNECT, format!("no PD answers at {at}")))
        })?)?;
        if status.map.cluster != id {
            let (listed, found) = (self.name(id), &status.map.name);
            return Err(Exit::usage(format!(
                "the state file lists the PD of `{found}` for `{listed}`"
            )));
        }
        Ok(status)
    }

    /// Asks these clusters at once.
    pub async fn ask(&self, ids: impl IntoIterator<Item = ClusterId>) -> Snapshot {
        let asked = ids.into_iter().map(|id| async move { (id, self.status(id).await) });
        let mut snapshot = Snapshot::default();
        for (id, answer) in join_all(asked).await {
            match answer {
                Ok(status) => drop(snapshot.statuses.insert(id, status)),
                Err(error) => drop(snapshot.silent.insert(id, exit::in_a_line(&error))),
            }
        }
        snapshot
    }

    /// Asks a cluster, which must answer, and the peers that it has not fenced.
    pub async fn around(&self, id: ClusterId) -> anyhow::Result<Snapshot> {
        let own = self.status(id).await?;
        let peers = own.map.peers.iter().filter(|peer| peer.counts()).map(|peer| peer.id);
        let mut snapshot = self.ask(peers).await;
        snapshot.statuses.insert(id, own);
        Ok(snapshot)
    }

    /// Tells the PDs of the target's peers at once what their groups will report within a second.
    /// Routers check commands of several steps, such as FLUSHALL, against the map.
    async fn announce(&self, target: &ClusterStatus, homes: &[(String, Home)]) {
        let tell = |id: ClusterId| async move {
            for (name, home) in homes.iter().cloned() {
                self.call(id, PdRequest::SetHome { name, home, failed_over_from: None }).await?;
            }
            anyhow::Ok(())
        };
        let peers = target.map.peers.iter().filter(|peer| peer.counts());
        // A failure only leaves that PD to learn it from its groups.
        let _ = tokio::time::timeout(ANSWER_MAX, join_all(peers.map(|peer| tell(peer.id)))).await;
    }

    /// Waits until each of these namespaces accepts writes in `target`.
    pub async fn wait_until_open(
        &self,
        target: ClusterId,
        homes: &[(String, Home)],
        deadline: Instant,
    ) -> anyhow::Result<()> {
        let progress = Progress::start("opening", "namespaces");
        loop {
            let (open, reason) = match self.status(target).await {
                Ok(status) => {
                    let (open, reason) = count_open(&status, homes)?;
                    if open == homes.len() {
                        self.announce(&status, homes).await;
                        return super::automatic::wait_for_leases(self, &status, homes, deadline)
                            .await;
                    }
                    (open, reason)
                }
                Err(error) => (0, exit::in_a_line(&error)),
            };
            if Instant::now() >= deadline {
                return Err(timed_out(&reason));
            }
            progress.update(open as u64, Some(homes.len() as u64), &reason);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

pub fn timed_out(reason: &str) -> anyhow::Error {
    Exit::error(exit::TIMED_OUT, format!("{reason}; run the command again to keep waiting"))
}

/// How many of the namespaces are open in their new home, and what the last other one waits for.
pub fn count_open(
    target: &ClusterStatus,
    homes: &[(String, Home)],
) -> anyhow::Result<(usize, String)> {
    let (mut open, mut reason) = (0, String::new());
    for (namespace, wanted) in homes {
        let Some(now) = target.home(namespace) else { bail!("namespace `{namespace}` is gone") };
        if now.home > *wanted && now.home.cluster != wanted.cluster {
            bail!(
                "another switchover has made `{}` the home of namespace `{namespace}` meanwhile",
                now.name
            );
        }
        if now.home >= *wanted && now.state == HomeState::Open {
            open += 1;
            continue;
        }
        let awaited: Vec<String> = now.waits_for.iter().map(|id| name_at(target, *id)).collect();
        reason = match awaited.is_empty() {
            true => format!("`{namespace}` is {}", now.state.word()),
            false => format!("`{namespace}` waits for `{}`", awaited.join("`, `")),
        };
    }
    Ok((open, reason))
}

/// What a cluster calls itself or a peer.
pub fn name_at(status: &ClusterStatus, id: ClusterId) -> String {
    let peer = status.map.peers.iter().find(|peer| peer.id == id).map(|peer| &peer.name);
    let own = (status.map.cluster == id).then_some(&status.map.name);
    own.or(peer).cloned().unwrap_or_else(|| id.to_string())
}

/// Whether a cluster is another's peer, and not fenced there.
pub fn counts(status: &ClusterStatus, id: ClusterId) -> bool {
    status.map.peers.iter().any(|peer| peer.id == id && peer.counts())
}

/// Why a cluster's log of a namespace does not reach a peer, if it does not.
pub fn link_fault(from: &ClusterStatus, to: ClusterId, namespace: &str) -> Option<String> {
    let link = format!("the link {} -> {}", from.map.name, name_at(from, to));
    from.groups_of(namespace).into_iter().find_map(|group| {
        match from.links.iter().find(|it| it.peer == to && it.group == group) {
            None => Some(format!("no syncer has reported {link} for `{namespace}`")),
            Some(it) if it.state.is_served() => None,
            Some(it) => Some(format!("{link} is {}: {}", it.state.word(), it.detail)),
        }
    })
}

impl Snapshot {
    pub fn regions(&self) -> Regions<'_> {
        Regions::new(self.statuses.values())
    }

    /// The namespaces that a word names: itself, or else the databases `0` or `0-15`.
    pub fn expand(&self, word: &str) -> Vec<String> {
        let exists = |name: &str| {
            self.statuses.values().flat_map(|it| &it.map.namespaces).any(|it| it.spec.name == name)
        };
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        let number = |text: &str| text.parse().ok().filter(|it| database_name(*it).is_some());
        let numbers =
            number(first).zip(number(last)).into_iter().flat_map(|(first, last)| first..=last);
        let databases = numbers.filter_map(database_name).filter(|name| exists(name));
        let databases: Vec<String> = databases.map(str::to_owned).collect();
        if exists(word) || databases.is_empty() { vec![word.to_owned()] } else { databases }
    }

    /// The greatest assignment of a namespace in any map.
    pub fn home(&self, namespace: &str) -> Option<&NamespaceHome> {
        let homes = self.statuses.values().filter_map(|status| status.map.home_named(namespace));
        homes.max_by_key(|home| (home.home, home.failed_over_from))
    }

    /// The namespaces that were named, which must have a home, or else all that have one.
    pub fn select(&self, named: &[String]) -> anyhow::Result<Vec<String>> {
        let named: Vec<String> = named.iter().flat_map(|word| self.expand(word)).collect();
        let homes = self.statuses.values().flat_map(ClusterStatus::homes);
        let all: BTreeSet<&String> = homes.map(|home| &home.namespace).collect();
        if let Some(name) = named.iter().find(|name| !all.contains(name)) {
            bail!(
                "there is no namespace `{name}` with a home: `flotilla namespace home {name} \
                 CLUSTER` gives it one"
            );
        }
        if all.is_empty() {
            bail!(
                "no namespace has a home: assign one with `flotilla namespace home NAME CLUSTER`"
            );
        }
        let chosen = all.into_iter().filter(|name| named.is_empty() || named.contains(name));
        Ok(chosen.cloned().collect())
    }
}
