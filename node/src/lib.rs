//! A Flotilla storage node: it serves Redis clients, replicates through Raft and stores in RocksDB.
//!
//! ```text
//! write  client -> server -> router -> group leader -> Raft log (fsync) -> commit -> apply -> reply
//! read   client -> server -> router -> read barrier (lease or read index) -> engine -> reply
//! ```
//!
//! Start a [`Node`] from a [`Config`]. The layers below this crate are crates of their own;
//! `docs/internals/architecture.md` lists them.

#[warn(missing_docs)]
pub mod config;

#[doc(hidden)]
pub mod server;

#[doc(hidden)]
pub mod router;

#[doc(hidden)]
pub mod rpc;

#[doc(hidden)]
pub mod users;

#[warn(missing_docs)]
pub mod kv;

#[doc(hidden)]
pub mod api;

#[warn(missing_docs)]
mod process;

mod compat;

#[doc(hidden)]
pub use compat::*;
pub use config::{Config, ConfigError, Settings};
pub use process::{Embedding, Node, Repair, StartError, repair};
