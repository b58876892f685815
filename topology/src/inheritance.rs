//! What a new copy of a synced namespace inherits from its peers.
//!
//! [`NamespaceInfo::new_copy`] is the one place that decides it. A new option does not compile
//! without a decision there.

use crate::api::{ClusterMap, NamespaceInfo, NamespaceSpec};
use crate::features::Feature;
use crate::policy::{FormatLevel, NamespaceOptions, PublishScope, SizeLimit};

#[doc(hidden)]
impl NamespaceInfo {
    /// A new copy of this namespace, for a cluster at `level`. It loads from its peers.
    #[must_use]
    pub fn new_copy(&self, replicas: u8, level: FormatLevel) -> NamespaceInfo {
        let NamespaceSpec { name, partitions, replicas: _, synced: _ } = self.spec.clone();
        let NamespaceOptions {
            colocated,
            publish,
            routing,
            expiration,
            size_limit,
            split: _,
            from_peers: _,
        } = self.options;
        // Each PD finds out for itself whether the limit is exceeded.
        let size_limit = size_limit
            .filter(|_| level.has(Feature::SizeLimits))
            .and_then(|limit| SizeLimit::new(limit.max_bytes.get()).ok());
        let options = NamespaceOptions {
            colocated,
            publish,
            routing,
            expiration,
            size_limit,
            split: None,
            from_peers: level.has(Feature::NewCopies),
        };
        let spec = NamespaceSpec { name, partitions, replicas, synced: true };
        NamespaceInfo { id: self.id, spec, switched: false, options }
    }

    /// The same in place of a copy that a cluster has, or is configured to create. That copy keeps
    /// what it has beyond this one: more partitions, the scope `mesh`, and a size limit of its own.
    #[must_use]
    pub fn new_copy_in_place_of(
        &self,
        (spec, options): (&NamespaceSpec, NamespaceOptions),
        level: FormatLevel,
    ) -> NamespaceInfo {
        let mut copy = self.new_copy(spec.replicas, level);
        if !copy.options.colocated {
            copy.spec.partitions = copy.spec.partitions.max(spec.partitions);
        }
        if options.publish == PublishScope::Mesh {
            copy.options.publish = options.publish;
        }
        copy.options.size_limit = options.size_limit.or(copy.options.size_limit);
        copy
    }
}

#[doc(hidden)]
impl ClusterMap {
    /// A new copy of a peer's namespace in this cluster. With too few nodes for the peer's
    /// replicas, it gets the highest count among this cluster's namespaces.
    pub fn new_copy_of(&self, source: &NamespaceInfo) -> NamespaceInfo {
        let fits = usize::from(source.spec.replicas) <= self.nodes.len();
        let in_use = self.namespaces.iter().map(|it| it.spec.replicas).max();
        source.new_copy(in_use.filter(|_| !fits).unwrap_or(source.spec.replicas), self.level)
    }
}

/// The copy from which a new one inherits: of the synced ones that serve, that with the most
/// partitions, and then the home's.
pub fn model_copy<'m>(
    maps: impl IntoIterator<Item = &'m ClusterMap>,
    name: &str,
) -> Option<(&'m ClusterMap, &'m NamespaceInfo)> {
    let copies = maps.into_iter().filter_map(|map| Some((map, map.namespace_named(name)?)));
    copies.filter(|(_, info)| info.spec.synced && !info.options.from_peers).max_by_key(
        |(map, info)| {
            let is_home = map.home_of(info.id).is_some_and(|it| it.home.cluster == map.cluster);
            (info.spec.partitions, is_home)
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ClusterId, NamespaceId};

    fn jobs(partitions: u32, options: NamespaceOptions) -> NamespaceInfo {
        let spec = NamespaceSpec { name: "jobs".into(), partitions, replicas: 3, synced: true };
        NamespaceInfo { id: NamespaceId(1), spec, switched: true, options }
    }

    fn limited(bytes: u64) -> NamespaceOptions {
        NamespaceOptions { size_limit: SizeLimit::new(bytes).ok(), ..NamespaceOptions::default() }
    }

    #[test]
    fn a_new_copy_has_the_settings_of_its_source_but_not_its_state() {
        let options = NamespaceOptions { publish: PublishScope::Mesh, ..limited(1 << 30) };
        let mut source = jobs(4, options);
        source.options.size_limit.as_mut().unwrap().exceeded = true;
        let copy = source.new_copy(1, FormatLevel::CURRENT);
        assert_eq!((copy.spec.partitions, copy.spec.replicas), (4, 1));
        assert_eq!(copy.options, NamespaceOptions { from_peers: true, ..options });
        assert_eq!(source.new_copy(1, FormatLevel::FOUR).options, options.of_level_two());
    }

    #[test]
    fn a_copy_keeps_what_it_has_beyond_its_source_unless_no_link_would_carry_that() {
        let own = jobs(8, NamespaceOptions { publish: PublishScope::Mesh, ..limited(1 << 20) });
        let replaced = |source: NamespaceInfo| {
            source.new_copy_in_place_of((&own.spec, own.options), FormatLevel::CURRENT)
        };
        let copy = replaced(jobs(4, limited(1 << 30)));
        assert_eq!(copy.spec, own.spec);
        assert_eq!(copy.options, NamespaceOptions { from_peers: true, ..own.options });
        assert_eq!(replaced(jobs(16, limited(1 << 30))).spec.partitions, 16);
        let copy = replaced(jobs(1, NamespaceOptions::COLOCATED));
        assert!(copy.spec.partitions == 1 && copy.options.colocated);
    }

    #[test]
    fn the_model_is_the_serving_copy_with_the_most_partitions() {
        let loading = NamespaceOptions { from_peers: true, ..NamespaceOptions::default() };
        let copies = [jobs(8, loading), jobs(4, <_>::default()), jobs(1, <_>::default())];
        let maps = copies.map(|info| {
            let mut map = ClusterMap::new(ClusterId(1), "east");
            map.namespaces.push(info);
            map
        });
        assert_eq!(model_copy(&maps, "jobs").unwrap().1.spec.partitions, 4);
        assert!(model_copy(&maps[..1], "jobs").is_none());
    }
}
