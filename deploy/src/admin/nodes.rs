//! Calls with JSON payloads to the RPC ports of nodes.

use crate::exit::{self, Exit};
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, Client, Expect};
use flotilla_topology::api::{ClusterMap, NodeInfo};
use flotilla_topology::ids::Role;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// A node may have to flush its store first.
const DEADLINE: Duration = Duration::from_secs(120);

/// Makes one call. An error has the exit code for a node that cannot be reached.
pub async fn call<T: DeserializeOwned>(
    tls: &Tls,
    (map, node): (&ClusterMap, &NodeInfo),
    kind: u16,
    request: &impl Serialize,
) -> anyhow::Result<T> {
    let expect = Expect { cluster: map.cluster, role: Role::Node, name: Some(node.name.clone()) };
    let client = Client::new(node.addresses.rpc.clone(), tls, expect);
    let answer =
        client.call(Class::Bulk, kind, serde_json::to_vec(request)?.into(), DEADLINE).await;
    let failed =
        |error| Exit::error(exit::CANNOT_CONNECT, format!("node `{}`: {error}", node.name));
    Ok(serde_json::from_slice(&answer.map_err(failed)?)?)
}
