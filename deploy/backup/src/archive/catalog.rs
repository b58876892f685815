//! The catalog of an archive, and its changes. No I/O, apart from reading the file.

use super::deletions::{self, Deletion};
use super::segment::Part;
use super::splits::SPLIT_FORMAT;
use super::staleness::Staleness;
use crate::cluster::Directories;
use crate::error::Result;
use crate::file;
use crate::manifest::{MANIFEST, Manifest};
use crate::store::Store;
use flotilla_group::messages::backup::Position;
use flotilla_model::entry::SequenceGuard;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{ClusterId, GroupId, LogId, NamespaceId};
use flotilla_topology::slot::SlotRange;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const CATALOG: &str = "archive.json";
/// Gaps that the catalog lists. Older ones are only counted.
const GAPS_MAX: usize = 256;
/// Starts and ends of restores that a chain lists. Older ones are dropped.
const RESTORE_TIMES_MAX: usize = 64;

/// What an archive holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The version of this format.
    pub format: u8,
    /// A random number, under which groups hold their logs.
    pub id: u64,
    /// A random number of the process that started last. Any other stops writing.
    pub writer: u64,
    /// The id of the cluster that is archived.
    pub cluster: ClusterId,
    /// Its name.
    pub cluster_name: String,
    /// The random number of the data directory of a standalone node. All of those have one cluster
    /// id and name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standalone: Option<u64>,
    /// The data directories of its nodes.
    #[serde(default, skip_serializing_if = "Directories::is_empty")]
    pub directories: Directories,
    /// A digest of the settings and users in the newest base.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<u64>,
    /// The number of the newest segment; 0 before the first.
    pub last_segment: u64,
    /// The id of the newest chain.
    pub last_chain: u64,
    /// The chains that are open or follow a base, by id.
    pub chains: Vec<Chain>,
    /// The bases, the oldest first.
    pub bases: Vec<Base>,
    /// The latest gaps, the oldest first.
    pub gaps: Vec<Gap>,
    /// The times at which the cluster did not have the live state.
    #[serde(default, skip_serializing_if = "Staleness::is_empty")]
    pub staleness: Staleness,
    /// The number of all gaps.
    pub gaps_total: u64,
    /// The latest flushes and cleans.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deletions: Vec<Deletion>,
}

/// An unbroken part of one group's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    /// Never used again in this archive.
    pub id: u64,
    /// The group.
    pub group: GroupId,
    /// The name of its namespace.
    pub namespace: String,
    /// When it started.
    pub start_ms: u64,
    /// Its last entry.
    pub last: LogId,
    /// The term and the next number of the sequence guard after that entry.
    pub guard: (u64, u64),
    /// It has every write that was acknowledged before this time.
    pub complete_ms: u64,
    /// Whether it continues.
    pub state: ChainState,
    /// The times at which a restore into the group began (true) or ended (false).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restoring: BTreeMap<u64, bool>,
    /// Set if it continues the chain of a group that was split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub descent: Option<Descent>,
}

/// The part of another chain that a chain continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Descent {
    /// The id of the parent's chain.
    pub parent: u64,
    /// The slots of the child.
    pub slots: SlotRange,
}

/// Whether a chain continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChainState {
    /// It does.
    Open,
    /// No replica had the next entry any more, or the group was refilled from a peer.
    Broken,
    /// Its namespace was dropped, or is no longer archived.
    Dropped,
    /// Its group was split, and the chains of the children continue it.
    Split,
}

/// A base, and the chains that continue it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// The id in its manifest.
    pub id: u64,
    /// The time of its last snapshot.
    pub time_ms: u64,
    /// No earlier segment has entries that it lacks.
    pub first_segment: u64,
    /// The ids of the chains of its groups.
    pub chains: BTreeSet<u64>,
}

/// Writes to a group that the log of the archive lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The group.
    pub group: GroupId,
    /// The name of its namespace.
    pub namespace: String,
    /// From when on writes may be missing.
    pub from_ms: u64,
    /// When the gap was found.
    pub to_ms: u64,
}

impl Chain {
    /// Whether a restore into the group was unfinished at this time.
    pub(crate) fn is_restoring(&self, at_ms: u64) -> bool {
        self.restoring.range(..=at_ms).next_back().is_some_and(|(_, loading)| *loading)
    }

    pub(crate) fn end(&self) -> Position {
        let guard = SequenceGuard { term: self.guard.0, next_seq: self.guard.1 };
        Position { log_id: self.last, guard, time_ms: self.complete_ms }
    }

    fn move_to(&mut self, Position { log_id, guard, time_ms }: Position) {
        (self.last, self.guard) = (log_id, (guard.term, guard.next_seq));
        self.complete_ms = self.complete_ms.max(time_ms);
    }
}

impl Base {
    /// The folder of the base with this id.
    pub fn folder(store: &Store, id: u64) -> Store {
        store.folder(&format!("bases/{id:016x}"))
    }

    /// Whether its manifest lists a namespace. Chains know only names.
    pub(crate) async fn has_namespace(&self, store: &Store, id: NamespaceId) -> Result<bool> {
        Ok(self.manifest(store).await?.namespaces.iter().any(|it| it.id == id))
    }

    /// Reads its manifest.
    pub async fn manifest(&self, store: &Store) -> Result<Manifest> {
        let folder = Base::folder(store, self.id);
        match Manifest::find(&folder).await? {
            Some(manifest) if manifest.id == self.id => Ok(manifest),
            Some(_) => Err(folder.damaged(MANIFEST, "it belongs to another backup")),
            None => Err(folder.damaged(MANIFEST, "it is missing")),
        }
    }
}

impl Catalog {
    pub(crate) fn new(id: u64, map: &ClusterMap) -> Catalog {
        Catalog {
            format: file::VERSION,
            id,
            writer: 0,
            cluster: map.cluster,
            cluster_name: map.name.clone(),
            standalone: None,
            directories: Directories::of(map),
            settings: None,
            last_segment: 0,
            last_chain: 0,
            chains: Vec::new(),
            bases: Vec::new(),
            gaps: Vec::new(),
            staleness: Staleness::default(),
            gaps_total: 0,
            deletions: Vec::new(),
        }
    }

    /// The catalog at a location, if there is one.
    pub async fn find(store: &Store) -> Result<Option<Catalog>> {
        let file = store.find(CATALOG).await?;
        file.map(|file| Catalog::decode(&file).map_err(|why| store.damaged(CATALOG, why)))
            .transpose()
    }

    pub(crate) fn decode(file: &[u8]) -> std::result::Result<Catalog, String> {
        file::from_json_in(file::VERSION..=SPLIT_FORMAT, file)
    }

    /// The chains that continue a base. Its last descendants stand for a chain that was split.
    pub fn chains_of<'c>(&'c self, base: &'c Base) -> impl Iterator<Item = &'c Chain> + Clone {
        self.chains
            .iter()
            .filter(move |it| it.state != ChainState::Split && self.continues(base, it))
    }

    /// The groups that continue the newest base of a namespace. A split may have replaced them.
    pub(crate) fn last_groups(&self, name: &str) -> Vec<GroupId> {
        let is_live = |it: &&Chain| it.namespace == name && it.state != ChainState::Dropped;
        let groups =
            |base: &Base| Vec::from_iter(self.chains_of(base).filter(is_live).map(|it| it.group));
        self.bases.iter().rev().map(groups).find(|it| !it.is_empty()).unwrap_or_default()
    }

    /// For each namespace of a base, the last time that can be restored from that base.
    pub(crate) fn ends_of<'c>(&'c self, base: &'c Base) -> BTreeMap<&'c str, u64> {
        let mut ends = BTreeMap::new();
        for chain in self.chains_of(base) {
            let chain_ms = match chain.restoring.last_key_value() {
                Some((began_ms, true)) => chain.complete_ms.min(began_ms.saturating_sub(1)),
                _ => chain.complete_ms,
            };
            let end_ms = ends.entry(chain.namespace.as_str()).or_insert(u64::MAX);
            *end_ms = chain_ms.max(base.time_ms).min(*end_ms);
        }
        ends
    }

    /// Records the steps of a restore in a chain. Returns whether one began or ended.
    pub(crate) fn note_restoring(&mut self, id: u64, steps: &[(u64, bool)]) -> bool {
        let (Some(chain), mut changed) = (self.chain(id), false) else { return false };
        for &(at_ms, loading) in steps {
            if chain.is_restoring(at_ms) != loading {
                chain.restoring.insert(at_ms, loading);
                changed = true;
            }
            if chain.restoring.len() > RESTORE_TIMES_MAX {
                chain.restoring.pop_first();
            }
        }
        changed
    }

    pub(crate) fn open_chains(&self) -> impl Iterator<Item = &Chain> {
        self.chains.iter().filter(|chain| chain.state == ChainState::Open)
    }

    pub(super) fn chain(&mut self, id: u64) -> Option<&mut Chain> {
        let index = self.chains.binary_search_by_key(&id, |chain| chain.id).ok()?;
        self.chains.get_mut(index)
    }

    pub(crate) fn start_chain(&mut self, group: GroupId, namespace: &str, at: Position) {
        self.last_chain += 1;
        self.chains.push(Chain {
            id: self.last_chain,
            group,
            namespace: namespace.to_owned(),
            start_ms: at.time_ms,
            last: at.log_id,
            guard: (at.guard.term, at.guard.next_seq),
            complete_ms: at.time_ms,
            state: ChainState::Open,
            restoring: BTreeMap::new(),
            descent: None,
        });
    }

    /// Ends a chain. A broken one leaves a gap until `now_ms`.
    pub(crate) fn end_chain(&mut self, id: u64, state: ChainState, now_ms: u64) {
        let Some(chain) = self.chain(id) else { return };
        chain.state = state;
        let (group, namespace, from_ms) = (chain.group, chain.namespace.clone(), chain.complete_ms);
        if state == ChainState::Broken {
            self.gaps_total += 1;
            self.gaps.push(Gap { group, namespace, from_ms, to_ms: now_ms });
            self.gaps.drain(..self.gaps.len().saturating_sub(GAPS_MAX));
        }
    }

    /// Moves chains to the ends of these parts, whose entries are stored.
    pub(crate) fn advance(&mut self, parts: &[Part]) {
        for part in parts {
            if let Some(chain) = self.chain(part.chain) {
                chain.move_to(part.end);
                let namespace = chain.namespace.clone();
                deletions::record(&mut self.deletions, self.cluster, &namespace, &part.entries);
            }
        }
    }

    /// The time up to which all open chains are complete.
    pub(crate) fn complete_ms(&self) -> u64 {
        self.open_chains().map(|chain| chain.complete_ms).min().unwrap_or(0)
    }

    /// Whether the newest base is continued by a chain.
    pub(crate) fn has_base_for(&self, chain: &Chain) -> bool {
        self.bases.last().is_some_and(|base| self.continues(base, chain))
    }

    /// Whether a base that has been copied can be listed; `None` if it never can.
    pub(crate) fn reaches(&self, base: &Base) -> Option<bool> {
        let mut short = self.chains_of(base).filter(|chain| chain.complete_ms < base.time_ms);
        if short.clone().any(|chain| chain.state == ChainState::Broken) {
            return None;
        }
        Some(!short.any(|chain| chain.state == ChainState::Open))
    }

    /// Forgets the bases that no time from `from_ms` on needs, and the chains that follow no base.
    /// An older base stays if later ones have left out one of the `archived` groups. Call it only
    /// while no base is being taken.
    pub(crate) fn prune(&mut self, from_ms: u64, archived: &BTreeSet<GroupId>) {
        let is_wanted = |it: &&Chain| archived.contains(&it.group) || it.complete_ms >= from_ms;
        let old = || self.bases.iter().filter(|base| base.time_ms <= from_ms);
        let mut newest = BTreeMap::new();
        for base in old() {
            newest.extend(self.chains_of(base).filter(is_wanted).map(|it| (it.group, base.id)));
        }
        let needed: BTreeSet<u64> =
            newest.into_values().chain(old().next_back().map(|it| it.id)).collect();
        self.bases.retain(|base| base.time_ms > from_ms || needed.contains(&base.id));
        let is_used = |chain: &&Chain| self.bases.iter().any(|base| self.continues(base, chain));
        let used: BTreeSet<u64> = self.chains.iter().filter(is_used).map(|it| it.id).collect();
        self.chains.retain(|chain| chain.state == ChainState::Open || used.contains(&chain.id));
        self.forget_pruned_splits();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = r#"{
  "format": 1, "id": 7, "writer": 8, "cluster": 1, "cluster_name": "east", "last_segment": 3,
  "last_chain": 1, "gaps": [], "gaps_total": 0,
  "chains": [{"id": 1, "group": 4, "namespace": "default", "start_ms": 90,
    "last": {"term": 2, "index": 9}, "guard": [2, 5], "complete_ms": 150, "state": "open"}],
  "bases": [{"id": 5, "time_ms": 100, "first_segment": 1, "chains": [1]}]
}"#;

    fn catalog() -> Catalog {
        file::from_json(&flotilla_base::checked_json::add(VERSION_1.as_bytes())).unwrap()
    }

    #[test]
    fn a_base_waits_for_its_chains_and_is_useless_if_one_breaks_before_its_time() {
        let mut catalog = catalog();
        let base = |time_ms| Base { id: 6, time_ms, first_segment: 4, chains: [1].into() };
        assert_eq!(
            (catalog.reaches(&base(150)), catalog.reaches(&base(151))),
            (Some(true), Some(false))
        );
        catalog.end_chain(1, ChainState::Broken, 200);
        assert_eq!((catalog.reaches(&base(150)), catalog.reaches(&base(151))), (Some(true), None));
        assert_eq!(
            (catalog.gaps[0].from_ms, catalog.gaps[0].to_ms, catalog.gaps_total),
            (150, 200, 1)
        );
    }

    #[test]
    fn pruning_keeps_the_last_base_of_a_namespace_until_that_is_dropped() {
        let mut catalog = catalog();
        catalog.end_chain(1, ChainState::Broken, 200);
        catalog.start_chain(GroupId(5), "other", Position::default());
        for id in [6, 7] {
            catalog.bases.push(Base {
                id,
                time_ms: id * 100,
                first_segment: 4,
                chains: [2].into(),
            });
        }
        for (archived, left) in [(&[4, 5][..], &[5, 7][..]), (&[5], &[7])] {
            catalog.prune(1000, &archived.iter().copied().map(GroupId).collect());
            assert_eq!(Vec::from_iter(catalog.bases.iter().map(|base| base.id)), left);
        }
    }

    #[test]
    fn pruning_keeps_the_base_that_the_oldest_wanted_time_needs() {
        let mut catalog = catalog();
        catalog.end_chain(1, ChainState::Broken, 200);
        catalog.start_chain(
            GroupId(4),
            "default",
            Position { time_ms: 200, ..Position::default() },
        );
        catalog.bases.push(Base { id: 6, time_ms: 210, first_segment: 4, chains: [2].into() });
        for (from_ms, left) in [(0, 2), (209, 2), (210, 1), (u64::MAX, 1)] {
            catalog.prune(from_ms, &[GroupId(4)].into());
            assert_eq!((catalog.bases.len(), catalog.chains.len()), (left, left), "{from_ms}");
        }
    }
}
