//! Finds the namespace options that a failover would change, because each cluster has its own.

use flotilla_topology::api::ClusterStatus;
use flotilla_topology::policy::{NamespaceOptions, PublishScope};
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt;

/// An option that can change after a namespace is created.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Setting {
    Colocated,
    PublishMesh,
}

impl Setting {
    fn is_set(self, options: NamespaceOptions) -> bool {
        match self {
            Setting::Colocated => options.colocated,
            Setting::PublishMesh => options.publish == PublishScope::Mesh,
        }
    }
}

/// An option of a namespace with a home that one cluster has, and a peer lacks.
#[derive(Debug, Serialize)]
pub struct Difference<'a> {
    namespace: &'a str,
    option: Setting,
    set_in: &'a str,
    missing_in: &'a str,
    /// Those of the namespace in `missing_in`.
    #[serde(skip)]
    partitions: u32,
}

/// The differences among the clusters that have answered.
pub fn among<'a>(all: &[&'a ClusterStatus]) -> Vec<Difference<'a>> {
    let homes = all.iter().copied().flat_map(|it| it.homes());
    let mut found = Vec::new();
    for namespace in BTreeSet::from_iter(homes.map(|home| home.namespace.as_str())) {
        let copies = || all.iter().copied().filter_map(|it| Some((&it.map, it.synced(namespace)?)));
        for option in [Setting::Colocated, Setting::PublishMesh] {
            for (map, info) in copies().filter(|(_, info)| !option.is_set(info.options)) {
                let other = copies().find(|(other, info)| {
                    option.is_set(info.options) && map.peers.iter().any(|it| it.id == other.cluster)
                });
                let Some((other, _)) = other else { continue };
                let (set_in, missing_in) = (other.name.as_str(), map.name.as_str());
                let partitions = info.spec.partitions;
                found.push(Difference { namespace, option, set_in, missing_in, partitions });
            }
        }
    }
    found
}

impl fmt::Display for Difference<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Difference { namespace, option, set_in, missing_in, partitions } = *self;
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
        }
    }
}
