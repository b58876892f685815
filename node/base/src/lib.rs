//! Building blocks that every Flotilla process uses: the binary codec, the wall clock, thread
//! pools, backoff, time parsing, durable file writes and configuration loading. The feature `lab`
//! adds the fuzz runner and turns on the injected bugs of [`flaws`].
//!
//! This crate is internal to Flotilla: its API may change in any release.

pub mod backoff;
pub mod ballast;
pub mod cgroup;
pub mod checked_json;
pub mod clock;
pub mod codec;
pub mod config;
pub mod files;
pub mod flaws;
#[cfg(feature = "lab")]
pub mod fuzz;
#[cfg(feature = "testing")]
pub mod installed;
pub mod integer;
#[cfg(feature = "testing")]
pub mod manual;
pub mod memory;
pub mod node_limit;
pub mod quota;
pub mod repeats;
pub mod text;
pub mod threads;
pub mod ticks;
pub mod time;

#[doc(hidden)]
pub mod events;

#[doc(hidden)]
pub mod waits;
