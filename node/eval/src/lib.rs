//! Command evaluation: a group's leader computes the result of each command once.
//!
//! A `Txn` evaluates one command against a `View` and writes the final rows to its overlay, from
//! which the group builds a log entry. Invariants:
//! * Evaluation is deterministic: no clock, no randomness, and no I/O other than the view's rows.
//!   The time and the HLC timestamp come from [`EvalContext`], and random choices are hashed from
//!   them.
//!   The one exception is a read: `FT.SEARCH ... ON_TIMEOUT FAIL` measures its own duration.
//! * A command that returns an error has written nothing.
//! * No reply exceeds the reply limit, and [`MeteredRows`] bounds what a command holds meanwhile.
//! * In a synced namespace, every write is a CRDT join with the row's state, and marks the parts
//!   that other clusters need. In an unsynced one, rows have no timestamps and deletes are
//!   physical.
//!
//! Effects from other clusters take the same path (`merge`). Their join with the local state is
//! evaluated here, and counts and index rows are recomputed, since those are local to each cluster.
//!
//! Replies and errors match Redis 7.0, which a differential test checks.
//!
//! This crate is internal to Flotilla: its API may change in any release.

pub mod admission;
pub mod colocation;
mod commands;
pub mod counters;
mod gc;
mod limits;
mod merge;
mod metered;
pub mod notify;
#[cfg(test)]
mod tests;
mod txn;
pub mod versions;
pub mod visible;

pub use commands::keys::bulk_clean::CleanStep;
#[cfg(feature = "lab")]
pub use commands::keys::bulk_clean::options::fuzz_target as clean_fuzz_target;
pub use commands::keys::bulk_clean::options::{BulkClean, CleanCursor};
pub use commands::keys::conflicts::{CONFLICTS_MAX, ConflictOptions, LoserRow, newest_conflicts};
pub use commands::keys::count::{KeyTally, count_keys};
pub use commands::keys::dump::file::{RdbElements, RdbWriter, StreamEncoding};
#[cfg(feature = "lab")]
pub use commands::keys::dump::fuzz::target as fuzz_target;
#[cfg(feature = "lab")]
pub use commands::keys::dump::libraries::libraries_fuzz_target;
pub use commands::keys::dump::libraries::{LIBRARIES_MAX, dump_libraries, read_libraries};
pub use commands::keys::dump::parts::RdbParts;
pub use commands::keys::dump::rdb::{
    RdbGroup, RdbItem, RdbPending, RdbReader, RdbSource, RdbStreamEnd, seal_payload,
};
pub use commands::keys::dump::upload::{RdbUpload, UploadCommit, UploadFailure, UploadTarget};
pub use commands::keys::flush::{FLUSH_STEP_KEYS, FlushStep};
pub use commands::keys::key_range::slot_of_pattern;
pub use commands::keys::load;
pub use commands::keys::load_staged::StagedKey;
#[cfg(feature = "lab")]
pub use commands::keys::range::fuzz::range_fuzz_target;
pub use commands::keys::range::{RANGE_COUNT_MAX, RangeOptions, RangePage};
pub use commands::keys::scan::{ScanCursor, ScanOptions, ScanPage, scan};
pub use commands::keys::too_many_keys;
pub use commands::search;
pub use commands::shared::blocking::Awaited;
pub use commands::streams::wait::{ClaimCheck, StreamTail, StreamWait};
#[cfg(feature = "lab")]
pub use commands::streams::{delete::delete_fuzz_target, rows::progress_fuzz_target};
pub use commands::strings::compare::{Comparison, Condition, end_of_key, is_met, type_of_key};
pub use commands::strings::plain::plain_get;
pub use commands::{command, too_large};
pub use gc::earlier_expiry::EarlierExpirySearch;
pub use gc::expire::expire_due;
pub use gc::fields::expire_fields;
pub use gc::horizon::advance_horizon;
pub use gc::{GcCursor, GcRules, GcStep, clean, garbage_waits};
pub use limits::CHANNEL_BYTES_MAX;
pub use limits::DueOutcome;
pub use limits::{COMMAND_BYTES_MAX, STEP_BYTES_MAX, VALUE_BYTES_MAX, WRITE_BYTES_MAX};
pub use merge::chunked_strings::MissingBase;
pub use merge::digest::{KeyDigest, SlotDigest, digest, key_digests, visible_keys};
pub use merge::large_writes;
pub use merge::rejoin::{RejoinCursor, SurvivorRange, cover, cover_except};
pub use merge::rewind::rewind;
pub use merge::{CONFLICT_WINDOW_MS, Loser, LoserKind, Losers, remote, remote_state};
pub use metered::{HELD_BYTES_MAX, MeteredRows};
pub use txn::missed_deletes::MissedDeletes;
pub use txn::mix::Mix;
pub use txn::scan_cursors::ScanCache;
pub use txn::secondary::{copied, maintain_indexes, replace_indexes};
pub use txn::{EvalContext, Txn};
