//! Serves the RPCs that other PDs send through a [`Standby`](super::Standby).

use super::{RelayedRead, from_leader, permission_check};
use crate::driver::{DriverHandle, encode};
use crate::state::{Input, ReturnStage};
use bytes::Bytes;
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, Client, Expect, ReplyTo, RpcRefused, kinds};
use flotilla_topology::api::{PdResponse, Response};
use flotilla_topology::ids::{ClusterId, Identity, Role};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The longest wait for a node's answer to a relayed read.
pub(super) const READ_DEADLINE: Duration = Duration::from_secs(60);
/// Requests in hand. A returning cluster sends one at a time. More are refused.
const REQUESTS_MAX: usize = 16;
/// A read names about 256 KiB of keys, each a few times.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// The code of every refusal here. It follows those of PD's other RPCs.
const REFUSED: u16 = RpcRefused::FIRST_FREE + 8;

/// The surviving side of a return, and the receiver of the notices of this cluster's other PDs.
pub(crate) struct ReturnService {
    driver: DriverHandle,
    tls: Tls,
    room: Arc<Semaphore>,
    nodes: Mutex<BTreeMap<String, Client>>,
}

impl ReturnService {
    pub(crate) fn new(driver: DriverHandle, tls: Tls) -> Arc<ReturnService> {
        let room = Arc::new(Semaphore::new(REQUESTS_MAX));
        Arc::new(ReturnService { driver, tls, room, nodes: Mutex::default() })
    }

    pub(crate) fn serves(kind: u16) -> bool {
        [kinds::RETURN_CALL, kinds::RETURN_READ, kinds::RETURN_NOTICES].contains(&kind)
    }

    pub(crate) fn call(self: &Arc<Self>, peer: &Identity, kind: u16, payload: Bytes, to: ReplyTo) {
        let (service, peer) = (Arc::clone(self), peer.clone());
        let Ok(permit) = Arc::clone(&self.room).try_acquire_owned() else {
            return to.send(Err(RpcRefused::new(REFUSED, "PD is overloaded: try again")));
        };
        tokio::spawn(async move {
            let answer = service.answer(peer, kind, payload).await;
            drop(permit);
            to.send(answer.map_err(|reason| RpcRefused::new(REFUSED, reason)));
        });
    }

    async fn answer(&self, peer: Identity, kind: u16, payload: Bytes) -> Result<Bytes, String> {
        let is_own = peer.cluster == self.tls.identity().cluster;
        if peer.role != Role::Pd || is_own != (kind == kinds::RETURN_NOTICES) {
            return Err(format!("{peer} may not send requests of kind {kind}"));
        }
        if payload.len() > REQUEST_BYTES_MAX {
            return Err(format!("the request exceeds the limit of {REQUEST_BYTES_MAX} bytes"));
        }
        let malformed = |error: serde_json::Error| format!("malformed request: {error}");
        let input = match kind {
            kinds::RETURN_READ => return self.relay(peer.cluster, &payload).await,
            kinds::RETURN_CALL => {
                let request = serde_json::from_slice(&payload).map_err(malformed)?;
                Input::PeerRequest { from: peer.cluster, request }
            }
            _ => {
                let lines = serde_json::from_slice(&payload).map_err(malformed)?;
                Input::ReturnNotices { pd: peer.name, lines, stage: ReturnStage::Idle }
            }
        };
        self.ask_driver(input).await.map(|answer| encode(&answer))
    }

    async fn ask_driver(&self, input: Input) -> Result<Response, String> {
        self.driver.call(input).await.ok_or_else(|| "PD is overloaded: try again".to_owned())
    }

    /// The node limits a PD's reads to the namespaces that have a home.
    async fn relay(&self, from: ClusterId, payload: &Bytes) -> Result<Bytes, String> {
        let check = Input::PeerRequest { from, request: permission_check(from) };
        if let PdResponse::Refused { reason } = from_leader(self.ask_driver(check).await?)?.answer {
            return Err(reason);
        }
        let RelayedRead { node, kind, payload } =
            RelayedRead::decode(payload).map_err(|error| format!("malformed request: {error}"))?;
        let client = self.client(&node).ok_or_else(|| format!("there is no node {node:?}"))?;
        let answer = client.call(Class::Bulk, kind, payload, READ_DEADLINE).await;
        answer.map_err(|error| format!("node `{node}`: {error}"))
    }

    fn client(&self, name: &str) -> Option<Client> {
        let map = Arc::clone(&self.driver.view()?.map);
        let address = |name: &str| map.node(name).map(|node| node.addresses.rpc.as_str());
        let mut nodes = self.nodes.lock();
        nodes.retain(|name, client| address(name) == Some(client.addr()));
        let address = address(name)?.to_owned();
        let expect = Expect { cluster: map.cluster, role: Role::Node, name: Some(name.to_owned()) };
        let dial = || Client::new(address, &self.tls, expect);
        Some(nodes.entry(name.to_owned()).or_insert_with(dial).clone())
    }
}
