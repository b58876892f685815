//! Finds bulk deletes in the archived log, so that an operator knows which time to restore.
//!
//! A flush, a clean or a large `DEL` of this cluster is preceded by a note. One of a linked cluster
//! arrives as key tombstones only, and is recognised by their number.

use flotilla_base::time::format_time;
use flotilla_group::messages::backup::DeletionNote;
use flotilla_model::entry::{Entry, RowOp};
use flotilla_model::{decode_head_since, keys};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::Stamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Bulk deletes that a catalog lists. Older ones are dropped.
const DELETIONS_MAX: usize = 128;
/// An entry from another cluster that deletes this many keys counts as a bulk delete.
const REMOTE_KEYS_MIN: usize = 32;
/// Such entries, or one client's deletes, belong together unless they are further apart than this.
const SERIES_PAUSE_MS: u64 = 5_000;

/// A flush, a clean, or a series of deletes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// The namespaces that it reached.
    pub namespaces: BTreeSet<String>,
    /// The command.
    pub command: String,
    /// Who sent it.
    pub client: String,
    /// The last time at which all its groups still had their keys.
    pub before_ms: u64,
    /// The same for the last entry that was recognised.
    latest_ms: u64,
    /// The id in its notes; none for a series of deletes, or if it came from another cluster.
    id: Option<u64>,
}

/// What an operator is shown of a [`Deletion`].
#[derive(Debug, Clone, Serialize)]
pub struct DeletionSummary {
    namespaces: BTreeSet<String>,
    command: String,
    client: String,
    /// In RFC 3339.
    before: String,
}

impl DeletionSummary {
    /// As one line of text.
    pub fn line(&self) -> String {
        let DeletionSummary { namespaces, command, client, before } = self;
        let names = flotilla_topology::database::join_names(namespaces.iter().map(String::as_str));
        format!("{command} in {names} by {client}: the state before it is --at {before}")
            .replace(char::is_control, " ")
    }
}

impl Deletion {
    /// Describes it for an operator.
    pub fn summary(&self) -> DeletionSummary {
        let Deletion { namespaces, command, client, before_ms, .. } = self.clone();
        DeletionSummary { namespaces, command, client, before: format_time(before_ms) }
    }

    fn is_same(&self, other: &Deletion) -> bool {
        let is_near = other.before_ms + SERIES_PAUSE_MS >= self.before_ms
            && other.before_ms <= self.latest_ms + SERIES_PAUSE_MS;
        (self.id, &self.client) == (other.id, &other.client) && (self.id.is_some() || is_near)
    }
}

fn deletes_key(op: &&RowOp) -> bool {
    let RowOp::Put { key, value, .. } = op else { return false };
    key.first() == Some(&keys::HEAD)
        && decode_head_since(value, Stamp::ZERO)
            .is_ok_and(|head| head.claim.is_none_or(|claim| head.floor.hides(claim.stamp)))
}

fn find(entry: &Entry, own: ClusterId, namespace: &str) -> Option<Deletion> {
    let origin = entry.header.origin.cluster;
    let (id, before_ms, command, client) = if origin == own {
        let note = entry.ops.iter().find_map(|op| match op {
            RowOp::Put { key, value, .. } if key[..] == DeletionNote::ROW => {
                DeletionNote::decode(value).ok()
            }
            _ => None,
        })?;
        let is_series = matches!(note.command.as_str(), "DEL" | "UNLINK");
        ((!is_series).then_some(note.id), note.before_ms, note.command, note.client)
    } else {
        entry.ops.iter().filter(deletes_key).nth(REMOTE_KEYS_MIN - 1)?;
        let before_ms = entry.header.clock.ms().saturating_sub(1);
        (None, before_ms, "a bulk delete".to_owned(), format!("a client of cluster {origin}"))
    };
    let namespaces = [namespace.to_owned()].into();
    Some(Deletion { namespaces, command, client, before_ms, latest_ms: before_ms, id })
}

/// Adds the bulk deletes among a group's entries to the list.
pub(super) fn record(
    list: &mut Vec<Deletion>,
    own: ClusterId,
    namespace: &str,
    entries: &[(u64, Entry)],
) {
    for found in entries.iter().filter_map(|(_, entry)| find(entry, own, namespace)) {
        match list.iter_mut().rfind(|known| known.is_same(&found)) {
            Some(known) => {
                known.before_ms = known.before_ms.min(found.before_ms);
                known.latest_ms = known.latest_ms.max(found.latest_ms);
                known.namespaces.extend(found.namespaces);
            }
            None => list.push(found),
        }
    }
    // An application's routine deletes must not push the flushes and cleans out.
    while list.len() > DELETIONS_MAX {
        let has_many = list.iter().filter(|it| it.id.is_none()).count() > DELETIONS_MAX / 2;
        let oldest = list.iter().position(|it| has_many && it.id.is_none());
        list.remove(oldest.unwrap_or(0));
    }
}
