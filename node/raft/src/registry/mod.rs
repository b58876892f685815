//! The Raft groups of one process, by id. Dispatches each message to its group.

pub(crate) mod parking_coordinator;

use crate::group::RaftGroup;
use crate::server::refused;
use crate::wire;
use bytes::Bytes;
use flotilla_net::transport::{ReplyTo, kinds};
use flotilla_topology::ids::GroupId;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The groups of one process. Clones share them.
#[derive(Clone, Default)]
pub struct RaftGroups {
    groups: Arc<RwLock<BTreeMap<GroupId, RaftGroup>>>,
}

impl RaftGroups {
    /// Adds a group, which receives messages from now on. Returns the group that it replaces.
    pub fn insert(&self, group: RaftGroup) -> Option<RaftGroup> {
        self.groups.write().insert(group.group(), group)
    }

    /// Removes a group; messages for it are refused from now on.
    pub fn remove(&self, group: GroupId) -> Option<RaftGroup> {
        self.groups.write().remove(&group)
    }

    /// The local replica of a group, if there is one.
    pub fn get(&self, group: GroupId) -> Option<RaftGroup> {
        self.groups.read().get(&group).cloned()
    }

    /// All local replicas.
    pub fn all(&self) -> Vec<RaftGroup> {
        self.groups.read().values().cloned().collect()
    }

    /// Handles a message from another process. Never blocks. Call it in arrival order.
    pub fn handle(&self, kind: u16, payload: &Bytes, reply: ReplyTo) {
        if kind == kinds::RAFT_PARKED {
            return self.handle_coalesced_heartbeat(payload, reply);
        }
        let group = match wire::group_of(payload) {
            Ok(group) => group,
            Err(error) => return reply.send(Err(refused(error))),
        };
        match self.get(group) {
            Some(raft) => raft.handle(kind, payload, reply),
            None => reply.send(Err(refused(format!("group {group} has no replica here")))),
        }
    }
}
