//! The HTTP port of every process: `/metrics`, `/health`, and any routes that the process adds.
//!
//! It is unauthenticated, so it should bind to loopback unless the operator decides otherwise, and
//! all its routes are read-only. `/health` reports liveness, and [`ready_route`] adds `/ready` for
//! readiness. Both return 200 or 503 with the same JSON body: supervisors and load balancers use
//! the status code, and people read the reasons.
//!
//! [`install_metrics`] must run before the first metric is used, because handles created earlier
//! record nothing.

pub use crate::exposition::{BufferedMetrics, flush_before_scrapes};

use crate::exposition;
use crate::tls::expiry;
use axum::Router;
use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use flotilla_topology::api::ProcessReport;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::{Instant, Sleep};
use tokio_util::sync::CancellationToken;

/// HTTP connections at one time; more wait in the kernel. Scrapers and a few dashboards.
pub const CONNECTIONS_MAX: usize = 256;

/// A connection that is idle for this long is closed, or an abandoned one would count against the
/// limit forever. Scrapers come every minute, and so keep theirs.
const IDLE_MAX: Duration = Duration::from_secs(90);

/// Requests that are running when the port closes get this long to end.
const DRAIN_MAX: Duration = Duration::from_secs(1);

/// How often histograms are emptied into their sums; without it their memory grows between scrapes.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);

/// How often the log warns of a certificate that expires soon.
const WARN_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Bucket bounds of every histogram whose name ends in `_seconds`: from an in-memory request over
/// the network to a serious stall.
const SECONDS_BOUNDS: [f64; 20] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002, 0.004, 0.006, 0.008, 0.012, 0.016, 0.025, 0.05,
    0.075, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

static METRICS: OnceLock<PrometheusHandle> = OnceLock::new();

/// Makes this process collect metrics; the handle renders them. Safe to call again.
pub fn install_metrics() -> PrometheusHandle {
    METRICS
        .get_or_init(|| {
            let recorder = PrometheusBuilder::new()
                .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), &SECONDS_BOUNDS)
                .expect("the list of bounds is not empty")
                .build_recorder();
            let handle = recorder.handle();
            if metrics::set_global_recorder(recorder).is_err() {
                tracing::warn!(
                    "another metrics recorder is already installed; metrics go to that one"
                );
            }
            handle
        })
        .clone()
}

/// Empties the histograms of [`install_metrics`] into their sums, if it was called. An HTTP port
/// does that by itself; a process without one must, or their memory grows.
pub fn drain_histograms() {
    exposition::flush_buffered();
    METRICS.get().into_iter().for_each(PrometheusHandle::run_upkeep);
}

static SETTINGS: OnceLock<String> = OnceLock::new();

/// Sets the settings of [`process_report`], which must hold no password. The first call counts.
#[doc(hidden)]
pub fn report_settings(text: String) {
    SETTINGS.get_or_init(|| text);
}

/// The settings and the metrics of this process, as far as it has any.
#[doc(hidden)]
pub async fn process_report() -> ProcessReport {
    let render = || METRICS.get().map(|handle| exposition::render(handle, false));
    let metrics = tokio::task::spawn_blocking(render).await.ok().flatten().unwrap_or_default();
    ProcessReport { settings: SETTINGS.get().cloned().unwrap_or_default(), metrics }
}

/// The health status of a process.
#[derive(Debug, Clone, serde::Serialize)]
pub struct Health {
    /// Whether the process should get traffic.
    pub ok: bool,
    /// Details, which depend on the kind of process.
    #[serde(flatten)]
    pub details: serde_json::Map<String, serde_json::Value>,
}

impl Health {
    /// `details` should be a JSON object; any other value is put under the key `detail`.
    pub fn new(ok: bool, details: serde_json::Value) -> Health {
        let details = match details {
            serde_json::Value::Object(details) => details,
            other => serde_json::Map::from_iter([("detail".to_owned(), other)]),
        };
        Health { ok, details }
    }
}

type HealthOf = Arc<dyn Fn() -> Health + Send + Sync>;

/// The route `/ready`, for the `extra` routes of [`Http::bind`]. `ready` says whether the process
/// can do its job now, and must not block.
pub fn ready_route(ready: impl Fn() -> Health + Send + Sync + 'static) -> Router {
    let ready: HealthOf = Arc::new(ready);
    Router::new().route("/ready", get(health_json).with_state(ready))
}

/// The HTTP port of a process. Dropping it closes it.
pub struct Http {
    local_addr: SocketAddr,
    stop: CancellationToken,
    server: JoinHandle<()>,
}

impl Http {
    /// Serves `/metrics`, `/health` by calling `health` (which must not block), and the routes of
    /// `extra`, on `addr`.
    ///
    /// # Panics
    /// If `extra` has a route that is served already.
    pub async fn bind(
        addr: impl ToSocketAddrs,
        health: impl Fn() -> Health + Send + Sync + 'static,
        extra: Router,
    ) -> io::Result<Http> {
        install_metrics();
        Http::bind_embedded(addr, health, extra).await
    }

    /// As [`Http::bind`], but installs no metrics recorder, which is the program's choice.
    /// `/metrics` answers 404 until the program calls [`install_metrics`].
    pub async fn bind_embedded(
        addr: impl ToSocketAddrs,
        health: impl Fn() -> Health + Send + Sync + 'static,
        extra: Router,
    ) -> io::Result<Http> {
        let listener = TcpListener::bind(addr).await?;
        let local_addr = listener.local_addr()?;
        let health: HealthOf = Arc::new(health);
        let router = Router::new()
            .route("/metrics", get(metrics_text))
            .route("/health", get(health_json).with_state(health))
            .merge(extra);
        let stop = CancellationToken::new();
        let server = tokio::spawn(serve(Limited::new(listener), router, stop.clone()));
        Ok(Http { local_addr, stop, server })
    }

    /// The address of the listener.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Stops accepting and gives running requests a second.
    pub async fn shutdown(mut self) {
        self.stop.cancel();
        let _ = tokio::time::timeout(DRAIN_MAX, &mut self.server).await;
    }
}

impl Drop for Http {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn serve(listener: Limited, router: Router, stop: CancellationToken) {
    let maintenance = async {
        let mut ticks = tokio::time::interval(MAINTENANCE_INTERVAL);
        // The first warning came when the certificate was read.
        let mut days = tokio::time::interval_at(Instant::now() + WARN_INTERVAL, WARN_INTERVAL);
        loop {
            tokio::select! {
                _ = ticks.tick() => drain_histograms(),
                _ = days.tick() => expiry::warn(),
            }
        }
    };
    let serving = axum::serve(listener, router).with_graceful_shutdown(stop.cancelled_owned());
    tokio::select! {
        ended = serving => if let Err(error) = ended {
            tracing::error!("the HTTP port failed: {error}");
        },
        () = maintenance => {}
    }
}

#[derive(serde::Deserialize)]
struct Scrape {
    deprecated: Option<bool>,
}

async fn metrics_text(Query(scrape): Query<Scrape>) -> Response {
    let Some(handle) = METRICS.get() else {
        let line = "this program has not called `install_metrics`\n";
        return (StatusCode::NOT_FOUND, line).into_response();
    };
    let kind = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    (kind, exposition::render(handle, scrape.deprecated.unwrap_or(true))).into_response()
}

async fn health_json(State(health): State<HealthOf>) -> Response {
    let health = health();
    let status = if health.ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(health)).into_response()
}

/// A listener that accepts no more than [`CONNECTIONS_MAX`], so that HTTP clients cannot take the
/// files that the data path needs.
struct Limited {
    listener: TcpListener,
    permits: Arc<Semaphore>,
    /// See [`IDLE_MAX`].
    idle_max: Duration,
}

impl Limited {
    fn new(listener: TcpListener) -> Limited {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Limited { listener, permits, idle_max: IDLE_MAX }
    }
}

impl axum::serve::Listener for Limited {
    type Io = Admitted;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Admitted, SocketAddr) {
        let permit = self.permits.clone().acquire_owned().await;
        // axum's own loop handles errors of accept with a pause.
        let (tcp, addr) = axum::serve::Listener::accept(&mut self.listener).await;
        let idle = Box::pin(tokio::time::sleep(self.idle_max));
        (Admitted { tcp, idle_max: self.idle_max, idle, _permit: permit.ok() }, addr)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// A connection and its permit under the connection limit.
struct Admitted {
    tcp: TcpStream,
    idle_max: Duration,
    /// The idle timer, reset by every read or write.
    idle: Pin<Box<Sleep>>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Admitted {
    /// Passes on the socket's result, or fails if the connection has been idle for too long.
    fn in_time<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.idle.as_mut().reset(Instant::now() + self.idle_max);
            return polled;
        }
        ready!(self.idle.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Admitted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.tcp).poll_read(cx, buffer);
        self.in_time(cx, polled)
    }
}

impl AsyncWrite for Admitted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.tcp).poll_write(cx, bytes);
        self.in_time(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Tls;
    use crate::tls::issue::{Authority, Request};
    use flotilla_topology::ids::{ClusterId, Identity, Role};
    use serde_json::json;
    use std::sync::atomic::{AtomicBool, Ordering};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn fetch(http: &Http, path: &str) -> String {
        let mut tcp = TcpStream::connect(http.local_addr()).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n");
        tcp.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        tcp.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn health_metrics_and_the_rest_are_served() {
        install_metrics();
        let well = Arc::new(AtomicBool::new(true));
        let seen = well.clone();
        let health = move || Health::new(seen.load(Ordering::SeqCst), json!({"groups": 3}));
        let extra = Router::new().route("/api/x", get(|| async { "extra" }));
        let http = Http::bind("127.0.0.1:0", health, extra).await.unwrap();

        let answer = fetch(&http, "/health").await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        assert!(answer.ends_with(r#"{"ok":true,"groups":3}"#), "{answer}");
        well.store(false, Ordering::SeqCst);
        assert!(fetch(&http, "/health").await.starts_with("HTTP/1.1 503"));

        metrics::counter!("flotilla_http_test_total").increment(3);
        metrics::histogram!("flotilla_http_test_seconds").record(0.003);
        let answer = fetch(&http, "/metrics").await;
        assert!(answer.contains("flotilla_http_test_total 3"), "{answer}");
        assert!(answer.contains(r#"flotilla_http_test_seconds_bucket{le="0.004"} 1"#), "{answer}");

        let authority = Authority::create("test", 20).unwrap();
        let (cluster, role, name) = (ClusterId(1), Role::Node, "n1".to_owned());
        let request = Request { days: 10, ..Request::of(Identity { cluster, role, name }) };
        let dir = tempfile::tempdir().unwrap();
        Tls::load(&authority.issue_files(&request, dir.path()).unwrap()).unwrap();
        let answer = fetch(&http, "/metrics").await;
        let left =
            answer.lines().find_map(|line| line.strip_prefix("flotilla_certificate_seconds_left "));
        let left: f64 = left.expect("it is among the metrics").parse().unwrap();
        assert!((863_000.0..=864_000.0).contains(&left), "{left}");

        assert!(fetch(&http, "/api/x").await.ends_with("extra"));
        assert!(fetch(&http, "/nothing").await.starts_with("HTTP/1.1 404"));
        http.shutdown().await;
    }

    #[tokio::test]
    async fn idle_connections_do_not_block_new_ones() {
        let idle_max = Duration::from_secs(1);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local_addr = listener.local_addr().unwrap();
        let (router, stop) =
            (Router::new().route("/", get(|| async { "here" })), CancellationToken::new());
        let limited = Limited { idle_max, ..Limited::new(listener) };
        let server = tokio::spawn(serve(limited, router, stop.clone()));
        let http = Http { local_addr, stop, server };
        let mut silent = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            silent.push(TcpStream::connect(local_addr).await.unwrap());
        }
        let answer = tokio::time::timeout(Duration::from_secs(20), fetch(&http, "/")).await;
        assert!(
            answer.is_ok_and(|answer| answer.ends_with("here")),
            "idle connections block the port"
        );
    }
}
