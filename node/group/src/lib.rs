//! One Raft group on one node: how its leader evaluates commands into log entries, how its replicas
//! apply and read them, and the state that it keeps for replication between clusters.
//!
//! [`replica::Group`] is the handle that the router, the RPC service and maintenance use. The
//! modules are listed from the bottom up: each imports only those above it.
//!
//! This crate is internal to Flotilla: its API may change in any release.

pub mod context;

pub mod tally;

pub mod messages;

pub mod proposer;

pub mod sync;

pub mod leader;

pub mod replica;

pub mod inspect;

#[cfg(feature = "lab")]
pub mod fuzz;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
