//! The chains that continue another one after a split. No I/O.
//!
//! A parent's chain ends, and those of all its children start, in one change of the catalog. They
//! continue every base that the parent's chain continues, so a split needs no new base.

use super::catalog::{Base, Catalog, Chain, ChainState, Descent};
use crate::file;
use crate::lineage::Child;
use flotilla_group::messages::backup::Position;
use std::collections::BTreeSet;

/// The format of a catalog that has a split. Earlier releases would miss the children's writes.
pub(super) const SPLIT_FORMAT: u8 = 2;

impl Catalog {
    /// Replaces a chain that has its group's whole log by a chain for each child.
    pub(crate) fn split_chain(&mut self, id: u64, children: &[Child]) {
        let Some(parent) = self.chain(id) else { return };
        parent.state = ChainState::Split;
        let Chain { namespace, complete_ms, restoring, .. } = parent.clone();
        for &Child { group, slots, start } in children {
            self.start_chain(group, &namespace, Position { time_ms: complete_ms, ..start });
            let chain = self.chains.last_mut().expect("a chain was just started");
            chain.descent = Some(Descent { parent: id, slots });
            chain.restoring.clone_from(&restoring);
        }
        self.format = SPLIT_FORMAT;
    }

    fn parent_of(&self, chain: &Chain) -> Option<&Chain> {
        let id = chain.descent.map(|it| it.parent).filter(|id| *id < chain.id)?;
        self.chains.get(self.chains.binary_search_by_key(&id, |it| it.id).ok()?)
    }

    /// Whether a chain is one of a base's own, or descends from one.
    pub(super) fn continues(&self, base: &Base, chain: &Chain) -> bool {
        std::iter::successors(Some(chain), |it| self.parent_of(it))
            .any(|it| base.chains.contains(&it.id))
    }

    /// The chains that a restore of a time replays on a base, including those that were split.
    pub(crate) fn replayed_chains(&self, base: &Base, at_ms: u64) -> Vec<&Chain> {
        let has_begun = |it: &Chain| base.chains.contains(&it.id) || it.start_ms <= at_ms;
        self.chains.iter().filter(|it| has_begun(it) && self.continues(base, it)).collect()
    }

    /// Forgets the splits whose parents were pruned. Without any, earlier releases can read it.
    pub(super) fn forget_pruned_splits(&mut self) {
        let split = self.chains.iter().filter(|it| it.state == ChainState::Split);
        let parents: BTreeSet<u64> = split.map(|it| it.id).collect();
        for chain in &mut self.chains {
            chain.descent = chain.descent.filter(|it| parents.contains(&it.parent));
        }
        if parents.is_empty() {
            self.format = file::VERSION;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::ClusterMap;
    use flotilla_topology::ids::{ClusterId, GroupId};
    use flotilla_topology::slot::SlotRange;

    fn base(time_ms: u64, chains: &[u64]) -> Base {
        Base { id: time_ms, time_ms, first_segment: 1, chains: chains.iter().copied().collect() }
    }

    /// Chain 1 becomes 2 and 3 at 200, and those become 4 to 7 at 300. Groups have the same ids.
    fn split_twice() -> Catalog {
        let mut catalog = Catalog::new(1, &ClusterMap::new(ClusterId(1), "east"));
        catalog.start_chain(GroupId(1), "default", Position::default());
        catalog.bases.push(base(100, &[1]));
        for (parent, at_ms, count) in [(1u32, 200, 2), (2, 300, 4), (3, 300, 4)] {
            let child = |id: u32| Child {
                group: GroupId(id),
                slots: SlotRange::partition(id - count, count),
                start: Position::default(),
            };
            catalog.chain(parent.into()).unwrap().complete_ms = at_ms;
            catalog.split_chain(parent.into(), &[2 * parent, 2 * parent + 1].map(child));
        }
        catalog.chains[3..].iter_mut().for_each(|chain| chain.complete_ms = 400);
        catalog
    }

    #[test]
    fn a_base_reaches_as_far_as_the_descendants_of_its_chains() {
        let mut catalog = split_twice();
        let first = catalog.bases[0].clone();
        assert_eq!(catalog.ends_of(&first)["default"], 400);
        assert!(catalog.open_chains().all(|chain| catalog.has_base_for(chain)));
        assert_eq!([199, 200, 300].map(|ms| catalog.replayed_chains(&first, ms).len()), [1, 3, 7]);
        assert_eq!(catalog.reaches(&base(401, &[1])), Some(false));
        catalog.end_chain(7, ChainState::Broken, 500);
        assert_eq!(catalog.reaches(&base(401, &[1])), None);
    }

    #[test]
    fn a_split_and_its_format_stay_until_the_last_base_before_it_is_pruned() {
        let mut catalog = split_twice();
        catalog.bases.extend([base(250, &[2, 3]), base(350, &[4, 5, 6, 7])]);
        for (from_ms, bases, chains) in [(249, 3, 7), (250, 2, 6), (350, 1, 4)] {
            catalog.prune(from_ms, &(4..8).map(GroupId).collect());
            assert_eq!((catalog.bases.len(), catalog.chains.len()), (bases, chains));
            assert_eq!(catalog.ends_of(&catalog.bases[0])["default"], 400);
            let stored = file::to_json(&catalog);
            assert_eq!(Catalog::decode(&stored).unwrap(), catalog);
            assert_eq!(file::from_json::<Catalog>(&stored).is_ok(), bases == 1);
            assert_eq!(String::from_utf8_lossy(&stored).contains("descent"), bases > 1);
        }
    }

    #[test]
    fn format_2_has_these_members() {
        let stored = serde_json::to_value(split_twice()).unwrap();
        let descent = serde_json::json!({ "parent": 1, "slots": { "first": 0, "last": 8191 } });
        assert_eq!(stored["format"], 2);
        assert_eq!(stored["chains"][1]["state"], "split");
        assert_eq!(stored["chains"][1]["descent"], descent);
    }
}
