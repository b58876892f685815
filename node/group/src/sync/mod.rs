//! A group's part in replication between clusters: cursors, merging of remote batches, the set of
//! live clusters, incarnations, reconciliation after a fence, and the conflict log.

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
