//! Flotilla's shared types and pure decision logic. No I/O, no clock, no async: every function here
//! depends only on its arguments.
//!
//! The modules are listed in reading order.

#![warn(missing_docs)]

pub mod ids;

pub mod slot;

pub mod routing;

pub mod stamp;

pub mod api;

pub mod refusal;

#[doc(hidden)]
pub mod older_peers;

pub mod regions;

pub mod policy;

#[doc(hidden)]
pub mod features;

#[doc(hidden)]
pub mod inheritance;

pub mod database;

pub mod duration;

pub mod units;

pub mod lenient;

pub mod runway;

pub mod placement;

pub mod election;

pub mod file;

pub mod plan;

pub mod check;

pub use file::{Mode, TopologyFile};
pub use plan::{Site, Topology};

#[cfg(test)]
mod testing;
