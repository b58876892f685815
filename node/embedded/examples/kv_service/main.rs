//! A replicated key-value service over HTTP, for text keys and values. Each process embeds one node.
//!
//! ```text
//! kv_service certificates kv-data/authority n1.toml n2.toml n3.toml
//! kv_service serve n1.toml    # likewise n2.toml and n3.toml
//! curl 127.0.0.1:8002/set -H 'content-type: application/json' -d '{"key": "k", "value": "v"}'
//! curl '127.0.0.1:8003/get?key=k'
//! ```
//!
//! It has no authentication, so its files keep it on loopback.

use axum::extract::{Query, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use flotilla_embedded::{
    Compare, Condition, Config, Error, MemberChange, RaftNode, Scan, Txn, Write,
};
use serde::Deserialize;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const USAGE: &str = "usage: kv_service certificates AUTHORITY FILE... | kv_service serve FILE";

type Failure = Box<dyn std::error::Error>;
type Node = State<Arc<RaftNode>>;
type Answer = Result<Json<Value>, Refusal>;

/// The service's file. The node's configuration is one table of it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    http_addr: String,
    node: Config,
}

#[tokio::main]
async fn main() -> ExitCode {
    let logs = tracing_subscriber::fmt().with_writer(std::io::stderr);
    logs.with_env_filter("warn,flotilla=info").init();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["certificates", authority, files @ ..] if !files.is_empty() => issue(authority, files),
        ["serve", file] => serve(file).await,
        _ => Err(USAGE.into()),
    };
    if let Err(error) = &outcome {
        eprintln!("kv_service: {error}");
    }
    ExitCode::from(u8::from(outcome.is_err()))
}

fn load(path: &str) -> Result<File, Failure> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))?;
    Ok(toml::from_str(&text).map_err(|error| format!("{path}: {error}"))?)
}

fn issue(authority: &str, files: &[&str]) -> Result<(), Failure> {
    for file in files {
        for certificate in flotilla_embedded::issue_certificates(&load(file)?.node, authority)? {
            println!("issued {}", certificate.display());
        }
    }
    Ok(())
}

async fn serve(file: &str) -> Result<(), Failure> {
    let File { http_addr, node } = load(file)?;
    let listener = tokio::net::TcpListener::bind(&http_addr).await;
    let listener = listener.map_err(|error| format!("cannot listen on {http_addr}: {error}"))?;
    // Signals are the program's business.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let node = Arc::new(RaftNode::start(node).await?);
    let routes = Router::new()
        .route("/get", get(read))
        .route("/set", post(set))
        .route("/delete", post(delete))
        .route("/batch_write", post(batch_write))
        .route("/compare_and_set", post(compare_and_set))
        .route("/getset", post(getset))
        .route("/prefix", get(prefix))
        .route("/members", get(members))
        .route("/join", post(join))
        .route("/leave", post(leave))
        .route("/health", get(health))
        .layer(from_fn(check_host))
        .with_state(node.clone());
    println!("serving at http://{}", listener.local_addr()?);
    let served = tokio::select! {
        served = axum::serve(listener, routes) => served,
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        // The node has failed, and `shutdown` returns the reason.
        _ = node.stopped() => Ok(()),
    };
    node.shutdown().await?;
    Ok(served?)
}

/// Keeps out web pages whose own host name has been pointed at this machine.
async fn check_host(request: Request, next: Next) -> Response {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let host = host.unwrap_or_default();
    match host.parse::<SocketAddr>().is_ok() || host.starts_with("localhost:") {
        true => next.run(request).await,
        false => (StatusCode::FORBIDDEN, "use an IP address or localhost\n").into_response(),
    }
}

/// Tells the client which of the two failed outcomes a call had.
struct Refusal(Error);

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal(error)
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let (status, outcome) = match &self.0 {
            Error::Unknown { .. } => (StatusCode::GATEWAY_TIMEOUT, "unknown"),
            error if error.is_retryable() => (StatusCode::SERVICE_UNAVAILABLE, "not_applied"),
            Error::NotApplied { .. } => (StatusCode::BAD_REQUEST, "not_applied"),
        };
        (status, Json(json!({ "outcome": outcome, "error": self.0.to_string() }))).into_response()
    }
}

#[derive(Deserialize)]
struct Key {
    key: String,
}

#[derive(Deserialize)]
struct Pair {
    key: String,
    value: String,
}

fn text(bytes: impl AsRef<[u8]>) -> String {
    String::from_utf8_lossy(bytes.as_ref()).into_owned()
}

async fn read(node: Node, Query(Key { key }): Query<Key>) -> Answer {
    Ok(Json(json!({ "value": node.read(key).await?.map(text) })))
}

async fn set(node: Node, Json(Pair { key, value }): Json<Pair>) -> Answer {
    node.write(Write::set(key, value)).await?;
    Ok(Json(json!({})))
}

async fn delete(node: Node, Json(Key { key }): Json<Key>) -> Answer {
    node.write(Write::delete(key)).await?;
    Ok(Json(json!({})))
}

/// Takes `[["a", "1"], ["b", null]]`, where `null` deletes.
async fn batch_write(node: Node, Json(batch): Json<Vec<(String, Option<String>)>>) -> Answer {
    let write = |(key, value): (String, Option<String>)| match value {
        Some(value) => Write::set(key, value),
        None => Write::delete(key),
    };
    node.batch_write(batch.into_iter().map(write).collect()).await?;
    Ok(Json(json!({})))
}

#[derive(Deserialize)]
struct Swap {
    key: String,
    /// `null` if the key must not exist.
    expected: Option<String>,
    value: String,
}

async fn compare_and_set(node: Node, Json(Swap { key, expected, value }): Json<Swap>) -> Answer {
    let compare = expected.map_or(Compare::NotExists, |expected| Compare::Equal(expected.into()));
    let txn = Txn {
        conditions: vec![Condition::new(&key, compare)],
        if_then: vec![Write::set(key, value)],
        ..Txn::default()
    };
    Ok(Json(json!({ "set": node.txn(txn).await?.branch })))
}

async fn getset(node: Node, Json(Pair { key, value }): Json<Pair>) -> Answer {
    Ok(Json(json!({ "previous": node.getset(key, value).await?.map(text) })))
}

#[derive(Deserialize)]
struct Prefix {
    prefix: String,
    after: Option<String>,
}

async fn prefix(node: Node, Query(Prefix { prefix, after }): Query<Prefix>) -> Answer {
    let page =
        node.scan_prefix(Scan { after: after.map(Into::into), ..Scan::prefix(prefix) }).await?;
    let items: Vec<_> = page.items.iter().map(|(key, value)| [text(key), text(value)]).collect();
    Ok(Json(json!({ "items": items, "next": page.next.map(text) })))
}

async fn members(node: Node) -> Answer {
    let members = node.get_members()?.into_iter().map(|member| {
        json!({ "name": member.name, "alive": member.alive, "state": member.state.as_str() })
    });
    Ok(Json(members.collect()))
}

#[derive(Deserialize)]
struct Name {
    name: String,
}

fn progress(change: MemberChange) -> Json<Value> {
    Json(json!({ "done": change.done, "state": change.state.as_str(), "message": change.message }))
}

async fn join(node: Node, Json(Name { name }): Json<Name>) -> Answer {
    Ok(progress(node.add_node(&name).await?))
}

async fn leave(node: Node, Json(Name { name }): Json<Name>) -> Answer {
    Ok(progress(node.remove_node(&name).await?))
}

async fn health(node: Node) -> Answer {
    node.wait_ready(Duration::ZERO).await?;
    Ok(Json(json!({})))
}
