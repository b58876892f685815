//! The addresses of the nodes' HTTP APIs. A node uses a free port if its usual one is taken, so
//! only the node knows its address.

use super::layout::{Layout, Node};
use flotilla_node::config::ApiConfig;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// How long a node may take to answer. A paused one never does.
const ASK_MAX: Duration = Duration::from_secs(2);

/// The last known address of each node that has an API.
#[derive(Default)]
pub struct Apis(parking_lot::Mutex<BTreeMap<String, String>>);

fn usual(node: &Node) -> Option<String> {
    ApiConfig::beside(node.at.resp.parse::<SocketAddr>().ok()?.port()).listen
}

/// Turns the API on in a node's configuration.
pub fn configure(config: &mut Value, node: &Node) {
    config["listen"]["api"] = json!(usual(node));
    config["api"] = json!({ "port_fallback": true });
}

impl Apis {
    /// Asks the running nodes.
    pub async fn refresh(&self, layout: &Layout) {
        let nodes = layout.clusters.iter().flat_map(|cluster| &cluster.nodes);
        let asked = nodes.map(|node| async move {
            let answer = flotilla_net::http_client::get(&node.at.http, "/addresses", ASK_MAX).await;
            let addresses: Value = serde_json::from_slice(&answer.ok()?.body).ok()?;
            Some((node.name.clone(), super::bind::local(addresses["api"].as_str()?)))
        });
        let found = futures::future::join_all(asked).await;
        self.0.lock().extend(found.into_iter().flatten());
    }

    /// The address that a node gave last, or else its usual one.
    pub fn of(&self, node: &Node) -> Option<String> {
        self.0.lock().get(&node.name).cloned().or_else(|| usual(node))
    }
}
