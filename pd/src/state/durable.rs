//! PD's persistent state and its encoding as store records: members, namespaces, groups, and the
//! counters that keep ids from being allocated twice.
//!
//! Invariants:
//! * Applying [`Durable::changes`] of two states to the records of the first yields the records of
//!   the second. Changes are computed by diffing, so a transition cannot omit one.
//! * One step touches at most [`CHANGES_MAX`] records, so a store can write them in one
//!   transaction. Groups are therefore stored in chunks of [`GROUPS_PER_CHUNK`].
//! * Counters only increase, in the same transaction that uses the id.

use super::links::PeerRecord;
use super::schedule::operations::Schedule;
use super::users::UsersRecord;
use flotilla_topology::api::{NamespaceInfo, NodeInfo, PeerCluster, ReplicaInfo, SyncerInfo};
use flotilla_topology::ids::{ClusterId, Epoch, GroupId, Incarnation, NamespaceId, ReplicaId};
use flotilla_topology::policy::Split;
use flotilla_topology::slot::SlotRange;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Newest version of the records' layout. A store with a higher one is refused. A store's format is
/// its cluster's format level; see `levels`.
pub const FORMAT: u32 = flotilla_topology::policy::FormatLevel::CURRENT.0 as u32;

/// Groups per record. A record is then some 13 KB: small enough to rewrite for one learner, and
/// 1,024 partitions are 32 records, well within one transaction.
pub const GROUPS_PER_CHUNK: u32 = 32;

/// The most records that one step may change. By default etcd allows 128 operations per
/// transaction, including the leader guard.
pub const CHANGES_MAX: usize = 120;

/// The most records in one transaction: those of a step, and events.
pub const TRANSACTION_MAX: usize = 127;

/// The keys of events begin with this. They need format level 6.
pub const EVENT_PREFIX: &str = "event/";

/// One record to write or, without a value, to delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Its key: readable text with `/` between parts.
    pub key: String,
    /// JSON, or `None` to delete.
    pub value: Option<Vec<u8>>,
}

/// All records of a store, by key.
pub type Records = BTreeMap<String, Vec<u8>>;

/// Why a store cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The store belongs to another cluster.
    #[error(
        "the store belongs to cluster {found} `{found_name}`, but the configuration is for cluster \
         {configured}: point PD at its own store"
    )]
    OtherCluster {
        /// The cluster that the store belongs to.
        found: ClusterId,
        /// That cluster's name.
        found_name: String,
        /// What the configuration says.
        configured: ClusterId,
    },
    /// The store was written by a newer Flotilla.
    #[error(
        "the store has format {found}, but this version supports up to {FORMAT}: use a newer \
         flotilla"
    )]
    NewerFormat {
        /// The store's format version.
        found: u32,
    },
    /// The peers in the topology file conflict with those added at runtime.
    #[error("{0}")]
    Peers(String),
    /// The store cannot be rebuilt from the given map.
    #[error("cannot rebuild the store from this map: {0}; use another node's map")]
    Map(String),
    /// The configured incarnation is lower than the stored one.
    #[error(
        "incarnation {configured} in the configuration is below {found} in the store: an \
         incarnation cannot decrease, set it to {found} or higher"
    )]
    OldIncarnation {
        /// In the store.
        found: Incarnation,
        /// In the configuration.
        configured: Incarnation,
    },
    /// A record cannot be read.
    #[error(
        "record `{key}` of the store is damaged ({reason}): see docs/operate/recovery.md on recovering a \
         lost PD store"
    )]
    Damaged {
        /// The record's key.
        key: String,
        /// What is wrong.
        reason: String,
    },
}

/// The store's owner and format.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Meta {
    /// Layout of the records.
    pub format: u32,
    /// The cluster that the store belongs to.
    pub cluster: ClusterId,
    /// That cluster's name.
    pub name: String,
    /// The cluster's current incarnation.
    pub incarnation: Incarnation,
    /// A rejoin raised the incarnation, so the configuration may still have a lower one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rejoined: bool,
    /// Names of the PDs that share the store; empty for an embedded store. They are kept in this
    /// record because release 0.1.0 ignores an unknown field but refuses an unknown record.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pds: Vec<String>,
}

/// Id allocators and version counters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Next namespace.
    pub namespace: u32,
    /// Next group.
    pub group: u32,
    /// Next replica or learner, in any group.
    pub replica: u64,
    /// Next syncer registration number. All syncers share the counter, so that a name that is
    /// removed and registers again cannot regain its old assignments.
    pub syncer_life: u64,
    /// Version of the map.
    pub epoch: Epoch,
    /// How many times a PD has taken over this store. It forms the upper half of every revision, so
    /// revisions rise across restarts without being persisted individually.
    pub life: u64,
    /// Whether the namespace `default` was created once; if it is dropped it stays dropped.
    pub bootstrapped: bool,
    /// Version of the set of peers and their statuses.
    #[serde(default)]
    pub mesh: u64,
}

impl Default for Counters {
    fn default() -> Self {
        Counters {
            namespace: 1,
            group: 1,
            replica: 1,
            syncer_life: 1,
            epoch: Epoch(0),
            life: 0,
            bootstrapped: false,
            mesh: 0,
        }
    }
}

/// A node that registered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// As it registered; `alive` is always false here.
    pub info: NodeInfo,
    /// The id of its data directory.
    pub directory: u64,
    /// The latest generation of that directory, if the node has reported one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witnessed: Option<Witnessed>,
    /// Its disk was nearly full at its last heartbeat.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
}

/// A generation of a node's data directory. A directory with a lower one is an older copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witnessed {
    /// The cluster's incarnation when the node reported it.
    pub incarnation: Incarnation,
    /// The generation.
    pub generation: u64,
}

/// A syncer that registered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncerRecord {
    /// As it registered; `alive` is always false here.
    pub info: SyncerInfo,
    /// The registration number. Assignments made under an earlier one have ended.
    pub life: u64,
}

/// The assignment of a group to a syncer, with its own Raft node id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    /// Name of the syncer.
    pub syncer: String,
    /// The syncer's registration number when the assignment was made.
    pub life: u64,
    /// The Raft node id.
    pub learner: ReplicaId,
    /// Whether the syncer runs it, so that the group may add it.
    pub ready: bool,
}

/// A namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceRecord {
    /// As in the map.
    pub info: NamespaceInfo,
    /// Its groups are this one and the following ones, as many as it has partitions.
    pub first_group: GroupId,
    /// Its home, as in the map.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<flotilla_topology::api::NamespaceHome>,
    /// The version of the last policy that `--manual --force` has set in this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forced_policy: Option<u64>,
    /// The cluster to which an unfinished split of all clusters returns the home.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub split_home: Option<ClusterId>,
    /// What its splits have replaced, oldest first. Each at least doubles it, so there are few.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_groups: Vec<flotilla_topology::api::FormerGroups>,
}

/// A group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecord {
    /// Group id.
    pub id: GroupId,
    /// Its namespace.
    pub namespace: NamespaceId,
    /// The group's slot range.
    pub slots: SlotRange,
    /// The initial membership.
    pub birth: Vec<ReplicaInfo>,
    /// Voters wanted now.
    pub replicas: Vec<ReplicaInfo>,
    /// Replaced replicas that may still vote.
    #[serde(default)]
    pub former: Vec<ReplicaInfo>,
    /// A forced recovery that its survivor has not completed yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forced: Option<flotilla_topology::api::ForcedRecovery>,
    /// The node that should lead.
    pub preferred_leader: String,
    /// The current or last assignment to a syncer.
    pub tenure: Option<Tenure>,
    /// The number of assignments so far, which is the epoch of the current one.
    pub tenures: u64,
}

/// All of PD's persistent state.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Durable {
    /// The store's owner and format.
    pub meta: Meta,
    /// Id allocators and version counters.
    pub counters: Counters,
    /// By name.
    pub nodes: BTreeMap<String, NodeRecord>,
    /// Operations and placement rules. Not stored below format level 2.
    pub schedule: Schedule,
    /// By name.
    pub syncers: BTreeMap<String, SyncerRecord>,
    /// By id.
    pub namespaces: BTreeMap<NamespaceId, NamespaceRecord>,
    /// By id.
    pub groups: BTreeMap<GroupId, GroupRecord>,
    /// Peer clusters, including removed ones.
    pub peers: BTreeMap<ClusterId, PeerRecord>,
    /// The ACL users.
    pub users: UsersRecord,
    /// This cluster's votes in automatic failover. Empty below format level 3.
    pub votes: flotilla_failover::record::Records,
    /// How far that voter has seen the other clusters come. Empty below format level 4.
    pub positions: flotilla_failover::progress::Positions,
    /// The versions of the users, and the start of the replication of definitions.
    pub definitions: std::sync::Arc<super::definitions::DefinitionsRecord>,
}

impl Durable {
    /// Reads what [`Durable::changes`] wrote. No records at all give the empty state.
    pub fn load(records: &Records) -> Result<Durable, LoadError> {
        let mut durable = Durable::default();
        if let Some(bytes) = records.get("meta") {
            durable.meta = decode("meta", bytes)?;
        }
        // Checked first, because a newer format may give the other records another meaning.
        if durable.meta.format > FORMAT {
            return Err(LoadError::NewerFormat { found: durable.meta.format });
        }
        for (key, bytes) in records {
            durable.take(key, bytes)?;
        }
        durable.check()?;
        Ok(durable)
    }

    fn take(&mut self, key: &str, bytes: &[u8]) -> Result<(), LoadError> {
        match key.split_once('/') {
            None if key == "meta" => {}
            None if key == "counters" => self.counters = decode(key, bytes)?,
            None if key == "schedule" => self.schedule = decode(key, bytes)?,
            None if key == "votes" => self.votes = decode(key, bytes)?,
            None if key == "positions" => self.positions = decode(key, bytes)?,
            None if key == "users" => {
                // The parser's error may quote a password hash.
                self.users = decode(key, bytes).map_err(|_| damaged(key, "not a user table"))?;
            }
            None if key == "definitions" => self.definitions = decode(key, bytes)?,
            None if key == "peers" => {
                let all: Vec<PeerRecord> = decode(key, bytes)?;
                self.peers = all.into_iter().map(|record| (record.peer.id, record)).collect();
            }
            Some(("node", name)) => {
                self.nodes.insert(name.to_owned(), decode(key, bytes)?);
            }
            Some(("syncer", name)) => {
                self.syncers.insert(name.to_owned(), decode(key, bytes)?);
            }
            Some(("namespace", _)) => {
                let record: NamespaceRecord = decode(key, bytes)?;
                self.namespaces.insert(record.info.id, record);
            }
            Some(("groups", _)) => {
                let chunk: Vec<GroupRecord> = decode(key, bytes)?;
                self.groups.extend(chunk.into_iter().map(|group| (group.id, group)));
            }
            _ if key.starts_with(EVENT_PREFIX) => {}
            _ => return Err(damaged(key, "unknown record key")),
        }
        Ok(())
    }

    /// Checks that the counters exceed all ids in use. An id that is allocated twice lets a replica
    /// vote twice.
    pub(super) fn check(&self) -> Result<(), LoadError> {
        for group in self.groups.values() {
            let known = self.namespaces.contains_key(&group.namespace);
            let learner = group.tenure.as_ref().map_or(0, |tenure| tenure.learner.0);
            let highest = group.replicas.iter().map(|r| r.id.0).max().unwrap_or(0).max(learner);
            if !known || group.id.0 >= self.counters.group || highest >= self.counters.replica {
                return Err(damaged(
                    "counters",
                    &format!("group {} uses an id that was never allocated", group.id),
                ));
            }
        }
        for (staging, split) in self.splits() {
            if self.namespaces.get(&split.target).is_none_or(|it| it.info.is_staging()) {
                return Err(damaged(&namespace_key(staging), "the target of its split is missing"));
            }
        }
        match self.namespaces.keys().next_back() {
            Some(last) if last.0 >= self.counters.namespace => Err(damaged(
                "counters",
                &format!("namespace {last} uses an id that was never allocated"),
            )),
            _ => Ok(()),
        }
    }

    /// The writes that turn `self` into `next`.
    pub fn changes(&self, next: &Durable) -> Vec<Change> {
        let mut changes = Vec::new();
        put_if_changed(&mut changes, "meta", &self.meta, &next.meta);
        put_if_changed(&mut changes, "counters", &self.counters, &next.counters);
        put_if_changed(&mut changes, "schedule", &self.schedule, &next.schedule);
        let peers = |durable: &Durable| durable.peers.values().cloned().collect::<Vec<_>>();
        put_if_changed(&mut changes, "peers", &peers(self), &peers(next));
        put_if_changed(&mut changes, "users", &self.users, &next.users);
        put_if_changed(&mut changes, "votes", &self.votes, &next.votes);
        put_if_changed(&mut changes, "positions", &self.positions, &next.positions);
        put_if_changed(&mut changes, "definitions", &self.definitions, &next.definitions);
        compare(&mut changes, &self.nodes, &next.nodes, |name| format!("node/{name}"));
        compare(&mut changes, &self.syncers, &next.syncers, |name| format!("syncer/{name}"));
        compare(&mut changes, &self.namespaces, &next.namespaces, |id| namespace_key(*id));
        compare(&mut changes, &self.chunks(), &next.chunks(), Clone::clone);
        changes
    }

    /// All splits, each with its staging namespace.
    pub(super) fn splits(&self) -> impl Iterator<Item = (NamespaceId, Split)> {
        self.namespaces.iter().filter_map(|(id, record)| Some((*id, record.info.options.split?)))
    }

    /// The peers that have not been removed.
    pub fn present_peers(&self) -> impl Iterator<Item = &PeerCluster> {
        self.peers.values().filter(|record| record.gone.is_none()).map(|record| &record.peer)
    }

    /// The peers that are neither removed nor fenced.
    pub fn counting_peers(&self) -> impl Iterator<Item = &PeerCluster> {
        self.present_peers().filter(|peer| peer.counts())
    }

    /// Groups by the key of the record that holds them.
    fn chunks(&self) -> BTreeMap<String, Vec<&GroupRecord>> {
        let mut chunks: BTreeMap<String, Vec<&GroupRecord>> = BTreeMap::new();
        for group in self.groups.values() {
            chunks.entry(self.chunk_key(group)).or_default().push(group);
        }
        chunks
    }

    pub(super) fn chunk_key(&self, group: &GroupRecord) -> String {
        let first = self.namespaces.get(&group.namespace).map_or(0, |ns| ns.first_group.0);
        let chunk = group.id.0.saturating_sub(first) / GROUPS_PER_CHUNK;
        format!("groups/{:010}/{chunk:04}", group.namespace.0)
    }
}

fn namespace_key(id: NamespaceId) -> String {
    format!("namespace/{:010}", id.0)
}

fn damaged(key: &str, reason: &str) -> LoadError {
    LoadError::Damaged { key: key.to_owned(), reason: reason.to_owned() }
}

fn decode<T: DeserializeOwned>(key: &str, bytes: &[u8]) -> Result<T, LoadError> {
    serde_json::from_slice(bytes).map_err(|error| damaged(key, &error.to_string()))
}

pub(super) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    // Records are plain structs with text keys: writing them as JSON into memory cannot fail.
    serde_json::to_vec(value).expect("records are always valid JSON")
}

fn put_if_changed<T: PartialEq + Serialize>(out: &mut Vec<Change>, key: &str, old: &T, new: &T) {
    if old != new {
        out.push(Change { key: key.to_owned(), value: Some(encode(new)) });
    }
}

fn compare<K: Ord, T: PartialEq + Serialize>(
    out: &mut Vec<Change>,
    old: &BTreeMap<K, T>,
    new: &BTreeMap<K, T>,
    key: impl Fn(&K) -> String,
) {
    for gone in old.keys().filter(|k| !new.contains_key(k)) {
        out.push(Change { key: key(gone), value: None });
    }
    for (k, value) in new.iter().filter(|(k, value)| old.get(k) != Some(value)) {
        out.push(Change { key: key(k), value: Some(encode(value)) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_format_is_refused_before_its_records_are_read() {
        let meta = Meta { format: FORMAT + 1, ..Meta::default() };
        let records = Records::from([
            ("meta".to_owned(), encode(&meta)),
            ("hologram/7".to_owned(), b"?".to_vec()),
        ]);
        assert!(matches!(Durable::load(&records), Err(LoadError::NewerFormat { .. })));
    }

    #[test]
    fn damage_names_the_record() {
        for (key, value) in [("counters", "{"), ("nonsense", "{}"), ("node/a", "[]")] {
            let records = Records::from([(key.to_owned(), value.as_bytes().to_vec())]);
            let error = Durable::load(&records).unwrap_err().to_string();
            assert!(error.contains(key), "{error}");
        }
    }
}
