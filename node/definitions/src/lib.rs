//! *Definitions* are function libraries, indexes and ACL users. This crate has their versions, the
//! rule that merges them between clusters, and the messages that carry them. No I/O or clock.
//!
//! Each set of definitions has a [`Ledger`], which changes in the same log entry or transaction as
//! the set. PDs compare their clusters' ledgers, and each takes what is newer in the other.
//! Invariants:
//! * Only a recorded deletion deletes. A cluster that merely lacks a definition gets it.
//! * Only a change by a client has a time. A restored or older definition overwrites nothing.
//! * A difference that is older than the replication is never resolved without an operator.
//! * No change of a user undoes a revocation that its cluster had not seen.
//!
//! This crate is internal to Flotilla: its API may change in any release.

mod hash;
pub mod ledger;
pub mod merge;
pub mod messages;
pub mod receipt;
pub mod report;
#[cfg(test)]
mod tests;
pub mod user_versions;
pub mod users;

pub use hash::fingerprint;
pub use ledger::{Change, Contents, Ledger, Update, Version};
