//! The calls about a node's activity on its RPC port. Their payloads are JSON.

use super::Activity;
use crate::rpc::{REFUSED_NOW, REFUSED_PAYLOAD, REFUSED_ROLE};
use bytes::Bytes;
use flotilla_net::transport::{ReplyTo, RpcRefused, Service, kinds};
use flotilla_topology::api::WaitsRequest;
use flotilla_topology::ids::{Identity, Role};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Operators' requests in hand. More are refused.
const REQUESTS_MAX: usize = 8;

/// Serves these calls, and passes all others on.
pub(in crate::process) struct ActivityService {
    others: Arc<dyn Service>,
    activity: Arc<Activity>,
    room: Arc<Semaphore>,
    runtime: Handle,
}

impl ActivityService {
    pub(in crate::process) fn around(others: Arc<dyn Service>, activity: Arc<Activity>) -> Self {
        let room = Arc::new(Semaphore::new(REQUESTS_MAX));
        ActivityService { others, activity, room, runtime: Handle::current() }
    }
}

fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, RpcRefused> {
    serde_json::from_slice(payload).map_err(|why| RpcRefused::new(REFUSED_PAYLOAD, why.to_string()))
}

async fn answer(activity: Arc<Activity>, kind: u16, payload: Bytes) -> Result<Value, RpcRefused> {
    match kind {
        kinds::WAITS => {
            let WaitsRequest { group, alerts } = decode(&payload)?;
            if alerts {
                activity.probe.alert();
            }
            Ok(json!(activity.spans_of(group)))
        }
        kinds::ACTIVITY => {
            let request = decode(&payload)?;
            let report = tokio::task::spawn_blocking(move || json!(activity.report(request)));
            report.await.map_err(|_| RpcRefused::new(REFUSED_NOW, "the node is stopping"))
        }
        _ => {
            let mut report = flotilla_net::http::process_report().await;
            report.settings += &format!("\n# CONFIG GET\n{}", activity.server.settings());
            Ok(json!(report))
        }
    }
}

impl Service for ActivityService {
    fn call(&self, peer: &Identity, kind: u16, payload: Bytes, reply: ReplyTo) {
        let permit = match (kind, peer.role) {
            (kinds::WAITS, Role::Node) => None,
            (kinds::ACTIVITY | kinds::PROCESS_REPORT, Role::Client) => {
                let Ok(permit) = self.room.clone().try_acquire_owned() else {
                    let line = "too many operators are asking this node: try again";
                    return reply.send(Err(RpcRefused::new(REFUSED_NOW, line)));
                };
                Some(permit)
            }
            (kinds::WAITS | kinds::ACTIVITY | kinds::PROCESS_REPORT, _) => {
                let line = format!("{peer} may not send requests of kind {kind}");
                return reply.send(Err(RpcRefused::new(REFUSED_ROLE, line)));
            }
            _ => return self.others.call(peer, kind, payload, reply),
        };
        let answer = answer(self.activity.clone(), kind, payload);
        self.runtime.spawn(async move {
            reply.send(answer.await.map(|value| value.to_string().into()));
            drop(permit);
        });
    }
}
