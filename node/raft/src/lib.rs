//! Multi-Raft consensus: one replicated log and state machine per group.
//!
//! Only this layer imports OpenRaft. It guarantees:
//! * Proposals from one task enter the log in the order of the `RaftGroup::propose` calls, or are
//!   rejected before they enter. `Completions` reports each as applied, refused or unknown.
//! * A `StateMachine` sees each committed entry once, in order, with its term.
//! * A leader is not `RaftStatus::ready` until it has applied the blank entry of its own term.
//! * A group without reads or writes is parked, that is, quiesced (`RaftGroups::park_idle`). It
//!   costs almost nothing, and the first read or write takes one extra round trip.
//! * The log is purged only by `RaftGroup::purge`, and never beyond what is durably applied.
//!
//! Out of scope: what entries mean, the (term, seq) sequence guard, and which members a group
//! should have.
//!
//! This crate is internal to Flotilla: its API may change in any release.

mod adapter;
mod catch_up_rate;
mod commit_notify;
mod completions;
mod config;
mod convert;
mod election_timer;
mod follower_lease;
mod force;
#[cfg(feature = "lab")]
pub mod fuzz;
mod group;
mod heartbeats;
mod leader_lease;
mod learner_batch;
pub mod log;
mod machine;
mod network;
mod parking;
mod peer;
mod purge;
mod registry;
mod server;
mod staleness;
mod status;
mod storage;
mod types;
mod vote;
mod wire;

#[cfg(test)]
mod tests;

pub use catch_up_rate::Pace;
pub use completions::Completions;
pub use follower_lease::{LeaseWaits, READ_LEASE_MAX};
pub use force::{force_sole_voter, is_forced};
pub use group::{RaftGroup, Start, StartError};
pub use leader_lease::Moment;
pub use machine::{
    CHUNK_BYTES_MAX, SnapshotCut, SnapshotReceiver, SnapshotSink, SnapshotSource, StateMachine,
};
pub use peer::{Network, Peer};
pub use purge::{Lags, SnapshotProgress};
pub use registry::RaftGroups;
pub use types::{
    Applied, Body, ChangeError, Committed, Completion, Member, Membership, NotLeader, Outcome,
    RaftRole, RaftStatus, Settings, Stopped, Verdict,
};
pub use wire::{group_of, is_heartbeat};
