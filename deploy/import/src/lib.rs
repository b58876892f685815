//! Imports the data of a running Redis or of an RDB file into Flotilla.
//!
//! The importer is a Redis client of the target, with blocking I/O on a few threads:
//! 1. It finds the source's servers (`layout`) and gets their snapshots (`snapshot`), or opens a
//!    file (`input`), and checks all of the data (`rdb`). Without PSYNC it reads each key (`scan`).
//! 2. It copies the keys (`load`). Every copy overwrites its key, so any part may be repeated.
//! 3. When it follows, it spools the replication stream to disk (`journal`) and copies the keys
//!    that the stream names again (`follow`).
//! 4. It compares both sides (`compare`).
//!
//! Progress is kept in a directory (`state`), and nothing of the importer's in the target. After
//! a failover there, the import continues in the new home (`home`) from its `checkpoint`.
//!
//! This crate is internal to Flotilla: its API may change in any release.

mod client;
mod cluster;
mod compare;
mod cutover;
mod endpoint;
mod follow;
mod followers;
#[cfg(feature = "lab")]
pub mod fuzz;
mod live;
mod load;
mod options;
mod progress;
mod rdb;
mod refresh;
mod resume;
mod run;
mod scan;
mod server;
mod shards;
mod snapshot;
mod source;
mod target;

pub use cutover::cut_over;
pub use endpoint::{Access, parse_url};
pub use options::{Event, Existing, Observer, Options, Source};
pub use progress::state::{Comparison, Difference, Report};
pub use run::run;
