//! The progress of snapshots and full syncs. The sending node or syncer lists them under
//! `transfers` in its `/health`, and a leader lists those that cannot finish under `outrun`.

use crate::ids::GroupId;
use crate::units::format_size;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// What a [`Transfer`] sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum TransferKind {
    /// A Raft snapshot, to a replica.
    Snapshot,
    /// A full sync, to a peer cluster.
    FullSync,
}

impl fmt::Display for TransferKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TransferKind::Snapshot => "snapshot",
            TransferKind::FullSync => "full sync",
        })
    }
}

/// A running transfer of a group's whole state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Transfer {
    /// What is sent.
    pub kind: TransferKind,
    /// The group whose state it is.
    pub group: GroupId,
    /// The name of the receiving node or cluster.
    pub to: String,
    /// Bytes sent so far, before compression.
    pub done_bytes: u64,
    /// An estimate of all its bytes; `None` while there is none.
    pub total_bytes: Option<u64>,
    /// The time left at the mean rate so far, without the catch-up from the log that follows.
    pub eta_seconds: Option<f64>,
}

impl Transfer {
    /// A transfer that has sent nothing yet.
    pub fn new(kind: TransferKind, group: GroupId, to: String) -> Transfer {
        Transfer { kind, group, to, done_bytes: 0, total_bytes: None, eta_seconds: None }
    }

    /// The same transfer after it has sent `done_bytes` of about `total_bytes` in `elapsed`.
    #[must_use]
    pub fn at(self, done_bytes: u64, total_bytes: Option<u64>, elapsed: Duration) -> Transfer {
        let total_bytes = total_bytes.map(|total| total.max(done_bytes));
        let eta_seconds = total_bytes
            .filter(|_| done_bytes > 0)
            .map(|total| elapsed.as_secs_f64() * (total - done_bytes) as f64 / done_bytes as f64);
        Transfer { done_bytes, total_bytes, eta_seconds, ..self }
    }

    /// How its text begins, whatever its progress.
    pub fn label(&self) -> String {
        format!("{} of group {} to {}: ", self.kind, self.group, self.to)
    }

    /// The time left, as the text of every copy gives it.
    pub fn format_eta(seconds: Option<f64>) -> String {
        match seconds {
            Some(seconds) if seconds < 120.0 => format!("ETA {seconds:.0} s"),
            Some(seconds) => format!("ETA {:.0} min", seconds / 60.0),
            None => "ETA unknown".to_owned(),
        }
    }
}

impl fmt::Display for Transfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = |bytes: u64| match self.total_bytes.unwrap_or(self.done_bytes) < (1 << 20) {
            true => format!("{} KiB", bytes.div_ceil(1024)),
            false => format_size(bytes),
        };
        write!(f, "{}{}", self.label(), size(self.done_bytes))?;
        if let Some(total) = self.total_bytes {
            write!(f, " of about {}", size(total))?;
        }
        write!(f, ", {}", Transfer::format_eta(self.eta_seconds))
    }
}

/// A snapshot's [`Transfer`] in a heartbeat, in whole numbers because a `NodeLoad` is `Eq`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SentSnapshot {
    /// The group whose state it is.
    pub group: GroupId,
    /// The name of the receiving node.
    pub to: String,
    done_bytes: u64,
    total_bytes: Option<u64>,
    eta_seconds: Option<u64>,
}

impl From<Transfer> for SentSnapshot {
    fn from(transfer: Transfer) -> SentSnapshot {
        let Transfer { group, to, done_bytes, total_bytes, eta_seconds, .. } = transfer;
        let eta_seconds = eta_seconds.map(|seconds| seconds.round() as u64);
        SentSnapshot { group, to, done_bytes, total_bytes, eta_seconds }
    }
}

impl From<SentSnapshot> for Transfer {
    fn from(snapshot: SentSnapshot) -> Transfer {
        let SentSnapshot { group, to, done_bytes, total_bytes, eta_seconds } = snapshot;
        let eta_seconds = eta_seconds.map(|seconds| seconds as f64);
        Transfer { kind: TransferKind::Snapshot, group, to, done_bytes, total_bytes, eta_seconds }
    }
}

/// What keeps a receiver from catching up with a group's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum OutrunCause {
    /// The leader's disk had no room for the log that the receiver needed.
    Disk,
    /// The index of that log did not fit the leader's memory.
    Memory,
    /// The log grows faster than the receiver reads it.
    Rate,
}

/// A replica or peer cluster that does not catch up at the current write rate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Outrun {
    /// The transfer that such a receiver gets.
    pub kind: TransferKind,
    /// The group that it lacks.
    pub group: GroupId,
    /// The name of the leader's node.
    pub from: String,
    /// The name of the receiving node or cluster.
    pub to: String,
    /// The limit that it has met.
    pub cause: OutrunCause,
}

impl Outrun {
    /// Writes on the node `from` outrun this transfer, or the catch-up after it.
    pub fn new(transfer: Transfer, from: String, cause: OutrunCause) -> Outrun {
        Outrun { kind: transfer.kind, group: transfer.group, from, to: transfer.to, cause }
    }
}

impl fmt::Display for Outrun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Outrun { kind, group, from, to, cause } = self;
        let faster = match (kind, cause) {
            (TransferKind::Snapshot, OutrunCause::Rate) => {
                "raise `raft.catch_up_bytes_per_second`, give the receiver a faster disk"
            }
            (TransferKind::Snapshot, _) => "raise `raft.snapshot_bytes_per_second`",
            (TransferKind::FullSync, _) => "raise the link's bandwidth or the syncers' `memory`",
        };
        write!(f, "writes to group {group} outrun `{to}`: ")?;
        match cause {
            OutrunCause::Disk => write!(
                f,
                "`{from}` had too little free disk space for the log, so the {kind} \
                 starts over; free space there, "
            ),
            OutrunCause::Memory => write!(
                f,
                "`{from}` had no memory for the log's index, so the {kind} starts over; raise \
                 `memory` there, "
            ),
            OutrunCause::Rate => write!(f, "it falls further behind the log of `{from}`; "),
        }?;
        write!(f, "{faster}, or write less")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_eta_follows_the_mean_rate_and_is_unknown_without_one() {
        let shown = |done_mib: u64, total_mib: Option<u64>| {
            let transfer = Transfer::new(TransferKind::Snapshot, GroupId(3), "n1".into());
            let total = total_mib.map(|mib| mib << 20);
            transfer.at(done_mib << 20, total, Duration::from_secs(60)).to_string()
        };
        assert_eq!(
            shown(512, Some(2048)),
            "snapshot of group 3 to n1: 512.0 MiB of about 2.0 GiB, ETA 3 min"
        );
        assert!(shown(0, Some(8)).ends_with("0.0 MiB of about 8.0 MiB, ETA unknown"));
        assert!(shown(4, None).ends_with(": 4.0 MiB, ETA unknown"));
        assert!(shown(9, Some(8)).ends_with("9.0 MiB of about 9.0 MiB, ETA 0 s"));
        let small = Transfer::new(TransferKind::FullSync, GroupId(3), "west".into());
        let small = small.at(100, Some(4096), Duration::ZERO).to_string();
        assert!(small.contains(": 1 KiB of about 4 KiB,"), "{small}");
    }
}
