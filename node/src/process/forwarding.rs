//! The call on the node's RPC port with which a syncer delivers another cluster's writes.

use crate::router::Router;
use crate::rpc::{REFUSED_PAYLOAD, REFUSED_ROLE};
use crate::server::direct::Direct;
use bytes::Bytes;
use flotilla_group::messages::relay::{RelayRequest, Relayed};
use flotilla_net::transport::{ReplyTo, RpcRefused, Service, kinds};
use flotilla_topology::ids::{Identity, Role};
use std::sync::Arc;

/// Serves this call, and passes all others on.
pub(super) struct ForwardingService {
    pub(super) others: Arc<dyn Service>,
    /// `None` unless the node has opted in, by having a forwarding port.
    pub(super) router: Option<Arc<Router>>,
    pub(super) clients: Direct,
}

impl Service for ForwardingService {
    fn call(&self, peer: &Identity, kind: u16, payload: Bytes, reply: ReplyTo) {
        if kind != kinds::RELAYED {
            return self.others.call(peer, kind, payload, reply);
        }
        if peer.role != Role::Syncer {
            let line = format!("{peer} may not send requests of kind {kind}");
            return reply.send(Err(RpcRefused::new(REFUSED_ROLE, line)));
        }
        let request = match RelayRequest::decode(&payload) {
            Ok(request) => request,
            Err(why) => return reply.send(Err(RpcRefused::new(REFUSED_PAYLOAD, why.to_string()))),
        };
        let Some(router) = self.router.clone() else {
            let reason = "its nodes accept forwarded writes only if they have a forwarding_port";
            return reply.send(Ok(Relayed::Refused(reason.into()).encode()));
        };
        let tracked = match self.clients.track_write() {
            Ok(tracked) => tracked,
            Err(reason) => return reply.send(Ok(Relayed::Unavailable(reason.into()).encode())),
        };
        self.clients.workers().spawn(async move {
            reply.send(Ok(router.serve_forwarded(request).await.encode()));
            drop(tracked);
        });
    }
}
