//! The versions of one set of definitions, with tombstones for the deleted ones.
//!
//! A ledger is stored in the first group's log entry that changes its set, or in PD's record
//! `definitions`. If a definition's fingerprint differs from the ledger's, the definition was
//! restored, and the time of its last change is unknown.

#[doc(hidden)]
pub use crate::hash::fingerprint;
use crate::user_versions::History;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const FORMAT: u8 = 1;

/// Tombstones of one ledger. The oldest are dropped first.
pub const TOMBSTONES_MAX: usize = 1024;
/// Bytes of a ledger as JSON. That of the users shares one etcd transaction with their table.
const BYTES_MAX: usize = 384 << 10;
/// The most that a version adds to its name in JSON.
const VERSION_BYTES: usize = 56;

/// The fingerprint of each definition that exists, by name.
pub type Contents = BTreeMap<String, u64>;

type Compact = (u64, u64, Option<u64>);

/// The state of one definition in one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "Compact", into = "Compact")]
pub struct Version {
    /// When a client last changed it, in any cluster; 0 if that is unknown.
    pub changed_ms: u64,
    /// The latest start of a replication in which the peer had the same; 0 if there was none.
    pub shared_ms: u64,
    /// Its fingerprint; `None` in a tombstone.
    pub value: Option<u64>,
}

impl From<Compact> for Version {
    fn from((changed_ms, shared_ms, value): Compact) -> Version {
        Version { changed_ms, shared_ms, value }
    }
}

impl From<Version> for Compact {
    fn from(version: Version) -> Compact {
        (version.changed_ms, version.shared_ms, version.value)
    }
}

/// A compare-and-swap of one definition's version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The definition.
    pub name: String,
    /// The version that the change is based on; the default if there was none.
    pub from: Version,
    /// The new version.
    pub to: Version,
    /// Its history, if it is that of a user and has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<History>,
}

impl Change {
    /// Whether the definition itself changes, and not only its times.
    pub fn changes_value(&self) -> bool {
        self.from.value != self.to.value
    }

    /// The fingerprint of the body that must come with it, if any.
    pub fn body(&self) -> Option<u64> {
        self.to.value.filter(|_| self.changes_value())
    }
}

/// What a cluster takes from another into one set, all or nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Update {
    /// At most one for each name.
    pub changes: Vec<Change>,
    /// Sets [`Ledger::unfinished`].
    pub begins: Option<u64>,
    /// Clears [`Ledger::unfinished`] if it is still this.
    pub finishes: Option<u64>,
}

/// The versions of the users of a cluster, or of the libraries or the indexes of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// By name.
    pub versions: BTreeMap<String, Version>,
    /// The time of the latest tombstone that was dropped.
    pub forgotten_ms: u64,
    /// The id of an update that the namespace's other groups may still lack.
    pub unfinished: Option<u64>,
    /// The history of each version that has one. Only users do, so a group's row has none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub histories: BTreeMap<String, History>,
}

impl Ledger {
    /// The ledger as it applies to `contents`, which a restore or an older release may have changed
    /// behind it. Such a definition has no time, and one that has vanished has no tombstone.
    pub fn of(&self, contents: &Contents) -> Ledger {
        let mut listed = self.clone();
        listed.versions.retain(|name, version| version.value == contents.get(name).copied());
        listed.histories.retain(|name, _| listed.versions.contains_key(name));
        for (name, value) in contents {
            let untimed = Version { value: Some(*value), ..Version::default() };
            listed.versions.entry(name.clone()).or_insert(untimed);
        }
        listed
    }

    /// Records a client's change. Its time exceeds that of the version it replaces, even if another
    /// cluster's clock is ahead.
    pub fn record(&mut self, before: &Contents, after: &Contents, now_ms: u64) {
        let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
        for name in names.into_iter().filter(|name| before.get(*name) != after.get(*name)) {
            let version = self.versions.entry(name.clone()).or_default();
            version.changed_ms = now_ms.max(version.changed_ms.saturating_add(1));
            version.value = after.get(name).copied();
            self.histories.remove(name);
        }
        self.trim();
    }

    /// As [`Ledger::record`], and also forgets that a peer had what has changed.
    pub fn record_own(&mut self, before: &Contents, after: &Contents, now_ms: u64) {
        for (name, version) in &mut self.versions {
            if version.value != after.get(name).copied() {
                version.shared_ms = 0;
            }
        }
        self.record(before, after, now_ms);
    }

    /// Whether a peer had each version, provided that [`Ledger::record_own`] has the changes.
    pub fn is_all_shared(&self) -> bool {
        self.versions.values().all(|it| it.shared_ms != 0)
    }

    /// Records deletions without a time, which other clusters neither follow nor undo.
    pub fn record_reset(&mut self, before: &Contents) {
        self.versions.extend(before.keys().map(|name| (name.clone(), Version::default())));
        self.histories.retain(|name, _| !before.contains_key(name));
        self.trim();
    }

    /// Applies an update to the ledger of `contents`. Returns false, and changes nothing, if a
    /// definition has changed since the update was made.
    pub fn apply(&mut self, contents: &Contents, update: &Update) -> bool {
        let listed = self.of(contents).versions;
        let is_current = |it: &Change| listed.get(&it.name).copied().unwrap_or_default() == it.from;
        if !update.changes.iter().all(is_current) {
            return false;
        }
        for Change { name, to, history, .. } in &update.changes {
            self.versions.insert(name.clone(), *to);
            self.histories.remove(name);
            self.histories.extend(history.clone().map(|it| (name.clone(), it)));
        }
        self.unfinished = update.begins.or(self.unfinished);
        self.unfinished.take_if(|id| Some(*id) == update.finishes);
        self.trim();
        true
    }

    /// Drops the oldest tombstones, and then the oldest other versions, until the limits hold.
    /// The latest histories get the room that is left.
    pub(crate) fn trim(&mut self) {
        let size = |name: &str| name.escape_default().count() + VERSION_BYTES;
        let mut bytes: usize = self.versions.keys().map(|name| size(name)).sum();
        let mut tombstones = self.versions.values().filter(|it| it.value.is_none()).count();
        let age =
            |(name, it): (&String, &Version)| (it.value.is_some(), it.changed_ms, name.clone());
        let oldest_first: BTreeSet<_> = self.versions.iter().map(age).collect();
        for (exists, changed_ms, name) in oldest_first {
            if bytes <= BYTES_MAX && tombstones <= TOMBSTONES_MAX {
                break;
            }
            self.versions.remove(&name);
            bytes -= size(&name);
            if !exists {
                tombstones -= 1;
                self.forgotten_ms = self.forgotten_ms.max(changed_ms);
            }
        }
        self.histories.retain(|name, _| self.versions.contains_key(name));
        let ages = self.histories.iter().map(|(name, it)| (it.latest_ms(), name.clone()));
        let oldest_first = BTreeSet::from_iter(ages);
        for (_, name) in oldest_first.into_iter().rev() {
            let json = serde_json::to_vec(&(&name, &self.histories[&name]));
            bytes += json.expect("a history is valid JSON").len();
            if bytes > BYTES_MAX {
                self.histories.remove(&name);
            }
        }
    }

    /// The value of its row in a group.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(FORMAT);
        out.put_varint(self.forgotten_ms);
        out.put_option(self.unfinished, Encoder::put_u64);
        out.put_varint(self.versions.len() as u64);
        for (name, version) in &self.versions {
            out.put_text(name);
            out.put_varint(version.changed_ms);
            out.put_varint(version.shared_ms);
            out.put_option(version.value, Encoder::put_u64);
        }
        out.into_bytes()
    }

    /// Reads what [`Ledger::encode`] wrote.
    pub fn decode(row: &[u8]) -> Result<Ledger, DecodeError> {
        let mut input = Decoder::new(row);
        input.version(FORMAT)?;
        let (forgotten_ms, unfinished) = (input.varint()?, input.option(|input| input.u64())?);
        let mut versions = BTreeMap::<String, Version>::new();
        for _ in 0..input.count(BYTES_MAX / VERSION_BYTES, 4)? {
            let unordered = input.error("names in ascending order");
            let name = input.text(BYTES_MAX)?.to_owned();
            if versions.last_key_value().is_some_and(|(last, _)| *last >= name) {
                return Err(unordered);
            }
            let version = (input.varint()?, input.varint()?, input.option(|input| input.u64())?);
            versions.insert(name, version.into());
        }
        input.finish()?;
        Ok(Ledger { versions, forgotten_ms, unfinished, histories: BTreeMap::new() })
    }
}

/// The version of a definition; the default if the ledger has none.
pub fn version(ledger: &Ledger, name: &str) -> Version {
    ledger.versions.get(name).copied().unwrap_or_default()
}
