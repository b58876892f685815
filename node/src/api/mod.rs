//! The HTTP/JSON API on `listen.api`: Rockraft's routes over the typed key-value layer.
//!
//! ```text
//! listener (limits, TLS) -> stream (timeouts) -> exchange (guard, login, body) -> routes -> kv
//! ```
//!
//! Invariants:
//! * A request is executed only once its whole body has been read and parsed.
//! * A body is read only after the login, and counts towards `limits.clients_memory_max`, as a
//!   response does until it is written.
//! * A connection always has a deadline, except while a request of it is being executed.
//! * Every failure has a JSON body that says whether the request may have been applied.

mod bodies;
mod data;
mod exchange;
mod failure;
#[cfg(feature = "lab")]
pub mod fuzz;
mod guard;
mod listener;
mod query;
mod routes;
mod stream;
#[cfg(test)]
mod tests;

use crate::config::ApiConfig;
use crate::kv::Kv;
use crate::server::direct::Direct;
use exchange::Context;
use flotilla_net::tls::client_port::ClientTls;
use flotilla_topology::lenient::split_address;
use listener::Listener;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use stream::Connection;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// How long connections may take to end once they have been aborted.
const ABORT_WAIT_MAX: Duration = Duration::from_secs(1);

/// The API port of a node. Dropping it closes the port and its connections.
pub(crate) struct ApiServer {
    /// Ends accepting, and closes each connection after its current request.
    drain: CancellationToken,
    /// Closes all connections at once.
    abort: CancellationToken,
    task: JoinHandle<()>,
}

impl ApiServer {
    /// Serves `socket`. Connections run on the current runtime, and requests on the node's workers.
    pub(crate) fn start(
        socket: TcpListener,
        config: &ApiConfig,
        tls: Option<ClientTls>,
        direct: Direct,
        kv: Kv,
    ) -> ApiServer {
        let own_host = config.listen.iter().map(|address| split_address(address).0.to_owned());
        let hosts = config.hosts.iter().cloned().chain(own_host).collect();
        let (budget, workers) = (direct.budget(), direct.workers().clone());
        let context = Arc::new(Context { kv, hosts, budget, workers });
        let (drain, abort) = (CancellationToken::new(), CancellationToken::new());
        let listener = Listener::new(socket, tls, direct, config.connections_max, abort.clone());
        let app = axum::Router::new().fallback(exchange::handle).with_state(context);
        let app = app.into_make_service_with_connect_info::<Connection>();
        let drained = drain.clone().cancelled_owned();
        let serve = axum::serve(listener, app).with_graceful_shutdown(drained);
        // Serving never fails: the listener retries after an error.
        let task = tokio::spawn(async move { drop(serve.await) });
        ApiServer { drain, abort, task }
    }

    /// Closes the port and the idle connections. Requests in flight continue.
    pub(crate) fn stop_accepting(&self) {
        self.drain.cancel();
    }

    /// Gives clients `grace` to take their responses, and closes their connections.
    pub(crate) async fn shutdown(mut self, grace: Duration) {
        self.drain.cancel();
        if tokio::time::timeout(grace, &mut self.task).await.is_err() {
            self.abort.cancel();
            let _ = tokio::time::timeout(ABORT_WAIT_MAX, &mut self.task).await;
        }
    }
}

impl Drop for ApiServer {
    fn drop(&mut self) {
        self.drain.cancel();
        self.abort.cancel();
    }
}

/// Binds `address`, or with `port_fallback` a free port of its host if it is taken.
pub(crate) async fn bind(address: &str, port_fallback: bool) -> io::Result<TcpListener> {
    match TcpListener::bind(address).await {
        Err(error) if port_fallback && error.kind() == io::ErrorKind::AddrInUse => {
            let (host, _) = address.rsplit_once(':').unwrap_or_default();
            let socket = TcpListener::bind(format!("{host}:0")).await?;
            let instead = socket.local_addr()?;
            tracing::warn!(address, %instead, "the port of the HTTP API is taken");
            Ok(socket)
        }
        bound => bound,
    }
}
