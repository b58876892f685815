//! Black-box test harness: runs real Flotilla clusters, injects faults, checks client histories,
//! and benchmarks them. It is given the path of a `flotilla` binary or the addresses of running
//! nodes, and knows nothing of their internals. The command line is in `deploy`.
//!
//! The modules are listed in the order in which a scenario uses them.

pub mod damage;
pub mod disk;
pub mod process;
pub mod wan;

pub mod resp;

pub mod history;
pub mod workload;

pub mod checkers;
#[doc(hidden)]
pub mod model;
pub mod processors;
pub mod vitals;

pub mod scenario;

pub mod bench;

#[cfg(test)]
mod fake;

mod compat;

#[doc(hidden)]
pub use compat::http;
