//! PD's HTTP port: the dashboard and the same data as JSON. Read-only.

mod assets;
pub(crate) mod guard;
mod overview;
mod peers;
mod stakes;

pub(crate) use peers::ask as peer_status;

use crate::driver::DriverHandle;
use crate::time_series::{self, Recorder, Row, Window};
use axum::Router;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use bytes::Bytes;
use flotilla_failover::status::FailoverStatus;
use flotilla_net::http::Health;
use flotilla_net::tls::Tls;
use flotilla_topology::api::{EventKind, PdRequest, PdResponse, Status};
use flotilla_topology::ids::ClusterId;
use futures::future::join_all;
use overview::{Overview, Source, overview};
use peers::Peers;
use serde::{Deserialize, Serialize};
use serde_json::json;
use stakes::{Stake, stakes};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{Mutex, Semaphore};

/// Requests for history that are encoded at one time, each up to a few megabytes; more wait.
const QUERIES_MAX: usize = 2;
/// For this many times PD's pace, all viewers get the same overview.
const OVERVIEW_PACES: u32 = 8;
/// Events in an answer, unless the request says otherwise.
const EVENTS_DEFAULT: usize = 100;
const EVENTS_MAX: usize = 1_000;

/// The answer of `/api/v1/overview`.
#[derive(Serialize)]
struct Shown {
    /// Changes with the page's files, so a page that was opened before an upgrade reloads itself.
    page: &'static str,
    /// PD's clock, so that ages do not depend on the browser's.
    now_ms: u64,
    rpo_seconds: Option<f64>,
    stakes: Vec<Stake>,
    /// `None` unless this PD leads.
    failover: Option<FailoverStatus>,
    /// The newest sample of each cluster's history, unless it is old.
    current: BTreeMap<String, Row>,
    #[serde(flatten)]
    overview: Overview,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HistoryQuery {
    range: Option<u64>,
    step: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EventsQuery {
    limit: Option<usize>,
    kind: Option<String>,
}

/// What the handlers need.
pub(crate) struct Web {
    /// Name of this PD.
    name: String,
    cluster: ClusterId,
    cluster_name: String,
    driver: DriverHandle,
    recorder: Arc<Recorder>,
    queries: Arc<Semaphore>,
    tls: Tls,
    peers: Peers,
    /// The encoded overview, and until when it is served again.
    shown: Mutex<Option<(Instant, Bytes)>>,
}

impl Web {
    /// `others` are the rpc addresses of the PDs of other clusters.
    pub(crate) fn new(
        name: String,
        cluster: ClusterId,
        cluster_name: String,
        driver: DriverHandle,
        recorder: Arc<Recorder>,
        others: &BTreeMap<ClusterId, Vec<String>>,
        tls: &Tls,
    ) -> Arc<Web> {
        let (peers, tls) = (Peers::new(others, tls), tls.clone());
        let queries = Arc::new(Semaphore::new(QUERIES_MAX));
        Arc::new(Web {
            name,
            cluster,
            cluster_name,
            driver,
            recorder,
            queries,
            tls,
            peers,
            shown: Mutex::default(),
        })
    }

    /// The answer of `/health`. A standby is healthy while it knows the leader.
    pub(crate) fn health(&self) -> Health {
        let leader = match self.driver.not_leader() {
            PdResponse::NotLeader { leader } => leader,
            _ => None,
        };
        let view = self.driver.view();
        let details = json!({
            "leads": view.is_some(),
            "leader": leader,
            "epoch": view.as_ref().map(|view| view.map.epoch),
        });
        Health::new(view.is_some() || leader.is_some(), details)
    }

    /// The routes besides `/health` and `/metrics`.
    pub(crate) fn router(self: Arc<Self>) -> Router {
        Router::new()
            .route("/api/v1/status", get(status))
            .route("/api/v1/map", get(map))
            .route("/api/v1/overview", get(everything))
            .route("/api/v1/history", get(points))
            .route("/api/v1/events", get(events))
            .with_state(self)
            .merge(assets::routes())
    }

    /// `Err` says which PD leads instead.
    async fn status(&self) -> Result<Status, String> {
        let response = self.driver.ask(PdRequest::Status).await.ok_or("it is overloaded")?;
        if let PdResponse::NotLeader { leader: Some(leader) } = &response.answer {
            return Err(format!("the leader is at {leader}"));
        }
        let no_leader = "there is no leader at the moment, check the PD store";
        let mut status = response.into_status().ok_or(no_leader)?;
        self.recorder.versions.add_to(&mut status);
        self.recorder.versions.add_checkpoints(&mut status.cluster, &mut status.facts);
        self.recorder.versions.add_caps(&mut status.cluster, &mut status.facts);
        Ok(status)
    }

    /// The status from whichever PD leads, so that an open page survives a change of leader.
    async fn status_of_leader(&self) -> Result<Status, String> {
        let status = self.status().await;
        match self.driver.not_leader() {
            PdResponse::NotLeader { leader: Some(leader) } if status.is_err() => {
                let answer = peers::status_at(&leader, self.cluster, &self.tls).await;
                answer.map_err(|_| format!("the leader at {leader} is not responding"))
            }
            _ => status,
        }
    }

    /// This cluster, and then its peers.
    async fn sources(&self) -> Vec<Source> {
        let (status, error) = match self.status_of_leader().await {
            Ok(status) => (Some(status), None),
            Err(error) => (None, Some(error)),
        };
        let peers = status.as_ref().map_or(&[][..], |status| status.map.peers.as_slice());
        let mut sources = join_all(peers.iter().map(|peer| self.peers.source(peer))).await;
        let (id, name) = (self.cluster, self.cluster_name.clone());
        sources.insert(0, Source { id, name, asked: true, age_seconds: 0.0, error, status });
        sources
    }
}

async fn status(State(web): State<Arc<Web>>) -> Response {
    match web.status().await {
        Ok(status) => Json(status).into_response(),
        Err(error) => unavailable(&web, &error),
    }
}

async fn map(State(web): State<Arc<Web>>) -> Response {
    match web.driver.view() {
        Some(view) => Json(&*view.map).into_response(),
        None => unavailable(&web, "another PD is the leader, or there is none"),
    }
}

async fn everything(State(web): State<Arc<Web>>) -> Response {
    let json = |body: Bytes| {
        ([(axum::http::header::CONTENT_TYPE, "application/json")], body).into_response()
    };
    let pace = web.driver.view().map(|view| crate::state::State::pace(&view.map));
    let Some(pace) = pace.filter(|pace| !pace.is_zero()) else {
        return json(encode_overview(&web).await);
    };
    let mut shown = web.shown.lock().await;
    if let Some((_, body)) = shown.as_ref().filter(|(until, _)| Instant::now() < *until) {
        return json(body.clone());
    }
    let until = Instant::now() + pace * OVERVIEW_PACES;
    json(shown.insert((until, encode_overview(&web).await)).1.clone())
}

async fn encode_overview(web: &Arc<Web>) -> Bytes {
    let (sources, failover) = (web.sources().await, web.driver.failover_status().await);
    let web = Arc::clone(web);
    // That of a large cluster has tens of megabytes.
    let encode = move || {
        let (mut overview, rpo_seconds) = (overview(&web.name, sources), web.recorder.rpo_seconds);
        overview.check_rpo(rpo_seconds);
        let now_ms = flotilla_base::clock::wall_ms();
        let stakes = stakes(&overview.clusters, rpo_seconds);
        let current = web.recorder.tracks.current(now_ms / 1000);
        let page = assets::FINGERPRINT.as_str();
        crate::driver::encode(&Shown {
            page,
            now_ms,
            rpo_seconds,
            stakes,
            failover,
            current,
            overview,
        })
    };
    // It fails only while the process stops.
    tokio::task::spawn_blocking(encode).await.unwrap_or_default()
}

async fn points(
    State(web): State<Arc<Web>>,
    query: Result<Query<HistoryQuery>, QueryRejection>,
) -> Response {
    let query = query.map_err(|rejection| rejection.body_text());
    let window = match query.and_then(|query| Window::new(query.range, query.step)) {
        Ok(window) => window,
        Err(error) => return bad_request(&error),
    };
    let permit = web.queries.clone().acquire_owned().await;
    // Off the runtime's threads, which also serve heartbeats.
    let encoded = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        Json(web.recorder.tracks.points(window, time_series::now())).into_response()
    });
    encoded.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

async fn events(
    State(web): State<Arc<Web>>,
    query: Result<Query<EventsQuery>, QueryRejection>,
) -> Response {
    let EventsQuery { limit, kind } = match query {
        Ok(Query(query)) => query,
        Err(rejection) => return bad_request(&rejection.body_text()),
    };
    match (limit.unwrap_or(EVENTS_DEFAULT), kind.as_deref().map(EventKind::parse).transpose()) {
        (_, Err(error)) => bad_request(&error),
        (limit @ 1..=EVENTS_MAX, Ok(kind)) => {
            Json(web.recorder.tracks.open_events(kind, limit)).into_response()
        }
        _ => bad_request(&format!("limit must be 1 to {EVENTS_MAX}")),
    }
}

fn bad_request(error: &str) -> Response {
    (StatusCode::BAD_REQUEST, Json(json!({ "error": error }))).into_response()
}

fn unavailable(web: &Web, error: &str) -> Response {
    let body = refusal(web.cluster, &web.cluster_name, error);
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

/// Names the cluster, for a caller that asks the PDs of several.
fn refusal(cluster: ClusterId, name: &str, error: &str) -> serde_json::Value {
    json!({
        "error": format!("this PD of cluster `{name}` is not the leader: {error}"),
        "cluster": cluster,
        "name": name,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_names_its_cluster_when_it_refuses() {
        let body = refusal(ClusterId(2), "west", "there is no leader at the moment");
        assert_eq!((&body["cluster"], &body["name"]), (&json!(2), &json!("west")));
        assert!(body["error"].as_str().is_some_and(|line| line.contains("no leader")), "{body}");
    }
}
