//! Commands that need more from the router than a request to the group of their keys: they span
//! groups, take several steps, or involve other nodes.

pub(super) mod backup;
mod clean;
pub(super) mod count;
mod definitions;
mod deletion_notes;
mod events;
mod flush;
mod homes;
pub(super) mod keyspace;
pub(super) mod marks;
mod migrate;
mod range;
pub(super) mod replicas;
pub(super) mod script_cache;
mod script_control;
mod scripts;
mod search;
pub(super) mod shard_keys;
mod shard_scans;
pub(super) mod transfer;
