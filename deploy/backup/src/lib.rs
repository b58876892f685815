//! Backups, continuous archives and restores of Flotilla's namespaces.
//!
//! All of it runs in the operator's process, which pulls from the nodes and pushes to them:
//!
//! ```text
//! backup   snapshots of all groups -> base (manifest and row files)
//! archive  bases, and the groups' logs -> segments and a catalog
//! restore  base + segments -> scratch store -> visible keys -> the target's leaders
//! ```
//!
//! `docs/operate/backup.md` has the guarantees. The modules are listed from the bottom up.
//!
//! | path | content |
//! |---|---|
//! | `manifest.json` | a backup, or *base*: its cluster, users and namespaces, and for each group its slots, log position, time, and row files with their sizes and SHA-256; written last |
//! | `rows/ID-GROUP-N.rows` | about 8 MiB of a group's rows, in order |
//! | `archive.json` | an archive's catalog: its cluster's data directories, its bases, its last segment, its gaps, its stale and abandoned times, and its *chains*, each an unbroken part of one group's log; replaced after every round, except idle ones in S3 |
//! | `bases/ID/` | a base of an archive, which is a backup by itself |
//! | `log/NUMBER.log` | a segment: the new entries of all chains, up to about 16 MiB |
//!
//! `file` has the envelopes, whose format and version are 1. The kind of a binary file is 1 for
//! rows and 2 for a segment. A catalog has format 2 while it lists a chain in the state `split`.
//! The `descent` of each child's chain names that chain and the child's slots.
//!
//! | body | content |
//! |---|---|
//! | rows | a count, then each row's key and value |
//! | segment | the archive's id, the segment's number, the time up to which all open chains are complete, and a list of parts |
//! | part | a chain's id, its position, sequence guard and time after the part, and a list of log indexes with their entries |
//!
//! Only the row kinds `0x10`, `0x20`, `0x38`, `0x6A`, `0x71`, `0x7B` and `0x7C` are saved. A
//! segment leaves out the operations on other rows, messages, and entries that the sequence guard
//! rejected. A restore replays some groups at a time into a scratch RocksDB and sends what is
//! visible to the target's leaders, which derive the indexes again. Each batch shares a log entry
//! with its number in row `0x74` or `0x78`, so it is loaded exactly once.
//!
//! This crate is internal to Flotilla: its API may change in any release.

mod error;

mod progress;

pub mod store;

mod file;

pub mod cluster;

pub mod snapshots;

pub mod log;

pub mod lineage;

pub mod manifest;

pub mod base;

pub mod before_rewind;

pub mod archive;

pub mod point;

pub mod inspect;

pub mod replay;

pub mod contents;

pub mod restore;

#[cfg(feature = "lab")]
pub mod fuzz;

#[cfg(test)]
mod testing;

pub use error::{Error, Result, blocking};
pub use file::{from_json_of, to_json};
pub use flotilla_base::time::{format_time, parse_time};
pub use progress::{Phase, Report};
