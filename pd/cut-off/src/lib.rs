//! Saves the writes that a failover cut off as JSON Lines, and applies such a file.
//!
//! * `save` reads both clusters (`nodes`), group by group (`source`). `coverage` says which writes
//!   each has had, and `compare` turns the rows of each key (`key`) into records. `collected` adds
//!   what no row shows any more, with the help of the logs (`written`). `acknowledged` finds the
//!   records for which no client got a success.
//! * `run` reads the `file` of `record`s, has `plan` or `merge` decide on each key, and writes
//!   through `apply`, a large new value as `staged`. `links` keeps the keys of one write together,
//!   the `journal` keeps a later run from repeating a write, and `report` prints.
//!
//! Both hold a batch of keys in memory, and all rows of one affected key.
//!
//! This crate is internal to Flotilla: its API may change in any release.

mod acknowledged;
mod apply;
mod collected;
mod compare;
mod connections;
mod continuity;
mod coverage;
mod edits;
mod file;
mod journal;
mod key;
mod links;
mod merge;
mod new_file;
mod nodes;
mod plan;
mod record;
mod report;
mod run;
mod save;
mod source;
mod staged;
#[cfg(test)]
mod tests;
mod unnamed;
mod written;

pub use acknowledged::Acknowledged;
pub use apply::Options;
pub use connections::Login;
pub use new_file::{Saved, earlier_files};
pub use nodes::{Nodes, Relay};
#[cfg(feature = "lab")]
pub use record::fuzz_target;
pub use run::Input;
pub use save::save;
pub use source::Diverged;

/// Takes the amount done, the total if it is known, and a detail.
pub type Progress = dyn Fn(u64, Option<u64>, &str);
