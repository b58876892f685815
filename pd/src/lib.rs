//! The placement driver (PD) of a cluster. It tracks membership, decides replica placement, and
//! publishes both in one versioned cluster map. The data path never waits for it.
//!
//! Modules are listed in the order in which a request passes through them; see
//! `docs/internals/placement-driver.md`.

pub mod config;

mod pd;

mod heartbeat;

mod server;

mod audit;

mod voting;

pub mod standby;

mod web;

mod time_series;

mod checkpoints;

mod versions;

mod definitions;

mod driver;

mod state;

mod store;

pub use config::{Config, Settings};
pub use pd::{Pd, StartError, recover};
#[doc(hidden)]
pub use state::{GROUPS_MAX, NODES_MAX, SYNCERS_MAX};
