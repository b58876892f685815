//! The storage engine: one RocksDB per node, which holds the applied state of all its Raft groups.
//!
//! RocksDB runs without a WAL, because the Raft log serves as one. Applied rows reach it through a
//! write-behind buffer, and hot rows are served from a row cache. This crate also owns Raft
//! snapshots, write backpressure, compaction pacing and freeing the space of deleted data. Row
//! keys, and the view through which evaluation and reads access rows, belong to the model crate.
//!
//! This crate is internal to Flotilla: its API may change in any release.

pub mod tablet;

pub mod empty_ranges;

mod gap_scan;

mod garbage;

mod name_index;

mod reclaim_plan;

pub mod meta;

pub mod rocks;

pub mod row_cache;

pub mod rows;

pub mod snapshot;

pub mod write_behind;

mod compaction_pacing;

mod expiry_filter;

pub mod throttle;

pub mod tuning;

pub mod background;

mod write_buffer;
