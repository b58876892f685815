//! The state of continuous archives, exports and restores, as group leaders record it.

use crate::ids::GroupId;
use serde::{Deserialize, Serialize};

/// A key of which a restore has written only some pieces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockedKey {
    /// Its group.
    pub group: GroupId,
    /// Its name as printable text, shortened if it is long.
    pub name: String,
}

impl LockedKey {
    /// The most keys that one node reports.
    pub const REPORTED_MAX: usize = 8;

    /// A key of this group.
    pub fn new(group: GroupId, name: String) -> LockedKey {
        LockedKey { group, name }
    }
}

/// An archive, summed up over some groups that it follows.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveStatus {
    /// Its id, in hexadecimal.
    pub id: String,
    /// Where it is stored, as its writer names it.
    pub location: String,
    /// It has every write that is older than this. Its writer reports every few seconds, so the
    /// true lag is lower by up to that long.
    pub lag_seconds: f64,
    /// The lag from which it is a problem.
    pub lag_max_seconds: f64,
    /// The gaps that it has recorded.
    pub gaps: u64,
    /// Its newest entries cannot be restored until a base is complete.
    pub needs_base: bool,
    /// It is an export, whose base is a snapshot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub export: bool,
}

impl ArchiveStatus {
    /// One status for each archive, with the worst values of its groups.
    pub fn combine(parts: impl IntoIterator<Item = ArchiveStatus>) -> Vec<ArchiveStatus> {
        let mut all: Vec<ArchiveStatus> = Vec::new();
        for part in parts {
            match all.iter_mut().find(|known| known.id == part.id) {
                Some(known) => {
                    known.lag_seconds = known.lag_seconds.max(part.lag_seconds);
                    known.gaps = known.gaps.max(part.gaps);
                    known.needs_base |= part.needs_base;
                }
                None => all.push(part),
            }
        }
        all.sort_by(|a, b| a.id.cmp(&b.id));
        all
    }
}
