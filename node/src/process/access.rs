//! Starts a node's typed key-value layer, and the HTTP API on it.

use super::StartError;
use super::groups::GroupKeeper;
use crate::api::{self, ApiServer};
use crate::config::Config;
use crate::kv::{Kv, Parts, Service};
use crate::router::Router;
use crate::server::Server;
use axum::Json;
use axum::routing::get;
use flotilla_net::pd_client::PdClient;
use flotilla_net::tls::client_port::ClientTls;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

/// The API's port before it is served. It is bound early, so that a node that cannot have it fails
/// before it joins its cluster.
pub(super) struct ApiPort {
    socket: Option<(TcpListener, SocketAddr)>,
    tls: Option<ClientTls>,
}

impl ApiPort {
    pub(super) async fn bind(config: &Config, tls: Option<ClientTls>) -> Result<Self, StartError> {
        let Some(address) = &config.api.listen else { return Ok(ApiPort { socket: None, tls }) };
        let failed = |source| StartError::Listen { address: address.clone(), what: "api", source };
        let socket = api::bind(address, config.api.port_fallback).await.map_err(failed)?;
        let local = socket.local_addr().map_err(failed)?;
        Ok(ApiPort { socket: Some((socket, local)), tls })
    }

    /// The route of the health port that names the API's address, which the system may have chosen.
    pub(super) fn routes(&self) -> axum::Router {
        let body = serde_json::json!({ "api": self.socket.as_ref().map(|(_, local)| local) });
        axum::Router::new().route("/addresses", get(move || std::future::ready(Json(body.clone()))))
    }
}

/// A node's client interfaces other than RESP.
pub(super) struct Access {
    service: Service,
    api: Option<(ApiServer, SocketAddr)>,
}

impl Access {
    pub(super) fn start(
        config: &Config,
        port: ApiPort,
        (server, router, keeper): (&Server, &Arc<Router>, &Arc<GroupKeeper>),
        pd: Option<PdClient>,
    ) -> Access {
        let (routes, keeper) = (keeper.routes.clone(), keeper.clone());
        let readiness = Box::new(move || keeper.readiness());
        let parts = Parts::new(server.direct(), router.clone(), routes, pd, readiness);
        let service = Service::new(parts);
        let api = port.socket.map(|(socket, address)| {
            tracing::info!(%address, tls = port.tls.is_some(), "serving the HTTP API");
            let kv = service.owner();
            (ApiServer::start(socket, &config.api, port.tls, server.direct(), kv), address)
        });
        Access { service, api }
    }

    pub(super) fn kv(&self) -> Kv {
        self.service.owner()
    }

    pub(super) fn api_address(&self) -> Option<SocketAddr> {
        self.api.as_ref().map(|(_, address)| *address)
    }

    /// Closes the API's port, and its connections after their current requests. `calls` completes
    /// when those have been executed; clients then have `grace` to take their responses.
    pub(super) async fn shutdown(&mut self, calls: impl Future<Output = ()>, grace: Duration) {
        let Some((api, _)) = self.api.take() else { return calls.await };
        api.stop_accepting();
        calls.await;
        api.shutdown(grace).await;
    }
}
