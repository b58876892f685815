//! The namespaces that the deployment has created with fewer partitions than the backup has.

use super::Rebuild;
use anyhow::{Context, bail};
use flotilla_backup::manifest::Namespace;
use flotilla_procedures::report::Report as Steps;
use flotilla_procedures::unused_copy::LocalCopy;
use flotilla_topology::api::{ClusterMap, NamespaceInfo, Status};
use flotilla_topology::units::{counted, format_size};
use std::collections::BTreeMap;

/// A cluster's copy, if it has fewer partitions than the backup.
fn with_fewer<'m>(map: &'m ClusterMap, source: &Namespace) -> Option<&'m NamespaceInfo> {
    let info = map.namespace_named(&source.name)?;
    ((info.spec.partitions as usize) < source.partitions().len()).then_some(info)
}

/// The node that lacks the most space for these sizes of namespaces, with its share and its room.
fn fullest<'s>(status: &'s Status, sizes: &[(&str, u64)]) -> Option<(&'s str, u64, u64)> {
    let mut shares: BTreeMap<&str, u64> = BTreeMap::new();
    for (name, bytes) in sizes {
        let Some(info) = status.map.namespace_named(name) else { continue };
        for replica in status.map.groups_of(info.id).flat_map(|group| &group.replicas) {
            let share = shares.entry(&replica.node).or_default();
            *share = share.saturating_add(bytes / u64::from(info.spec.partitions.max(1)));
        }
    }
    let all = shares.into_iter().filter_map(|(node, share)| {
        let disk = status.facts.disks.get(node)?;
        Some((node, share, disk.free_bytes.saturating_sub(disk.reserve_bytes)))
    });
    all.filter(|(_, share, room)| share > room).max_by_key(|(_, share, room)| share - room)
}

impl Rebuild<'_> {
    /// Warns of the copies that stay smaller, or with `recreate` gives them the backup's
    /// partitions. It warns of those with keys only if they were to be created again.
    pub(super) async fn match_partitions(
        &self,
        new: &[&Namespace],
        recreate: bool,
        steps: &mut Steps,
    ) -> anyhow::Result<()> {
        for source in &self.point.namespaces {
            let (name, wanted) = (&source.name, source.partitions().len());
            let is_new = new.iter().any(|it| it.name == *name);
            if !is_new && !recreate {
                continue;
            }
            for cluster in self.holders(source) {
                let map = cluster.map();
                let Some(info) = with_fewer(&map, source) else { continue };
                let has = counted(info.spec.partitions as usize, "partition");
                let fact =
                    format!("`{name}` has {has} in `{}`, but {wanted} in the backup", map.name);
                let scope = if info.spec.synced { " --all-clusters" } else { "" };
                let split =
                    format!("`flotilla namespace split {name} --partitions {wanted}{scope}`");
                let has_home = self.present_home(source).is_some();
                if !is_new {
                    eprintln!("warning: {fact}, and its rebuild has begun: run {split}");
                    continue;
                } else if !recreate {
                    let flag = if has_home { "" } else { "pass --recreate, or " };
                    eprintln!("warning: {fact}: {flag}run {split} before or after the rebuild");
                    continue;
                } else if has_home {
                    bail!("{fact}, and a namespace with a home is not created again: run {split}");
                }
                let mut replacement = info.clone();
                replacement.spec.partitions = wanted as u32;
                let options = &mut replacement.options;
                (options.colocated, options.from_peers) = (false, false);
                options.routing = source.routing;
                let copy = LocalCopy {
                    clusters: self.listed,
                    cluster: map.cluster,
                    info,
                    is_refilled: false,
                };
                let done = match steps.dry_run {
                    true => copy.check_unused().await,
                    false => copy.replace(&replacement).await,
                };
                done.with_context(|| format!("{fact}; run {split}, since --recreate has failed"))?;
                steps.changed = true;
                steps.say(format!("{fact}, so it is created again"));
                cluster.refresh().await;
            }
        }
        Ok(())
    }

    /// Refuses namespaces whose keys would fill a node's disk, before any of them is written.
    pub(super) async fn check_room(&self, new: &[&Namespace]) -> anyhow::Result<()> {
        for (index, cluster) in self.clusters.iter().enumerate() {
            let held = new.iter().filter(|it| index < self.holders(it).len());
            let sizes = Vec::from_iter(held.map(|it| (it.name.as_str(), it.estimated_bytes())));
            let status = self.listed.status(cluster.map().cluster).await?;
            if let Some((node, share, room)) = fullest(&status, &sizes) {
                let is_smaller = new.iter().any(|it| with_fewer(&status.map, it).is_some());
                bail!(
                    "node `{node}` in `{}` would get about {}, but has room for {}, so no key was \
                     written: {}add disk space, or pass --force to try anyway",
                    status.map.name,
                    format_size(share),
                    format_size(room),
                    if is_smaller { "give the namespaces the backup's partitions, " } else { "" }
                );
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{ClusterStatus, NodeDisk};
    use flotilla_topology::ids::ClusterId;
    use flotilla_topology::slot::SlotRange;
    use serde_json::{from_value, json};

    /// Two nodes with room for 60 bytes, and the groups of `jobs` on these nodes.
    fn cluster(nodes: &[&str]) -> Status {
        let mut map = ClusterMap::new(ClusterId(1), "east");
        let info = json!({
            "id": 1, "name": "jobs", "partitions": nodes.len(), "replicas": 1, "synced": true,
        });
        map.namespaces.push(from_value(info).unwrap());
        for (id, node) in nodes.iter().enumerate() {
            let group = json!({
                "id": id, "namespace": 1, "slots": SlotRange::ALL, "birth": [],
                "replicas": [{ "id": id, "node": node }], "preferred_leader": node,
            });
            map.groups.push(from_value(group).unwrap());
        }
        let (replicas, links, problems) = (vec![], vec![], vec![]);
        let mut status =
            Status::from(ClusterStatus { map, replicas, links, problems, health: None });
        let mut disk = NodeDisk::default();
        (disk.free_bytes, disk.reserve_bytes) = (70, 10);
        status.facts.disks.extend(["n1", "n2"].map(|node| (node.to_owned(), disk.clone())));
        status
    }

    #[test]
    fn data_that_needed_a_split_does_not_fit_one_group() {
        assert_eq!(fullest(&cluster(&["n1"]), &[("jobs", 100)]), Some(("n1", 100, 60)));
        assert_eq!(fullest(&cluster(&["n1", "n2"]), &[("jobs", 100)]), None);
    }
}
