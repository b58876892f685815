//! Calls with JSON payloads to the RPC ports of nodes and PDs.

use crate::exit::{self, Exit};
use anyhow::Context;
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, Client, Expect, RpcError, RpcRefused};
use flotilla_topology::api::{ClusterMap, NodeInfo};
use flotilla_topology::ids::Role;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// A node may have to flush its store first.
const DEADLINE: Duration = Duration::from_secs(120);
/// The time for an answer from memory, by a process that may be short of CPU.
pub const READ_DEADLINE: Duration = Duration::from_secs(8);

/// A client of a node's RPC port.
pub fn client(tls: &Tls, map: &ClusterMap, node: &NodeInfo) -> Client {
    let expect = Expect { cluster: map.cluster, role: Role::Node, name: Some(node.name.clone()) };
    Client::new(node.addresses.rpc.clone(), tls, expect)
}

/// Makes one call. An error has the exit code for a node that cannot be reached.
pub async fn call<T: DeserializeOwned>(
    tls: &Tls,
    (map, node): (&ClusterMap, &NodeInfo),
    kind: u16,
    request: &impl Serialize,
) -> anyhow::Result<T> {
    let (client, request) = (client(tls, map, node), serde_json::to_vec(request)?.into());
    let answer = client.call(Class::Bulk, kind, request, DEADLINE).await;
    let failed =
        |error| Exit::error(exit::CANNOT_CONNECT, format!("node `{}`: {error}", node.name));
    Ok(serde_json::from_slice(&answer.map_err(failed)?)?)
}

/// Asks a node or a PD for something that releases before 0.6.0 do not have.
pub async fn read<T: DeserializeOwned>(
    client: &Client,
    kind: u16,
    request: &impl Serialize,
) -> anyhow::Result<T> {
    match client.call(Class::Bulk, kind, serde_json::to_vec(request)?.into(), READ_DEADLINE).await {
        Ok(answer) => serde_json::from_slice(&answer).context("its answer cannot be read"),
        Err(RpcError::Refused(refused)) if refused.code == RpcRefused::UNKNOWN_KIND => {
            anyhow::bail!("it runs a release before 0.6.0: upgrade it")
        }
        Err(error) => Err(error.into()),
    }
}
