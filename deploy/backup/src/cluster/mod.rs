//! The cluster or standalone node that is backed up or restored: its map, and requests to the
//! leaders of its groups.

mod group_limit;
mod identity;
mod size_limit;
mod split_requests;
mod splits;
mod standalone;
mod users;

pub use group_limit::GroupLimit;
pub use identity::Directories;
pub use split_requests::PauseAnswer;
pub(crate) use splits::replaced;
pub use splits::{RESTARTS_MAX, is_retired};
pub use standalone::{Login, NodeTls};
pub use users::Users;

use crate::error::{Error, Result, blocking};
use bytes::Bytes;
use flotilla_base::clock::wall_ms;
use flotilla_client::leader::{LeaderSearch, NodeClients, candidates};
use flotilla_group::messages::backup::{Answer, Call, Step};
use flotilla_net::pd_client::{PdClient, PdError};
use flotilla_net::tls::{Tls, reload_certificates};
use flotilla_net::transport::{Class, RpcError, kinds};
use flotilla_topology::api::{
    ClusterMap, FailoverPolicy, GroupInfo, NamespaceInfo, PdRequest, PdResponse, Status,
};
use flotilla_topology::ids::{ClusterId, Epoch, GroupId, NamespaceId};
use flotilla_topology::regions::{
    Answer::Warn, AtRisk, Condition, Defect, History, Question, Regions,
};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use standalone::Standalone;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a group may be without a leader before a backup or a restore gives up.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// Groups that are sent small requests at the same time.
pub const GROUPS_AT_ONCE: usize = 32;
/// How long a node may take to answer. A leader gives up on a write before that.
const CALL_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A request that still fails after so many attempts has the map fetched again.
const ATTEMPTS_PER_MAP: usize = 10;
/// How long such a request waits for the map: groups serve without PD.
const MAP_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a follower fetches the map, to find moved replicas and new or dropped namespaces.
const MAP_INTERVAL: Duration = Duration::from_secs(1);
/// How long the probe of an idle link may take. A node gives up before that.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// An older status says nothing about the present.
const STATUS_AGE_MAX: Duration = Duration::from_secs(4);
/// A copy that is further behind a peer than this is stale.
const STALE_MS: u64 = 10_000;

enum Route {
    Members { pd: PdClient, nodes: NodeClients },
    Standalone(Standalone),
}

/// A connection to a cluster or to a standalone node.
pub struct Cluster {
    route: Route,
    map: Mutex<Arc<ClusterMap>>,
    /// The status that came with the map. A standalone node has none.
    status: Mutex<Option<Status>>,
    /// When that status arrived.
    fetched: Mutex<Instant>,
    /// The times up to which probes have found that a namespace has all writes of a peer.
    probed: Mutex<BTreeMap<(NamespaceId, ClusterId), u64>>,
    /// Whether a copy that PD shows to be incomplete counts as stale.
    pub(crate) allows_incomplete: bool,
    /// The groups that the operator wants copied at once.
    parallel: Option<usize>,
    /// The last successful search for the leader of each group.
    leaders: Mutex<BTreeMap<GroupId, LeaderSearch>>,
}

fn from_pd(error: PdError) -> Error {
    match error {
        PdError::Refused(reason) => Error::Refused(reason),
        error @ PdError::Unavailable(_) => Error::Unreachable(error.to_string()),
    }
}

pub fn unexpected() -> Error {
    Error::Refused("unexpected answer: check that the servers run this version".to_owned())
}

fn decode(answer: &Bytes) -> Result<Answer> {
    match Answer::decode(answer).map_err(|_| unexpected())? {
        Answer::Refused(reason) => Err(Error::Refused(reason)),
        answer => Ok(answer),
    }
}

/// Whether an answer is older than the known map. Epochs order only requests that overlap, because
/// a recovered PD or a restarted standalone node may continue from a lower one.
fn is_overtaken((asked, epoch): (Instant, Epoch), (arrived, known): (Instant, Epoch)) -> bool {
    asked <= arrived && epoch < known
}

impl Route {
    async fn fetch_map(&self) -> Result<(ClusterMap, Option<Status>)> {
        match self {
            Route::Members { pd, .. } => {
                let response = pd.ask(PdRequest::Status).await.map_err(from_pd)?;
                let status = response.into_status().ok_or_else(unexpected)?;
                Ok((status.map.clone(), Some(status)))
            }
            Route::Standalone(node) => match decode(&node.call(&Call::Map).await?)? {
                Answer::Map(json) => {
                    Ok((serde_json::from_slice(&json).map_err(|_| unexpected())?, None))
                }
                Answer::Retry { .. } => Err(Error::Unreachable("the node is starting".to_owned())),
                _ => Err(unexpected()),
            },
        }
    }
}

impl Cluster {
    /// Connects through the RPC ports of a cluster's PDs, with an operator's certificate.
    pub async fn connect(pds: Vec<String>, tls: Tls) -> Result<Cluster> {
        let pd = PdClient::new(pds, tls.clone());
        Cluster::over(Route::Members { pd, nodes: NodeClients::new(tls) }).await
    }

    /// Connects to the plain Redis port of a standalone node.
    pub async fn standalone(login: Login) -> Result<Cluster> {
        Cluster::over(Route::Standalone(Standalone::new(login)?)).await
    }

    async fn over(route: Route) -> Result<Cluster> {
        let (map, status) = route.fetch_map().await?;
        let (map, status) = (Mutex::new(Arc::new(map)), Mutex::new(status));
        let (probed, parallel, leaders) = Default::default();
        let fetched = Mutex::new(Instant::now());
        Ok(Cluster {
            route,
            map,
            status,
            fetched,
            probed,
            allows_incomplete: false,
            parallel,
            leaders,
        })
    }

    /// Whether to copy a namespace that lacks a peer's data, with a warning.
    pub fn allowing_incomplete(self, allows_incomplete: bool) -> Cluster {
        Cluster { allows_incomplete, ..self }
    }

    /// Sets how many groups are copied at once, in place of a number that follows the nodes.
    pub fn copying_at_once(self, parallel: Option<usize>) -> Cluster {
        Cluster { parallel, ..self }
    }

    /// The limit for one copy of some groups.
    pub fn copy_limit(&self) -> GroupLimit {
        GroupLimit::of_copies(self.map(), self.parallel)
    }

    /// PD's status, unless PD has not answered lately or has lost its store.
    pub fn recent_status(&self) -> Option<Status> {
        let is_recent = self.fetched.lock().elapsed() < STATUS_AGE_MAX;
        self.status.lock().clone().filter(|status| is_recent && !status.facts.store_lost)
    }

    /// The failover policies of the namespaces with a home, as PD last reported them.
    pub fn policies(&self) -> BTreeMap<String, FailoverPolicy> {
        self.status.lock().as_ref().map(|it| it.facts.failover.clone()).unwrap_or_default()
    }

    /// The condition of a namespace when the map was last fetched.
    pub(crate) fn condition(&self, namespace: &NamespaceInfo) -> Condition {
        self.condition_within(namespace, STALE_MS)
    }

    fn condition_within(&self, namespace: &NamespaceInfo, lag_max_ms: u64) -> Condition {
        let (mut status, probed) = (self.status.lock(), self.probed.lock());
        let Some(status) = &mut *status else { return Condition::default() };
        for time in status.health.iter_mut().flat_map(|health| &mut health.safe_times) {
            let probed_ms = probed.get(&(time.namespace, time.peer)).copied();
            time.received_ms = time.received_ms.map(|ms| ms.max(probed_ms.unwrap_or(0)));
        }
        let needed_ms = wall_ms().saturating_sub(lag_max_ms);
        Regions::of([&*status]).condition_at(status.map.cluster, &namespace.spec.name, needed_ms)
    }

    /// Asks the peers whose safe time is old for their last writes, so that an idle link does not
    /// count as a lagging one. After a failed probe the safe time stands.
    pub(crate) async fn probe_idle_links(&self, namespaces: &[&NamespaceInfo]) {
        let (map, mut links) = (self.map(), Vec::new());
        for namespace in namespaces {
            // Half the limit, so that it is not passed before the result is used.
            let condition = self.condition_within(namespace, STALE_MS / 2);
            let reasons = condition.reasons(Question::Backup, Warn);
            let old = reasons.filter(|it| it.defect == Defect::Behind && it.through_ms.is_some());
            let group = groups_of(&map, namespace).first().map(|it| it.id);
            links.extend(old.filter_map(|reason| Some((namespace.id, group?, reason.peer?))));
        }
        let probe = |(namespace, group, peer)| async move {
            let (call, asked_ms) = (Call::CatchUp { group, peer }, wall_ms());
            let asked = self.at_leader(group, &call, PROBE_TIMEOUT);
            if let Ok(Ok((Answer::Done, _))) = tokio::time::timeout(PROBE_TIMEOUT, asked).await {
                self.probed.lock().insert((namespace, peer), asked_ms);
            }
        };
        stream::iter(links).for_each_concurrent(GROUPS_AT_ONCE, probe).await;
    }

    /// Waits a few seconds for all that a peer has written to a namespace. Needs format level 4.
    pub async fn catch_up(&self, namespace: &str, peer: ClusterId) -> Result<()> {
        let map = self.map();
        let info = select(&map, &[namespace.to_owned()])?[0];
        let group = groups_of(&map, info).first().map(|it| it.id).ok_or_else(unexpected)?;
        self.at_leader(group, &Call::CatchUp { group, peer }, PROBE_TIMEOUT).await.map(drop)
    }

    /// Waits until the writes so far would survive a takeover. `history` is from before the first.
    pub async fn await_survival(
        &self,
        namespace: &str,
        history: History,
    ) -> std::result::Result<(), AtRisk> {
        let status = async || {
            self.confirm().await.ok()?;
            self.status.lock().clone()
        };
        flotilla_client::survival::await_survival(namespace, history, status).await
    }

    /// The map as it was last fetched.
    pub fn map(&self) -> Arc<ClusterMap> {
        self.map.lock().clone()
    }

    /// Fetches the map again, and keeps the old one if that fails.
    pub async fn refresh(&self) {
        let _ = self.confirm().await;
    }

    /// Fetches the map again. The error is a refusal only if another cluster has taken the place
    /// of this one, and its map is then not adopted.
    pub async fn confirm(&self) -> Result<()> {
        let asked = Instant::now();
        let (map, status) = match tokio::time::timeout(MAP_TIMEOUT, self.route.fetch_map()).await {
            Ok(fetched) => fetched.map_err(|error| Error::Unreachable(error.to_string()))?,
            Err(_) => return Err(Error::Unreachable("the map did not arrive in time".to_owned())),
        };
        let known = self.map();
        let directories = Directories::of(&known);
        let continues = directories.continue_in(&map);
        if continues == Some(false) || (known.cluster, &known.name) != (map.cluster, &map.name) {
            return Err(Error::Refused(format!(
                "{:?} was replaced by a cluster or node with another history: keep what was \
                 written so far, and start again with another location",
                known.name
            )));
        } else if continues.is_none() && !directories.is_empty() {
            return Err(Error::Unreachable("PD knows no node yet".to_owned()));
        }
        self.adopt(asked, map, status);
        Ok(())
    }

    /// Stores the answer to a request from the time `asked`, unless a newer one has overtaken it.
    fn adopt(&self, asked: Instant, map: ClusterMap, status: Option<Status>) {
        let mut fetched = self.fetched.lock();
        if !is_overtaken((asked, map.epoch), (*fetched, self.map().epoch)) {
            *self.map.lock() = Arc::new(map);
            *self.status.lock() = status;
            *fetched = Instant::now();
        }
    }

    /// As [`Cluster::confirm`], for work that goes on while PD is down.
    pub async fn check_not_replaced(&self) -> Result<()> {
        match self.confirm().await {
            Err(Error::Unreachable(_)) => Ok(()),
            confirmed => confirmed,
        }
    }

    /// Keeps the map and the certificates current. It returns only if the cluster is replaced.
    pub async fn watch(&self) -> Error {
        loop {
            tokio::time::sleep(MAP_INTERVAL).await;
            blocking(reload_certificates).await;
            if let Err(error) = self.check_not_replaced().await {
                return error;
            }
        }
    }

    /// The random number of a standalone node's data directory, which tells it from other ones.
    pub fn standalone_directory(&self) -> Option<u64> {
        self.map().directories.values().copied().next().filter(|_| self.is_standalone())
    }

    pub(crate) fn is_standalone(&self) -> bool {
        matches!(self.route, Route::Standalone(_))
    }

    async fn ask_pd(&self, request: PdRequest) -> Result<PdResponse> {
        let Route::Members { pd, .. } = &self.route else { return Err(unexpected()) };
        pd.call(request).await.map_err(from_pd)
    }

    /// Has PD make a change, and fetches the map that has it.
    pub(crate) async fn change(&self, request: PdRequest) -> Result<PdResponse> {
        let response = self.ask_pd(request).await?;
        let asked = Instant::now();
        let (map, status) = self.route.fetch_map().await?;
        self.adopt(asked, map, status);
        Ok(response)
    }

    /// Sends a request to one node, once.
    pub async fn call(&self, node: &str, call: &Call) -> Result<Answer> {
        let nodes = match &self.route {
            Route::Standalone(standalone) => return decode(&standalone.call(call).await?),
            Route::Members { nodes, .. } => nodes,
        };
        let Some(client) = nodes.get(&self.map(), node) else {
            return Err(Error::Unreachable(format!("node {node} is not in the map")));
        };
        match client.call(Class::Bulk, kinds::BACKUP, call.encode(), CALL_TIMEOUT).await {
            Ok(answer) => decode(&answer),
            Err(RpcError::Refused(no)) => {
                Err(Error::Refused(format!("node {node}: {}", no.message)))
            }
            Err(error) => Err(Error::Unreachable(format!("node {node}: {error}"))),
        }
    }

    /// The nodes with replicas of a group, its leader first.
    pub fn replicas(&self, group: GroupId) -> Vec<String> {
        let map = self.map();
        let Some(info) = map.group(group) else { return Vec::new() };
        let mut nodes = candidates(info);
        for former in &info.former {
            if !nodes.contains(&former.node) {
                nodes.push(former.node.clone());
            }
        }
        nodes
    }

    /// Sends a request to a group's leader until that answers. Returns its name too.
    pub async fn at_leader(
        &self,
        group: GroupId,
        call: &Call,
        timeout: Duration,
    ) -> Result<(Answer, String)> {
        let deadline = Instant::now() + timeout;
        let mut search = self.leaders.lock().remove(&group).unwrap_or_default();
        let mut attempts = 0;
        loop {
            let replicas = self.replicas(group);
            let Some(node) = search.target(&replicas).filter(|_| !replicas.is_empty()) else {
                return Err(Error::Refused(format!(
                    "group {group} was dropped, with its namespace or after a split"
                )));
            };
            let why = match self.call(&node, call).await {
                Ok(Answer::Retry { leader }) => {
                    match leader {
                        Some(leader) if leader == node => search.answered(node),
                        // These redirects carry no term.
                        leader => search.redirected(&node, leader, 0, &replicas),
                    }
                    "it has no leader that takes the request".to_owned()
                }
                Ok(answer) => {
                    search.answered(node.clone());
                    self.leaders.lock().insert(group, search);
                    return Ok((answer, node));
                }
                Err(Error::Unreachable(why)) => {
                    search.failed(&node, &replicas);
                    why
                }
                Err(error) => return Err(error),
            };
            if splits::needs_serving_group(call) && is_retired(&self.map(), group) {
                return Err(replaced());
            }
            attempts += 1;
            // Every replica gets its turn, however long a silent one has taken.
            if attempts > replicas.len() && Instant::now() >= deadline {
                return Err(Error::Unreachable(format!("group {group} does not answer: {why}")));
            }
            if attempts % ATTEMPTS_PER_MAP == 0 {
                self.refresh().await;
            } else if attempts > 1 || !search.knows_leader() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Has a group's leader evaluate a step.
    pub async fn step(&self, group: GroupId, step: Step, timeout: Duration) -> Result<Answer> {
        Ok(self.at_leader(group, &Call::Step { group, step }, timeout).await?.0)
    }
}

/// The groups of a namespace, in the order of their slots.
pub fn groups_of<'m>(map: &'m ClusterMap, namespace: &NamespaceInfo) -> Vec<&'m GroupInfo> {
    let mut groups: Vec<_> = map.groups_of(namespace.id).collect();
    groups.sort_by_key(|group| group.slots.first);
    groups
}

/// The namespaces with these names, or all if there is no name.
pub fn select<'m>(map: &'m ClusterMap, names: &[String]) -> Result<Vec<&'m NamespaceInfo>> {
    let exists = |name: &&String| map.namespace_named(name).is_some_and(|it| !it.is_staging());
    if let Some(name) = names.iter().find(|name| !exists(name)) {
        return Err(Error::Usage(format!("`{}` has no namespace `{name}`", map.name)));
    }
    let wanted = |it: &&NamespaceInfo| names.is_empty() || names.contains(&it.spec.name);
    Ok(map.served_namespaces().filter(wanted).collect())
}

#[cfg(test)]
mod tests {
    use super::{Duration, Epoch, Instant, is_overtaken};

    #[test]
    fn a_lower_epoch_is_adopted_only_if_it_was_requested_after_the_known_map_arrived() {
        let (before, second) = (Instant::now(), Duration::from_secs(1));
        let known = (before + second, Epoch(5));
        assert!(is_overtaken((before, Epoch(4)), known));
        assert!(!is_overtaken((before, Epoch(5)), known));
        assert!(!is_overtaken((before + second * 2, Epoch(4)), known));
    }
}
