//! How many groups are copied or loaded at once: more in a larger cluster, and few at each node.

use flotilla_base::node_limit::NodeLimit;
use flotilla_client::leader::likely_leader;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::GroupId;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The groups that one node works on, unless the operator asks for more than that allows.
const PER_NODE: usize = 4;
/// The most copies by default. Each has about 25 MiB in memory.
const COPIES_MAX: usize = 32;
/// The most loads by default. Each has a thread, and a group in the scratch directory.
const LOADS_MAX: usize = 128;

fn live_nodes(map: &ClusterMap) -> usize {
    map.nodes.iter().filter(|node| node.alive).count().max(1)
}

/// Admits work on groups, by the leaders of one map.
pub struct GroupLimit {
    map: Arc<ClusterMap>,
    at_once: usize,
    all: Semaphore,
    nodes: NodeLimit,
}

impl GroupLimit {
    /// For reading groups that serve clients. By default each node has about one.
    pub fn of_copies(map: Arc<ClusterMap>, asked: Option<usize>) -> GroupLimit {
        let default = live_nodes(&map).clamp(PER_NODE, COPIES_MAX);
        GroupLimit::new(map, asked.unwrap_or(default))
    }

    /// For restoring groups. By default each node has as many as it may.
    pub fn of_loads(map: Arc<ClusterMap>, asked: Option<usize>) -> GroupLimit {
        let default = (live_nodes(&map) * PER_NODE).min(LOADS_MAX);
        GroupLimit::new(map, asked.unwrap_or(default))
    }

    fn new(map: Arc<ClusterMap>, at_once: usize) -> GroupLimit {
        let nodes = NodeLimit::new(at_once.div_ceil(live_nodes(&map)).max(PER_NODE));
        GroupLimit { map, at_once, all: Semaphore::new(at_once), nodes }
    }

    /// The limit for the whole cluster.
    pub fn at_once(&self) -> usize {
        self.at_once
    }

    /// Runs work on a group as soon as both its leader and the cluster have room for it.
    pub async fn run<T>(&self, group: GroupId, work: impl Future<Output = T>) -> T {
        let _at_node = self.nodes.acquire(self.map.group(group).map_or("", likely_leader), 1).await;
        let _in_all = self.all.acquire().await;
        work.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::ClusterId;
    use futures::FutureExt;
    use serde_json::json;
    use std::cell::Cell;

    type New = fn(Arc<ClusterMap>, Option<usize>) -> GroupLimit;

    /// How many of 200 groups start, if `leaders` of the `nodes` lead them.
    fn started(new: New, nodes: u32, leaders: u32, asked: Option<usize>) -> usize {
        let mut map = ClusterMap::new(ClusterId(1), "east");
        let addresses = json!({"resp": "", "cluster_resp": "", "rpc": "", "http": ""});
        let node = |it: u32| {
            let name = it.to_string();
            json!({"name": name, "datacenter": "", "addresses": addresses, "alive": true})
        };
        map.nodes = serde_json::from_value((0..nodes).map(node).collect()).unwrap();
        let group = |it: u32| {
            json!({
                "id": it, "namespace": 1, "slots": {"first": 0, "last": 0}, "birth": [],
                "replicas": [], "preferred_leader": (it % leaders).to_string(),
            })
        };
        map.groups = serde_json::from_value((0..200).map(group).collect()).unwrap();
        let (limit, count) = (new(Arc::new(map), asked), Cell::new(0));
        let work = || async {
            count.set(count.get() + 1);
            std::future::pending::<()>().await
        };
        let mut all = Vec::from_iter((0..200).map(|it| Box::pin(limit.run(GroupId(it), work()))));
        all.iter_mut().for_each(|work| assert_eq!(work.now_or_never(), None));
        count.get()
    }

    #[test]
    fn more_nodes_work_on_more_groups_and_no_node_on_many() {
        let (copies, loads): (New, New) = (GroupLimit::of_copies, GroupLimit::of_loads);
        assert_eq!([1, 3, 20].map(|nodes| started(copies, nodes, nodes, None)), [4, 4, 20]);
        assert_eq!([1, 3, 20].map(|nodes| started(loads, nodes, nodes, None)), [4, 12, 80]);
        assert_eq!([copies, loads].map(|new| started(new, 20, 2, None)), [8, 8]);
        assert_eq!([1, 30].map(|asked| started(copies, 3, 3, Some(asked))), [1, 30]);
    }
}
