//! Gives the copies of a rejoining cluster the settings of its peers, before the peers fill them.
//!
//! A wiped cluster has usually taken them when it created its databases. This is for one that could
//! not reach its peers then, and for one that was restored from before a split.

use super::Rejoin;
use crate::clusters::Snapshot;
use crate::report::Report;
use crate::room::lack_beside;
use crate::unused_copy::{Irreplaceable, LocalCopy};
use anyhow::bail;
use flotilla_client::exit;
use flotilla_topology::api::{CopyStep, NamespaceInfo, PdRequest};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::inheritance::model_copy;
use flotilla_topology::policy::NamespaceOptions;
use flotilla_topology::regions::Defect;
use flotilla_topology::units::counted;

/// A copy that is not like a new one of its peers would be.
pub(crate) struct Mismatch<'s> {
    pub own: &'s NamespaceInfo,
    pub wanted: NamespaceInfo,
    /// The cluster whose copy is the model.
    peer: &'s str,
}

impl Mismatch<'_> {
    fn needs_other_groups(&self) -> bool {
        let shape = |it: &NamespaceInfo| (it.spec.partitions, it.options.routing);
        shape(self.own) != shape(&self.wanted)
    }

    /// The options that the copy can have with the groups that it has.
    fn options_in_place(&self) -> NamespaceOptions {
        let (mut options, wanted) = (self.own.options, self.wanted.options);
        options.colocated = wanted.colocated && self.own.spec.partitions == 1;
        (options.publish, options.size_limit) = (wanted.publish, wanted.size_limit);
        options
    }
}

/// A copy that is being split is left alone.
pub(crate) fn mismatches(snapshot: &Snapshot, cluster: ClusterId) -> Vec<Mismatch<'_>> {
    let map = &snapshot.statuses[&cluster].map;
    let peers = || snapshot.statuses.values().map(|it| &it.map).filter(|it| it.cluster != cluster);
    let copies = map.served_namespaces().filter(|it| it.spec.synced);
    let all = copies.filter(|it| map.split_of(it.id).is_none()).filter_map(|own| {
        let (peer, model) = model_copy(peers(), &own.spec.name)?;
        let wanted = model.new_copy_in_place_of((&own.spec, own.options), map.level);
        Some(Mismatch { own, wanted, peer: &peer.name })
    });
    all.filter(|it| it.needs_other_groups() || it.options_in_place() != it.own.options).collect()
}

/// Returns what the rejoin must wait for, such as new groups that the snapshot does not show.
pub(super) async fn adopt(
    rejoin: &Rejoin<'_>,
    snapshot: &Snapshot,
    report: &mut Report,
) -> anyhow::Result<Option<String>> {
    let Rejoin { clusters, cluster, .. } = *rejoin;
    let (map, regions) = (&snapshot.statuses[&cluster].map, snapshot.regions());
    let mut has_new_groups = false;
    for mismatch in mismatches(snapshot, cluster) {
        let Mismatch { own, ref wanted, peer } = mismatch;
        let (name, at, partitions) = (&own.spec.name, &map.name, wanted.spec.partitions);
        let copy = LocalCopy { clusters, cluster, info: own, is_refilled: true };
        let checked = match mismatch.needs_other_groups() && !report.dry_run {
            true => copy.replace(wanted).await,
            false => copy.check_unused().await,
        };
        match &checked {
            Ok(()) if mismatch.needs_other_groups() => {
                report.say(format!(
                    "{at}: `{name}` is unused, and is created again as in `{peer}`, with {} and a \
                     peer's notify-keyspace-events",
                    counted(partitions as usize, "partition")
                ));
                has_new_groups = !report.dry_run;
                continue;
            }
            Err(why) if mismatch.needs_other_groups() && !why.is::<Irreplaceable>() => {
                let why = exit::in_a_line(why);
                return Ok(Some(format!("`{name}` in `{at}` is to be created again, but {why}")));
            }
            Err(_)
                if partitions > own.spec.partitions
                    && let Some(lack) = lack_of_room(snapshot, cluster) =>
            {
                bail!(
                    "refused: `{name}` in `{at}` has fewer partitions than in `{peer}`, and {lack}"
                );
            }
            Err(why) if partitions > own.spec.partitions => report.say(format!(
                "warning: {at}: `{name}` keeps {}, although `{peer}` has {partitions}, because {}: \
                 afterwards {}",
                counted(own.spec.partitions as usize, "partition"),
                exit::in_a_line(why),
                how_to_grow(own, partitions)
            )),
            _ => {}
        }
        // A copy that has kept its state may differ on purpose.
        let is_new = checked.is_ok() || regions.condition(cluster, name).has(Defect::LostState);
        let options = mismatch.options_in_place();
        if is_new && options != own.options && map.allows(Feature::ReplacedCopies) {
            report.say(format!(
                "{at}: `{name}` takes its colocation, publish scope and size limit from `{peer}`"
            ));
            if !report.dry_run {
                clusters.change_copy(cluster, name, CopyStep::Adopt { options }).await?;
            }
        } else if own.options.colocated && partitions > 1 {
            report.say(format!("{at}: `{name}` is no longer colocated, as in `{peer}`"));
            let (name, colocated, dry_run) = (name.clone(), Some(false), report.dry_run);
            let request = PdRequest::ConfigureNamespace { name, colocated, publish: None, dry_run };
            clusters.call(cluster, request).await?;
        }
    }
    Ok(has_new_groups.then(|| "the new groups are starting".to_owned()))
}

fn lack_of_room(snapshot: &Snapshot, cluster: ClusterId) -> Option<String> {
    let peers = snapshot.statuses.values().filter(|it| it.map.cluster != cluster);
    lack_beside(&snapshot.statuses[&cluster], &Vec::from_iter(peers))
}

/// A copy that its peers can fill, but that still answers `-LOADING`.
pub(super) fn still_loading(snapshot: &Snapshot, cluster: ClusterId) -> Option<String> {
    let has_source =
        |name: &str| model_copy(snapshot.statuses.values().map(|it| &it.map), name).is_some();
    let mut copies = snapshot.statuses[&cluster].map.served_namespaces();
    let name = &copies.find(|it| it.options.from_peers && has_source(&it.spec.name))?.spec.name;
    Some(format!("`{name}` still answers -LOADING: `flotilla status` says what it waits for"))
}

fn how_to_grow(own: &NamespaceInfo, partitions: u32) -> String {
    let name = &own.spec.name;
    match partitions.is_multiple_of(own.spec.partitions) {
        true => {
            format!(
                "run `flotilla namespace split {name} --partitions {partitions} --all-clusters`"
            )
        }
        false => "see \"Replace copies region by region\" in the manual".to_owned(),
    }
}
