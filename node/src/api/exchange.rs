//! One request and its response: checks the head, logs in, reads the body and executes the route.

use super::failure::Failure;
use super::guard;
use super::query::Query;
use super::routes::{Answer, ROUTES, Route};
use super::stream::{Connection, Refusal, extended};
use crate::kv::{Kv, Reason};
use crate::server::Budget;
use crate::server::direct::{Caller, ClientMemory};
use axum::body::{Body, HttpBody};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, Version, header};
use axum::response::Response;
use bytes::Bytes;
use flotilla_base::threads::Workers;
use futures::StreamExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The largest body. It holds a value of 16 MiB in base64.
pub(super) const BODY_BYTES_MAX: usize = 32 << 20;
/// The longest stall of a body.
const BODY_STALL_MAX: Duration = Duration::from_secs(10);

/// The state shared by all requests.
pub(super) struct Context {
    /// Has all rights: only public routes use it as it is.
    pub(super) kv: Kv,
    pub(super) hosts: Vec<String>,
    pub(super) budget: Arc<Budget>,
    pub(super) workers: Workers,
}

/// A body or a response, which is charged to the clients' memory until it is dropped.
struct Charged {
    bytes: Vec<u8>,
    memory: ClientMemory,
}

impl Charged {
    fn empty(budget: &Arc<Budget>) -> Charged {
        Charged { bytes: Vec::new(), memory: ClientMemory::new(budget.clone()) }
    }
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Answers any request.
pub(super) async fn handle(
    State(context): State<Arc<Context>>,
    ConnectInfo(connection): ConnectInfo<Connection>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    if head.version > Version::HTTP_11 {
        // Such a connection could have many requests at once. It keeps its first deadline.
        let status = StatusCode::HTTP_VERSION_NOT_SUPPORTED;
        return failed(&Failure::new(status, "invalid", "use HTTP/1.1"), None);
    }
    connection.begin_request();
    let route = ROUTES.iter().find(|route| route.path == head.uri.path());
    let mut body_is_unread = !body.is_end_stream();
    let served = serve(&context, &connection, route, &head, (body, &mut body_is_unread)).await;
    let mut response = served.unwrap_or_else(|failure| failed(&failure, route));
    // A client that cannot log in must not keep one of the connections.
    let is_unknown = response.status() == StatusCode::UNAUTHORIZED;
    if body_is_unread || is_unknown || connection.refusal.is_some() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    connection.end_request(body_is_unread);
    let path = route.map_or("other", |route| route.path);
    let status = response.status().as_str().to_owned();
    metrics::counter!("flotilla_api_requests_total", "path" => path, "status" => status)
        .increment(1);
    response
}

async fn serve(
    context: &Context,
    connection: &Connection,
    route: Option<&'static Route>,
    head: &Parts,
    (body, body_is_unread): (Body, &mut bool),
) -> Result<Response, Failure> {
    let route = check_head(context, connection, route, head)?;
    let query = Query::parse(head.uri.query().unwrap_or_default().as_bytes(), route.parameters)?;
    let kv = match route.is_public() {
        true => context.kv.clone(),
        false => context.kv.for_caller(Caller {
            credentials: guard::credentials(&head.headers)?,
            namespace: query.optional("namespace"),
            peer: connection.peer.to_string(),
            local: connection.local.to_string(),
        })?,
    };
    if !route.writes() {
        return execute(context, route, (kv, query, Charged::empty(&context.budget))).await;
    }
    guard::check_content_type(&head.headers)?;
    let body = read_body(body, &context.budget).await?;
    *body_is_unread = false;
    execute(context, route, (kv, query, body)).await
}

fn check_head(
    context: &Context,
    connection: &Connection,
    route: Option<&'static Route>,
    head: &Parts,
) -> Result<&'static Route, Failure> {
    match connection.refusal {
        None => guard::check_sender(&head.headers, &context.hosts, connection.encrypted)?,
        Some(Refusal::NeedsTls) => {
            return Err(Failure::invalid("this port requires TLS: use https"));
        }
        Some(Refusal::TooManyConnections) => {
            let message = "too many connections (api.connections_max or limits.connections_max)";
            return Err(Failure::because(Reason::Unavailable, message));
        }
    }
    let Some(route) = route else {
        let message = "there is no such path: GET /openapi.json lists them";
        return Err(Failure::because(Reason::NotFound, message));
    };
    if head.method != route.method && (head.method != "HEAD" || route.writes()) {
        let message = format!("{} takes the method {}", route.path, route.method);
        return Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, "invalid", &message));
    }
    Ok(route)
}

/// Memory is charged as bytes arrive, so an announced length reserves nothing.
async fn read_body(body: Body, budget: &Arc<Budget>) -> Result<Charged, Failure> {
    let too_large = || {
        let message = format!("a request's body may have at most {BODY_BYTES_MAX} bytes");
        Failure::because(Reason::TooLarge, &message)
    };
    let announced = body.size_hint().exact().map(|bytes| bytes.try_into().unwrap_or(usize::MAX));
    let length_max = announced.unwrap_or(BODY_BYTES_MAX);
    if length_max > BODY_BYTES_MAX {
        return Err(too_large());
    }
    let (mut chunks, mut read) = (body.into_data_stream(), Charged::empty(budget));
    let mut deadline = Instant::now() + BODY_STALL_MAX;
    loop {
        let Ok(next) = tokio::time::timeout_at(deadline, chunks.next()).await else {
            let message = "the request's body arrived too slowly";
            return Err(Failure::new(StatusCode::REQUEST_TIMEOUT, "timeout", message));
        };
        let Some(chunk) = next else { return Ok(read) };
        let chunk = chunk.map_err(|e| Failure::invalid(&format!("cannot read the body: {e}")))?;
        let length = read.bytes.len() + chunk.len();
        if length > length_max {
            return Err(too_large());
        }
        if length > read.bytes.capacity() {
            let capacity = (length * 2).min(length_max);
            if !read.memory.resize(capacity) {
                return Err(Failure::out_of_memory());
            }
            read.bytes.reserve_exact(capacity - read.bytes.len());
        }
        read.bytes.extend_from_slice(&chunk);
        deadline = extended(deadline, chunk.len(), Instant::now(), BODY_STALL_MAX);
    }
}

/// Executes a route on the node's workers: parsing and encoding large JSON would delay the
/// heartbeats that share the sockets' runtime.
async fn execute(
    context: &Context,
    route: &'static Route,
    (kv, query, body): (Kv, Query, Charged),
) -> Result<Response, Failure> {
    let (mut send, response) = oneshot::channel();
    let memory = ClientMemory::new(context.budget.clone());
    context.workers.spawn(async move {
        let answer = tokio::select! {
            biased;
            // The client has gone.
            () = send.closed() => return,
            answer = route.execute(&kv, &query, body) => answer,
        };
        let _ = send.send(answer.and_then(|answer| charged(answer, memory, route)));
    });
    let message = "the request ended without a result";
    response.await.unwrap_or_else(|_| match route.writes() {
        true => Err(Failure::unknown(message)),
        false => Err(Failure::because(Reason::Unavailable, message)),
    })
}

/// A read is refused if its response does not fit. A write has been applied by now, so it keeps its
/// status, and its response exceeds the budget only if that was not exceeded before.
fn charged(answer: Answer, mut memory: ClientMemory, route: &Route) -> Result<Response, Failure> {
    let Answer { status, json } = answer;
    if !memory.resize(json.len()) {
        if !route.writes() {
            return Err(Failure::out_of_memory());
        }
        if !memory.overdraw(json.len()) {
            return Err(Failure::unknown(
                "unknown outcome: this request may have been applied, but its response was dropped \
                 because this node's clients together have reached limits.clients_memory_max",
            ));
        }
    }
    Ok(response(status, Bytes::from_owner(Charged { bytes: json, memory })))
}

fn response(status: StatusCode, json: Bytes) -> Response {
    let mut response = Response::new(Body::from(json));
    *response.status_mut() = status;
    for (name, value) in [
        (header::CONTENT_TYPE, "application/json"),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn failed(failure: &Failure, route: Option<&'static Route>) -> Response {
    let Answer { status, json } = Answer::new(failure.status, &failure.body());
    let extra = match status {
        StatusCode::UNAUTHORIZED => Some((header::WWW_AUTHENTICATE, r#"Basic realm="flotilla""#)),
        StatusCode::METHOD_NOT_ALLOWED => route.map(|route| (header::ALLOW, route.method)),
        StatusCode::SERVICE_UNAVAILABLE => Some((header::RETRY_AFTER, "1")),
        _ => None,
    };
    let mut response = response(status, json.into());
    if let Some((name, value)) = extra {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
