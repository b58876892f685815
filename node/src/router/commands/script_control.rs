//! Kills scripts and sets their time limit. A script runs at whichever node leads its group, so
//! both go to every node.
//!
//! A kill answers `-NOTBUSY` if every node has reported no script, and `-UNKNOWN` if none has
//! killed one but some have not answered within 3 s. A script starts again if its group loses its
//! leader just as it is killed.

use crate::router::{Router, RoutingTable};
use bytes::Bytes;
use flotilla_base::codec::Encoder;
use flotilla_group::messages::script::CacheRequest;
use flotilla_protocol::resp::Reply;
use flotilla_script::CallKind;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::NamespaceId;
use futures::StreamExt;
use std::time::Duration;

/// How long a node may take to answer. One that runs a long script may be short of CPU.
const CONTROL_DEADLINE: Duration = Duration::from_secs(3);

impl RoutingTable {
    /// Answers another node's request about scripts.
    pub(crate) fn serve_scripts(&self, request: &CacheRequest) -> Bytes {
        let mut out = Encoder::new();
        self.script_reply(request).to_wire(&mut out);
        out.into_bytes()
    }

    fn script_reply(&self, request: &CacheRequest) -> Reply {
        match request {
            CacheRequest::Fetch(digest) => Reply::bulk_or_null(self.scripts.get(digest)),
            CacheRequest::Exists(digests) => {
                let exists = |digest| Reply::Int(i64::from(self.scripts.get(digest).is_some()));
                Reply::Array(digests.iter().map(exists).collect())
            }
            CacheRequest::Flush => {
                self.scripts.flush();
                Reply::Ok
            }
            CacheRequest::Kill(kind, namespace) => {
                let Some(map) = self.map() else { return Reply::Int(0) };
                let meant =
                    map.groups.iter().filter(|it| namespace.is_none_or(|id| id == it.namespace));
                let local = meant.filter_map(|it| self.group(it.id));
                Reply::Int(local.map(|group| i64::from(group.scripts.kill(*kind))).sum())
            }
            CacheRequest::TimeLimit(ms) => {
                self.set_script_time_limit(*ms);
                Reply::Ok
            }
        }
    }
}

impl Router {
    /// SCRIPT KILL or FUNCTION KILL, in one namespace or in all.
    pub(super) async fn kill_calls(&self, kind: CallKind, namespace: Option<NamespaceId>) -> Reply {
        let replies = self.ask_every_node(CacheRequest::Kill(kind, namespace)).await;
        kill_reply(&replies, self.routes.map().map_or(1, |map| map.nodes.len()))
    }

    /// Sets `lua-time-limit` on every node. The error is the reply.
    pub(in crate::router) async fn broadcast_time_limit(&self, ms: u64) -> Result<(), Reply> {
        let set = self.ask_every_node(CacheRequest::TimeLimit(ms)).await.len();
        let live =
            self.routes.map().map_or(1, |map| map.nodes.iter().filter(|it| it.alive).count());
        if set >= live {
            return Ok(());
        }
        Err(Reply::error(format!(
            "ERR lua-time-limit was set on only {set} of {live} nodes: repeat the command when all \
             answer and the cluster is at format level 4"
        )))
    }

    /// The replies of this node and, from format level 4, of the others that answer.
    async fn ask_every_node(&self, request: CacheRequest) -> Vec<Reply> {
        let mut replies = vec![self.routes.script_reply(&request)];
        if self.routes.map().is_some_and(|map| map.allows(Feature::ScriptControl)) {
            let mut answers = self.ask_other_nodes(&request, CONTROL_DEADLINE);
            while let Some(answer) = answers.next().await {
                replies.extend(answer);
            }
        }
        replies
    }
}

/// The reply to a kill, given those of the `nodes` that have answered. A node that has not may
/// still run a script, or have killed it.
fn kill_reply(replies: &[Reply], nodes: usize) -> Reply {
    let idle = replies.iter().filter(|reply| matches!(reply, Reply::Int(0))).count();
    if replies.iter().any(|reply| matches!(reply, Reply::Int(1..))) {
        Reply::Ok
    } else if idle >= nodes {
        Reply::error("NOTBUSY No scripts in execution right now.")
    } else {
        Reply::error(format!(
            "UNKNOWN outcome: only {idle} of {nodes} nodes answered, and they run no script: \
             repeat the command, or below format level 4 send it to each node"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_finds_no_script_only_if_every_node_says_so() {
        let reply = |killed: &[i64]| {
            let replies: Vec<Reply> = killed.iter().copied().map(Reply::Int).collect();
            flotilla_group::testing::show(&kill_reply(&replies, 3))
        };
        assert!(reply(&[0, 0, 0]).starts_with("-NOTBUSY"));
        assert!(reply(&[0, 0]).starts_with("-UNKNOWN outcome: only 2 of 3 nodes"));
        assert_eq!(reply(&[0, 1]), "+OK");
    }
}
