//! The syncer: a process that joins every Raft group of its cluster as a learner, streams committed
//! entries to other clusters over QUIC, and applies their streams to its own groups.
//!
//! The modules are listed from the bottom up: each imports only those above it.

mod wire;

mod link;

mod learner;

mod local;

mod route;

mod inbound;

mod divergence;

mod full_sync;

mod audit;

mod outbound;

mod process;

#[cfg(feature = "lab")]
pub mod simulate;

#[cfg(feature = "lab")]
pub mod fuzz;

#[cfg(test)]
mod tests;

mod compat;

#[doc(hidden)]
pub use compat::*;
#[doc(hidden)]
pub use link::transport::UdpBuffers;
pub use process::Syncer;
pub use process::config::Config;
pub use process::ports::StartError;
pub use process::settings::{Options, Settings};
