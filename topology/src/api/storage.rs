//! What a node and PD exchange about the node's data directory: whether it is an older copy, and
//! which replicas it has lost.

use crate::ids::ReplicaId;
use serde::{Deserialize, Serialize};

/// How far a data directory has advanced. It only rises, unless an older copy is put back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct DirectoryVersion {
    /// Raised at each start and periodically while the log grows. PD persists it.
    pub generation: u64,
    /// Number of the newest log file. PD keeps it and the offset in memory only.
    pub log_file: u64,
    /// Bytes of that file that are durable.
    pub log_offset: u64,
}

/// The state of a node's data directory.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageReport {
    /// `None` if the node already knows that it has lost all its replicas.
    pub version: Option<DirectoryVersion>,
    /// The directory was copied while its node ran or after a crash. It may lack writes that were
    /// acknowledged after the last report, so the version alone cannot clear it.
    pub doubtful: bool,
    /// The damaged file and what is wrong with it.
    pub damage: Option<String>,
    /// Replicas that the map places on the node and that never run again.
    pub lost: Vec<ReplicaId>,
}

/// Whether a node may run the replicas in its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StorageVerdict {
    /// Yes: nothing shows that the directory is an older copy.
    Current,
    /// No: PD has seen a later version of the directory.
    RolledBack,
    /// No: the directory is doubtful, and the other replicas of all its groups can rebuild it.
    Rebuild,
    /// Not yet: the directory is doubtful, and PD waits for other nodes.
    Undecided,
}
