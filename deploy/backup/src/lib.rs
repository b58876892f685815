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
//! `docs/operate/backup.md` has the guarantees, and `docs/internals/storage.md` the formats. The
//! modules are listed from the bottom up.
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
