//! Evaluation: what a command does, decided once by a group's leader.
//!
//! A [`Txn`] evaluates one command against a [`View`](crate::engine::view::View) and leaves final
//! rows in its overlay, from which the group builds a log entry. What must always hold:
//! * No clock, no randomness, no IO but the view's rows: time and stamp come with [`EvalContext`],
//!   and what is left to chance is hashed from these.
//! * A command that answers with an error has written nothing.
//! * In a synced namespace every write is a join with the row's state, and names the parts that
//!   other clusters need. In one that is not synced, rows carry no stamps and deletes are physical.
//!
//! Effects of other clusters take the same road ([`remote`]): their join with this cluster's state
//! is evaluated here, and counts and index rows are made anew, since they are each cluster's own.
//!
//! Replies and errors are those of Redis 7.0, and a test compares them with it.

mod commands;
mod gc;
mod limits;
mod merge;
#[cfg(test)]
mod tests;
mod txn;

pub use commands::keys::conflicts::{CONFLICTS_MAX, ConflictOptions, LoserRow, newest_conflicts};
#[cfg(feature = "lab")]
pub use commands::keys::dump::fuzz::target as fuzz_target;
pub use commands::keys::scan::{ScanCursor, ScanOptions, ScanPage, scan};
pub use commands::keys::too_many_keys;
pub use commands::shared::blocking::Awaited;
pub use commands::strings::compare::{Comparison, Condition, end_of_key, is_met, type_of_key};
pub use commands::{command, too_large};
pub use gc::expire::{DueOutcome, expire_due};
pub use gc::{CleanFrom, CleanRules, Cleaned, clean, garbage_waits};
pub use limits::{COMMAND_BYTES_MAX, STEP_BYTES_MAX, VALUE_BYTES_MAX, WRITE_BYTES_MAX};
pub use merge::digest::{KeyDigest, SlotDigest, digest, key_digests, visible_keys};
pub use merge::rejoin::{CoverFrom, Coverage, cover};
pub use merge::{CONFLICT_WINDOW_MS, Loser, LoserKind, Losers, remote, remote_state};
pub use txn::mix::Mix;
pub use txn::scan_cursors::ScanMarks;
pub use txn::{EvalContext, Txn};
