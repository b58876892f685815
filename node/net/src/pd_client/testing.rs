//! A scripted PD on a real port, for the tests of its clients.

use crate::tls::Tls;
use crate::tls::issue::Authority;
use crate::transport::{ReplyTo, Server, Service};
use bytes::Bytes;
use flotilla_topology::api::{ClusterMap, PdCall, PdResponse};
use flotilla_topology::ids::{ClusterId, Epoch, GroupId, Identity, Role};
use std::sync::Arc;

/// A service that answers each request with a closure.
struct MockPd<F>(F);

impl<F: Fn(PdCall) -> PdResponse + Send + Sync + 'static> Service for MockPd<F> {
    fn call(&self, _: &Identity, _: u16, payload: Bytes, reply: ReplyTo) {
        let answer = (self.0)(serde_json::from_slice(&payload).unwrap());
        reply.send(Ok(serde_json::to_vec(&answer).unwrap().into()));
    }
}

pub fn tls(authority: &Authority, role: Role, name: &str) -> Tls {
    authority.tls(Identity { cluster: ClusterId(1), role, name: name.into() }).unwrap()
}

/// Starts a mock PD that responds with `answer`.
pub async fn play(
    authority: &Authority,
    answer: impl Fn(PdCall) -> PdResponse + Send + Sync + 'static,
) -> Server {
    let tls = tls(authority, Role::Pd, "pd");
    Server::bind("127.0.0.1:0", &tls, |_: &Identity| true, Arc::new(MockPd(answer))).await.unwrap()
}

pub fn map(epoch: u64, revision: u64, next_group: u32) -> ClusterMap {
    let (epoch, next_group) = (Epoch(epoch), GroupId(next_group));
    ClusterMap { epoch, revision, next_group, ..ClusterMap::new(ClusterId(1), "east") }
}
