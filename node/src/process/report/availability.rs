//! The lag-aware availability check: whether this node is ready, its cluster has the recent writes
//! of its peers and, on request, takes writes.
//!
//! `/available` is for load balancers. `/v1/bdbs` and `/v1/bdbs/{uid}/availability` give the same
//! answer in the form of Redis Enterprise's REST API, which client libraries ask for.
//!
//! `probe` measures the lag, but only while checks keep coming. `rule` decides.
//!
//! The endpoints in `/v1/bdbs` are the hosts of all nodes and the host in the request; a client
//! must connect to Redis under one of those names. The availability route answers as `/ready`. With
//! `extend_check=lag` it answers as `/available`, with `availability_lag_tolerance_ms` as the
//! tolerance, and with `writable=1` if the namespace has a home. It also takes `namespace` and
//! `writable`.

mod probe;
mod rule;

use crate::config::Options;
use crate::process::groups::GroupKeeper;
use axum::Router;
use axum::extract::{Path, Query, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use flotilla_topology::api::{ClusterMap, NamespaceInfo, Standing};
use flotilla_topology::database::DEFAULT_NAMESPACE;
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::regions::{Answer, Defect, Question};
use probe::Probes;
use rule::Duty;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// The tolerance of a check that names none; redis-py's default is the same.
const MAX_LAG_DEFAULT_MS: u64 = 5_000;
/// How long the first check waits for its measurements.
const FIRST_RESULT_WAIT: Duration = Duration::from_millis(1_500);

struct Availability {
    keeper: Arc<GroupKeeper>,
    probes: Arc<Probes>,
    /// See [`Options::bdbs_ignore_home`].
    bdbs_ignore_home: bool,
}

/// What to do while a peer cannot be asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Unreachable {
    #[default]
    Pass,
    Fail,
}

/// Whether the cluster must take writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
enum Writable {
    #[default]
    #[serde(rename = "0", alias = "false")]
    Optional,
    #[serde(rename = "1", alias = "true")]
    Required,
    /// It must take every write now, also those that add data.
    #[serde(rename = "all")]
    All,
}

/// The parameters of `/available`. A misspelt one must not pass for the default.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Check {
    max_lag_ms: Option<u64>,
    namespace: Option<String>,
    #[serde(default)]
    unreachable: Unreachable,
    #[serde(default)]
    writable: Writable,
}

/// The parameters of Redis Enterprise's check.
#[derive(Debug, Deserialize)]
struct DatabaseCheck {
    extend_check: Option<String>,
    availability_lag_tolerance_ms: Option<u64>,
    namespace: Option<String>,
    writable: Option<Writable>,
}

/// The routes of the check. Its measurements end with `stop`.
pub fn routes(keeper: Arc<GroupKeeper>, options: &Options, stop: CancellationToken) -> Router {
    let probes = Probes::new(keeper.routes.clone(), stop);
    let bdbs_ignore_home = options.bdbs_ignore_home;
    Router::new()
        .route("/available", get(available))
        .route("/v1/bdbs", get(databases))
        .route("/v1/bdbs/{uid}/availability", get(database_available))
        .with_state(Arc::new(Availability { keeper, probes, bdbs_ignore_home }))
}

type Shared = State<Arc<Availability>>;

async fn available(State(node): Shared, Query(check): Query<Check>) -> Response {
    node.answer(Some(check)).await
}

/// The whole cluster is one database, whose uid is the cluster id.
async fn databases(State(node): Shared, headers: HeaderMap) -> Response {
    let Some(map) = node.keeper.routes.map() else { return node.answer(None).await };
    let asked = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let endpoint = |host: String| json!({ "dns_name": host, "addr": [host] });
    let endpoints: Vec<_> = hosts(&map, asked).into_iter().map(endpoint).collect();
    Json(json!([{ "uid": map.cluster, "name": map.name, "endpoints": endpoints }])).into_response()
}

/// The names under which a client may know this cluster. It looks for the one that it connects to.
fn hosts(map: &ClusterMap, asked: Option<&str>) -> BTreeSet<String> {
    let all = map.nodes.iter().flat_map(|node| node.advertise.values().chain([&node.addresses]));
    let addresses = all.flat_map(|it| [it.resp.as_str(), it.cluster_resp.as_str()]).chain(asked);
    let authorities = addresses.filter_map(|address| address.parse::<Authority>().ok());
    authorities.map(|authority| authority.host().replace(['[', ']'], "")).collect()
}

async fn database_available(
    State(node): Shared,
    Path(uid): Path<String>,
    Query(check): Query<DatabaseCheck>,
) -> Response {
    if node.keeper.routes.map().is_some_and(|map| map.cluster.to_string() != uid) {
        return refusal(StatusCode::NOT_FOUND, "no database has this uid: see /v1/bdbs");
    }
    // The clients that ask for the lag send their writes to the database that passes. Without a
    // home every cluster takes them, and `default` need not exist.
    let name = check.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    let has_home = node.keeper.routes.map().is_some_and(|map| map.home_named(name).is_some());
    let implied =
        if has_home && !node.bdbs_ignore_home { Writable::Required } else { Writable::Optional };
    let lag = Check {
        max_lag_ms: check.availability_lag_tolerance_ms,
        namespace: check.namespace,
        unreachable: Unreachable::Pass,
        writable: check.writable.unwrap_or(implied),
    };
    match check.extend_check.as_deref() {
        None if check.writable.unwrap_or_default() == Writable::Optional => node.answer(None).await,
        None | Some("lag") => node.answer(Some(lag)).await,
        Some(_) => refusal(StatusCode::BAD_REQUEST, "extend_check must be `lag`"),
    }
}

fn refusal(status: StatusCode, reason: &str) -> Response {
    (status, Json(json!({ "ok": false, "reasons": [reason] }))).into_response()
}

impl Availability {
    /// The answer of `/ready`, and with a `check` also of the lag and the home.
    async fn answer(&self, check: Option<Check>) -> Response {
        let used = check.as_ref().and_then(|check| check.namespace.as_deref());
        let writable = check.as_ref().map(|check| check.writable).unwrap_or_default();
        let (mut faults, warnings) = self.gates(used.unwrap_or(DEFAULT_NAMESPACE), writable);
        if let Some((check, map)) = check.zip(self.keeper.routes.map()) {
            let named = |info: &&NamespaceInfo| {
                check.namespace.as_ref().is_none_or(|name| *name == info.spec.name)
            };
            let mut namespaces: Vec<_> = map.served_namespaces().filter(named).collect();
            if namespaces.is_empty() && check.namespace.is_some() {
                return refusal(StatusCode::NOT_FOUND, "there is no such namespace");
            }
            namespaces.retain(|info| info.spec.synced && !info.options.from_peers);
            faults.extend(self.lagging(&map, &namespaces, &check).await);
        }
        let mut health = self.keeper.readiness();
        health.ok &= faults.is_empty();
        if let Some(reasons) = health.details.get_mut("reasons").and_then(|it| it.as_array_mut()) {
            reasons.extend(faults.into_iter().map(Into::into));
        }
        if !warnings.is_empty() {
            health.details.insert("warnings".to_owned(), warnings.into());
        }
        let status = if health.ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        (status, Json(health)).into_response()
    }

    /// The closed gates of one namespace: those that fail the check, and those that only limit its
    /// writes. They do not concern the clients of other namespaces.
    fn gates(&self, name: &str, writable: Writable) -> (Vec<String>, Vec<String>) {
        let (mut faults, mut warnings) = (Vec::new(), Vec::new());
        let Some(map) = self.keeper.routes.map() else { return (faults, warnings) };
        let Some(info) = map.namespace_named(name) else {
            let is_needed = writable != Writable::Optional;
            faults.extend(is_needed.then(|| format!("there is no namespace `{name}`")));
            return (faults, warnings);
        };
        for defect in self.keeper.routes.closed_gates(&map, info) {
            // No other region takes the writes of a strict home, so its readers may as well stay.
            let is_limited =
                defect.answer(Question::Write) == Answer::Warn || defect == Defect::Unconfirmed;
            let fails = match writable {
                Writable::Optional => matches!(defect, Defect::Loading | Defect::RestoreLocked),
                Writable::Required => !is_limited,
                Writable::All => true,
            };
            if fails || is_limited {
                let lines = if fails { &mut faults } else { &mut warnings };
                lines.push(format!("namespace `{name}` {}", self.effect(&map, info, defect)));
            }
        }
        (faults, warnings)
    }

    /// What a closed gate does to a namespace, and why.
    fn effect(&self, map: &ClusterMap, info: &NamespaceInfo, defect: Defect) -> String {
        let home = || map.peer(self.keeper.routes.condition(map, info)?.0);
        match defect {
            Defect::Loading => "answers LOADING until peers have filled it".to_owned(),
            Defect::RestoreLocked | Defect::SplitPaused | Defect::Unfilled => defect.to_string(),
            Defect::NoSpace => {
                format!("refuses writes that add data: this node or a voter {defect}")
            }
            Defect::OverLimit => format!("refuses writes that add data: this cluster {defect}"),
            Defect::Standby if let Some(peer) = home() => {
                format!("takes no writes here: its home is `{}`", peer.name)
            }
            Defect::Opening => "takes no writes here: its home is not open yet".to_owned(),
            defect => format!("takes no writes here: this cluster {defect}"),
        }
    }

    /// One line for each live peer that this cluster is too far behind.
    async fn lagging(
        &self,
        map: &ClusterMap,
        namespaces: &[&NamespaceInfo],
        check: &Check,
    ) -> Vec<String> {
        for info in namespaces {
            let condition = self.keeper.routes.condition(map, info);
            if let Some(defect) = condition.and_then(|(_, it)| it.obstacle(Question::Read)) {
                return vec![format!("namespace `{}`: this cluster {defect}", info.spec.name)];
            }
        }
        let home_of = |info: &&NamespaceInfo| map.home_of(info.id).map(|it| it.home.cluster);
        let homes: Vec<_> = namespaces.iter().map(home_of).collect();
        let mut measured = Vec::new();
        for peer in map.peers.iter().filter(|peer| peer.standing == Standing::Live) {
            for (info, home) in namespaces.iter().zip(&homes) {
                measured.push((peer, *info, *home, self.probes.watch(peer.id, info.id)));
            }
        }
        let first_results = tokio::time::Instant::now() + FIRST_RESULT_WAIT;
        for (.., lag) in &mut measured {
            let _ = tokio::time::timeout_at(first_results, lag.wait_for(|lag| lag.measured)).await;
        }
        let max_lag = Duration::from_millis(check.max_lag_ms.unwrap_or(MAX_LAG_DEFAULT_MS));
        let (strict, now) = (check.unreachable == Unreachable::Fail, Instant::now());
        let faults = |takes_writes: bool| {
            let (mut lines, mut blamed) = (Vec::new(), BTreeSet::new());
            for (peer, info, home, lag) in &measured {
                let duty = Duty::of(peer.id, *home, takes_writes, strict);
                let fault = lag.borrow().fault(duty, max_lag, now);
                if let Some(fault) = fault.filter(|_| blamed.insert(peer.id)) {
                    let name = &info.spec.name;
                    lines.push(format!("peer `{}`, namespace `{name}`: {fault}", peer.name));
                }
            }
            lines
        };
        let (by_homes, with_writers) = (faults(homes.contains(&Some(map.cluster))), faults(true));
        // A namespace without a home has writers here too, unless it is unused, as most databases
        // are. Keys are counted only when the answer depends on them.
        let homeless: BTreeSet<_> =
            namespaces.iter().map(|info| info.id).filter(|id| map.home_of(*id).is_none()).collect();
        if by_homes != with_writers && self.has_keys(homeless).await {
            with_writers
        } else {
            by_homes
        }
    }

    /// Whether any of these namespaces is known to have a key.
    async fn has_keys(&self, namespaces: BTreeSet<NamespaceId>) -> bool {
        let routes = self.keeper.routes.clone();
        let counted = tokio::task::spawn_blocking(move || {
            let Some(map) = routes.map() else { return false };
            let totals = routes.count_keys(&map, |id| namespaces.contains(&id));
            totals.values().any(|tally| tally.keys > 0)
        });
        counted.await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{NodeAddresses, NodeInfo};
    use flotilla_topology::ids::ClusterId;

    #[test]
    fn a_cluster_is_known_by_its_nodes_and_by_the_name_that_the_client_used() {
        let at = |resp: &str| NodeAddresses { resp: resp.into(), ..NodeAddresses::default() };
        let node = NodeInfo {
            name: "n1".into(),
            datacenter: "east".into(),
            addresses: at("10.0.0.1:6379"),
            advertise: [("west".to_owned(), at("[fd00::1]:6379"))].into(),
            alive: true,
        };
        let map = ClusterMap { nodes: vec![node], ..ClusterMap::new(ClusterId(1), "east") };
        let found = hosts(&map, Some("east.example:9443"));
        assert_eq!(Vec::from_iter(found), ["10.0.0.1", "east.example", "fd00::1"]);
    }
}
