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
//!
//! The messages are defined in `wire::full_sync`.

pub mod send;

pub mod receive;

pub mod pin;

use crate::divergence::{Blocked, Diverged};
use flotilla_group::messages::sync::clip;
use flotilla_group::replica::export::LATER;
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::LogId;

/// What a merge begins with.
#[derive(Debug, Clone, Copy)]
pub struct Order {
    /// The peer has everything up to here.
    pub after: LogId,
    /// The highest own stamp that it has, in milliseconds; 0 if none is known.
    pub had_ms: u64,
    /// What an operator asked for last: carried out when the merge has ended.
    pub request: u64,
}

/// Why a merge has not come to its end.
#[derive(Debug, Clone)]
pub struct Unmerged {
    /// What that makes of the link until it is tried again.
    pub state: LinkState,
    pub reason: String,
    /// Set if it was not started because the histories have diverged.
    pub diverged: Option<Diverged>,
}

impl From<Blocked> for Unmerged {
    fn from(blocked: Blocked) -> Unmerged {
        match blocked {
            Blocked::Diverged(diverged) => {
                let reason = diverged.evidence.clone();
                Unmerged { diverged: Some(diverged), ..Unmerged::there(reason) }
            }
            Blocked::Refused(reason) => Unmerged::there(reason),
            Blocked::Failed(reason) => {
                Unmerged { state: LinkState::Stalled, reason, diverged: None }
            }
        }
    }
}

impl Unmerged {
    /// The peer did not take it, or was lost.
    pub fn there(reason: String) -> Unmerged {
        Unmerged { state: LinkState::Refused, reason, diverged: None }
    }

    /// Our own nodes do not give the state. While they have no room it just waits.
    pub fn here(reason: String) -> Unmerged {
        let waits = reason.ends_with(LATER);
        Unmerged {
            state: if waits { LinkState::Merging } else { LinkState::NeedsMerge },
            reason,
            diverged: None,
        }
    }
}

/// Why a merge ends when an answer is not to the question, in one line.
fn unexpected(answer: impl std::fmt::Debug) -> String {
    clip(&format!("unexpected reply: {answer:?}")).to_owned()
}
