//! The calls about definitions on the node's RPC port.
//!
//! PD's read the local replica without a barrier, so that they wake no idle group. An old state
//! does no harm: its versions lose, and a change that is based on it is refused.

use crate::router::{Router, RoutingTable};
use crate::rpc::{REFUSED_NOW, REFUSED_ROLE};
use bytes::Bytes;
use flotilla_definitions::messages::{Bodies, Body, GroupLedgers, NodeQuery, decode, encode};
use flotilla_group::leader::versions;
use flotilla_net::transport::{ReplyTo, RpcRefused, Service, kinds};
use flotilla_topology::ids::{GroupId, Identity, Role};
use std::sync::Arc;
use tokio::runtime::Handle;

/// Serves these calls, and passes all others on.
pub(super) struct DefinitionService {
    others: Arc<dyn Service>,
    routes: Arc<RoutingTable>,
    router: Arc<Router>,
    runtime: Handle,
}

impl DefinitionService {
    pub(super) fn around(
        others: Arc<dyn Service>,
        routes: &Arc<RoutingTable>,
        router: &Arc<Router>,
    ) -> Arc<DefinitionService> {
        let (routes, router) = (routes.clone(), router.clone());
        Arc::new(DefinitionService { others, routes, router, runtime: Handle::current() })
    }
}

impl Service for DefinitionService {
    fn call(&self, peer: &Identity, kind: u16, payload: Bytes, reply: ReplyTo) {
        if kind != kinds::NODE_DEFINITIONS {
            return self.others.call(peer, kind, payload, reply);
        } else if !matches!(peer.role, Role::Pd | Role::Node) {
            let line = format!("{peer} may not send requests of kind {kind}");
            return reply.send(Err(RpcRefused::new(REFUSED_ROLE, line)));
        }
        let (routes, router, role) = (self.routes.clone(), self.router.clone(), peer.role);
        self.runtime.spawn(async move {
            let answer = answer(routes, router, role, payload).await;
            reply.send(answer.map_err(|reason| RpcRefused::new(REFUSED_NOW, reason)));
        });
    }
}

async fn answer(
    routes: Arc<RoutingTable>,
    router: Arc<Router>,
    role: Role,
    payload: Bytes,
) -> Result<Bytes, String> {
    let read = match decode(&payload)? {
        NodeQuery::Confirm(group, subject) => {
            return Ok(encode(&routes.leader_receipt(group, &subject).await));
        }
        _ if role != Role::Pd => return Err("only PD may read and change definitions".to_owned()),
        NodeQuery::List(groups) => tokio::task::spawn_blocking(move || {
            Ok(encode(&Vec::from_iter(groups.into_iter().filter_map(|id| ledgers(&routes, id)))))
        }),
        NodeQuery::Fetch(id, kind, wanted) => tokio::task::spawn_blocking(move || {
            let group = routes.group(id).ok_or_else(|| format!("group {id} has moved"))?;
            let all = versions::bodies(&group.rows(), kind).map_err(|error| error.to_string())?;
            let bodies = wanted.iter().map(|key| all.get(key).map(|body| Body::new(body)));
            Ok::<_, String>(encode(&bodies.collect::<Bodies>()))
        }),
        NodeQuery::SetEvents(namespace, events) => {
            router.follow_events(namespace, &events).await?;
            return Ok(encode(&()));
        }
        NodeQuery::Apply(namespace, kind, changes, bodies) => {
            let bodies = bodies.iter().map(Body::bytes).collect();
            return Ok(encode(
                &router.follow_definitions((namespace, kind), changes, bodies).await,
            ));
        }
    };
    read.await.map_err(|error| error.to_string())?
}

/// `None` if the node cannot read them now, which PD reports.
fn ledgers(routes: &RoutingTable, group: GroupId) -> Option<GroupLedgers> {
    let rows = routes.group(group)?.rows();
    versions::ledgers(&rows, group).ok()
}
