//! Limits work for each node separately, so that a larger cluster does more of it at once.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// One semaphore for each node that has work.
#[derive(Debug)]
pub struct NodeLimit {
    per_node: usize,
    nodes: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

impl NodeLimit {
    /// Gives each node so many permits.
    pub fn new(per_node: usize) -> NodeLimit {
        NodeLimit { per_node, nodes: Mutex::default() }
    }

    /// Waits for some permits of a node, or for all if it has fewer.
    pub async fn acquire(&self, node: &str, permits: usize) -> OwnedSemaphorePermit {
        let semaphore = {
            let mut nodes = self.nodes.lock();
            nodes.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
            let new = || Arc::new(Semaphore::new(self.per_node));
            Arc::clone(nodes.entry(node.to_owned()).or_insert_with(new))
        };
        let permits = u32::try_from(permits.min(self.per_node)).unwrap_or(u32::MAX);
        semaphore.acquire_many_owned(permits).await.expect("no semaphore is ever closed")
    }

    /// As [`NodeLimit::acquire`] at several nodes. Their fixed order prevents a deadlock.
    pub async fn acquire_all(
        &self,
        mut nodes: Vec<String>,
        permits: usize,
    ) -> Vec<OwnedSemaphorePermit> {
        nodes.sort_unstable();
        nodes.dedup();
        let mut held = Vec::with_capacity(nodes.len());
        for node in nodes {
            held.push(self.acquire(&node, permits).await);
        }
        held
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_busy_node_holds_up_only_its_own_work() {
        let limit = NodeLimit::new(4);
        let all = |nodes: &str| {
            limit.acquire_all(nodes.split(' ').map(String::from).collect(), 9).now_or_never()
        };
        let held = limit.acquire("b", 3).now_or_never();
        assert!(limit.acquire("b", 2).now_or_never().is_none());
        assert!(all("b a").is_none() && all("c a c").is_some());
        drop(held);
        assert!(all("b a").is_some());
        assert!(limit.nodes.lock().len() <= 2, "idle nodes are not remembered");
    }
}
