//! Read-only inspection of a group's rows: digests for comparisons, and row counts.

pub mod census;
pub mod digest;
