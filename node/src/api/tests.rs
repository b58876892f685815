//! The OpenAPI description against the routes, and the limits of a node's port.

use super::exchange::BODY_BYTES_MAX;
use super::query::Query;
use super::routes::{OPENAPI, ROUTES};
use crate::config::ApiConfig;
use crate::{Config, Node};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use proptest::prelude::*;
use serde_json::Value;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[test]
fn the_openapi_description_has_exactly_the_routes_and_their_parameters() {
    let document: Value = serde_json::from_str(OPENAPI).unwrap();
    assert_eq!(document["paths"].as_object().unwrap().len(), ROUTES.len());
    let resolved = |value: &Value| match value["$ref"].as_str() {
        Some(reference) => document.pointer(&reference[1..]).unwrap().clone(),
        None => value.clone(),
    };
    for route in &ROUTES {
        let methods = document["paths"][route.path].as_object().expect(route.path);
        let operation = &methods[&route.method.to_lowercase()];
        let parameters = operation["parameters"].as_array().into_iter().flatten();
        let names: Vec<Value> = parameters.map(|one| resolved(one)["name"].clone()).collect();
        assert_eq!((methods.len(), names == route.parameters), (1, true), "{route:?}");
        assert_eq!(operation["requestBody"].is_object(), route.writes(), "{route:?}");
        assert_eq!(operation["security"].is_array(), route.is_public(), "{route:?}");
    }
    for reference in OPENAPI.split("\"$ref\": \"#").skip(1) {
        let pointer = reference.split('"').next().unwrap();
        assert!(document.pointer(pointer).is_some(), "{pointer}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_bytes_pass_through_a_query_and_through_json(bytes: Vec<u8>, text: String) {
        let query = format!("key={}", percent_encode(&bytes, NON_ALPHANUMERIC));
        let query = Query::parse(query.as_bytes(), &["key"]).unwrap();
        prop_assert_eq!(query.required("key").unwrap(), &bytes[..]);
        for data in [bytes, text.into_bytes()].map(|bytes| super::data::Data(bytes.into())) {
            let json = serde_json::to_value(&data).unwrap();
            prop_assert_eq!(json.is_string(), std::str::from_utf8(&data.0).is_ok());
            prop_assert_eq!(serde_json::from_value::<super::data::Data>(json).unwrap(), data);
        }
    }
}

async fn start(connections_max: usize) -> (Node, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::standalone(dir.path().to_owned(), 0);
    let any = || "127.0.0.1:0".to_owned();
    (config.listen.resp, config.listen.cluster_resp, config.listen.http) = (any(), any(), any());
    (config.memory, config.limits.clients_memory_max) = (Some(128 << 20), 32 << 20);
    let hosts = vec!["db.example".to_owned()];
    config.api = ApiConfig { listen: Some(any()), hosts, connections_max, port_fallback: false };
    (Node::start(config, true).await.unwrap(), dir)
}

async fn send(node: &Node, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(node.api_address().unwrap()).await.unwrap();
    // The node may close the connection first.
    let _ = stream.write_all(bytes).await;
    stream
}

async fn response(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    let _ = stream.read_to_end(&mut bytes).await;
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Repeats a request until its response contains `wanted`.
async fn until(node: &Node, request: &[u8], wanted: &str) {
    let repeat = async {
        while !response(send(node, request).await).await.contains(wanted) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), repeat).await.expect(wanted);
}

fn post(length: usize, body: &str) -> Vec<u8> {
    let head = "POST /set HTTP/1.1\r\nConnection: close\r\nContent-Type: application/json";
    format!("{head}\r\nContent-Length: {length}\r\n\r\n{body}").into_bytes()
}

const MEMBERS: &[u8] = b"GET /members HTTP/1.1\r\nHost: db.example\r\nConnection: close\r\n\r\n";

#[tokio::test(flavor = "multi_thread")]
async fn connections_and_heads_are_limited() {
    let (node, _dir) = start(2).await;
    let idle = [send(&node, b"").await, send(&node, b"GET /hea").await];
    let refused = response(send(&node, MEMBERS).await).await;
    assert!(
        refused.starts_with("HTTP/1.1 503") && refused.contains("connections_max"),
        "{refused}"
    );
    drop(idle);
    until(&node, MEMBERS, "HTTP/1.1 200").await;
    let long = format!("GET /health HTTP/1.1\r\nPadding: {}\r\n\r\n", "x".repeat(400_000));
    assert!(!response(send(&node, long.as_bytes()).await).await.contains("node_id"));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_in_flight_share_the_memory_of_clients_and_a_stop_ends_them() {
    let (node, _dir) = start(16).await;
    let body = format!(r#"{{"key": "k", "value": "{}"}}"#, "v".repeat(1 << 20));
    let whole = post(body.len(), &body);
    // An announced length alone holds nothing.
    let announced = send(&node, &post(BODY_BYTES_MAX, "{")).await;
    until(&node, &whole, "HTTP/1.1 200").await;
    let stalled = send(&node, &post(BODY_BYTES_MAX, &" ".repeat(BODY_BYTES_MAX - 1))).await;
    until(&node, &whole, "clients_memory_max").await;
    drop(stalled);
    until(&node, &whole, "HTTP/1.1 200").await;
    let address = node.api_address().unwrap();
    node.shutdown().await;
    assert!(!response(announced).await.contains("HTTP/1.1 200"));
    assert!(TcpStream::connect(address).await.is_err());
}
