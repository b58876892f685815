//! Restores what a backup holds besides rows: the settings of namespaces, and the users.

use crate::cluster::{self, Cluster};
use crate::error::Result;
use crate::manifest::{Manifest, Namespace};
use flotilla_topology::api::{
    ClusterMap, MaxSize, NamespaceInfo, NamespaceSpec, PdRequest, Placement, ScheduleRequest,
    SizeLimit,
};
use flotilla_topology::features::Feature;
use flotilla_topology::policy::NamespaceOptions;
use flotilla_topology::units::format_size;

/// The backup's replica count, or the highest that a smaller cluster can hold.
fn replicas(map: &ClusterMap, source: &Namespace) -> u8 {
    let nodes = map.nodes.iter().filter(|node| node.alive).count();
    let fits = |count: &u8| *count <= source.replicas && usize::from(*count) <= nodes;
    [5, 3].into_iter().find(fits).unwrap_or(1)
}

/// The backup's placement, if the cluster has its datacenters.
fn placement<'s>(map: &ClusterMap, source: &'s Namespace) -> Option<&'s Placement> {
    let exists = |name: &String| map.nodes.iter().any(|node| node.datacenter == *name);
    let placement = source.placement.as_ref()?;
    let mut named = placement.datacenters.iter().chain(&placement.leader_datacenter);
    named.all(exists).then_some(placement)
}

/// The backup's size limit, if the cluster can have one.
fn size_limit(map: &ClusterMap, source: &Namespace) -> Option<SizeLimit> {
    SizeLimit::new(source.max_bytes?).ok().filter(|_| map.allows(Feature::SizeLimits))
}

/// Creates a namespace with the settings of `source`, apart from those that are given.
pub(super) async fn create(
    cluster: &Cluster,
    source: &Namespace,
    (name, partitions, synced): (&str, Option<u32>, bool),
) -> Result<()> {
    let partitions = partitions.unwrap_or(source.partitions().len() as u32);
    let replicas = replicas(&cluster.map(), source);
    let spec = NamespaceSpec { name: name.to_owned(), partitions, replicas, synced };
    let mut options = NamespaceOptions::default();
    (options.colocated, options.publish) = (source.colocated && partitions == 1, source.publish);
    (options.routing, options.expiration) = (source.routing, source.expiration);
    options.size_limit = size_limit(&cluster.map(), source);
    cluster.change(PdRequest::CreateNamespaceWithOptions { spec, options }).await?;
    alter(cluster, source, name).await
}

/// Has PD move the replicas of a namespace to the count and the placement of `source`.
async fn alter(cluster: &Cluster, source: &Namespace, name: &str) -> Result<()> {
    let map = cluster.map();
    let has = cluster::select(&map, &[name.to_owned()])?[0].spec.replicas;
    // A node that is down must not cost an existing namespace its replicas.
    let wanted = replicas(&map, source).max(has.min(source.replicas));
    let placement = placement(&map, source);
    let placement = placement.filter(|it| map.placement.namespaces.get(name) != Some(it));
    if wanted == has && placement.is_none() {
        return Ok(());
    }
    let request = ScheduleRequest::Alter {
        namespace: name.to_owned(),
        replicas: Some(wanted),
        datacenters: placement.map(|it| it.datacenters.clone()),
        leader_datacenter: placement.and_then(|it| it.leader_datacenter.clone()),
    };
    cluster.change(PdRequest::Schedule { request, dry_run: false }).await.map(drop)
}

/// Creates a namespace as the backup describes it, or changes what can be changed of an existing
/// one. It does not assign the home.
pub async fn apply(cluster: &Cluster, source: &Namespace) -> Result<()> {
    let (map, name) = (cluster.map(), || source.name.clone());
    let Some(NamespaceInfo { spec, options, .. }) = map.namespace_named(&source.name) else {
        return create(cluster, source, (&source.name, None, source.synced)).await;
    };
    let (colocated, dry_run) = (source.colocated && spec.partitions == 1, false);
    if (options.colocated, options.publish) != (colocated, source.publish) {
        let (colocated, publish) = (Some(colocated), Some(source.publish));
        let request = PdRequest::ConfigureNamespace { name: name(), colocated, publish, dry_run };
        cluster.change(request).await?;
    }
    // An operator may have chosen another limit for the new cluster.
    if let Some(limit) = size_limit(&map, source).filter(|_| options.size_limit.is_none()) {
        cluster.set_size_limit(&source.name, MaxSize::Bytes(limit.max_bytes.get()), false).await?;
    }
    if source.synced && !spec.synced {
        cluster.change(PdRequest::SyncNamespace { name: name(), dry_run }).await?;
    }
    alter(cluster, source, &source.name).await
}

/// How a namespace behaves differently from its source, one line each.
pub fn differences(cluster: &Cluster, source: &Namespace, name: &str) -> Vec<String> {
    let map = cluster.map();
    let mut lines = Vec::new();
    if !cluster.is_standalone() {
        lines.extend(replication_differences(&map, source, name));
    }
    let Some(NamespaceInfo { spec, options, .. }) = map.namespace_named(name) else { return lines };
    if source.colocated && spec.partitions > 1 {
        lines.push(format!(
            "`{name}` has several partitions, so keys that are used together need a hash tag"
        ));
    }
    if source.routing != options.routing {
        let (has, had) = (options.routing, source.routing);
        lines.push(format!("`{name}` is routed by {has}, but its source by {had}"));
    }
    lines.extend(size_warning(&map, source, name));
    lines
}

/// A warning if the namespace `name` may be over its size limit once it has the keys of `source`.
/// A restore itself is not subject to the limit, so that it never stops half way.
pub(super) fn size_warning(map: &ClusterMap, source: &Namespace, name: &str) -> Option<String> {
    let limit = map.namespace_named(name)?.options.size_limit?;
    (limit.exceeded || source.estimated_bytes() >= limit.share(SizeLimit::WARN_PERCENT)).then(
        || {
            format!(
                "`{name}` may be over its size limit of {} after the restore, and clients then get \
             -OOM: raise the limit with `flotilla namespace alter {name} --max-size SIZE`",
                format_size(limit.max_bytes.get())
            )
        },
    )
}

/// The differences in settings that a standalone node does not have.
fn replication_differences(map: &ClusterMap, source: &Namespace, name: &str) -> Vec<String> {
    let info = map.namespace_named(name);
    let mut lines = Vec::new();
    if source.synced && info.is_none_or(|it| !it.spec.synced) {
        lines
            .push(format!("`{name}` is not synced: `flotilla namespace sync {name}` enables that"));
    }
    if let Some(home) = &source.home
        && info.is_none_or(|it| map.home_of(it.id).is_none())
    {
        lines.push(format!(
            "`{name}` has no home, so all linked clusters would accept its writes: once it is \
             synced, run `flotilla namespace home {name} {home}`"
        ));
    }
    let has = info.map_or_else(|| replicas(map, source), |it| it.spec.replicas);
    if has < source.replicas {
        lines.push(format!(
            "`{name}` has {has} replicas, but its source had {0}: with {0} nodes, run `flotilla \
             namespace alter {name} --replicas {0}`",
            source.replicas
        ));
    }
    if info.is_some() && source.placement.is_some() && !map.placement.namespaces.contains_key(name)
    {
        lines.push(format!(
            "`{name}` lacks the placement of its source: see `flotilla namespace alter`"
        ));
    }
    if let Some(max_bytes) = source.max_bytes
        && info.map_or(size_limit(map, source), |it| it.options.size_limit).is_none()
    {
        lines.push(format!(
            "`{name}` lacks the size limit of its source, which `flotilla namespace alter {name} \
             --max-size {max_bytes}` sets"
        ));
    }
    lines
}

/// A warning if the source failed over automatically, and the namespace `name` has another policy.
pub fn missing_policy(cluster: &Cluster, source: &Namespace, name: &str) -> Option<String> {
    let mut wanted =
        source.failover.clone().filter(|it| it.automatic && !cluster.is_standalone())?;
    wanted.set.take_if(|_| name != source.name);
    let mut present = cluster.policies().remove(name).unwrap_or_default();
    present.set.take_if(|_| wanted.set.is_none());
    let map = cluster.map();
    let home = map.home_named(name).map(|it| &it.name).or(source.home.as_ref())?;
    (present != wanted).then(|| {
        let command = wanted.command(name, home);
        format!("`{name}` lacks the automatic failover of its source, which {command} sets")
    })
}

/// The names of the backup's users that the cluster lacks. With `add`, it gets them.
pub async fn missing_users(cluster: &Cluster, backup: &Manifest, add: bool) -> Result<Vec<String>> {
    let Some(mut users) = backup.users.clone().filter(|users| !users.is_empty()) else {
        return Ok(Vec::new());
    };
    let existing = cluster.users().await?;
    users.retain(|name, _| !existing.contains_key(name));
    let names = Vec::from_iter(users.keys().cloned());
    if add && !names.is_empty() {
        cluster.add_users(users).await?;
    }
    Ok(names)
}
