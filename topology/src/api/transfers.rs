//! The progress of snapshots and full syncs. The sending node or syncer lists them under
//! `transfers` in its `/health`.

use crate::ids::GroupId;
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
}

impl fmt::Display for Transfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            TransferKind::Snapshot => "snapshot",
            TransferKind::FullSync => "full sync",
        };
        write!(f, "{kind} of group {} to {}: {}", self.group, self.to, size(self.done_bytes))?;
        if let Some(total) = self.total_bytes {
            write!(f, " of about {}", size(total))?;
        }
        match self.eta_seconds {
            Some(seconds) if seconds < 120.0 => write!(f, ", ETA {seconds:.0} s"),
            Some(seconds) => write!(f, ", ETA {:.0} min", seconds / 60.0),
            None => write!(f, ", ETA unknown"),
        }
    }
}

fn size(bytes: u64) -> String {
    match bytes as f64 / f64::from(1 << 20) {
        mib if mib < 1024.0 => format!("{mib:.1} MiB"),
        mib => format!("{:.1} GiB", mib / 1024.0),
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
    }
}
