//! Hands the requests that other clusters forward to the nodes of this one.
//!
//! The live node with the fewest requests in flight is asked first, so a frozen one attracts few
//! even before its connection times out. The next is asked only if nothing was executed.

use bytes::Bytes;
use flotilla_client::leader::NodeClients;
use flotilla_group::messages::relay::{RELAY_TIME_MAX, RelayRequest, Relayed};
use flotilla_net::transport::{Class, RpcError, RpcRefused, kinds};
use flotilla_topology::api::ClusterMap;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// For this long, a node that has refused or failed to answer is asked after the others.
const AVOIDED_FOR: Duration = Duration::from_secs(10);

/// The nodes that execute forwarded requests.
pub struct Executors {
    clients: NodeClients,
    records: Records,
}

impl Executors {
    /// `clients` must not be those of replication, whose connections the requests would fill.
    pub fn new(clients: NodeClients) -> Executors {
        Executors { clients, records: Records::default() }
    }

    /// Has at most one node execute the request.
    pub async fn execute(&self, map: &ClusterMap, request: RelayRequest) -> Relayed {
        let payload = request.encode();
        drop(request);
        let call = |node: &str| {
            let (client, payload) = (self.clients.get(map, node), payload.clone());
            async move {
                let client = client.ok_or_else(|| RpcError::Unreachable("no address".into()))?;
                client.call(Class::Forward, kinds::RELAYED, payload, RELAY_TIME_MAX).await
            }
        };
        self.records.ask_in_turn(map, call).await
    }
}

/// What is known of each node, by its name.
#[derive(Default)]
struct Records(Mutex<HashMap<String, Record>>);

#[derive(Default, Clone, Copy)]
struct Record {
    in_flight: usize,
    failed: Option<Instant>,
    refused: Option<Instant>,
}

/// Counts a request to a node until it is dropped.
struct Attempt<'a> {
    records: &'a Records,
    node: &'a str,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.records.update(self.node, |record| record.in_flight -= 1);
    }
}

impl Records {
    fn update(&self, node: &str, change: impl FnOnce(&mut Record)) {
        change(self.0.lock().entry(node.to_owned()).or_default());
    }

    /// All nodes, the most promising first. The map may be wrong about those that it calls dead.
    fn order<'a>(&self, map: &'a ClusterMap) -> Vec<&'a str> {
        let mut records = self.0.lock();
        if records.len() > map.nodes.len() {
            records.retain(|name, record| record.in_flight > 0 || map.node(name).is_some());
        }
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| at.elapsed() < AVOIDED_FOR);
        let mut nodes: Vec<_> = map.nodes.iter().collect();
        nodes.sort_by_cached_key(|node| {
            let record = records.get(&node.name).copied().unwrap_or_default();
            let doubts = (!node.alive, is_recent(record.failed), is_recent(record.refused));
            (doubts, record.in_flight, rand::random::<u32>())
        });
        nodes.into_iter().map(|node| node.name.as_str()).collect()
    }

    async fn ask_in_turn<F: Future<Output = Result<Bytes, RpcError>>>(
        &self,
        map: &ClusterMap,
        call: impl Fn(&str) -> F,
    ) -> Relayed {
        let (mut unavailable, mut refused) = (None, None);
        for node in self.order(map) {
            self.update(node, |record| record.in_flight += 1);
            let _attempt = Attempt { records: self, node };
            let answer = call(node).await;
            let has_failed = answer.is_err();
            let outcome = outcome_of(node, answer);
            self.update(node, |record| {
                record.failed = has_failed.then(Instant::now);
                record.refused = matches!(outcome, Relayed::Refused(_)).then(Instant::now);
            });
            match outcome {
                Relayed::Answered(_) | Relayed::Unknown(_) => return outcome,
                Relayed::Unavailable(_) => unavailable = unavailable.or(Some(outcome)),
                Relayed::Refused(_) => refused = refused.or(Some(outcome)),
            }
        }
        unavailable.or(refused).unwrap_or_else(|| Relayed::Unavailable("it has no nodes".into()))
    }
}

fn outcome_of(node: &str, answer: Result<Bytes, RpcError>) -> Relayed {
    match answer {
        Ok(payload) => Relayed::decode(&payload).unwrap_or_else(|error| {
            Relayed::Unknown(format!("its node {node} sent a malformed answer: {error}"))
        }),
        Err(RpcError::Refused(RpcRefused { code: RpcRefused::UNKNOWN_KIND, .. })) => {
            Relayed::Refused(format!("its node {node} runs an earlier release: upgrade it"))
        }
        Err(error @ (RpcError::Unreachable(_) | RpcError::Refused(_))) => {
            Relayed::Unavailable(format!("its node {node} is unavailable ({error})"))
        }
        Err(error @ (RpcError::Lost(_) | RpcError::Timeout)) => {
            Relayed::Unknown(format!("its node {node} did not answer ({error})"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::NodeInfo;
    use flotilla_topology::ids::ClusterId;
    use futures::FutureExt;
    use std::future::{pending, ready};
    use std::mem::discriminant;

    fn two_nodes() -> ClusterMap {
        let node = |name: &str| NodeInfo {
            name: name.into(),
            datacenter: "west".into(),
            addresses: Default::default(),
            advertise: Default::default(),
            alive: true,
        };
        ClusterMap { nodes: vec![node("a"), node("b")], ..ClusterMap::new(ClusterId(2), "west") }
    }

    #[tokio::test]
    async fn the_next_node_is_asked_only_if_nothing_was_executed() {
        let done = Relayed::Answered(Bytes::new());
        let busy = Relayed::Unavailable(String::new());
        let refused = Relayed::Refused(String::new());
        let unknown = Relayed::Unknown(String::new());
        let rejected = |code| Err(RpcError::Refused(RpcRefused::new(code, "no")));
        for (answers, expected) in [
            (vec![Ok(done.encode())], &done),
            (vec![Ok(unknown.encode())], &unknown),
            (vec![Ok(Bytes::new())], &unknown),
            (vec![Err(RpcError::Timeout)], &unknown),
            (vec![Err(RpcError::Lost("reset".into()))], &unknown),
            (vec![Err(RpcError::Unreachable("down".into())), Ok(done.encode())], &done),
            (vec![Ok(refused.encode()), Ok(busy.encode())], &busy),
            (vec![rejected(RpcRefused::FIRST_FREE), Ok(refused.encode())], &busy),
            (vec![rejected(RpcRefused::UNKNOWN_KIND), Ok(refused.encode())], &refused),
        ] {
            let answers = Mutex::new(answers);
            let call = |_: &str| ready(answers.lock().remove(0));
            let outcome = Records::default().ask_in_turn(&two_nodes(), call).await;
            assert_eq!(discriminant(&outcome), discriminant(expected), "{outcome:?}");
            assert!(answers.lock().is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn dead_busy_and_failed_nodes_are_asked_last() {
        let (records, map, mut only_a) = (Records::default(), two_nodes(), two_nodes());
        only_a.nodes[1].alive = false;
        let mut held = Box::pin(records.ask_in_turn(&only_a, |_| pending()));
        assert_eq!((&mut held).now_or_never(), None);
        assert_eq!(records.order(&map), ["b", "a"]);
        records.ask_in_turn(&map, |_| ready(Err(RpcError::Timeout))).await;
        assert_eq!(records.order(&map), ["a", "b"]);
        tokio::time::advance(AVOIDED_FOR).await;
        assert_eq!(records.order(&map), ["b", "a"]);
        drop(held);
        assert_eq!(records.0.lock()["a"].in_flight, 0);
    }
}
