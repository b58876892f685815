//! Finds the namespace options that differ between linked clusters, because each has its own.

use flotilla_topology::api::ClusterStatus;
use flotilla_topology::policy::{NamespaceOptions, PublishScope};
use flotilla_topology::units::format_size;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt;

/// An option that can change after a namespace is created.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Setting {
    Colocated,
    PublishMesh,
    MaxSize,
}

impl Setting {
    /// Whether `own` lacks what `other` has. A higher size limit lacks a lower one.
    fn is_missing(self, own: NamespaceOptions, other: NamespaceOptions) -> bool {
        match self {
            Setting::Colocated => other.colocated && !own.colocated,
            Setting::PublishMesh => {
                other.publish == PublishScope::Mesh && own.publish != other.publish
            }
            Setting::MaxSize => {
                max_bytes(other).is_some_and(|lower| max_bytes(own).is_none_or(|it| it > lower))
            }
        }
    }

    /// A size limit matters without a home too, because merges ignore it.
    fn needs_home(self) -> bool {
        !matches!(self, Setting::MaxSize)
    }
}

fn max_bytes(options: NamespaceOptions) -> Option<u64> {
    options.size_limit.map(|limit| limit.max_bytes.get())
}

/// An option of a synced namespace that one cluster has, and a peer lacks.
#[derive(Debug, Serialize)]
pub struct Difference<'a> {
    namespace: &'a str,
    option: Setting,
    set_in: &'a str,
    missing_in: &'a str,
    /// Those of the namespace in `missing_in`.
    #[serde(skip)]
    partitions: u32,
    /// The size limits in `set_in` and in `missing_in`.
    #[serde(skip)]
    limits: [Option<u64>; 2],
}

/// The differences among the clusters that have answered.
pub fn among<'a>(all: &[&'a ClusterStatus]) -> Vec<Difference<'a>> {
    let homes = all.iter().copied().flat_map(|it| it.homes());
    let with_home = BTreeSet::from_iter(homes.map(|home| home.namespace.as_str()));
    let infos = all.iter().copied().flat_map(|it| &it.map.namespaces);
    let mut found = Vec::new();
    for namespace in BTreeSet::from_iter(infos.map(|info| info.spec.name.as_str())) {
        let copies = || all.iter().copied().filter_map(|it| Some((&it.map, it.synced(namespace)?)));
        let options = [Setting::Colocated, Setting::PublishMesh, Setting::MaxSize].into_iter();
        for option in options.filter(|it| !it.needs_home() || with_home.contains(namespace)) {
            for (map, info) in copies() {
                let other = copies().find(|(other, theirs)| {
                    option.is_missing(info.options, theirs.options)
                        && map.peer(other.cluster).is_some()
                });
                let Some((other, theirs)) = other else { continue };
                let (set_in, missing_in) = (other.name.as_str(), map.name.as_str());
                let partitions = info.spec.partitions;
                let limits = [theirs.options, info.options].map(max_bytes);
                found.push(Difference {
                    namespace,
                    option,
                    set_in,
                    missing_in,
                    partitions,
                    limits,
                });
            }
        }
    }
    found
}

impl fmt::Display for Difference<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Difference { namespace, option, set_in, missing_in, partitions, limits } = *self;
        let places = format!("in `{set_in}` but not in `{missing_in}`");
        match option {
            // The link is refused, and its problem names the remedy.
            Setting::Colocated if partitions > 1 => {
                write!(out, "`{namespace}` is colocated {places}, where it is partitioned")
            }
            Setting::Colocated => write!(
                out,
                "`{namespace}` is colocated {places}, where commands on several slots get \
                 CROSSSLOT: run `flotilla namespace colocate {namespace} --cluster {missing_in}`"
            ),
            Setting::PublishMesh => write!(
                out,
                "`{namespace}` publishes to all regions {places}: run `flotilla namespace publish \
                 {namespace} mesh --cluster {missing_in}`"
            ),
            Setting::MaxSize => {
                let [lower, higher] = limits.map(|it| it.map_or("none".to_owned(), format_size));
                write!(
                    out,
                    "`{namespace}` has a size limit of {lower} in `{set_in}` but {higher} in \
                     `{missing_in}`, whose writes `{set_in}` merges regardless: run `flotilla \
                     namespace alter {namespace} --max-size {} --cluster {missing_in}`",
                    limits[0].unwrap_or_default()
                )
            }
        }
    }
}
