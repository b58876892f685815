//! Keeps web pages from reading the dashboard's data through DNS rebinding.

use crate::config::Settings;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Json, Response};
use flotilla_net::hosts::is_allowed;
use flotilla_topology::lenient::split_address;
use std::sync::Arc;

/// Makes `routes` refuse foreign hosts, if [`Settings::checks_hosts`] says so.
pub(crate) fn check_hosts(routes: Router, settings: &Settings) -> Router {
    if !settings.checks_hosts() {
        return routes;
    }
    let Settings { config, options } = settings;
    let own = [&config.listen.http, &config.listen.rpc].into_iter().chain(&config.advertise);
    let own = own.map(|address| split_address(address).0.to_owned());
    let hosts: Arc<[String]> = own.chain(options.http_hosts.iter().cloned()).collect();
    routes.route_layer(from_fn_with_state(hosts, check))
}

async fn check(State(hosts): State<Arc<[String]>>, request: Request, next: Next) -> Response {
    let given = request.headers().get_all(header::HOST);
    if given.iter().all(|host| is_allowed(host.to_str().unwrap_or("?"), &hosts)) {
        return next.run(request).await;
    }
    let error = "this host name is refused, to prevent DNS rebinding: use an IP address or \
                 localhost, or add the name to http_hosts in PD's configuration";
    (StatusCode::FORBIDDEN, Json(serde_json::json!({ "error": error }))).into_response()
}
