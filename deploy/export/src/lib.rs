//! Exports of a namespace and of its changes, as JSON Lines or Parquet, and of a snapshot as RDB.
//!
//! The log holds rows, and what clients see of a row depends on other rows. An exporter therefore
//! keeps a copy of all rows, and compares what is visible before and after each entry:
//!
//! ```text
//! snapshots, log entries -> copy of the rows -> records -> files in DIR/data -> DIR/view.sql
//! ```
//!
//! `docs/operate/export.md` has the guarantees and the formats. The modules are listed from the
//! bottom up.
//!
//! This crate is internal to Flotilla: its API may change in any release.

mod record;

mod changes;

mod format;

mod files;

mod view;

mod directory;

mod output;

mod run;

pub mod rdb;

#[cfg(feature = "lab")]
pub mod fuzz;

#[cfg(test)]
mod testing;

pub use directory::{Export, Request};
pub use format::Format;
pub use run::{Options, Summary, export, release};
