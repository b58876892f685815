//! Saves the writes that a failover cut off as JSON Lines, and applies such a file.
//!
//! * `save` reads both clusters (`nodes`), and `compare` turns the rows of each key (`key`) into
//!   records.
//! * `apply` reads the `file` of `record`s, has `plan` decide on each key, and writes through
//!   `redis`. The `journal` keeps a later run from repeating a write, and `report` prints.
//!
//! Both hold a batch of keys in memory, and all rows of one affected key.

mod apply;
mod command;
mod compare;
mod continuity;
mod edits;
mod file;
mod journal;
mod key;
mod nodes;
mod plan;
mod record;
mod redis;
mod report;
mod save;
#[cfg(test)]
mod tests;

pub use command::{CutOffArgs, run};
#[cfg(feature = "lab")]
pub use record::fuzz_target;
pub(super) use save::{Saved, save};
