//! Full-state merge: what one group holds travels to another cluster, when the log no longer reaches
//! back to where that cluster is.
//!
//! The sender cuts the group on a replica of its own cluster and opens a stream of its own for it;
//! the receiver carries each step to the leaders of the groups that own the slots. First they
//! compare: state digests of stretches, then of the keys of stretches that differ; only keys that differ
//! travel. So a merge that was cut off begins anew with a new cut and soon is where it was, and
//! nothing needs to be remembered. Both sides go on serving and writing; each step is bounded.
//!
//! * `wire`: what is said on the stream.
//! * `send`: the side that has the state.
//! * `receive`: the side that takes it.
//! * `pin`: what the sending group remembers of a peer while it is being merged.

pub mod send;

pub mod receive;

pub mod pin;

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
    /// One line.
    pub reason: String,
}

impl Unmerged {
    /// The peer did not take it, or was lost.
    pub fn there(reason: String) -> Unmerged {
        Unmerged { state: LinkState::Refused, reason }
    }

    /// Our own nodes do not give the state. While they have no room it just waits.
    pub fn here(reason: String) -> Unmerged {
        let waits = reason.ends_with(LATER);
        Unmerged { state: if waits { LinkState::Merging } else { LinkState::NeedsMerge }, reason }
    }
}

/// Why a merge ends when an answer is not to the question, in one line.
fn unexpected(answer: impl std::fmt::Debug) -> String {
    clip(&format!("an answer to something else: {answer:?}")).to_owned()
}
