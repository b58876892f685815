//! Purges a group's log, as far as the state machine is durable and no transfer needs the entries.

use super::{RaftGroup, stopped};
use crate::config::C;
use crate::convert;
use crate::purge::{Lags, SnapshotProgress};
use crate::types::{RaftRole, RaftStatus, Stopped};
use flotilla_topology::ids::ReplicaId;
use openraft::async_runtime::watch::WatchReceiver;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a purge waits for the state machine to report its durable position.
const PURGE_MARK_WAIT: Duration = Duration::from_secs(10);

impl RaftGroup {
    /// Leader only: the part of the log that other members still need.
    pub fn lags(&self) -> Lags {
        let status = self.status();
        match status.role {
            RaftRole::Leader => self.transfers().lags(&status),
            _ => Lags::default(),
        }
    }

    /// Leader only: the snapshots that it is sending to the members in `status`.
    pub fn snapshots(&self, status: &RaftStatus) -> BTreeMap<ReplicaId, SnapshotProgress> {
        self.transfers().snapshots(status)
    }

    /// Whether this replica leads and its last purge is blocked by members that are still being
    /// sent the affected entries. Nothing further is purged meanwhile. Call it periodically: it
    /// also enforces the timeout of that wait.
    pub fn purge_waits(&self) -> bool {
        let timeout = Duration::from_millis(self.settings().purge_patience_ms);
        self.status().role == RaftRole::Leader
            && self.transfers().holds_purge(self.purged().index, Instant::now(), timeout)
    }

    /// Purges the log up to `upto`, as far as the state machine is durable. Call it periodically on
    /// every replica, since a call may purge less or nothing.
    pub async fn purge(&self, upto: u64) -> Result<(), Stopped> {
        let upto = upto.min(self.applied().index);
        if upto == 0 || self.purged().index >= upto {
            return Ok(());
        }
        if self.purge_waits() {
            return Ok(());
        }
        let raft = self.openraft();
        let mut metrics = raft.metrics();
        let marked =
            |metrics: &openraft::RaftMetrics<C>| convert::log_id(metrics.snapshot.as_ref());
        let before = marked(&metrics.borrow_and_update());
        if before.index < upto {
            raft.trigger().snapshot().await.map_err(|fatal| stopped(&fatal))?;
            let moved = async {
                while metrics.changed().await.is_ok() {
                    if marked(&metrics.borrow_and_update()) > before {
                        break;
                    }
                }
            };
            // If nothing new is durable, the purge stops at the previous durable position.
            let _ = tokio::time::timeout(PURGE_MARK_WAIT, moved).await;
        }
        // OpenRaft purges no further than this, so a higher target would stay pending forever.
        let durable = marked(&metrics.borrow_and_update()).index;
        self.transfers().ask_purge(upto.min(durable), Instant::now());
        raft.trigger().purge_log(upto - 1).await.map_err(|fatal| stopped(&fatal))
    }
}
