//! Takes a base: a snapshot of each group, copied into row files.

use crate::cluster::{self, Cluster};
use crate::error::{Error, Result};
use crate::file;
use crate::manifest::{MANIFEST, Manifest, Namespace, RowFile, Snapshot};
use crate::progress::Report;
use crate::snapshots::{self, Reader};
use crate::store::Store;
use flotilla_group::messages::backup::Position;
use flotilla_topology::api::{ClusterMap, FailoverPolicy, GroupInfo, NamespaceInfo};
use flotilla_topology::regions::{Answer::Warn, Condition, History, Question};
use std::collections::{BTreeMap, BTreeSet};

/// A row file is closed at this many bytes of rows.
const FILE_BYTES: usize = 8 << 20;

/// Copies these namespaces of the map to `store`, and writes the manifest. `id` is a random number.
///
/// If one is split meanwhile, all are copied again, so that their snapshots stay close in time.
pub async fn take(
    cluster: &Cluster,
    (map, namespaces): (&ClusterMap, &[&NamespaceInfo]),
    (store, id): (&Store, u64),
    report: Report<'_>,
) -> Result<Manifest> {
    let attempt = async |map: &ClusterMap, namespaces: &[&NamespaceInfo]| {
        take_once(cluster, (map, namespaces), (store, id), report).await
    };
    cluster.across_splits((map, namespaces), attempt).await
}

/// As [`take`], but fails if a split replaces groups of this map.
pub(crate) async fn take_once(
    cluster: &Cluster,
    (map, namespaces): (&ClusterMap, &[&NamespaceInfo]),
    (store, id): (&Store, u64),
    report: Report<'_>,
) -> Result<Manifest> {
    let groups: Vec<_> = namespaces
        .iter()
        .flat_map(|it| cluster::groups_of(map, it).into_iter().map(move |group| (*it, group)))
        .collect();
    cluster.check_not_replaced().await?;
    cluster.probe_idle_links(namespaces).await;
    let condition = |info: &&NamespaceInfo| (info.id, cluster.condition(info));
    let known = cluster.recent_status().into_iter().flat_map(|_| namespaces);
    let conditions = BTreeMap::from_iter(known.map(condition));
    let policies = cluster.policies();
    let copy = async |info: &GroupInfo, reader: Reader<'_>| copy((store, id), info, reader).await;
    let mut copied = snapshots::copy_all(cluster, (id, &groups), report, copy).await?;
    let described = namespaces.iter().map(|info| {
        let groups = cluster::groups_of(map, info);
        let groups = groups.iter().filter_map(|group| copied.remove(&group.id)).collect();
        let condition = conditions.get(&info.id);
        let stale_since_ms = condition.and_then(Condition::current_through_ms);
        let reasons = condition.into_iter().flat_map(|it| it.reasons(Question::Backup, Warn));
        let defects = reasons.filter(|it| it.peer.is_none()).map(|it| it.defect.to_string());
        Namespace {
            stale_since_ms,
            defects: defects.collect(),
            ..describe(map, info, &policies, groups)
        }
    });
    let described = described.collect();
    finish(cluster, map, described, (store, id)).await
}

/// A namespace with its present settings.
pub(crate) fn describe(
    map: &ClusterMap,
    info: &NamespaceInfo,
    policies: &BTreeMap<String, FailoverPolicy>,
    groups: Vec<Snapshot>,
) -> Namespace {
    Namespace {
        id: info.id,
        name: info.spec.name.clone(),
        replicas: info.spec.replicas,
        synced: info.spec.synced,
        colocated: info.options.colocated,
        publish: info.options.publish,
        routing: info.options.routing,
        expiration: info.options.expiration,
        home: map.home_of(info.id).map(|home| home.name.clone()),
        failover: policies.get(&info.spec.name).cloned(),
        history: Some(History::of(map, &info.spec.name)),
        stale_since_ms: None,
        defects: Vec::new(),
        before_rewind: None,
        placement: map.placement.namespaces.get(&info.spec.name).cloned(),
        max_bytes: info.options.size_limit.map(|limit| limit.max_bytes.get()),
        groups,
        split_into: Vec::new(),
    }
}

/// Writes the manifest of namespaces whose rows have been copied.
pub(crate) async fn finish(
    cluster: &Cluster,
    map: &ClusterMap,
    namespaces: Vec<Namespace>,
    (store, id): (&Store, u64),
) -> Result<Manifest> {
    // The keys are worth having even while PD is down, or to a user that may not list the others.
    let users = cluster.users().await;
    let users = users.inspect_err(|error| tracing::warn!(%error, "the backup lacks the ACL users"));
    let others =
        map.served_namespaces().filter(|info| namespaces.iter().all(|it| it.id != info.id));
    let manifest = Manifest {
        format: file::VERSION,
        id,
        cluster: map.cluster,
        cluster_name: map.name.clone(),
        standalone: cluster.standalone_directory(),
        directories: cluster::Directories::of(map),
        incarnation: map.incarnation,
        left_out: others.map(|info| info.spec.name.clone()).collect(),
        users: users.ok(),
        namespaces,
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

/// Changes whenever a setting or a user changes that only a new base would record.
pub fn settings_digest(cluster: &Cluster, map: &ClusterMap) -> u64 {
    let homes = Vec::from_iter(map.homes.iter().map(|home| (home.namespace, &home.name)));
    let mut namespaces = Vec::from_iter(map.served_namespaces().cloned());
    namespaces.iter_mut().for_each(|it| it.options.from_peers = false);
    let mut placements = map.placement.namespaces.clone();
    placements.retain(|name, _| map.namespace_named(name).is_none_or(|it| !it.is_staging()));
    let settings = (namespaces, homes, placements, map.users_version);
    let json = serde_json::to_vec(&(settings, cluster.policies())).expect("all keys are strings");
    crc32c::crc32c(&json).into()
}

/// Writes the rows of one snapshot to files.
pub(crate) async fn copy(
    (store, id): (&Store, u64),
    info: &GroupInfo,
    mut reader: Reader<'_>,
) -> Result<Snapshot> {
    let Position { log_id, time_ms, .. } = reader.position;
    let (group, slots, files) = (info.id, info.slots, Vec::new());
    let mut snapshot = Snapshot { group, slots, position: log_id, time_ms, rows: 0, files };
    loop {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while bytes < FILE_BYTES
            && let Some(more) = reader.next_rows().await?
        {
            bytes += more.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
            rows.extend(more);
        }
        if rows.is_empty() {
            return Ok(snapshot);
        }
        snapshot.rows += rows.len() as u64;
        let name = format!("rows/{id:016x}-{group}-{}.rows", snapshot.files.len());
        snapshot.files.push(RowFile::write(store, name, rows).await?);
    }
}
