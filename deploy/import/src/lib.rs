//! Imports the data of a running Redis or of an RDB file into Flotilla.
//!
//! The importer is a Redis client of the target, with blocking I/O on a few threads:
//! 1. It gets a snapshot (`replica`) or opens a file, and checks all of it (`rdb`).
//! 2. It copies the keys (`load`). Every copy overwrites its key, so any part may be repeated.
//! 3. When it follows, it spools the replication stream to disk (`journal`) and copies the keys
//!    that the stream names again (`follow`).
//! 4. It compares both sides (`compare`).
//!
//! Progress is kept in a directory (`state`), and nothing of the importer's in the target.
//!
//! This crate is internal to Flotilla: its API may change in any release.

mod client;
mod compare;
mod digest;
mod endpoint;
mod error;
mod follow;
#[cfg(feature = "lab")]
pub mod fuzz;
mod journal;
mod load;
mod options;
mod rdb;
mod replica;
mod run;
mod session;
mod state;
mod target;
mod touched;
mod value;
mod write;

pub use endpoint::{Access, Endpoint};
pub use error::Error;
pub use options::{Event, Existing, Observer, Options, Source};
pub use run::{cut_over, run};
pub use session::Session;
pub use state::{Comparison, Difference, Report};
