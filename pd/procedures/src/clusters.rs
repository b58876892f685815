//! The PDs of all clusters, as an operator or a PD reaches them, and what they report at one moment.

use anyhow::{Context, bail};
use flotilla_client::exit::{self, Exit};
use flotilla_cut_off::Nodes;
pub use flotilla_cut_off::Relay;
use flotilla_net::pd_client::{PdClient, PdError};
use flotilla_net::tls::{Tls, TlsFiles};
use flotilla_topology::api::{
    ClusterMap, CopyStep, NamespaceHome, PdRequest, PdResponse, Response, Status,
};
use flotilla_topology::database::expand_name;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::Regions;
use futures::future::{BoxFuture, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How often a command asks while it waits. No write waits for this.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A PD that takes longer counts as unreachable.
pub const ANSWER_MAX: Duration = Duration::from_secs(4);
pub(crate) const UNEXPECTED: &str =
    "unexpected response from PD: check that it runs the same version";

/// A PD that runs a procedure in place of an operator.
pub trait OwnPd: Relay {
    /// Its certificate, which also names its cluster.
    fn tls(&self) -> &Tls;
    /// The map of its cluster, while it leads.
    fn map(&self) -> Option<Arc<ClusterMap>>;
    /// Asks the leading PD of a cluster. A refusal is an error.
    fn request(&self, id: ClusterId, request: PdRequest)
    -> BoxFuture<'_, Result<Response, String>>;
    /// Changes a copy in its own cluster.
    fn change_copy(&self, name: String, step: CopyStep) -> BoxFuture<'_, Result<(), String>>;
}

/// A cluster in an operator's state file.
pub struct Listed {
    /// Its id.
    pub id: ClusterId,
    /// Its name.
    pub name: String,
    /// The RPC addresses of its PDs.
    pub pds: Vec<String>,
    /// The certificate for its internal ports.
    pub client: Option<TlsFiles>,
}

impl Listed {
    /// Its PDs. Fails if it has no certificate.
    pub fn to_pds(&self) -> anyhow::Result<Pds> {
        let name = &self.name;
        let none = || Exit::usage(format!("the state file lists no client certificate for {name}"));
        Ok(Pds { addresses: self.pds.clone(), certificate: self.client.clone().ok_or_else(none)? })
    }
}

/// The PDs of one cluster, as an operator calls them. A refusal is an error.
#[derive(Debug, Clone)]
pub struct Pds {
    /// Their RPC addresses.
    pub addresses: Vec<String>,
    /// The certificate for the cluster's internal ports.
    pub certificate: TlsFiles,
}

impl Pds {
    /// Loads the certificate.
    pub fn tls(&self) -> anyhow::Result<Tls> {
        Tls::load(&self.certificate).map_err(Exit::usage)
    }

    /// A client for them. Must be called inside a runtime.
    pub fn client(&self) -> anyhow::Result<PdClient> {
        Ok(PdClient::new(self.addresses.clone(), self.tls()?))
    }

    async fn request(&self, request: PdRequest) -> anyhow::Result<Response> {
        let client = self.client()?;
        client.ask(request).await.map_err(with_exit_code)
    }

    /// Lets a new copy serve before its peers have filled it. Returns what [`Pds::operate`] does.
    pub async fn end_loading(
        &self,
        name: &str,
        dry_run: bool,
    ) -> anyhow::Result<(Vec<String>, bool)> {
        let client = self.client()?;
        plan_in(client.end_loading(name, dry_run).await.map_err(with_exit_code)?)
    }

    /// Asks the leading PD.
    pub async fn call(&self, request: PdRequest) -> anyhow::Result<PdResponse> {
        Ok(self.request(request).await?.answer)
    }

    /// Asks for an operation on a link or a namespace. Returns its lines, and whether it was done.
    pub async fn operate(&self, request: PdRequest) -> anyhow::Result<(Vec<String>, bool)> {
        plan_in(self.request(request).await?)
    }

    /// The cluster's map, which costs PD less than its status.
    #[doc(hidden)]
    pub async fn map(&self) -> anyhow::Result<ClusterMap> {
        let asked = self.call(PdRequest::WatchMap { revision: 0 });
        match tokio::time::timeout(ANSWER_MAX, asked).await {
            Ok(Ok(PdResponse::Map { map })) => Ok(*map),
            Ok(Ok(_)) => bail!(UNEXPECTED),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Exit::error(exit::CANNOT_CONNECT, "no PD has answered in time")),
        }
    }

    /// The cluster's status.
    pub async fn status(&self) -> anyhow::Result<Status> {
        status_in(self.request(PdRequest::Status).await?)
    }
}

/// The clusters of the state file, or a PD's own cluster and its peers.
pub struct Clusters {
    /// Empty for a PD, which has no state file.
    pub listed: Vec<Listed>,
    /// `None` for an operator.
    pub pd: Option<Box<dyn OwnPd>>,
}

/// The status of every cluster that was asked and has answered.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// The answers.
    pub statuses: BTreeMap<ClusterId, Status>,
    /// Why the others have not.
    pub silent: BTreeMap<ClusterId, String>,
}

impl Clusters {
    /// The cluster with this name or id.
    pub fn find(&self, name: &str) -> anyhow::Result<ClusterId> {
        let named = self.listed.iter().find(|one| one.name == name);
        let found = named.or_else(|| self.listed.iter().find(|one| one.id.to_string() == name));
        found.map(|one| one.id).ok_or_else(|| {
            let names = self.listed_names();
            Exit::usage(format!("no cluster `{name}` in the state file: one of {names}"))
        })
    }

    /// The cluster that a command changes: the one with this name, or the only one besides `peer`.
    pub fn choose(&self, name: Option<&str>, peer: Option<&str>) -> anyhow::Result<&Listed> {
        let mut chosen = self.listed.iter().filter(|one| match name {
            Some(name) => one.name == name,
            None => peer.is_none_or(|peer| one.name != peer && one.id.to_string() != peer),
        });
        match (chosen.next(), chosen.next()) {
            (Some(cluster), None) => Ok(cluster),
            _ => Err(Exit::usage(format!(
                "name the cluster to change with --cluster: one of {}",
                self.listed_names()
            ))),
        }
    }

    fn listed_names(&self) -> String {
        Vec::from_iter(self.listed.iter().map(|one| one.name.as_str())).join(", ")
    }

    /// A cluster's name in the state file, or in the PD's map.
    pub fn name(&self, id: ClusterId) -> String {
        if let Some(map) = self.pd.as_ref().and_then(|pd| pd.map()) {
            let peer = map.peer(id);
            return peer.map_or(&map.name, |peer| &peer.name).clone();
        }
        let listed = self.listed.iter().find(|one| one.id == id);
        listed.map_or_else(|| id.to_string(), |one| one.name.clone())
    }

    /// The PDs of a cluster in the state file.
    pub fn pds(&self, id: ClusterId) -> anyhow::Result<Pds> {
        let Some(cluster) = self.listed.iter().find(|one| one.id == id) else {
            return Err(Exit::usage(format!("add cluster {id} to the state file")));
        };
        cluster.to_pds()
    }

    /// Fails if there is a state file, and it lacks what is needed to reach this cluster.
    pub fn check_listed(&self, id: ClusterId) -> anyhow::Result<()> {
        if self.pd.is_some() { Ok(()) } else { self.tls(id).map(drop) }
    }

    /// The certificate for a cluster's nodes.
    pub fn tls(&self, id: ClusterId) -> anyhow::Result<Tls> {
        match &self.pd {
            Some(pd) => Ok(pd.tls().clone()),
            None => self.pds(id)?.tls(),
        }
    }

    /// The nodes of a cluster. A PD reads those of another cluster through that cluster's PD.
    pub fn nodes<'a>(&'a self, all: &'a Snapshot, id: ClusterId) -> anyhow::Result<Nodes<'a>> {
        let fenced = || format!("cluster {id}, which has the data, is fenced in the returning one");
        let (tls, status) = (self.tls(id)?, all.statuses.get(&id).with_context(fenced)?);
        let relay = self.pd.as_deref().filter(|_| tls.identity().cluster != id);
        Ok(Nodes::new(&status.map, &tls, relay.map(|pd| pd as &dyn Relay)))
    }

    /// Asks the leading PD of a cluster. A refusal is an error.
    pub async fn request(&self, id: ClusterId, request: PdRequest) -> anyhow::Result<Response> {
        if let Some(pd) = &self.pd {
            return pd.request(id, request).await.map_err(anyhow::Error::msg);
        }
        self.pds(id)?.request(request).await
    }

    /// As [`Clusters::request`], without the answer.
    pub async fn call(&self, id: ClusterId, request: PdRequest) -> anyhow::Result<()> {
        self.request(id, request).await.map(drop)
    }

    /// Changes a copy in a cluster at format level 6. A PD changes only its own cluster.
    pub(crate) async fn change_copy(
        &self,
        id: ClusterId,
        name: &str,
        step: CopyStep,
    ) -> anyhow::Result<()> {
        if let Some(pd) = &self.pd {
            assert_eq!(pd.tls().identity().cluster, id, "a PD rejoins only its own cluster");
            return pd.change_copy(name.to_owned(), step).await.map_err(anyhow::Error::msg);
        }
        self.pds(id)?.client()?.change_copy(name, step).await.map(drop).map_err(with_exit_code)
    }

    /// The status of one cluster.
    pub async fn status(&self, id: ClusterId) -> anyhow::Result<Status> {
        let asked = tokio::time::timeout(ANSWER_MAX, self.request(id, PdRequest::Status)).await;
        let status = status_in(asked.unwrap_or_else(|_| {
            let at = self.pds(id).map_or_else(|_| self.name(id), |pds| pds.addresses.join(", "));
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

    /// Asks all clusters of the state file.
    pub async fn ask_all(&self) -> Snapshot {
        self.ask(self.listed.iter().map(|cluster| cluster.id)).await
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
}

/// The lines of an operation, and whether it was done.
pub fn plan_in(response: Response) -> anyhow::Result<(Vec<String>, bool)> {
    let PdResponse::LinkPlan { lines, done } = response.answer else { bail!(UNEXPECTED) };
    Ok((lines, done))
}

fn with_exit_code(error: PdError) -> anyhow::Error {
    match error {
        PdError::Refused(reason) => Exit::error(exit::FAILED, reason),
        error @ PdError::Unavailable(_) => Exit::error(exit::CANNOT_CONNECT, error.to_string()),
    }
}

/// The answer to [`PdRequest::Status`].
fn status_in(response: Response) -> anyhow::Result<Status> {
    response.into_status().context(UNEXPECTED)
}

/// The error of a procedure that has reached its deadline.
pub fn timed_out(reason: &str) -> anyhow::Error {
    Exit::error(exit::TIMED_OUT, format!("{reason}; run the command again to keep waiting"))
}

/// What a cluster calls itself or a peer.
pub fn name_at(status: &Status, id: ClusterId) -> String {
    let peer = status.map.peer(id).map(|peer| &peer.name);
    let own = (status.map.cluster == id).then_some(&status.map.name);
    own.or(peer).cloned().unwrap_or_else(|| id.to_string())
}

/// Whether a cluster is another's peer, and not fenced there.
pub fn counts(status: &Status, id: ClusterId) -> bool {
    status.map.peer(id).is_some_and(|peer| peer.counts())
}

/// Why a cluster's log of a namespace does not reach a peer, if it does not.
pub fn link_fault(from: &Status, to: ClusterId, namespace: &str) -> Option<String> {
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
    /// What the statuses say together.
    pub fn regions(&self) -> Regions<'_> {
        Regions::of(self.statuses.values())
    }

    /// The namespaces that a word names: itself, or else the databases `0` or `0-15`.
    pub fn expand(&self, word: &str) -> Vec<String> {
        let exists = |name: &str| {
            self.statuses.values().flat_map(|it| &it.map.namespaces).any(|it| it.spec.name == name)
        };
        expand_name(word, exists)
    }

    /// The greatest assignment of a namespace in any map.
    pub fn home(&self, namespace: &str) -> Option<&NamespaceHome> {
        let homes = self.statuses.values().filter_map(|status| status.map.home_named(namespace));
        homes.max_by_key(|home| (home.home, home.failed_over_from))
    }

    /// The namespaces that were named, which must have a home, or else all that have one.
    pub fn select(&self, named: &[String]) -> anyhow::Result<Vec<String>> {
        let named: Vec<String> = named.iter().flat_map(|word| self.expand(word)).collect();
        let homes = self.statuses.values().flat_map(|it| it.homes());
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
