//! Where rows lie: their keys, the one way in which evaluation and reads see them, and the store
//! under it.

pub mod tablet;

pub mod empty_ranges;

pub mod meta;

pub mod rocks;

pub mod row_cache;

pub mod rows;

pub mod snapshot;

pub mod write_behind;

mod compaction_pacing;

pub mod throttle;

pub mod tuning;
