//! Takes a base: a snapshot of each group, copied into row files.
//!
//! All snapshots are taken before any is copied, so their times are close together however long
//! the copying takes. A base writes nothing to the cluster.

use crate::cluster::{self, Cluster, GROUPS_AT_ONCE, LEADER_TIMEOUT, unexpected};
use crate::error::{Error, Result};
use crate::file;
use crate::manifest::{MANIFEST, Manifest, Namespace, RowFile, Snapshot};
use crate::progress::{Phase, Report};
use crate::store::Store;
use bytes::Bytes;
use flotilla_group::messages::backup::{Answer, Call, Position};
use flotilla_topology::api::{ClusterMap, GroupInfo, NamespaceInfo};
use flotilla_topology::ids::GroupId;
use futures::{StreamExt, TryStreamExt, future, stream};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A row file is closed at this many bytes of rows.
const FILE_BYTES: usize = 8 << 20;
/// Groups that are copied at the same time.
const COPIES_AT_ONCE: usize = 4;
/// Snapshots that are taken of one group, if its nodes keep failing.
const SNAPSHOTS_MAX: usize = 4;
/// A node releases a snapshot that is not renewed for a minute.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// Copies these namespaces of the map to `store`, and writes the manifest. `id` is a random number.
pub async fn take(
    cluster: &Cluster,
    (map, namespaces): (&ClusterMap, &[&NamespaceInfo]),
    (store, id): (&Store, u64),
    report: Report<'_>,
) -> Result<Manifest> {
    let (open, rows) = Default::default();
    let session = Session { cluster, store, id, report, open, rows };
    let groups = namespaces
        .iter()
        .flat_map(|it| cluster::groups_of(map, it).into_iter().map(move |group| (*it, group)));
    let copied = tokio::select! {
        copied = session.copy_all(groups.collect()) => copied,
        () = session.keep_renewing() => unreachable!("it renews for ever"),
    };
    let left: Vec<GroupId> = session.open.borrow().keys().copied().collect();
    stream::iter(left).for_each_concurrent(GROUPS_AT_ONCE, |group| session.close(group)).await;
    let mut copied = copied?;
    let describe = |info: &&NamespaceInfo| {
        let groups = cluster::groups_of(map, info);
        Namespace {
            id: info.id,
            name: info.spec.name.clone(),
            replicas: info.spec.replicas,
            synced: info.spec.synced,
            colocated: info.options.colocated,
            publish: info.options.publish,
            routing: info.options.routing,
            expiration: info.options.expiration,
            groups: groups.iter().filter_map(|group| copied.remove(&group.id)).collect(),
        }
    };
    let manifest = Manifest {
        format: file::VERSION,
        id,
        cluster: map.cluster,
        cluster_name: map.name.clone(),
        incarnation: map.incarnation,
        namespaces: namespaces.iter().map(describe).collect(),
    };
    if !store.create(MANIFEST, file::to_json(&manifest)).await? {
        let location = store.location();
        return Err(Error::Refused(format!("another backup was written to {location} meanwhile")));
    }
    // What an interrupted backup has left.
    let listed: BTreeSet<&str> =
        manifest.files().filter_map(|it| it.name.strip_prefix("rows/")).collect();
    store.sweep("rows", |name| name.ends_with(".rows") && !listed.contains(name)).await?;
    Ok(manifest)
}

struct Session<'a> {
    cluster: &'a Cluster,
    store: &'a Store,
    id: u64,
    report: Report<'a>,
    /// The node and the position of each snapshot that is open.
    open: RefCell<BTreeMap<GroupId, (String, Position)>>,
    rows: Cell<u64>,
}

fn in_namespace(namespace: &NamespaceInfo, error: Error) -> Error {
    error.within(&format!("cannot back up namespace `{}`: ", namespace.spec.name), "")
}

impl Session<'_> {
    async fn copy_all(
        &self,
        groups: Vec<(&NamespaceInfo, &GroupInfo)>,
    ) -> Result<BTreeMap<GroupId, Snapshot>> {
        let opened = stream::iter(&groups).map(|(namespace, group)| async move {
            self.open(group.id).await.map_err(|error| in_namespace(namespace, error))
        });
        opened.buffer_unordered(GROUPS_AT_ONCE).try_collect::<()>().await?;
        let copied = stream::iter(&groups).map(|(namespace, group)| async move {
            let snapshot =
                self.copy(group).await.map_err(|error| in_namespace(namespace, error))?;
            Ok::<_, Error>((group.id, snapshot))
        });
        copied.buffer_unordered(COPIES_AT_ONCE).try_collect().await
    }

    async fn open(&self, group: GroupId) -> Result<()> {
        let call = Call::Open { session: self.id, group };
        let (answer, node) = self.cluster.at_leader(group, &call, LEADER_TIMEOUT).await?;
        let Answer::At(position) = answer else { return Err(unexpected()) };
        self.open.borrow_mut().insert(group, (node, position));
        Ok(())
    }

    async fn close(&self, group: GroupId) {
        let Some((node, _)) = self.open.borrow_mut().remove(&group) else { return };
        // If this fails, the node releases the snapshot by itself.
        let _ = self.cluster.call(&node, &Call::Close { session: self.id, group }).await;
    }

    async fn keep_renewing(&self) {
        let call = Call::Renew { session: self.id };
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            let nodes: BTreeSet<String> =
                self.open.borrow().values().map(|it| it.0.clone()).collect();
            // A snapshot that is lost is taken again when its turn comes.
            let calls = future::join_all(nodes.iter().map(|node| self.cluster.call(node, &call)));
            let _ = tokio::time::timeout(RENEW_INTERVAL, calls).await;
        }
    }

    async fn copy(&self, group: &GroupInfo) -> Result<Snapshot> {
        let mut taken = 1;
        loop {
            let copied = self.copy_open(group).await;
            self.close(group.id).await;
            match copied {
                Err(Error::Unreachable(why)) if taken < SNAPSHOTS_MAX => {
                    tracing::warn!(group = %group.id, why, "taking another snapshot");
                    taken += 1;
                    self.open(group.id).await?;
                }
                copied => return copied,
            }
        }
    }

    async fn copy_open(&self, info: &GroupInfo) -> Result<Snapshot> {
        let (session, group) = (self.id, info.id);
        let (node, Position { log_id, time_ms, .. }) = self.open.borrow()[&group].clone();
        let (slots, files) = (info.slots, Vec::new());
        let mut snapshot = Snapshot { group, slots, position: log_id, time_ms, rows: 0, files };
        let (mut position, mut pending, mut bytes) = (Some(Bytes::new()), Vec::new(), 0);
        while let Some(from) = position.take() {
            let rows = match self.cluster.call(&node, &Call::Rows { session, group, from }).await? {
                Answer::Rows { rows, next } => {
                    position = next;
                    rows
                }
                Answer::Gone => {
                    return Err(Error::Unreachable(format!("node {node} has lost the snapshot")));
                }
                _ => return Err(unexpected()),
            };
            bytes += rows.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
            snapshot.rows += rows.len() as u64;
            self.rows.set(self.rows.get() + rows.len() as u64);
            (self.report)(Phase::Copying, self.rows.get(), None);
            pending.extend(rows);
            if bytes >= FILE_BYTES || (position.is_none() && !pending.is_empty()) {
                let name = format!("rows/{session:016x}-{group}-{}.rows", snapshot.files.len());
                let rows = std::mem::take(&mut pending);
                snapshot.files.push(RowFile::write(self.store, name, rows).await?);
                bytes = 0;
            }
        }
        Ok(snapshot)
    }
}
