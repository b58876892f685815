//! Removes groups that PD has dropped: running ones, and data left over because this node was down
//! at the time or was killed during the removal. Replaced replicas that are no longer members are
//! removed in the same way.
//!
//! A group's absence from the map does not prove that it was dropped: a PD running on an old copy
//! of its store does not know the newest groups. So a group is removed only if PD has already
//! allocated its id. Likewise, a replica is removed only if the map shows that PD has issued its
//! id: by `issued_below`, or by a replica of that group with a higher id.

use super::GroupKeeper;
use flotilla_engine::rocks::EngineError;
use flotilla_group::replica::Group;
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::ids::{GroupId, ReplicaId};
use std::collections::{BTreeMap, BTreeSet, HashSet};

impl GroupKeeper {
    /// Removes the groups and replicas that the map has dropped. The next call retries failures.
    pub(super) async fn drop_gone(&self, map: &ClusterMap) {
        let listed: HashSet<GroupId> = map.groups.iter().map(|info| info.id).collect();
        let gone = |id: GroupId| id < map.next_group && !listed.contains(&id);
        let mut dropped = BTreeSet::new();
        for group in self.routes.groups().iter().filter(|group| gone(group.context.group)) {
            self.end_group(group).await;
            dropped.insert(group.context.group);
        }
        let known = (map.epoch, map.next_group);
        if self.swept.lock().replace(known) != Some(known) {
            let (stored, logs) = (self.stored(), self.logs.stored_groups());
            dropped.extend(stored.keys().copied().chain(logs).filter(|id| gone(*id)));
            dropped.extend(self.replaced(map, &stored));
        }
        for id in dropped {
            if let Err(error) = self.drop_stored(id).await {
                tracing::error!(group = %id, %error, "cannot delete the data of a dropped group");
                *self.swept.lock() = None;
            }
        }
    }

    /// The replicas that have rows on disk.
    fn stored(&self) -> BTreeMap<GroupId, ReplicaId> {
        let stored = self.engine.groups().unwrap_or_else(|error| {
            tracing::error!(%error, "cannot list the groups that have stored rows");
            Vec::new()
        });
        stored.into_iter().map(|(id, meta)| (id, meta.replica)).collect()
    }

    /// Groups whose stored replica was replaced and is no longer a voter.
    fn replaced(&self, map: &ClusterMap, stored: &BTreeMap<GroupId, ReplicaId>) -> Vec<GroupId> {
        let known = map.groups.iter().filter(|info| info.id < map.next_group);
        let replaced = |info: &&GroupInfo| {
            let mut all = info.replicas.iter().chain(&info.former);
            let is_issued = |replica: &ReplicaId| {
                *replica < map.placement.issued_below
                    || info.replicas.iter().any(|other| other.id > *replica)
            };
            stored.get(&info.id).is_some_and(is_issued)
                && all.all(|replica| replica.node != self.routes.node)
        };
        known.filter(replaced).map(|info| info.id).collect()
    }

    pub(super) async fn end_group(&self, group: &Group) {
        self.routes.remove_group(group.context.group);
        self.raft.remove(group.context.group);
        group.raft.shutdown().await;
    }

    /// Deletes a group's log and rows. The rows go last because they record the replica id, which
    /// lets an interrupted deletion be detected and repeated.
    pub(super) async fn drop_stored(&self, id: GroupId) -> anyhow::Result<()> {
        tracing::info!(group = %id, "this replica is no longer in the map: dropping its data");
        let replica = self.engine.group(id)?.map(|meta| meta.replica);
        let set_dropping = |dropping: bool| match self.integrity.get().zip(replica) {
            Some((integrity, replica)) => integrity.set_dropping(replica, dropping),
            None => Ok(()),
        };
        set_dropping(true)?;
        self.logs.drop_group(id).await?;
        let engine = self.engine.clone();
        let drop_rows = move || match engine.group(id)? {
            Some(meta) => engine.drop_group(id, meta.tablet),
            None => Ok::<_, EngineError>(()),
        };
        tokio::task::spawn_blocking(drop_rows).await??;
        set_dropping(false)?;
        Ok(())
    }
}
