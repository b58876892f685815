//! A group's part in replication between clusters: cursors, merging of remote batches, the set of
//! live clusters, incarnations, reconciliation after a fence, and the conflict log.
//!
//! When a namespace is dropped and created again, its old groups stop counting once new groups of
//! the same cluster own their slots. Of two groups that share slots, the one with the lower id is
//! the old one, and its batches are refused. Writes that it had not shipped are lost with it. The
//! new groups get a full sync from every peer.

pub mod audit;
pub(crate) mod batch;
pub mod conflict_counts;
pub mod conflict_log;
pub mod cursor;
pub mod enable;
pub mod full;
pub mod home;
pub mod incarnation;
pub mod incomplete;
#[cfg(test)]
mod large_string_tests;
pub mod live_set;
pub(crate) mod lost_histories;
#[doc(hidden)]
pub mod receipts;
pub(crate) mod reconcile;
pub mod rollback_detection;
pub mod succession;
