//! Full sync: merges a snapshot of another cluster's group, for when its log cannot be used.

pub mod changes;
pub mod compare;
pub mod export_request;
pub(crate) mod import;
pub mod import_request;
pub mod merge_id;
