//! This node's view of the Raft groups of a namespace, for `/health` and `/metrics`.

use super::{Error, Kv, Parts, word};
use flotilla_net::http::Health;
use flotilla_raft::{RaftRole, RaftStatus};
use flotilla_topology::api::GroupInfo;
use flotilla_topology::database::DEFAULT_NAMESPACE;
use flotilla_topology::ids::{GroupId, NamespaceId};
use serde::Serialize;

/// One group as this node sees it. The field names are those of the HTTP API. Without a local
/// replica the leader and the voters come from the cluster map, and the log is unknown.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct GroupStatus {
    pub(crate) group: GroupId,
    /// The local replica's role.
    pub(crate) state: Option<&'static str>,
    pub(crate) is_leader: bool,
    pub(crate) current_leader: Option<String>,
    pub(crate) current_term: Option<u64>,
    last_log_index: Option<u64>,
    last_applied: Option<Position>,
    membership: Membership,
}

#[derive(Debug, Clone, Serialize)]
struct Position {
    term: u64,
    index: u64,
}

#[derive(Debug, Clone, Default, Serialize)]
struct Membership {
    voters: Vec<String>,
    learners: Vec<String>,
}

impl GroupStatus {
    fn of_replica(group: GroupId, raft: &RaftStatus) -> GroupStatus {
        let names = |votes: bool| {
            let members = raft.membership.members.iter();
            let members = members.filter(|(id, _)| raft.membership.is_voter(**id) == votes);
            members.map(|(_, member)| member.name.clone()).collect()
        };
        GroupStatus {
            group,
            state: Some(match raft.role {
                RaftRole::Leader => "Leader",
                RaftRole::Follower => "Follower",
                RaftRole::Candidate => "Candidate",
                RaftRole::Learner => "Learner",
                RaftRole::Stopped => "Shutdown",
            }),
            is_leader: raft.role == RaftRole::Leader,
            current_leader: raft.leader.as_ref().map(|(_, member)| member.name.clone()),
            current_term: Some(raft.term),
            last_log_index: Some(raft.last_index),
            last_applied: Some(Position { term: raft.applied.term, index: raft.applied.index }),
            membership: Membership { voters: names(true), learners: names(false) },
        }
    }

    fn of_map(info: &GroupInfo) -> GroupStatus {
        GroupStatus {
            group: info.id,
            current_leader: info.leader.as_ref().map(|leader| leader.node.clone()),
            current_term: info.leader.as_ref().map(|leader| leader.term),
            membership: Membership {
                voters: info.replicas.iter().map(|replica| replica.node.clone()).collect(),
                learners: info.learners.iter().map(|learner| learner.syncer.clone()).collect(),
            },
            ..GroupStatus::default()
        }
    }
}

impl Parts {
    /// The first `count` groups of a namespace.
    fn groups(&self, namespace: NamespaceId, count: usize) -> Vec<GroupStatus> {
        let map = self.routes.map();
        let all = map.iter().flat_map(|map| &map.groups);
        let status = |info: &GroupInfo| match self.routes.group(info.id) {
            Some(local) => GroupStatus::of_replica(info.id, &local.raft.status()),
            None => GroupStatus::of_map(info),
        };
        all.filter(|info| info.namespace == namespace).take(count).map(status).collect()
    }
}

impl Kv {
    /// The node's name.
    pub(crate) fn node(&self) -> Result<String, Error> {
        Ok(self.parts()?.routes.node.clone())
    }

    /// The node's readiness, and the first group of `default`. It needs no rights.
    pub(crate) fn health(&self) -> Result<(Health, Option<GroupStatus>), Error> {
        let parts = self.parts()?;
        let map = parts.routes.map();
        let mut namespaces = map.iter().flat_map(|map| &map.namespaces);
        let default = namespaces.find(|info| info.spec.name == DEFAULT_NAMESPACE);
        Ok(((parts.readiness)(), default.and_then(|info| parts.groups(info.id, 1).pop())))
    }

    /// The groups of the namespace. It needs the right to `INFO`.
    pub(crate) fn groups(&self) -> Result<Vec<GroupStatus>, Error> {
        let (mut call, parts) = self.open()?;
        call.authorize(vec![word("INFO")]).map_err(Error::of)?;
        Ok(parts.groups(call.view().map_err(Error::of)?.namespace, usize::MAX))
    }
}
