//! PD's HTTP port: the status page and the same data as JSON. Read-only.

mod overview;

mod peers;

use crate::driver::Door;
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use flotilla_net::http::Health;
use flotilla_net::tls::Tls;
use flotilla_topology::api::{ClusterStatus, PdRequest, PdResponse};
use flotilla_topology::ids::ClusterId;
use futures::future::join_all;
use overview::{Overview, Source, overview};
use peers::Peers;
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// The page asks nobody else for anything, and nobody may frame it.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const INDEX: &str = include_str!("../page/index.html");
const SCRIPT: &str = include_str!("../page/app.js");
const STYLE: &str = include_str!("../page/style.css");

/// What the page gets.
#[derive(Serialize)]
struct Shown {
    /// Changes with the page: one that was opened before an upgrade loads itself anew.
    page: String,
    #[serde(flatten)]
    overview: Overview,
}

/// What the handlers need.
pub(crate) struct Web {
    /// Name of this PD.
    name: String,
    /// Whose PD it is.
    cluster: ClusterId,
    cluster_name: String,
    door: Door,
    tls: Tls,
    peers: Peers,
}

impl Web {
    /// `others` are the rpc addresses of the PDs of other clusters.
    pub(crate) fn new(
        name: String,
        cluster: ClusterId,
        cluster_name: String,
        door: Door,
        others: &BTreeMap<ClusterId, Vec<String>>,
        tls: &Tls,
    ) -> Arc<Web> {
        let (peers, tls) = (Peers::new(others, tls), tls.clone());
        Arc::new(Web { name, cluster, cluster_name, door, tls, peers })
    }

    /// For a load balancer: a PD that follows is well, but only one that leads answers questions.
    pub(crate) fn health(&self) -> Health {
        let leader = match self.door.not_leader() {
            PdResponse::NotLeader { leader } => leader,
            _ => None,
        };
        let view = self.door.view();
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
            .route("/", get(|| asset("text/html; charset=utf-8", INDEX)))
            .route("/app.js", get(|| asset("text/javascript", SCRIPT)))
            .route("/style.css", get(|| asset("text/css", STYLE)))
            .route("/icon.svg", get(|| asset("image/svg+xml", include_str!("../page/icon.svg"))))
            .route("/api/v1/status", get(status))
            .route("/api/v1/map", get(map))
            .route("/api/v1/overview", get(everything))
            .with_state(self)
    }

    /// `Err` says who leads instead.
    async fn status(&self) -> Result<ClusterStatus, String> {
        match self.door.ask(PdRequest::Status).await {
            Some(PdResponse::Status { status }) => Ok(*status),
            Some(PdResponse::NotLeader { leader: Some(leader) }) => {
                Err(format!("the leader is at {leader}"))
            }
            Some(PdResponse::NotLeader { leader: None }) => {
                Err("there is no leader at the moment, check the PD store".to_owned())
            }
            _ => Err("it is overloaded".to_owned()),
        }
    }

    /// The same from whoever leads: a page that stays open must outlive a change of the lead.
    async fn status_of_leader(&self) -> Result<ClusterStatus, String> {
        let told = self.status().await;
        match self.door.not_leader() {
            PdResponse::NotLeader { leader: Some(leader) } if told.is_err() => {
                let answer = peers::status_at(&leader, self.cluster, &self.tls).await;
                answer.map_err(|_| format!("the leader at {leader} is not responding"))
            }
            _ => told,
        }
    }

    async fn overview(&self) -> Overview {
        let (status, error) = match self.status_of_leader().await {
            Ok(status) => (Some(status), None),
            Err(error) => (None, Some(error)),
        };
        let peers = status.as_ref().map_or(&[][..], |status| status.map.peers.as_slice());
        let mut sources = join_all(peers.iter().map(|peer| self.peers.source(peer))).await;
        let (id, name) = (self.cluster, self.cluster_name.clone());
        sources.insert(0, Source { id, name, asked: true, age_seconds: 0.0, error, status });
        overview(&self.name, sources)
    }
}

async fn asset(kind: &'static str, text: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "no-cache"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ];
    (headers, text).into_response()
}

async fn status(State(web): State<Arc<Web>>) -> Response {
    match web.status().await {
        Ok(status) => Json(status).into_response(),
        Err(error) => unavailable(&web, &error),
    }
}

async fn map(State(web): State<Arc<Web>>) -> Response {
    match web.door.view() {
        Some(view) => Json(&*view.map).into_response(),
        None => unavailable(&web, "another PD is the leader, or there is none"),
    }
}

async fn everything(State(web): State<Arc<Web>>) -> Response {
    let mut page = DefaultHasher::new();
    (INDEX, SCRIPT, STYLE).hash(&mut page);
    let page = format!("{:016x}", page.finish());
    Json(Shown { page, overview: web.overview().await }).into_response()
}

fn unavailable(web: &Web, error: &str) -> Response {
    let body = refusal(web.cluster, &web.cluster_name, error);
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

/// Names the cluster: who asks many PDs must know whose leader is missing.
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
    fn who_does_not_lead_says_whose_pd_it_is() {
        let said = refusal(ClusterId(2), "west", "there is no leader at the moment");
        assert_eq!((&said["cluster"], &said["name"]), (&json!(2), &json!("west")));
        assert!(said["error"].as_str().is_some_and(|line| line.contains("no leader")), "{said}");
    }
}
