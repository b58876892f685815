//! Full sync: transfers one group's state to another cluster when the log entries that the cluster
//! needs have been purged.
//!
//! The sender takes a sync snapshot on a local replica and opens a dedicated stream; the receiver
//! forwards each step to the leaders of the groups that own the slots. The two sides first compare
//! digests of row ranges, then digests of the keys in ranges that differ, and only differing keys
//! are sent. An interrupted full sync therefore needs no saved progress: it restarts from a new
//! snapshot and soon gets back to where it was. Both sides keep serving reads and writes, and each
//! step is bounded.
//!
//! * `send`: the side that has the state.
//! * `receive`: the side that merges it.
//! * `pin`: what the sending group records about a peer during a full sync.
//! * `scope`: whether all rows must be compared, or the keys that the logs name are enough.
//!
//! The messages are defined in `wire::full_sync`.
//!
//! A row range is one slot, or 4096 rows of a larger slot, so large keys are split too. A
//! comparison step covers at most 32,768 rows in 2048 slots. If the receiver has nothing in a
//! range, the sender skips the key comparison. A full sync is closed if log shipping overtakes it.
//! These rules schedule full syncs:
//!
//! * Several clusters that sync into one start at different slots, so each finds what the others
//!   have already delivered.
//! * A group for which no replica can take a snapshot yet lets other groups go first. A full sync
//!   for an operator or a fence keeps shipping the log while it is queued.
//! * In both directions, a return skips the queue if only a few keys have changed, because a
//!   strict home accepts no writes until the last group is done.
//! * Renewing an assignment would abort the group's full syncs, so a peer that needs the log read
//!   again waits up to 30 s for them.

pub mod send;

pub mod receive;

pub mod pin;

pub mod scope;

use crate::divergence::{Blocked, Diverged};
use flotilla_group::messages::sync::clip;
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::LogId;
use flotilla_topology::refusal::RefusalKind;

/// The parameters of a full sync.
#[derive(Debug, Clone, Copy)]
pub struct FullSyncRequest {
    /// The peer has every log entry up to this one.
    pub after: LogId,
    /// The latest of this cluster's timestamps that the peer has, in milliseconds; 0 if unknown.
    pub had_ms: u64,
    /// The latest request for a full sync, which is fulfilled when this one completes.
    pub request: u64,
    /// The last request that was fulfilled.
    pub done: u64,
}

/// Why a full sync did not complete.
#[derive(Debug, Clone)]
pub struct FullSyncError {
    /// The link's state until the next attempt.
    pub state: LinkState,
    pub reason: String,
    /// Set if the full sync was not started because the histories have diverged.
    pub diverged: Option<Diverged>,
    /// The next attempt must not skip the queue.
    pub must_queue: bool,
}

impl From<Blocked> for FullSyncError {
    fn from(blocked: Blocked) -> FullSyncError {
        match blocked {
            Blocked::Diverged(diverged) => {
                let reason = diverged.evidence.clone();
                FullSyncError { diverged: Some(diverged), ..FullSyncError::remote(reason) }
            }
            Blocked::Refused(reason) => FullSyncError::remote(reason),
            Blocked::Failed(reason) => FullSyncError {
                state: LinkState::Stalled,
                reason,
                diverged: None,
                must_queue: false,
            },
        }
    }
}

impl FullSyncError {
    /// The full sync has skipped the queue, and is not small enough for that.
    pub fn too_large() -> FullSyncError {
        let reason = "too many changes to skip the queue of full syncs".to_owned();
        FullSyncError { state: LinkState::Merging, reason, diverged: None, must_queue: true }
    }

    /// The peer refused the full sync, or the connection to it was lost.
    pub fn remote(reason: String) -> FullSyncError {
        let waits = RefusalKind::of(&reason) == Some(RefusalKind::Busy);
        let state = if waits { LinkState::Merging } else { LinkState::Refused };
        FullSyncError { state, reason, diverged: None, must_queue: false }
    }

    /// The local nodes did not provide the state. If they are only busy, the link stays `merging`.
    pub fn local(reason: String) -> FullSyncError {
        let waits = RefusalKind::of(&reason) == Some(RefusalKind::Busy);
        FullSyncError {
            state: if waits { LinkState::Merging } else { LinkState::NeedsMerge },
            reason,
            diverged: None,
            must_queue: false,
        }
    }
}

/// The one-line failure reason for a reply that does not match its request.
fn unexpected(answer: impl std::fmt::Debug) -> String {
    clip(&format!("unexpected reply: {answer:?}")).to_owned()
}
