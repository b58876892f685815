//! The files of a base: `manifest.json`, and the row files that it lists.
//!
//! The manifest is written last, so a base without one is incomplete and is never read.

use crate::cluster::{Directories, Users};
use crate::error::{Result, blocking};
use crate::file::{self, Kind};
use crate::store::Store;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_base::time::format_time;
use flotilla_group::messages::backup::{put_rows, take_rows};
use flotilla_model::view::Row;
use flotilla_topology::api::{FailoverPolicy, Placement};
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, NamespaceId};
use flotilla_topology::policy::{Expiration, PublishScope};
use flotilla_topology::regions::History;
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::{SLOT_COUNT, SlotRange};
use serde::{Deserialize, Serialize};

pub(crate) const MANIFEST: &str = "manifest.json";

/// Describes a base.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The version of this format.
    pub format: u8,
    /// A random number.
    pub id: u64,
    /// The id of the cluster that was backed up.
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
    /// Its incarnation then.
    pub incarnation: Incarnation,
    /// The namespaces that were backed up.
    pub namespaces: Vec<Namespace>,
    /// The other namespaces that the cluster had.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
    /// The ACL users, unless they could not be read or release 0.2.0 wrote the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<Users>,
}

/// A namespace in a base.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespace {
    /// Its id in its cluster.
    pub id: NamespaceId,
    /// Its name.
    pub name: String,
    /// The replicas of each group.
    pub replicas: u8,
    /// Whether it was synced.
    pub synced: bool,
    /// Whether it was colocated.
    pub colocated: bool,
    /// Where its messages were delivered.
    pub publish: PublishScope,
    /// How its keys were mapped to slots.
    #[serde(default, skip_serializing_if = "Routing::is_key")]
    pub routing: Routing,
    /// How its expired keys were removed.
    #[serde(default, skip_serializing_if = "Expiration::is_consistent")]
    pub expiration: Expiration,
    /// The name of its home cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// How its home fails over, unless the tool or PD was of a release before 0.4.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<FailoverPolicy>,
    /// The history that was copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<History>,
    /// If the copy was stale: the time after which it may lack writes of a peer, or 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale_since_ms: Option<u64>,
    /// What else was wrong with its cluster's copy, such as "has an unfinished restore".
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub defects: Vec<String>,
    /// Set if the rows come from the checkpoint of a rewind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before_rewind: Option<BeforeRewind>,
    /// The datacenters of its replicas and leaders.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,
    /// Its size limit in the cluster that was backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// Its groups, in the order of their slots.
    pub groups: Vec<Snapshot>,
    /// Its groups at the time that is restored, in the same order, if it was split since the base.
    #[serde(skip)]
    pub split_into: Vec<(GroupId, SlotRange)>,
}

/// The rewind that has replaced the rows of a [`Namespace`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BeforeRewind {
    /// The incarnation in which it began.
    pub incarnation: Incarnation,
    /// The groups that are empty in this backup, because no node provided them.
    pub missing_groups: Vec<GroupId>,
}

/// The rows of a group at one position of its log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The group.
    pub group: GroupId,
    /// Its slots.
    pub slots: SlotRange,
    /// The last entry that the rows reflect.
    pub position: LogId,
    /// When it was taken, in milliseconds since 1970.
    pub time_ms: u64,
    /// The number of rows.
    pub rows: u64,
    /// The files with the rows, in order.
    pub files: Vec<RowFile>,
}

/// A file with rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowFile {
    /// Its path from the manifest's folder.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// Its SHA-256, in hexadecimal.
    pub sha256: String,
}

impl Snapshot {
    /// The size of its files.
    pub(crate) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).fold(0, u64::saturating_add)
    }
}

impl Namespace {
    /// The groups that have its rows in a replay, in the order of their slots.
    pub fn partitions(&self) -> Vec<(GroupId, SlotRange)> {
        match self.split_into.is_empty() {
            true => self.groups.iter().map(|it| (it.group, it.slots)).collect(),
            false => self.split_into.clone(),
        }
    }

    /// The size of its files. A node compresses differently, so that only estimates its data.
    pub fn estimated_bytes(&self) -> u64 {
        self.groups.iter().map(Snapshot::bytes).fold(0, u64::saturating_add)
    }

    /// Those of its partitions that lie within the slots of a present or former group.
    pub(crate) fn partitions_in(&self, slots: SlotRange) -> Vec<(GroupId, SlotRange)> {
        self.partitions().into_iter().filter(|(_, own)| own.intersects(&slots)).collect()
    }

    /// Fails unless each slot is in exactly one of its partitions.
    pub(crate) fn check_slots(&self) -> std::result::Result<(), String> {
        let follow = |next: u16, (_, SlotRange { first, last }): (GroupId, SlotRange)| {
            (first.0 == next && first <= last).then_some(last.0.saturating_add(1))
        };
        match self.partitions().into_iter().try_fold(0, follow) {
            Some(SLOT_COUNT) => Ok(()),
            _ => Err(format!("the groups of namespace {:?} do not cover its slots", self.name)),
        }
    }

    /// A warning if the copy was stale.
    pub fn stale_warning(&self) -> Option<String> {
        if let Some(BeforeRewind { incarnation, missing_groups }) = &self.before_rewind {
            let gaps = match missing_groups.len() {
                0 => String::new(),
                missing => format!(", and all keys of {missing} of its groups"),
            };
            return Some(format!(
                "namespace `{}` is from before rewind {incarnation}: it may have writes that a \
                 failover cut off, and lacks later ones{gaps}",
                self.name.escape_debug()
            ));
        }
        let lacks = self.stale_since_ms.map(|ms| match (ms, self.home.is_some()) {
            (0, true) => "any write of the home".to_owned(),
            (0, false) => "any write of another cluster".to_owned(),
            (ms, true) => format!("the writes after {}", format_time(ms)),
            (ms, false) => format!("the writes of another cluster after {}", format_time(ms)),
        });
        let mut causes = Vec::from_iter(lacks.map(|it| format!("it may lack {it}")));
        causes.extend(self.defects.iter().map(|it| format!("this copy {}", it.escape_debug())));
        let name = self.name.escape_debug();
        (!causes.is_empty()).then(|| format!("namespace `{name}` is stale: {}", causes.join("; ")))
    }
}

impl Manifest {
    /// The manifest at a location, if there is one.
    pub async fn find(store: &Store) -> Result<Option<Manifest>> {
        let file = store.find(MANIFEST).await?;
        file.map(|file| Manifest::decode(&file).map_err(|why| store.damaged(MANIFEST, why)))
            .transpose()
    }

    pub(crate) fn decode(file: &[u8]) -> std::result::Result<Manifest, String> {
        let manifest: Manifest = file::from_json(file)?;
        manifest.namespaces.iter().try_for_each(Namespace::check_slots)?;
        Ok(manifest)
    }

    /// The snapshots of all groups.
    pub fn snapshots(&self) -> impl Iterator<Item = &Snapshot> {
        self.namespaces.iter().flat_map(|namespace| &namespace.groups)
    }

    /// All row files.
    pub fn files(&self) -> impl Iterator<Item = &RowFile> {
        self.snapshots().flat_map(|snapshot| &snapshot.files)
    }

    /// The times of its first and its last snapshot.
    pub fn times_ms(&self) -> (u64, u64) {
        let times = || self.snapshots().map(|snapshot| snapshot.time_ms);
        (times().min().unwrap_or(0), times().max().unwrap_or(0))
    }
}

pub(crate) fn encode_rows(rows: &[Row]) -> Bytes {
    let mut body = Encoder::new();
    put_rows(&mut body, rows);
    file::pack(Kind::Rows, body.as_slice())
}

pub(crate) fn decode_rows(file: &Bytes) -> std::result::Result<Vec<Row>, DecodeError> {
    let body = file::unpack(Kind::Rows, file)?;
    let mut input = Decoder::shared(&body);
    let rows = take_rows(&mut input)?;
    input.finish()?;
    Ok(rows)
}

impl RowFile {
    pub(crate) async fn write(store: &Store, name: String, rows: Vec<Row>) -> Result<RowFile> {
        let encode = move || {
            let file = encode_rows(&rows);
            (file::sha256(&file), file)
        };
        let (sha256, file) = blocking(encode).await;
        let bytes = file.len() as u64;
        store.write(&name, file).await?;
        Ok(RowFile { name, bytes, sha256 })
    }

    /// Reads the file, and checks it against the manifest.
    pub async fn read(&self, store: &Store) -> Result<Vec<Row>> {
        let (file, listed) = (store.read(&self.name).await?, self.clone());
        let decode = move || {
            if file.len() as u64 != listed.bytes {
                return Err(format!("it has {} bytes instead of {}", file.len(), listed.bytes));
            } else if file::sha256(&file) != listed.sha256 {
                return Err("its SHA-256 differs from the one in the manifest".to_owned());
            }
            decode_rows(&file).map_err(|error| error.to_string())
        };
        blocking(decode).await.map_err(|why| store.damaged(&self.name, why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = r#"{
  "format": 1, "id": 7, "cluster": 1, "cluster_name": "east", "incarnation": 1,
  "namespaces": [{
    "id": 1, "name": "default", "replicas": 3, "synced": false, "colocated": true,
    "publish": "local",
    "groups": [{
      "group": 1, "slots": {"first": 0, "last": 16383}, "position": {"term": 2, "index": 9},
      "time_ms": 5, "rows": 1, "files": [{"name": "rows/a.rows", "bytes": 30, "sha256": "00"}]
    }]
  }]
}"#;

    #[test]
    fn version_1_is_read_and_must_cover_all_slots() {
        let read =
            |json: &str| Manifest::decode(&flotilla_base::checked_json::add(json.as_bytes()));
        let manifest = read(VERSION_1).unwrap();
        assert_eq!(Manifest::decode(&file::to_json(&manifest)), Ok(manifest));
        assert!(read(&VERSION_1.replace("16383", "16382")).unwrap_err().contains("cover"));
        let rows = encode_rows(&[("k".into(), "vv".into())]);
        assert_eq!(file::unpack(Kind::Rows, &rows).unwrap(), b"\x01\x01k\x02vv"[..]);
    }
}
