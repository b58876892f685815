//! Secondary indexes on hash fields: their definitions, and the rows that they store.
//!
//! * `catalog`: the definitions of a group's indexes, in one row.
//! * `term`: field values in the form in which an index orders and compares them.
//! * `document`: what an index holds of one hash, and the entries that follow from it.
//! * `rows`: the row keys, and an index's counters and build position.
//!
//! Each cluster derives index rows for itself. They are not shipped, backed up or part of the
//! digests that clusters compare. `eval` maintains and searches them.

mod catalog;
mod document;
pub mod rows;
pub mod term;

pub use catalog::{
    ATTRIBUTES_MAX, Attribute, Catalog, Definition, INDEXES_MAX, Index, Kind, NAME_BYTES_MAX,
    PREFIXES_MAX,
};
pub use document::{DOCUMENT_BYTES_MAX, Document, Layout};

#[cfg(test)]
mod tests;
